"""The server's side of opening WebSockets: it listens on a port, and performs the TLS and HTTP handshakes.

Clients that never finish a handshake must not exhaust the server, so pending handshakes are limited in number and
duration. After a successful handshake, the transport belongs to the `WebSocketConnection` that `accept` returned.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl as ssl_module
from collections.abc import Callable
from typing import Any

from peercore import _core
from peercore.base.open_files import create_server
from peercore.wire.errors import HandshakeError
from peercore.wire.websocket_connection import WebSocketConnection

HANDSHAKE_TIMEOUT_S = 10.0
MAX_PENDING_HANDSHAKES = 512
"""One more handshake aborts the oldest, so that silent connections cannot keep others out."""
_BACKLOG = 1024

Request = _core.WebSocketServerHandshake
"""A valid request: `target`, `subprotocols`, `has_origin`, `origin`, `host`."""


class WebSocketListener:
    """Listens for WebSockets at any path. Used on one loop.

    Parameters
    ----------
    accept
        Called with each valid request and its socket address. It returns a new `WebSocketConnection(server=True)`,
        which is opened at once, or raises HandshakeError, whose text the client gets with status 403.
    subprotocol
        Chosen if the client offers it.
    """

    def __init__(self, accept: Callable[[Request, Any], WebSocketConnection], subprotocol: str) -> None:
        self._accept = accept
        self._subprotocol = subprotocol
        self._server: asyncio.Server | None = None
        self._pending: dict[_Handshake | _TlsHandshake, asyncio.TimerHandle] = {}  # oldest first

    async def start(self, host: str | None, port: int, ssl: ssl_module.SSLContext | None = None) -> int:
        """Listen on every address of `host` and return the port; for 0, a free one. Raises OSError."""
        self._server = server = await create_server(
            lambda: _TlsHandshake(self, ssl) if ssl else _Handshake(self), host, port, backlog=_BACKLOG
        )
        ports: list[int] = [each.getsockname()[1] for each in server.sockets]
        if len(set(ports)) > 1:  # each address got a different free port, so start again with one for all
            await self.stop()
            return await self.start(host, ports[0], ssl)
        return ports[0]

    async def stop(self) -> None:
        """Stop listening and cut the handshakes in progress. Open connections are their owner's to close."""
        server = self._server
        self._server = None
        for handshake in list(self._pending):
            self._cut(handshake)
        if server is None:
            return
        try:
            if (loop := server.get_loop()) is asyncio.get_running_loop():
                # asyncio leaks a socket that it has accepted, if the server closes before the socket has a transport.
                for each in server.sockets:
                    loop.remove_reader(each.fileno())
                await asyncio.sleep(0)
        finally:
            server.close()

    def _add(self, handshake: _Handshake | _TlsHandshake) -> None:
        self._pending[handshake] = asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_S, self._cut, handshake)
        if self._server is None or len(self._pending) > MAX_PENDING_HANDSHAKES:
            self._cut(next(iter(self._pending)))

    def _remove(self, handshake: _Handshake | _TlsHandshake) -> None:
        if (timeout := self._pending.pop(handshake, None)) is not None:
            timeout.cancel()

    def _cut(self, handshake: _Handshake | _TlsHandshake) -> None:
        self._remove(handshake)
        handshake.abort()


class _TlsHandshake(asyncio.Protocol):
    """Runs TLS on an accepted socket, then hands it to a `_Handshake`.

    A server with `ssl` would neither count nor cut such connections, and `start_tls` can lose the client's first bytes.
    So this takes the socket from the plain transport before that has read anything.
    """

    def __init__(self, listener: WebSocketListener, ssl: ssl_module.SSLContext) -> None:
        self._listener = listener
        self._ssl = ssl

    def connection_made(self, transport: Any) -> None:
        try:
            self._socket: socket.socket = transport.get_extra_info("socket").dup()
        except OSError:  # no descriptor is left
            return
        finally:
            transport.abort()
        self._task = asyncio.create_task(self._run())
        self._listener._add(self)

    def abort(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # the handshake fails, which closes it

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            await loop.connect_accepted_socket(lambda: _Handshake(self._listener), self._socket, ssl=self._ssl)
        self._listener._remove(self)


class _Handshake(asyncio.Protocol):
    """Reads a request from a transport, then hands the transport over or refuses."""

    def __init__(self, listener: WebSocketListener) -> None:
        self._listener = listener
        self._request = Request()
        self._received = bytearray()
        self._refused = False

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._listener._add(self)

    def data_received(self, data: bytes) -> None:
        if self._refused:
            return
        self._received += data
        size = 0
        try:
            if not (size := self._request.read(self._received)):
                return
            connection = self._listener._accept(self._request, self._transport.get_extra_info("peername"))
        except HandshakeError as error:
            self._refuse(403 if size else self._request.refusal_status, str(error))
            return
        self._listener._remove(self)
        self._transport.write(self._request.acceptance(self._listener._subprotocol))
        connection.begin(self._transport, bytes(self._received[size:]))

    def connection_lost(self, exc: Exception | None) -> None:
        self._listener._remove(self)

    def abort(self) -> None:
        self._transport.abort()

    def _refuse(self, status: int, reason: str) -> None:
        self._refused = True
        self._transport.write(Request.refusal(status, reason))
        self._transport.close()
