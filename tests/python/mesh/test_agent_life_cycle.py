"""Generators, MCP tools and sessions at their member's start and stop."""

import asyncio
import math
from contextlib import asynccontextmanager

import mcp
import pytest
from mcp.server import MCPServer

from peercore import Mesh
from peercore.agents import host
from peercore.base.waiting import poll_until
from peercore.errors import RpcError

SAFETY_NET_S = 20


def server_of(tool, **options):
    server = MCPServer("server", **options)
    server.tool(name="tool")(tool)
    return server


async def run_as(kind, mesh, code):
    async def generator(method, params):
        yield await code()

    mesh.register_agent("agent", generator if kind == "generator" else server_of(code))
    if kind == "generator":
        return "".join([item async for item in mesh.stream("agent", "go")])
    if kind == "tool":
        return (await mesh.call("agent", "tools/call", {"name": "tool"}))["content"][0]["text"]
    async with mcp.Client(mesh.mcp_transport("agent")) as client:
        await client.list_tools()
        try:
            return (await client.call_tool("tool")).content[0].text
        except mcp.MCPError as error:
            failure = RpcError(error.code, error.message)
    raise failure


@pytest.mark.parametrize("kind", ["generator", "tool", "session"])
async def test_code_that_awaits_the_stop_is_not_waited_for(kind, tmp_path):
    async def code():
        (await mesh.space("plan")).map("map")["key"] = 1
        await mesh.stop()

    await (mesh := Mesh(tmp_path, create=True, listen=None, grace=math.inf)).start()
    with pytest.raises(RpcError, match="stopped"):
        await asyncio.wait_for(run_as(kind, mesh, code), SAFETY_NET_S)
    async with mesh:
        assert (await mesh.space("plan")).map("map")["key"] == 1


@pytest.mark.parametrize("kind", ["generator", "tool", "session"])
async def test_code_that_only_begins_the_stop_finishes_and_can_send_to_its_own_member(kind):
    async def code():
        stops.append(asyncio.create_task(mesh.stop()))
        await poll_until(lambda: not mesh._gate.accepts_work)
        await mesh.send(mesh.name, "note")
        return "done"

    stops, notes = [], []
    async with Mesh(None, create=True, listen=None, grace=SAFETY_NET_S) as mesh:
        mesh.on("note", notes.append)
        assert await run_as(kind, mesh, code) == "done"
    assert len(notes) == 1


async def test_a_slow_start_does_not_use_up_the_wait_for_a_lifespan(monkeypatch):
    @asynccontextmanager
    async def lifespan(server):
        await asyncio.sleep(0.05)
        yield

    async def meet_slowly(*_):
        mesh.agents.host._starts_until -= 60

    mesh = Mesh(None, create=True, listen=None)
    monkeypatch.setattr(mesh, "_meet", meet_slowly)
    mesh.register_agent("agent", server_of(lambda: "done", lifespan=lifespan))
    async with mesh:
        assert await mesh.find_agents("tool") == [f"{mesh.name}:agent"]


async def test_a_lifespan_can_use_the_mesh_and_begins_before_the_start_returns(tmp_path, monkeypatch):
    @asynccontextmanager
    async def lifespan(server):
        await asyncio.sleep(0.02)
        tickets.append(await mesh.invite())
        yield

    monkeypatch.setattr(host, "_LIFESPANS_S", SAFETY_NET_S)
    mesh, tickets = Mesh(tmp_path, create=True, listen="tcp://127.0.0.1:0"), []
    mesh.register_agent("agent", server_of(lambda: "done", lifespan=lifespan))
    async with mesh:
        assert tickets


async def test_a_start_that_is_cancelled_during_a_lifespan_leaves_nothing_running(tmp_path, monkeypatch):
    @asynccontextmanager
    async def lifespan(server):
        starting.cancel()
        await asyncio.Event().wait()
        yield

    monkeypatch.setattr(host, "_LIFESPANS_S", SAFETY_NET_S)
    mesh = Mesh(tmp_path, create=True, listen=None)
    mesh.register_agent("agent", server_of(lambda: "done", lifespan=lifespan))
    await asyncio.wait([starting := asyncio.create_task(mesh.start())])
    assert starting.cancelled()
    assert not mesh.running
    async with Mesh(tmp_path, listen=None):  # the folder is free
        pass


async def test_a_subscription_takes_no_slot_of_a_call():
    async with Mesh(None, create=True, listen="tcp://127.0.0.1:0", max_calls=1) as ann:
        ann.register_agent("agent", server_of(lambda: "done"))
        async with (
            Mesh(None, join=await ann.invite("bob"), listen=None) as bob,
            mcp.Client(bob.mcp_transport("agent")) as client,
            client.listen(tools_list_changed=True),
        ):
            assert (await client.call_tool("tool")).content[0].text == "done"
