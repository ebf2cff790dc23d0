"""A mesh that is awaited on another event loop than its own."""

import asyncio
import inspect
from functools import partial

import pytest

from peercore import Mesh
from peercore.tasks import Task

pytestmark = pytest.mark.integration

OF_PROTOCOLS = {
    "start",
    "begin_stop",
    "stop",
    "find_addresses",
    "addresses_behind",
    "knock",
    "wait_for_earlier_responses",
}


class Idle(Task):
    def process(self):
        pass


async def agent(method, params):
    yield 1


def waits_of(thing):
    """Yield each public async method, with a text for each argument that it needs."""
    for name, method in inspect.getmembers(thing, inspect.iscoroutinefunction):
        if not (name.startswith("_") or name in OF_PROTOCOLS):
            needed = [each for each in inspect.signature(method).parameters.values() if each.default is each.empty]
            yield partial(method, *("text" for each in needed if each.kind is each.POSITIONAL_OR_KEYWORD))


async def all_waits(mesh):
    """Return functions that begin every wait of a mesh and of its parts."""
    mesh.register_agent("agent", agent)
    async with Mesh(None, join=await mesh.invite("absent"), listen=None):
        group = await mesh.groups.create("group", ["absent"])
    space = await mesh.space("space")
    await space.append("kind")
    reader = space.events(consumer="consumer")
    parts = [mesh, mesh.tasks, mesh.topics, mesh.groups, group, space, reader, await anext(reader)]
    parts += [await mesh.topics.subscribe("topic", print), await mesh.tasks.submit(Idle()), await group.send(1)]
    waits = [wait for part in parts for wait in waits_of(part)]
    waits += [partial(anext, each) for each in (reader, mesh.stream("agent", "go"), mesh.tasks.map([Idle()]))]
    return [*waits, mesh.stop, partial(mesh.node.send, "peer", "type")]


async def check_refused(waits):
    assert len(waits) > 35
    for wait in waits:
        with pytest.raises(RuntimeError, match=r"another event loop, <.*Loop.*SyncMesh"):
            await wait()


async def test_every_wait_on_another_thread_is_refused_and_the_mesh_goes_on(meshes):
    mesh, loop = await meshes.found(), asyncio.get_running_loop()
    await asyncio.to_thread(asyncio.run, check_refused(await all_waits(mesh)))

    def from_a_thread():
        assert (mesh.name, mesh.members["server"].status, mesh.get_stats()["members_alive"]) == ("server", "alive", 1)
        return asyncio.run_coroutine_threadsafe(mesh.find_agents("agent"), loop).result()

    assert await asyncio.to_thread(from_a_thread) == ["server:agent"]


def test_every_wait_is_refused_while_the_meshs_own_loop_is_paused(tmp_path):
    mesh, loop = Mesh(tmp_path, create=True, listen="tcp://127.0.0.1:0"), asyncio.new_event_loop()
    loop.run_until_complete(mesh.start())
    try:
        asyncio.run(check_refused(loop.run_until_complete(all_waits(mesh))))
    finally:
        loop.run_until_complete(mesh.stop())
        loop.close()
