"""Links through Redis and NATS beside the bare clients on the same broker, each between two processes on loopback.

The other ends get the broker's URL in the place of a host.
"""

from __future__ import annotations

import asyncio
from typing import Any

from benchmarks import servers
from benchmarks.node.rival_clients import NatsSender
from peercore import Identity, Node
from peercore.bench.harness import PEERCORE, installed
from peercore.bench.node import BYTES, NodeBench, NodeSender, Requester, connected
from peercore.bench.node_server import ASK, announce
from peercore.bench.report import Row, compared
from peercore.bench.serving import stdin_closed


async def serve_node(url: str) -> None:
    """A node that listens at the broker."""
    async with Node(Identity.create(), f"{url}/bench") as node:
        node.on(ASK, lambda message: message.payload)
        announce(address=node.addresses[0], peer_id=node.peer_id)
        await stdin_closed()


async def serve_nats(url: str) -> None:
    """Responds to requests with their payload."""
    import nats

    async def echo(message: Any) -> None:
        await message.respond(message.data)

    async with await nats.connect(url) as client:
        await client.subscribe(f"peercore.{ASK}", cb=echo)
        await client.flush()
        announce(url=url)
        await stdin_closed()


async def serve_redis(url: str) -> None:
    """Publishes on one channel what comes on another."""

    async def echo() -> None:
        while True:
            await end.client.publish("responses", await end.receive())

    end = _RedisRequester("requests")
    await end.open({"url": url})
    echoing = asyncio.create_task(echo())
    announce(url=url)
    await stdin_closed()
    echoing.cancel()
    await end.close()


class _RedisRequester(Requester):
    def __init__(self, channel: str = "responses") -> None:
        self.server = serve_redis
        self._channel = channel

    async def open(self, where: dict[str, Any]) -> None:
        from redis.asyncio import Redis

        self.client: Any = Redis.from_url(where["url"])
        self._subscription = self.client.pubsub()
        await self._subscription.subscribe(self._channel)
        await self.receive()  # the confirmation

    async def receive(self) -> Any:
        return (await self._subscription.get_message(timeout=None))["data"]

    async def request(self, payload: bytes) -> bytes:
        await self.client.publish("requests", payload)
        return bytes(await self.receive())

    async def close(self) -> None:
        await self._subscription.aclose()
        await self.client.aclose()


def broker_rows(bench: NodeBench) -> list[Row]:
    """Requests, one at a time."""
    bare_nats, rows = NatsSender(), []
    bare_nats.server = serve_nats
    for scheme, broker, rival, bare in [
        ("redis", servers.redis(), "redis-py publish and subscribe", _RedisRequester()),
        ("nats", servers.nats(), "nats-py request", bare_nats),
    ]:
        name = f"request and response, {BYTES} B, {scheme}:// on loopback, one in flight, p50"
        if not (installed(scheme) and _has_server(scheme)):
            rows.append(Row(name, "µs", rival, absent="not installed"))
            continue
        clients: dict[str, Requester] = {PEERCORE: NodeSender(), rival: bare}
        clients[PEERCORE].server = serve_node
        with broker as server, connected(bench.loop, clients, host=server.url):
            rows.append(compared(name, rival, bench.requests(clients), unit="µs", note="theirs is not encrypted"))
    return rows


def _has_server(scheme: str) -> bool:
    try:
        return bool(servers.program(f"{scheme}-server"))
    except FileNotFoundError:
        return False
