"""Accepting WebSockets on a port: TLS, then the handshake."""

from __future__ import annotations

import asyncio
import contextlib
import ssl as ssl_module
from collections.abc import Callable
from typing import Any

from peercore import _core
from peercore.wire.errors import HandshakeError
from peercore.wire.websocket_connection import WebSocketConnection

HANDSHAKE_TIMEOUT_S = 10.0
MAX_PENDING_HANDSHAKES = 512
"""One more cuts the oldest, so that silent connections cannot keep others out."""
_BACKLOG = 1024

Request = _core.WebSocketServerHandshake
"""A valid request: `target`, `subprotocols`, `has_origin`."""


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
        self._pending: dict[_Handshake, None] = {}  # oldest first

    async def start(self, host: str | None, port: int, ssl: ssl_module.SSLContext | None = None) -> int:
        """Listen on every address of `host` and return the port; for 0, a free one. Raises OSError."""
        self._server = server = await asyncio.get_running_loop().create_server(
            lambda: _Handshake(self, ssl), host, port, backlog=_BACKLOG
        )
        ports: list[int] = [each.getsockname()[1] for each in server.sockets]
        if len(set(ports)) > 1:  # each address got a free port of its own
            self.close()
            return await self.start(host, ports[0], ssl)
        return ports[0]

    def close(self) -> None:
        """Stop listening and cut the handshakes in progress. Open connections are their owner's to close."""
        server, self._server = self._server, None
        if server is not None:
            server.close()
        for handshake in list(self._pending):
            handshake.abort()


class _Handshake(asyncio.Protocol):
    """Reads a request from a transport, then hands the transport over or refuses.

    It starts TLS itself, because asyncio's server would neither count nor cut the connections that are still at that.
    """

    def __init__(self, listener: WebSocketListener, ssl: ssl_module.SSLContext | None) -> None:
        self._listener = listener
        self._ssl = ssl
        self._securing: asyncio.Task[None] | None = None
        self._request = Request()
        self._received = bytearray()
        self._refused = False

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._timeout = asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_S, self.abort)
        pending = self._listener._pending
        pending[self] = None
        if self._ssl is not None:
            transport.pause_reading()
            self._securing = asyncio.create_task(self._start_tls(self._ssl))
        if self._listener._server is None:
            self.abort()
        elif len(pending) > MAX_PENDING_HANDSHAKES:
            next(iter(pending)).abort()

    async def _start_tls(self, ssl: ssl_module.SSLContext) -> None:
        secure = None
        with contextlib.suppress(OSError):
            secure = await asyncio.get_running_loop().start_tls(self._transport, self, ssl, server_side=True)
        self._securing = None
        if secure is None:
            self.abort()
        else:
            self._transport = secure
            self.data_received(b"")  # the request may have come with the end of the TLS handshake

    def data_received(self, data: bytes) -> None:
        if self._refused:
            return
        self._received += data
        if self._securing is not None:
            return
        size = 0
        try:
            if not (size := self._request.read(self._received)):
                return
            connection = self._listener._accept(self._request, self._transport.get_extra_info("peername"))
        except HandshakeError as error:
            self._refuse(403 if size else self._request.refusal_status, str(error))
            return
        self._forget()
        self._transport.write(self._request.acceptance(self._listener._subprotocol))
        connection.begin(self._transport, bytes(self._received[size:]))

    def connection_lost(self, exc: Exception | None) -> None:
        self._forget()

    def abort(self) -> None:
        self._forget()
        self._transport.abort()

    def _refuse(self, status: int, reason: str) -> None:
        self._refused = True
        self._transport.write(Request.refusal(status, reason))
        self._transport.close()

    def _forget(self) -> None:
        self._timeout.cancel()
        if self._securing is not None:
            self._securing.cancel()
        self._listener._pending.pop(self, None)
