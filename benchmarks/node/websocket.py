"""A link over ``ws://`` beside an echo with the websockets package, each between two processes on loopback."""

from __future__ import annotations

from typing import Any

from peercore import Identity, Node
from peercore.bench.harness import PEERCORE, installed
from peercore.bench.node import BYTES, NodeBench, NodeSender, Requester, connected
from peercore.bench.node_server import ASK, announce
from peercore.bench.report import Row, compared
from peercore.bench.serving import stdin_closed

_WEBSOCKETS = "websockets echo"


async def serve_node(host: str) -> None:
    """A node that listens on ``ws://``."""
    async with Node(Identity.create(), f"ws://{host}:0") as node:
        node.on(ASK, lambda message: message.payload)
        announce(address=node.addresses[0], peer_id=node.peer_id)
        await stdin_closed()


async def serve_echo(host: str) -> None:
    """An echo without compression, which would only slow it down."""
    from websockets.asyncio.server import ServerConnection, serve

    async def echo(connection: ServerConnection) -> None:
        async for message in connection:
            await connection.send(message)

    async with serve(echo, host, 0, compression=None) as server:
        announce(address=f"ws://{host}:{next(iter(server.sockets)).getsockname()[1]}")
        await stdin_closed()


class _EchoRequester(Requester):
    def __init__(self) -> None:
        self.server = serve_echo

    async def open(self, where: dict[str, Any]) -> None:
        from websockets.asyncio.client import connect

        self._connection = await connect(where["address"], compression=None, proxy=None)

    async def request(self, payload: bytes) -> bytes:
        await self._connection.send(payload)
        return await self._connection.recv(decode=False)

    async def close(self) -> None:
        await self._connection.close()


def websocket_rows(bench: NodeBench) -> list[Row]:
    """Requests, one at a time."""
    clients: dict[str, Requester] = {PEERCORE: NodeSender()}
    clients[PEERCORE].server = serve_node
    if installed("websockets"):
        clients[_WEBSOCKETS] = _EchoRequester()
    with connected(bench.loop, clients):
        name = f"request and response, {BYTES} B, ws:// on loopback, one in flight, p50"
        return [compared(name, _WEBSOCKETS, bench.requests(clients), unit="µs")]
