"""Calls to agents: responses, errors, limits, and that none runs twice."""

import asyncio
import os
import subprocess
import sys
from collections import Counter

import pytest
from agent_mesh import Probe, next_json, node_command, process, providers
from stream_proxy import proxy_to
from waiting import until

from peercore import Identity, Node
from peercore.agents import P2PNode, Peer, RpcError, caller, rpc
from peercore.agents.balancer import Balancer
from peercore.agents.session import Session
from peercore.agents.slots import Quota
from peercore.agents.stream import Stream, StreamClosed


@pytest.fixture
def probe():
    return Probe()


@pytest.fixture
async def pair(start_node, probe):
    """A caller, the called node, and the target of its agent."""
    far = await start_node(agents={"a": probe}, address="ws://127.0.0.1:0")
    return await start_node(far), far, f"{far.node_id}:a"


async def test_a_call_returns_a_response_and_names_its_caller(pair):
    near, far, target = pair
    params = {"z": [1.0, 2**70, "\ud800é"], "a": None}
    for node, name in ((near, target), (far, "a"), (far, "local:a"), (far, target)):
        response = await node.call_agent(target=name, method="echo", params=params)
        assert response == {
            "jsonrpc": "2.0",
            "id": response["id"],
            "result": {"caller": node.node_id, "params": params},
        }
        assert list(response["result"]["params"]) == ["z", "a"]
    assert caller() is None


async def test_failures_are_errors_that_name_what_is_wrong(pair):
    near, far, target = pair
    cases = [
        (near.call_agent(f"{far.node_id}:nobody", "m"), -32601, "nobody"),
        (near.call_agent("nobody", "m"), -32601, "nobody"),
        (near.call_agent(f"{'a' * 64}:a", "m"), -32601, "a" * 64),
        (near.call_agent("typo:a", "m"), -32601, "typo"),
        (near.call_capability("poetry", "m"), -32601, "poetry"),
        (near.call_agent(None, "m"), -32600, "None"),
        (near.call_agent(target, 7), -32600, "7"),
        (near.call_agent(target, "m", "text"), -32602, "str"),
        (near.call_agent(target, "m", {"a": b""}), -32602, "bytes"),
        (near.call_agent(target, "m", ["x" * (16 << 20)]), -32602, "16 MiB"),
        (near.call_agent(target, "set"), -32603, "set"),
        (near.call_agent(target, "raise"), -32603, "KeyError"),
        (near.call_agent(target, "raise", {"code": 5}), 5, "as asked"),
        (P2PNode(Identity.create()).call_agent(target, "m"), -32603, "not running"),
    ]
    for response, (_, code, text) in zip(await asyncio.gather(*(case[0] for case in cases)), cases, strict=True):
        assert (response["error"]["code"], text in response["error"]["message"]) == (code, True), response


async def test_requests_are_routed_by_their_method(pair):
    near, far, target = pair

    async def ask(node, method):
        response = await node.handle_request({"jsonrpc": "2.0", "id": "x", "method": method})
        assert response["id"] == "x"
        return response.get("result") or response["error"]["code"]

    for node, method in ((near, f"{target}/tools/list"), (far, "local:a/tools/list"), (far, "tools/list")):
        assert (await ask(node, method))["caller"] == node.node_id
    assert await ask(near, "tools/list") == -32601
    assert await ask(far, "node/list_agents") == await ask(near, f"{far.node_id}:node/list_agents") == {"agents": ["a"]}
    assert [peer["node_id"] for peer in (await ask(near, "node/list_peers"))["peers"]] == [far.node_id]
    assert (await near.call_agent(f"{far.node_id}:node", "node/get_info"))["result"]["address"] == far.address
    for request, code in (("{", -32700), ([], -32600), ({"id": 1}, -32600), ({"method": "m", "id": []}, -32600)):
        assert (await far.handle_request(request))["error"]["code"] == code


async def test_a_node_forwards_nothing(pair, start_node):
    near, far, _ = pair
    third = await start_node(far, agents={"b": (behind := Probe())})
    for target in (f"{far.node_id}:node", f"{far.node_id}:a", f"{far.node_id}:{third.node_id}:b"):
        await near.call_agent(target, f"{third.node_id}:b/m")
    assert behind.calls == []


async def test_cancelling_a_call_cancels_the_agent(pair, probe):
    near, far, target = pair
    calls = [asyncio.create_task(node.call_agent(target, "wait")) for node in (near, far)]
    await until(lambda: probe.running == 2)
    for call in calls:
        call.cancel()
    await until(lambda: probe.cancelled == 2)


async def test_calls_beyond_a_hundred_wait_and_others_notice_nothing(pair, probe, start_node):
    near, far, target = pair
    calls = asyncio.gather(*(near.call_agent(target, "wait") for _ in range(1200)))
    await until(lambda: far.node.get_stats()["handlers_running"] == 1200)
    assert "result" in await (await start_node(far)).call_agent(target, "echo")
    assert probe.running == 100
    probe.release.set()
    assert all("result" in response for response in await calls)


async def test_a_cancelled_wait_for_a_place_passes_it_on():
    quota = Quota(0)
    waits = [asyncio.create_task(quota.wait_for_call(0)) for _ in range(3)]
    await asyncio.sleep(0)
    waits[0].cancel()
    quota.end_call()
    waits[1].cancel()
    await waits[2]
    quota.end_call()
    assert quota.free_calls == 1


async def test_a_peer_has_a_hundred_sessions_whose_requests_count_as_calls(pair, probe):
    near, _, target = pair
    sessions = [await near._open_session(target) for _ in range(100)]
    with pytest.raises(rpc.Refused, match="100 sessions"):
        await near._open_session(target)
    for number in range(101):
        await sessions[0].send(rpc.encode({"jsonrpc": "2.0", "id": number, "method": "wait"}))
    assert "100 calls" in rpc.decode(await sessions[0].receive())["error"]["message"]
    sessions[0].close()
    await until(lambda: probe.cancelled == 100)
    assert "result" in await near.call_agent(target, "echo")
    await near._open_session(target)


async def test_a_call_and_a_session_outlast_a_broken_connection(start_node, probe):
    far = await start_node(agents={"a": probe}, address="ws://127.0.0.1:0")
    async with proxy_to(far.address) as proxy:
        near = await start_node(proxy.address, address=None)
        call = asyncio.create_task(near.call_agent(f"{far.node_id}:a", "wait"))
        session = await near._open_session(f"{far.node_id}:a")
        await until(lambda: probe.running)
        proxy.cut()
        await session.send(b'{"id": 1, "method": "echo"}')
        assert "result" in rpc.decode(await session.receive())
        probe.release.set()
        assert "result" in await call
    assert probe.calls == ["wait", "echo"]


async def test_a_repeated_call_does_not_run_again_even_after_a_restart(start_node, probe):
    far = await start_node(agents={"a": probe}, allow=lambda _: True)
    async with Node(Identity.create(), None) as near:
        await near.dial(far.address)
        token = rpc.unpack(await near.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None]), "")
        statuses = [(await near.request(far.node_id, rpc.CALL, [token, 1, "a", "m", b"{}"]))[0] for _ in range(2)]
        await far.stop()
        await far.start()
        await near.dial(far.address)
        await near.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None])
        statuses.append((await near.request(far.node_id, rpc.CALL, [token, 1, "a", "m", b"{}"]))[0])
    assert (statuses, probe.calls) == ([rpc.RESULT, rpc.STALE, rpc.STALE], ["m"])


@pytest.mark.integration
async def test_a_call_ends_with_its_node_and_goes_to_no_other(start_node, probe):
    near = await start_node(give_up_after=0.5)
    async with process(*node_command(seeds=[near.address])) as child:
        await next_json(child)
        await providers(near, "any", 1)
        call = asyncio.create_task(near.call_capability("any", "wait"))
        assert await next_json(child) == "wait"
        await start_node(near, agents={"a": probe})
        await providers(near, "any", 2)
    assert (await call)["error"]["data"] == {"may_have_run": True}
    assert probe.calls == []
    assert all(["result" in await near.call_capability("any", "m") for _ in range(4)])


@pytest.mark.integration
async def test_the_work_of_a_killed_caller_is_cancelled(start_node, probe):
    far = await start_node(agents={"a": probe}, give_up_after=0.2)
    async with process(*node_command(seeds=[far.address], calls=[[f"{far.node_id}:a", "wait"]])):
        await until(lambda: probe.running)
    await until(lambda: probe.cancelled)


async def test_a_capability_is_spread_and_skips_only_who_refuses(start_node):
    near, probes = await start_node(), [Probe() for _ in range(3)]
    nodes = [await start_node(near, agents={"a": each}) for each in probes[:2]]
    await start_node(near, agents={"a": probes[2]}, allow=[])
    await providers(near, "any", 3)
    for _ in range(10):
        assert (await near.call_capability("any", "raise", {"code": -32601, "data": {"may_have_run": False}}))["error"]
    assert sum(len(each.calls) for each in probes) == 10
    assert min(len(each.calls) for each in probes[:2]) >= 4
    nodes[0].unregister_agent("a")
    responses = await asyncio.gather(*(near.call_capability("any", "m") for _ in range(4)))
    assert Counter("result" in response for response in responses) == {True: 4}


async def test_a_call_that_waits_for_a_slot_moves_to_a_provider_that_has_started_since(start_node):
    async def hold(method, params):
        begun.append(method)
        await release.wait()
        return "old"

    begun = []
    release = asyncio.Event()
    near = await start_node()
    old = await start_node(near, agents={"a": hold})
    await providers(near, "any", 1)
    calls = [asyncio.create_task(near.call_capability("any", "m")) for _ in range(101)]
    await until(lambda: len(begun) == 100)
    await start_node(near, agents={"a": lambda method, params: "new"})
    await providers(near, "any", 2)
    stop = asyncio.create_task(old.stop())
    done, _ = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
    assert [each.result().get("result") for each in done] == ["new"]
    release.set()
    await asyncio.gather(stop, *calls)


async def test_a_silent_provider_is_the_last_choice_until_there_is_news_of_it():
    silent = {"b"}

    async def responds(node_id, timeout):
        return node_id not in silent

    async def chosen():
        both = [("a", "agent"), ("b", "agent")]
        return {await balancer.call("any", both, lambda node_id, _: asyncio.sleep(0, node_id)) for _ in range(4)}

    balancer = Balancer(responds)
    assert await chosen() == {"a"}
    silent.clear()
    assert await chosen() == {"a"}
    balancer.trust("b")
    assert await chosen() == {"a", "b"}


async def test_stop_lets_calls_finish_and_ends_those_that_do_not(pair, probe, monkeypatch):
    near, far, target = pair
    monkeypatch.setattr("peercore.agents.host._DRAIN_S", 0.05)
    call = asyncio.create_task(near.call_agent(target, "wait"))
    await until(lambda: probe.running)
    await far.stop()
    error = (await call)["error"]
    assert (error["data"], "was stopped" in error["message"]) == ({"may_have_run": True}, True)
    assert probe.cancelled == 1


async def test_a_withdrawn_agents_session_ends_with_the_cause_before_its_calls_do(pair, probe):
    near, far, target = pair
    session, call = await near._open_session(target), asyncio.create_task(near.call_agent(target, "wait"))
    await until(lambda: probe.running)
    far.unregister_agent("a")
    with pytest.raises(StreamClosed, match="has withdrawn the agent 'a'"):
        await session.receive()
    probe.release.set()
    assert "result" in await call


@pytest.mark.parametrize("how", ["error", "exception"])
async def test_an_agent_that_passes_on_a_refusal_has_run(start_node, how):
    async def forward(method, params):
        runs.append(method)
        if how == "exception":
            await far._open_session("nobody")
        raise RpcError(**(await far.call_agent("nobody", "m"))["error"])

    runs, far = [], await start_node(agents={"a": forward, "b": forward})
    near = await start_node(far)
    session = await near._open_session(f"{far.node_id}:a")
    await session.send(b'{"id": 1, "method": "session"}')
    responses = [
        rpc.decode(await session.receive()),
        await near.call_agent(f"{far.node_id}:a", "remote"),
        await far.call_agent("a", "local"),
        await near.call_capability("any", "capability"),
    ]
    assert [response["error"]["data"] for response in responses] == [{"may_have_run": True}] * 4
    assert runs == ["session", "remote", "local", "capability"]


async def test_no_error_of_an_agent_says_that_it_has_not_run():
    error = {"code": 1, "message": "m", "data": {"may_have_run": False, "more": 1}}
    near, far = Stream.pair()
    await Session(far, Quota(), lambda is_request: None, lambda: False, {}).send(
        rpc.encode({"id": 1, "error": error}), 1
    )
    assert rpc.decode(await near.receive())["error"]["data"] == {"may_have_run": True, "more": 1}
    assert rpc.decode(rpc.pack_error(RpcError(**error))[1])["data"]["may_have_run"] is True
    with pytest.raises(RpcError) as raised:
        rpc.unpack([rpc.ERROR, rpc.encode(error)], "an older node")
    assert raised.value.data["may_have_run"] is True


async def test_a_second_request_with_a_running_id_does_not_deny_the_first(pair):
    near, _, target = pair
    session = await near._open_session(target)
    for _ in range(2):
        await session.send(b'{"id": 1, "method": "wait"}')
    assert rpc.decode(await session.receive())["error"]["data"] == {"may_have_run": True}


async def test_a_call_ends_if_its_agent_awaits_something_cancelled(start_node):
    async def agent(method, params):
        raise asyncio.CancelledError

    far = await start_node(agents={"a": agent})
    near, target = await start_node(far), f"{far.node_id}:a"
    session = await near._open_session(target)
    await session.send(b'{"id": 1, "method": "m"}')
    for response in (rpc.decode(await session.receive()), await near.call_agent(target, "m")):
        assert "cancelled" in response["error"]["message"]


@pytest.mark.integration
async def test_no_call_starts_while_the_results_for_a_frozen_caller_wait(start_node):
    async def agent(method, params):
        runs.append(caller())
        await go.wait()
        return text

    runs, go, text = [], asyncio.Event(), os.urandom(100_000).hex()
    far = await start_node(agents={"a": agent}, max_queue_bytes=1 << 20, shared_memory=False)
    async with proxy_to(far.address) as proxy:
        near, other = await start_node(proxy.address, address=None), await start_node(far)
        calls = asyncio.gather(*(near.call_agent(f"{far.node_id}:a", "m") for _ in range(300)))
        await until(lambda: far.node.get_stats()["handlers_running"] == 300)
        proxy.silent = True
        go.set()
        for _ in range(20):
            assert (await other.call_agent(f"{far.node_id}:a", "m"))["result"] == text
        assert runs.count(near.node_id) < 150  # the running ones, and as many as the send queue has taken
        proxy.silent = False
        proxy.cut()
        assert all(response["result"] == text for response in await calls)
    assert runs.count(near.node_id) == 300


async def test_bad_arguments_are_refused(probe):
    with pytest.raises(ValueError, match="enable_encryption"):
        P2PNode(Identity.create(), enable_encryption=False)
    node = P2PNode(Identity.create(), bootstrap_nodes=["127.0.0.1:1"])
    node.register_agent("a", probe)
    for name in ("a", "", "node", "a:b", "a/b", None):
        with pytest.raises(ValueError, match="agent"):
            node.register_agent(name, probe)
    for agent in ("mcp-server-time", [], [1], Probe):
        with pytest.raises(TypeError, match="agent"):
            node.register_agent("b", agent)
    with pytest.raises(ValueError, match=r"127\.0\.0\.1:1"):
        await node.start()
    async with P2PNode(Identity.create()) as other:
        assert not await other.connect_to_peer(Peer("a" * 64, other.address))


def test_function_agents_need_no_sdk():
    code = "import sys, peercore.agents; assert not {'mcp', 'a2a', 'pydantic', 'anyio'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
