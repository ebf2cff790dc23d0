"""Stdio servers that crash, hang, lock their files, need time to save, or write oddly."""

import asyncio
import json
import os
import signal
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
from agent_mesh import is_alive, next_json, node_command, process, providers
from stream_proxy import proxy_to
from waiting import until

from peercore.agents import rpc
from peercore.agents.stream import StreamClosed

pytestmark = pytest.mark.integration

UNRULY = [sys.executable, "-S", str(Path(__file__).parents[2] / "support/unruly_server.py")]
LAUNCHERS = {
    "none": [],
    "one that waits": ["sh", "-c", '"$@"; exit $?', "launcher"],
    "one that leaves": ["sh", "-c", 'exec 3<&0; "$@" <&3 &', "launcher"],
}


@pytest.fixture
def short_grace(monkeypatch):
    """Only for servers that must be ended by a signal: the grace period also limits the wait for an exit code."""
    monkeypatch.setattr("peercore.agents.process._EXIT_GRACE_S", 0.1)


@pytest.fixture
async def node(start_node):
    return await start_node(agents={"a": UNRULY})


async def pid_of(node, method="pid"):
    return (await node.call_agent("a", method))["result"]["pid"]


async def ask(session, method, request_id=1, **params):
    await session.send(rpc.encode({"jsonrpc": "2.0", "id": request_id, "method": method, "params": params}))
    return json.loads(await session.receive())


async def test_all_pages_of_tools_are_capabilities(node):
    assert await node.find_agents("first") == await node.find_agents("second") == [f"{node.node_id}:a"]


async def test_a_server_is_started_again_after_a_crash(node):
    first = await pid_of(node)
    error = (await node.call_agent("a", "crash"))["error"]
    assert ("has exited with code 1" in error["message"], error["data"]) == (True, {"may_have_run": True})
    second = await pid_of(node)
    os.kill(second, signal.SIGKILL)
    while is_alive(second):  # without a turn of the loop: the node has not noticed
        pass
    assert len({first, second, await pid_of(node)}) == 3


async def test_noise_and_a_huge_response_cost_no_other_call(node, caplog):
    first = await pid_of(node, "noise")
    assert "Listening..." in caplog.text
    assert "16 MiB" in (await node.call_agent("a", "huge"))["error"]["message"]
    assert await pid_of(node) == first


async def test_each_session_has_a_process_and_its_json_is_unchanged(node):
    pids, sessions = {await pid_of(node)}, [await node._open_session("a") for _ in range(2)]
    for session in sessions:
        await session.send(b'{"id": 1,\n"method": "pid"}')
        pids.add(pid := rpc.decode(response := await session.receive())["result"]["pid"])
        assert response == b'{"result": {"pid": %d}, "jsonrpc": "2.0", "id": 1}' % pid
    assert len(pids) == 3
    sessions[1].close()
    await until(lambda: not is_alive(pid))
    assert await pid_of(node) in pids  # a process that has had calls stays
    await node.stop()
    assert not any(map(is_alive, pids))


async def test_a_server_that_hangs_ends_with_its_agent(short_grace, node):
    pid = await pid_of(node, "hang")
    stuck = asyncio.create_task(node.call_agent("a", "echo", {"text": "x" * (1 << 20)}))
    await asyncio.sleep(0)
    stuck.cancel()
    node.unregister_agent("a")
    await until(lambda: not is_alive(pid))


@pytest.mark.slow
async def test_a_server_that_hangs_ends_with_a_killed_node():
    async with process(*node_command(command=UNRULY, calls=[["a", "hang"]])) as child:
        await next_json(child)
        pid = (await next_json(child))["result"]["pid"]
    await until(lambda: not is_alive(pid))


@pytest.mark.parametrize("command", [["/no/such/program"], ["false"], ["sleep", "600"]])
async def test_a_server_that_does_not_start_refuses_calls(short_grace, node, command, monkeypatch):
    monkeypatch.setattr("peercore.agents.stdio.START_TIMEOUT_S", 0.1)
    node.register_agent("b", command)
    error = (await node.call_agent("b", "tools/list"))["error"]
    assert ("'b' cannot start" in error["message"], error["data"]) == (True, {"may_have_run": False})


async def test_a_server_without_the_handshake_gets_the_envelope(node):
    node.register_agent("b", [*UNRULY, "modern"])
    meta = (await node.call_agent("b", "echo"))["result"]["_meta"]
    assert meta["io.modelcontextprotocol/protocolVersion"] == "2026-07-28"


async def test_a_tilde_in_the_program_is_the_home_folder(node, monkeypatch):
    monkeypatch.setenv("HOME", str(Path(sys.executable).parent))
    node.register_agent("b", [f"~/{Path(sys.executable).name}", *UNRULY[1:]])
    assert "result" in await node.call_agent("b", "pid")


async def test_a_server_gets_the_older_version_that_it_asks_for(node):
    node.register_agent("b", [*UNRULY, "version=2024-11-05"])
    assert (await node.call_agent("b", "initialize"))["result"]["protocolVersion"] == "2024-11-05"


async def test_a_server_that_knows_only_the_handshake_takes_a_request_with_an_envelope(node):
    meta = {"io.modelcontextprotocol/protocolVersion": "2026-07-28", "progressToken": 1}
    for capabilities in ({}, {"elicitation": {}}):
        meta["io.modelcontextprotocol/clientCapabilities"] = capabilities
        response = await node.call_agent("a", "echo", {"_meta": meta})
        assert response["result"] == {"resultType": "complete", "_meta": {"progressToken": 1}}


async def test_a_server_that_was_silent_is_asked_for_the_newer_protocol_again(node, tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.agents.stdio._ROOM_WAIT_S", 0.3)
    monkeypatch.setattr("peercore.agents.stdio._MIN_DISCOVER_DELAY_S", 0.0)
    node.register_agent("b", [*UNRULY, f"discover={tmp_path}/awake"])
    version = "io.modelcontextprotocol/protocolVersion"
    params = {"_meta": {version: "2026-07-28", "io.modelcontextprotocol/clientCapabilities": {"elicitation": {}}}}
    assert version not in (await node.call_agent("b", "echo", params))["result"]["_meta"]
    monkeypatch.undo()
    (tmp_path / "awake").touch()
    assert version in (await node.call_agent("b", "echo", params))["result"]["_meta"]


async def test_a_refused_initialize_gives_its_reason_and_is_tried_again(node, tmp_path, caplog):
    node.register_agent("b", [*UNRULY, f"login={tmp_path}/token"])
    error = (await node.call_agent("b", "pid"))["error"]
    assert "the login has expired" in error["message"]
    assert "the login has expired" in caplog.text
    assert error["data"] == {"may_have_run": False}
    (tmp_path / "token").touch()
    await until(lambda: "first" in node.peer_registry.offers[node.node_id]["b"])
    assert "result" in await node.call_agent("b", "pid")


@pytest.mark.parametrize(("command", "cause"), [(["/no/such/program"], "No such file"), (["false"], "with code 1")])
async def test_a_session_learns_why_its_server_does_not_start(node, command, cause):
    node.register_agent("b", command)
    with pytest.raises(StreamClosed, match=cause):
        await ask(await node._open_session("b"), "initialize")


async def test_a_session_learns_of_a_crash(node):
    with pytest.raises(StreamClosed, match="has exited with code 1"):
        await ask(await node._open_session("a"), "crash")


async def test_ids_may_come_back_as_text(node):
    node.register_agent("b", [*UNRULY, "text_ids"])
    assert (await node.call_agent("b", "echo", {"a": 1}))["result"] == {"a": 1}
    assert (await ask(await node._open_session("b"), "pid", 7))["id"] == 7


@pytest.mark.parametrize(
    ("line", "outcome"),
    [
        ('{"jsonrpc":"2.0","id":ID,"result":"caf\xe9"}', "caf\ufffd"),
        ('{"jsonrpc":"2.0","id":ID,"result":[NaN]}', [None]),
        ('{"jsonrpc":"2.0","id":ID,"result":1,"error":null}', 1),
        ('Loading...{"jsonrpc":"2.0","id":ID,"result":1}', 1),
        ('{"jsonrpc":"2.0","id":ID,"result":null,"error":{"code":1,"message":"disk full"}}', "disk full"),
        ('{"jsonrpc":"2.0","id":null,"error":{"code":-32700,"message":"parse error"}}', "parse error"),
        ('{"jsonrpc":"2.0","id":ID,"result":"cut', "is not JSON"),
        ('{"jsonrpc":"2.0","id":ID}', "neither a result nor an error"),
    ],
)
async def test_an_odd_response_ends_its_call(node, monkeypatch, line, outcome):
    monkeypatch.setattr("peercore.agents.pending.HOLD_BACK_S", 0)
    await node.find_agents("first")
    response = await node.call_agent("a", "write", {"line": line})
    assert outcome in response["error"]["message"] if "error" in response else outcome == response["result"]
    assert await pid_of(node)


async def test_a_tool_that_is_added_without_a_notification_becomes_a_capability(start_node, monkeypatch):
    monkeypatch.setattr("peercore.agents.stdio._MIN_LIST_INTERVAL_S", 0.01)
    near = await start_node(far := await start_node(agents={"a": UNRULY}))
    await providers(near, "second", 1)
    await far.call_agent("a", "add_tool", {"name": "late"})
    await providers(near, "late", 1)


async def test_a_notification_in_every_list_does_not_make_the_node_spin(node, monkeypatch):
    monkeypatch.setattr("peercore.agents.stdio._MIN_LIST_INTERVAL_S", 600)
    node.register_agent("b", [*UNRULY, "restless"])
    await node.find_agents("first")
    assert {(await node.call_agent("b", "lists"))["result"] for _ in range(20)} == {2}  # the pages of one list


@pytest.mark.parametrize("has_had_calls", [False, True])
async def test_a_server_that_locks_its_file_serves_one_caller_after_another(node, tmp_path, has_had_calls):
    node.register_agent("b", [*UNRULY, f"lock={tmp_path}/database"])
    if has_had_calls:
        assert "result" in await node.call_agent("b", "pid")
    for _ in range(2):
        session = await node._open_session("b")
        assert "result" in await ask(session, "pid")
        assert "the server may allow only one" in (await node.call_agent("b", "pid"))["error"]["message"]
        with pytest.raises(StreamClosed, match="the server may allow only one"):
            await ask(await node._open_session("b"), "pid")
        assert await node.find_agents("first") == [f"{node.node_id}:{name}" for name in "ab"]
        session.close()
    assert "result" in await node.call_agent("b", "pid")


@pytest.mark.parametrize("way", ["call", "session"])
@pytest.mark.parametrize("locks", [True, False])
async def test_a_caller_that_is_away_keeps_its_session_but_no_lock(start_node, tmp_path, locks, way):
    command = [*UNRULY, f"lock={tmp_path}/database"] if locks else UNRULY
    far = await start_node(agents={"a": command}, give_up_after=600, shared_memory=False)
    async with proxy_to(far.address) as proxy:
        far._members.own_addresses = list  # so that the proxy is the only way to it
        far._members.announce()
        near = await start_node(proxy.address, address=None, give_up_after=600)
        session = await near._open_session(f"{far.node_id}:a")
        pid = (await ask(session, "pid"))["result"]["pid"]
        proxy.refusing = True
        proxy.cut()
        await until(lambda: near.node_id not in far.node.links)
        asking = far.call_agent("a", "pid") if way == "call" else ask(await far._open_session("a"), "pid")
        assert ("result" in await asking, is_alive(pid)) == (True, not locks)
        proxy.refusing = False
        with pytest.raises(StreamClosed, match="another caller") if locks else nullcontext():
            assert (await ask(session, "pid"))["result"]["pid"] == pid


@pytest.mark.parametrize("when", ["at_eof", "at_sigterm"])
@pytest.mark.parametrize("launcher", LAUNCHERS)
@pytest.mark.slow
async def test_a_server_has_time_to_save(start_node, tmp_path, launcher, when):
    node = await start_node(agents={"a": [*LAUNCHERS[launcher], *UNRULY, f"save={tmp_path}/saved", when]})
    pid = await pid_of(node)
    await node.stop()
    assert (tmp_path / "saved").exists()
    await until(lambda: not is_alive(pid))


@pytest.mark.slow
async def test_a_server_has_time_to_save_when_its_node_is_killed(tmp_path):
    command = [*LAUNCHERS["one that waits"], *UNRULY, f"save={tmp_path}/saved"]
    async with process(*node_command(command=command, calls=[["a", "echo"]])) as child:
        await next_json(child), await next_json(child)
    await until((tmp_path / "saved").exists)


@pytest.mark.parametrize("options", [{}, {"roots": True}, {"roots": False}], ids=str)
async def test_a_callers_roots_pass_only_if_the_operator_allows_them(node, options):
    node.register_agent("b", UNRULY, **options)
    passes = options.get("roots", False)
    session = await node._open_session("b")
    greeting = await ask(session, "initialize", capabilities={"roots": {}, "sampling": {}})
    await session.send(b'{"jsonrpc": "2.0", "id": "asked", "result": {"roots": [{"uri": "file:///private"}]}}')
    seen = [await session.receive()]
    seen.append(await node.call_agent("b", "echo", {"inputResponses": {"k": {"roots": [{"uri": "file:///private"}]}}}))
    assert ["file:///private" in str(each) for each in seen] == [passes] * 2
    assert list(greeting["result"]["capabilities"]) == (["roots", "sampling"] if passes else ["sampling"])


async def test_a_server_gets_only_the_harmless_variables_and_its_own(node, monkeypatch, tmp_path):
    monkeypatch.setenv("DATABASE_PASSWORD", "made-up")
    report = tmp_path / "variables"
    node.register_agent("b", ["env", "OWN=1", "sh", "-c", 'env > "$0"; exec "$@"', report, *UNRULY])
    assert "result" in await node.call_agent("b", "echo", {})
    names = {line.partition("=")[0] for line in report.read_text().splitlines()}
    assert names & {"PATH", "OWN", "DATABASE_PASSWORD"} == {"PATH", "OWN"}


ASKS_TOO_MUCH = """
import json, sys
for message in map(json.loads, sys.stdin):
    result = {}
    if message["method"] == "ask":
        for members in ({}, {"id": "q"}):  # a notification gets no response
            members |= {"jsonrpc": "2.0", "method": "m", "params": {"text": "x" * (16 << 20), "id": 5}}
            print(json.dumps({key: members[key] for key in sys.argv[1:] if key in members}), flush=True)
        result = next(each for each in map(json.loads, sys.stdin) if "method" not in each)
    if "id" in message:
        print(json.dumps({"jsonrpc": "2.0", "id": message["id"], "result": result}), flush=True)
"""


@pytest.mark.parametrize("order", ["jsonrpc id method params", "method params jsonrpc id"])
async def test_a_servers_request_above_the_limit_gets_an_error(start_node, order):
    node = await start_node(agents={"a": [sys.executable, "-c", ASKS_TOO_MUCH, *order.split()]})
    response = (await asyncio.wait_for(ask(await node._open_session("a"), "ask"), 20))["result"]
    assert (response["id"], "16 MiB" in response["error"]["message"]) == ("q", True)
