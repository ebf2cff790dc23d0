"""``agent connect`` between the official client and a node that comes and goes."""

import asyncio
import json
import signal
import sys
from contextlib import asynccontextmanager

import mcp
import mcp_example
import pytest
from agent_mesh import Probe, next_json, node_command, process
from mcp_types import ElicitResult
from stream_proxy import proxy_to
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Identity
from peercore.agents import rpc
from peercore.agents.bridge import Bridge

pytestmark = pytest.mark.integration

CONNECT = [sys.executable, "-m", "peercore", "agent", "connect"]
# On a busy machine, a stdio server can take longer to start than the command lets a request wait.
PATIENT = "from peercore import cli; from peercore.agents import host_session as s; s.MAX_WAIT_S = 120; cli.main()"


def line(request_id, method):
    return rpc.encode({"jsonrpc": "2.0", "id": request_id, "method": method}) + b"\n"


@asynccontextmanager
async def bridge_to(node, target):
    """Yield a running bridge, and a function that returns the response to a request."""

    async def ask(method):
        await bridge.send(line(1, method))
        return rpc.decode(await bridge.receive())

    bridge = Bridge(lambda: node._open_session(target))
    running = asyncio.create_task(bridge.run())
    try:
        yield bridge, ask
    finally:
        running.cancel()
        await asyncio.wait([running])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("mode", ["legacy", "auto"])
@pytest.mark.parametrize("is_stdio", [False, True], ids=["in process", "stdio"])
async def test_a_restart_fails_only_the_running_call(start_node, mode, is_stdio):
    def start(address):
        agent = [sys.executable, mcp_example.__file__] if is_stdio else mcp_example.make_server([])
        return start_node(identity=key, address=address, agents={"a": agent})

    async def elicit(context, params):
        return ElicitResult(action="accept", content={"name": "Ada"})

    async def on_progress(*_):
        begun.set()

    key, begun = Identity.create(), asyncio.Event()
    address = (far := await start(reusable_address())).address
    host = mcp.StdioServerParameters(
        command=CONNECT[0], args=["-c", PATIENT, *CONNECT[3:], f"{key.peer_id}:a", "--bootstrap", address]
    )
    async with mcp.Client(host, mode=mode, elicitation_callback=elicit) as client:
        running = asyncio.create_task(client.call_tool("wait", {}, progress_callback=on_progress))
        await begun.wait()
        await far.stop()
        with pytest.raises(mcp.MCPError, match="was stopped") as raised:
            await running
        assert raised.value.error.data == {"may_have_run": True}
        waiting = asyncio.create_task(client.call_tool("add", {"a": 1, "b": 2}))
        await start(address)
        assert (await waiting).content[0].text == "3"
        if mode == "legacy":  # in which a server sends requests
            assert (await client.call_tool("ask", {})).content[0].text == "Ada"


async def test_a_request_after_a_kill_waits_for_the_node_at_its_new_address(start_node):
    seed = await start_node()
    near = await start_node(seed, address=None)
    async with process(*node_command(seed=1, seeds=[seed.address])) as first:
        node_id, _ = await next_json(first)
        async with bridge_to(near, f"{node_id}:a") as (_, ask):
            assert (await ask("m"))["result"] == first.pid
            first.kill()
            await until(lambda: node_id not in near.node.links)
            asking = asyncio.create_task(ask("m"))
            async with process(*node_command(seed=1, seeds=[seed.address])) as second:
                assert (await asking)["result"] == second.pid


async def test_requests_in_a_long_outage_get_its_cause_and_never_run(start_node, monkeypatch):
    far = await start_node(agents={"a": (probe := Probe())}, give_up_after=0.1, shared_memory=False)
    async with proxy_to(far.address) as proxy:
        far._members.own_addresses = list  # so that the proxy is the only way to it
        far._members.announce()
        near = await start_node(proxy.address, address=None, give_up_after=0.1)
        async with bridge_to(near, f"{far.node_id}:a") as (_, ask):
            assert "result" in await ask("before")
            monkeypatch.setattr("peercore.agents.host_session.MAX_WAIT_S", 0.05)
            proxy.refusing = True
            proxy.cut()
            await until(lambda: far.node_id not in near.node.links)
            for _ in range(3):
                error = (await ask("during"))["error"]
                assert (error["data"], far.node_id in error["message"]) == ({"may_have_run": False}, True)
            monkeypatch.undo()
            proxy.refusing = False
            assert "result" in await ask("after")
    assert probe.calls == ["before", "after"]


async def test_more_requests_than_a_node_runs_at_once_all_get_their_result(start_node):
    far = await start_node(agents={"a": (probe := Probe())})
    async with bridge_to(await start_node(far), f"{far.node_id}:a") as (bridge, _):
        for number in range(300):
            await bridge.send(line(number, "wait"))
        bridge.end_input()
        await until(lambda: probe.running == 100)
        probe.release.set()
        responses = [rpc.decode(await bridge.receive()) for _ in range(300)]
        assert await bridge.receive() is None
    assert {response["id"] for response in responses if "result" in response} == set(range(300))


async def test_a_server_that_fails_at_each_start_is_not_logged_as_available(start_node, caplog):
    far = await start_node(agents={"a": ["sh", "-c", "read line; exit 3"]})
    async with bridge_to(await start_node(far), f"{far.node_id}:a") as (_, ask):
        for _ in range(2):
            assert "exited with code 3" in (await ask("initialize"))["error"]["message"]
    assert "The agent is available" not in caplog.text


async def test_a_host_may_start_before_the_node(start_node, tmp_path):
    key, address = Identity.create(), f"unix://{tmp_path}/node"
    near = await start_node(address, address=None)
    async with bridge_to(near, f"{key.peer_id}:a") as (_, ask):
        asking = asyncio.create_task(ask("m"))
        await start_node(identity=key, address=address, agents={"a": Probe()})
        assert "result" in await asking


@pytest.mark.parametrize(("end", "code", "lines"), [("result", 0, 1), ("stop", 1, 1), ("signal", 1, 0)])
async def test_the_exit_code_says_whether_piped_requests_got_their_results(start_node, capfd, end, code, lines):
    far = await start_node(agents={"a": (probe := Probe())})
    async with process(*CONNECT, f"{far.node_id}:a", "--bootstrap", far.address) as child:
        child.stdin.write(b"\xef\xbb\xbf" + line(1, "wait").replace(b"\n", b"\r\n\r\n"))
        child.stdin.close()
        await until(lambda: probe.running)
        if end == "result":
            probe.release.set()
        elif end == "stop":
            await far.stop()
        else:
            child.send_signal(signal.SIGTERM)
        responses = [json.loads(each) for each in (await child.stdout.read()).splitlines()]
        assert (await child.wait(), len(responses)) == (code, lines)
    assert all(("result" in response) == (code == 0) for response in responses)
    assert bool(capfd.readouterr().err) == bool(code)


@pytest.mark.parametrize("is_terminated", [False, True])
async def test_a_large_response_waits_for_the_host_but_not_beyond_sigterm(start_node, is_terminated):
    async def large(method, params):
        return "x" * 4_000_000

    far = await start_node(agents={"a": large})
    async with process(*CONNECT, f"{far.node_id}:a", "--bootstrap", far.address) as child:
        child.stdin.write(line(1, "m"))
        child.stdin.close()
        start = await child.stdout.readexactly(1)
        if is_terminated:
            await until(lambda: child.stdout._paused)
            child.terminate()
        else:
            assert json.loads(start + await child.stdout.read())["result"] == await large("m", {})
        await until(lambda: child.returncode is not None)
        assert child.returncode == int(is_terminated)
