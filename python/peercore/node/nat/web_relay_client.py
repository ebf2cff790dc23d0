"""The relay client for networks in which a hub can be reached only by WebSocket, such as through a web proxy.

The control protocol is that of `relay_client.py`. This subclass replaces the socket I/O with binary WebSocket messages.
`reservation.client_for` selects it by the address's scheme.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from peercore.base import clock
from peercore.node.nat.relay_client import NO_ARGUMENT, RelayClient, request_for
from peercore.transports.addresses import websocket_of
from peercore.transports.schemes import Transports
from peercore.transports.stream import Stream
from peercore.transports.websocket import WebRelayTransport, open_websocket
from peercore.wire.errors import WebSocketError
from peercore.wire.websocket_connection import WebSocketConnection

_MAX_MESSAGE_BYTES = 256 << 10
"""One message has all the lines that the relay has written in an iteration of its loop."""


class _WebSocket(WebSocketConnection):
    def __init__(self) -> None:
        super().__init__(max_message_bytes=_MAX_MESSAGE_BYTES)

    @property
    def peer_ip(self) -> str | None:
        name = self._transport and self._transport.get_extra_info("peername")
        return str(name[0]) if name else None


class WebRelayClient(RelayClient):
    """A connection to a relay over a WebSocket. It cannot `observe`, since the relay may see only a proxy."""

    _websocket: _WebSocket | None = None

    async def round_trip(self, address: str) -> float:
        await self._connect(address)
        begun = clock.monotonic()
        await self._send(request_for("where", NO_ARGUMENT))
        if not (await self.read_line()).startswith("from "):
            raise ConnectionError("the response does not follow the relay protocol")
        return clock.monotonic() - begun

    async def fetch(self, token: str, transports: Transports) -> Stream:
        transport = cast(WebRelayTransport, transports.load(self._address))
        return await transport.request(self._address, request_for("fetch", token))

    async def _connect(self, address: str) -> None:
        self._address = address
        self._websocket = await open_websocket(_WebSocket, websocket_of(address))

    def _peer_ip(self) -> str | None:
        return self._websocket.peer_ip if self._websocket else None

    def _abort(self) -> None:
        if self._websocket is not None:
            self._websocket.abort()

    async def _receive(self) -> bytes:
        with self._open_websocket() as websocket:
            message = await websocket.receive()
        return message if isinstance(message, bytes) else b""

    async def _send(self, data: bytes) -> None:
        with self._open_websocket() as websocket:
            await websocket.send(data)

    @contextmanager
    def _open_websocket(self) -> Iterator[_WebSocket]:
        assert self._websocket is not None
        try:
            yield self._websocket
        except WebSocketError:
            raise ConnectionError("the connection was closed by the relay, or by a proxy") from None

    def __exit__(self, *exception: object) -> None:
        if self._websocket is not None and not self._websocket._loop.is_closed():
            self._abort()
