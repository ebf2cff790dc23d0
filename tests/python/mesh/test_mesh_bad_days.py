"""A whole mesh across a partition, and over a slow line."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from stream_proxy import proxy_to
from waiting import until

from benchmarks.servers import free_port
from peercore import Mesh

pytestmark = pytest.mark.slow


async def echo(method, params):
    return params


def statuses(mesh):
    return {name: each.status for name, each in mesh.members.items()}


@pytest.fixture
async def line(monkeypatch):
    """Returns a proxy, and the options of a member that is reached only through it."""
    monkeypatch.setattr(Mesh, "addresses", property(lambda mesh: mesh._advertise))

    async def make(delay=0.0):
        listen = f"tcp://127.0.0.1:{free_port()}"
        proxy = await stack.enter_async_context(proxy_to(listen, delay))
        return proxy, {"listen": listen, "advertise": proxy.address, "shared_memory": False}

    async with AsyncExitStack() as stack:
        yield make


async def test_a_partition_heals_with_its_removals_and_its_mail(line, meshes):
    proxies, options = zip(*[await line() for _ in range(3)], strict=True)
    server, got = await meshes.found(**options[0]), []
    good, bad = await meshes.join(server, "good", **options[1]), await meshes.join(server, "bad", **options[2])
    good.on("note", lambda message: got.append(message.payload))
    good.register_agent("echo", echo)
    for proxy in proxies:
        proxy.silent = True
    await server.send("good", "note", 1)
    await until(lambda: statuses(server)["good"] == statuses(good)["server"] == "dead")
    await server.send("good", "note", 2)
    await server.remove("bad")
    for proxy in proxies:
        proxy.silent = False
        proxy.cut()
    await until(lambda: statuses(server) == statuses(good) == {"good": "alive", "server": "alive"} and bad.is_removed)
    await server.send("good", "note", 3)
    await until(lambda: got == [1, 2, 3])
    assert await server.call("echo", "m", [1]) == [1]


@pytest.mark.extended
async def test_all_works_with_a_round_trip_of_1_4_seconds(line, meshes):
    server, seen, got = await meshes.found(**(await line(0.7))[1]), [], []
    server.register_agent("echo", echo)
    server.on("note", got.append)
    server.on_member(seen.append)
    await server.topics.subscribe("news", got.append)
    await (await meshes.join(server, "far", listen=None)).stop()
    far = await meshes.start("far", listen=None)
    far.on_member(seen.append)
    assert await far.call("echo", "m", [1]) == [1]
    await asyncio.gather(far.send("server", "note"), far.topics.publish("news", 1, qos=1))
    await until(lambda: len(got) == 2)
    assert far.members["server"].rtt >= 1.3
    assert "dead" not in [each.status for each in seen]
