"""Agents of one member that call each other without end."""

import asyncio

import pytest

from peercore import Mesh
from peercore.agents import RpcError, rpc
from peercore.agents.stream import StreamClosed

RUNAWAY = 5000
"""The agents here give up after so many runs, so that a failing test ends."""


@pytest.fixture
async def mesh():
    async with Mesh(None, create=True, listen=None) as mesh:
        yield mesh


class Loop:
    """An agent that calls itself through the method named `way`."""

    def __init__(self, mesh, way):
        self.mesh = mesh
        self.runs = 0
        self.begin = getattr(self, way)
        mesh.register_agent("loop", self.generate if way == "stream" else self.respond)

    async def respond(self, method, params):
        self.runs += 1
        if self.runs < RUNAWAY:
            await self.begin()

    async def generate(self, method, params):
        yield await self.respond(method, params)

    async def call(self):
        await self.mesh.call("loop", "go")

    async def gather(self):
        await asyncio.gather(self.call())

    async def wait_for(self):
        await asyncio.wait_for(self.call(), 60)

    async def stream(self):
        return [item async for item in self.mesh.stream("loop", "go")]

    async def session(self):
        session = await self.mesh.agents.open_session("loop")
        try:
            await session.send(rpc.encode({"jsonrpc": "2.0", "id": 1, "method": "go"}))
            response = rpc.decode(await session.receive())
        except StreamClosed as error:
            raise RpcError(rpc.INTERNAL_ERROR, str(error)) from None
        raise RpcError.from_json(response.get("error"))


@pytest.mark.parametrize("way", ["call", "gather", "stream", "session"])
async def test_recursion_ends_at_a_depth_of_1000(mesh, way):
    loop = Loop(mesh, way)
    with pytest.raises(RpcError, match="nested more than 1000 deep"):
        await loop.begin()
    assert loop.runs == 1001  # the outermost call has the depth 0


@pytest.mark.parametrize("way", ["call", "gather", "wait_for", "stream"])
async def test_a_cancellation_catches_up_with_shallow_recursion(mesh, way):
    loop = Loop(mesh, way)
    call = asyncio.create_task(loop.begin())
    while loop.runs < 20:
        await asyncio.sleep(0)
    call.cancel()
    while mesh.agents.get_stats()["calls_running"]:
        await asyncio.sleep(0)
    assert loop.runs < 1000


async def test_calls_that_have_ended_do_not_count(mesh):
    async def relay(method, params):
        if len(calls) < 1100:
            calls.append(asyncio.create_task(mesh.call("relay", "go")))
        for _ in range(5):  # each call is still running when the next begins
            await asyncio.sleep(0)

    calls = []
    mesh.register_agent("relay", relay)
    await mesh.call("relay", "go")
    for call in calls:
        await call
    assert len(calls) == 1100


async def test_parallel_calls_do_not_count(mesh):
    mesh.register_agent("leaf", lambda *_: asyncio.sleep(0, 1))
    mesh.register_agent("fan", lambda *_: asyncio.gather(*(mesh.call("leaf", "go") for _ in range(1100))))
    assert sum(await mesh.call("fan", "go")) == 1100
