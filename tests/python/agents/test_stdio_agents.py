"""Stdio servers that crash, hang or write noise."""

import asyncio
import os
import signal
import sys
from pathlib import Path

import pytest
from agent_mesh import is_alive, next_json, node_command, process
from waiting import until

from peercore.agents import rpc

UNRULY = [sys.executable, "-S", str(Path(__file__).parents[2] / "support/unruly_server.py")]


@pytest.fixture
async def node(start_node, monkeypatch):
    monkeypatch.setattr("peercore.agents.process._EXIT_GRACE_S", 0.1)
    return await start_node(agents={"a": UNRULY})


async def pid_of(node, method="pid"):
    return (await node.call_agent("a", method))["result"]["pid"]


async def test_all_pages_of_tools_are_capabilities(node):
    assert await node.find_agents("first") == await node.find_agents("second") == [f"{node.node_id}:a"]


async def test_a_server_is_started_again_after_a_crash(node):
    first = await pid_of(node)
    assert (await node.call_agent("a", "crash"))["error"]["data"] == {"may_have_run": True}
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
    sessions, pids = [await node._open_session("a") for _ in range(2)], {await pid_of(node)}
    for session in sessions:
        await session.send(b'{"id": 1,\n"method": "pid"}')
        pids.add(pid := rpc.decode(response := await session.receive())["result"]["pid"])
        assert response == b'{"result": {"pid": %d}, "jsonrpc": "2.0", "id": 1}' % pid
    assert len(pids) == 3
    sessions[1].close()
    await until(lambda: not is_alive(pid))
    await node.stop()
    assert not any(map(is_alive, pids))


async def test_a_server_that_hangs_ends_with_its_agent(node):
    pid = await pid_of(node, "hang")
    stuck = asyncio.create_task(node.call_agent("a", "echo", {"text": "x" * (1 << 20)}))
    await asyncio.sleep(0)
    stuck.cancel()
    node.unregister_agent("a")
    await until(lambda: not is_alive(pid))


async def test_a_server_that_hangs_ends_with_a_killed_node():
    async with process(*node_command(command=UNRULY, calls=[["a", "hang"]])) as child:
        await next_json(child)
        pid = (await next_json(child))["result"]["pid"]
    await until(lambda: not is_alive(pid))


@pytest.mark.parametrize("command", [["/no/such/program"], ["false"], ["sleep", "600"]])
async def test_a_server_that_does_not_start_refuses_calls(node, command, monkeypatch):
    monkeypatch.setattr("peercore.agents.stdio._START_TIMEOUT_S", 0.1)
    node.register_agent("b", command)
    error = (await node.call_agent("b", "tools/list"))["error"]
    assert ("'b' cannot start" in error["message"], error["data"]) == (True, {"may_have_run": False})


async def test_a_server_without_the_handshake_gets_the_envelope(node):
    node.register_agent("b", [*UNRULY, "modern"])
    meta = (await node.call_agent("b", "echo"))["result"]["_meta"]
    assert meta["io.modelcontextprotocol/protocolVersion"] == "2026-07-28"
