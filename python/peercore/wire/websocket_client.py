"""The client's side of opening a WebSocket: TCP, TLS, the HTTP upgrade, and redirects.

The caller creates a `WebSocketConnection` and passes it to `connect`. A temporary asyncio protocol, `_Opening`,
performs each handshake. On success it hands the transport over, with any bytes that followed the response.
"""

from __future__ import annotations

import asyncio
import functools
import os
import re
import socket
import ssl as ssl_module
import string
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
lazy from base64 import b64encode
lazy from urllib.parse import quote, unquote_to_bytes, urljoin

from peercore import _core
from peercore.base.url import Url, ascii_url, parse_url, url_for_log
from peercore.wire import happy_eyeballs
from peercore.wire.errors import HandshakeError
from peercore.wire.websocket_connection import WebSocketConnection

MAX_HANDSHAKES = 10
"""The limit on handshakes for one connection, including redirects. It matches the `websockets` package."""
_ORIGIN_BOUND_HEADERS = {"authorization", "cookie", "host", "proxy-authorization"}

OpenSocket = Callable[[Url], Awaitable[socket.socket]]


async def connect(
    connection: WebSocketConnection,
    url: str,
    *,
    headers: Sequence[tuple[str, str]] = (),
    subprotocols: Sequence[str] = (),
    ssl: ssl_module.SSLContext | None = None,
    open_socket: OpenSocket | None = None,
) -> None:
    """Open a new `connection` to a ws:// or wss:// URL. The caller sets the timeout, and aborts it after any error.

    Redirects are followed, but never from wss to ws. After one to another scheme, host or port, the headers
    Authorization, Cookie, Proxy-Authorization and Host are left out. Without `ssl`, wss verifies with the system's
    certificate authorities. `open_socket` takes the place of a direct TCP connection to each URL. Unless `headers`
    has a User-Agent, peercore's is sent, because web application firewalls reject a request without one.

    Raises
    ------
    ValueError
        The URL or a header cannot be sent.
    OSError
        Connecting, TLS or the handshake (HandshakeError) failed.
    """
    if not any(name.lower() == "user-agent" for name, _ in headers):
        headers = [*headers, ("User-Agent", f"peercore/{_core.__version__}")]
    handshake = _core.WebSocketHandshake(ascii_url(url), os.urandom(16))
    for _ in range(MAX_HANDSHAKES):
        opening = _Opening(handshake, handshake.request(list(headers), list(subprotocols)), connection)
        try:
            await _connected(opening, parse_url(url), ssl, open_socket)
        except BaseException as error:
            opening.abort()
            if not (handshake.location and isinstance(error, HandshakeError)):
                raise
        else:
            connection.subprotocol = handshake.subprotocol
            return
        before = handshake
        url, handshake = _redirected(url, before)
        if (before.secure, before.host, before.port) != (handshake.secure, handshake.host, handshake.port):
            headers = [(name, value) for name, value in headers if name.lower() not in _ORIGIN_BOUND_HEADERS]
    raise HandshakeError(f"the WebSocket handshake was redirected {MAX_HANDSHAKES} times, last to {url_for_log(url)}")


def split_user(url: str) -> tuple[str, list[tuple[str, str]]]:
    """Return the URL without ``user:password@``, and the header that carries those."""
    url = ascii_url(url)
    if not (userinfo := parse_url(url).userinfo):
        return url, []
    credentials = b64encode(unquote_to_bytes(userinfo if ":" in userinfo else userinfo + ":")).decode()
    return url.replace(userinfo + "@", "", 1), [("Authorization", f"Basic {credentials}")]


def _redirected(url: str, refused: _core.WebSocketHandshake) -> tuple[str, _core.WebSocketHandshake]:
    """Return where the refused handshake with `url` redirects to, and a handshake for that."""
    location = quote(refused.location, safe=string.punctuation)
    try:
        # Servers that know the handshake as an HTTP request only, nginx among them, name an http URL.
        url = urljoin(url, re.sub("(?i)^http(?=s?:)", "ws", location))
        handshake = _core.WebSocketHandshake(ascii_url(url), os.urandom(16))
    except ValueError as error:
        raise HandshakeError(f"cannot follow the redirect to {url_for_log(location)}: {error}") from None
    if refused.secure and not handshake.secure:
        raise HandshakeError(f"refused the redirect from wss to {url_for_log(location)}, which is not encrypted")
    return url, handshake


@functools.lru_cache(maxsize=1)
def _default_context() -> ssl_module.SSLContext:
    """Return a shared TLS context, since loading the system's CA certificates takes tens of milliseconds."""
    return ssl_module.create_default_context()


async def _connected(
    opening: _Opening, url: Url, ssl: ssl_module.SSLContext | None, open_socket: OpenSocket | None
) -> None:
    """Connect to `url`, and wait until `opening` has completed its handshake."""
    context = (ssl or await asyncio.to_thread(_default_context)) if url.scheme == "wss" else None
    connected = await (open_socket(url) if open_socket else happy_eyeballs.connect(url.host, url.port))
    name = None if context is None else url.server_name
    loop = asyncio.get_running_loop()
    await loop.create_connection(lambda: opening, sock=connected, ssl=context, server_hostname=name)
    await opening.done


class _Opening(asyncio.Protocol):
    """Performs the handshake on a transport, then hands it over."""

    def __init__(self, handshake: Any, request: bytes, connection: WebSocketConnection) -> None:
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._handshake = handshake
        self._request = request
        self._connection = connection
        self._received = bytearray()
        self._transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        if self.done.done():
            return
        self._received += data
        try:
            size = self._handshake.read(bytes(self._received))
        except Exception as error:
            self.done.set_exception(error)
            return
        if size:  # the length of the response, or 0 while it is incomplete
            transport = self._transport
            self._transport = None
            self._connection.begin(transport, bytes(self._received[size:]))
            self.done.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            closed = HandshakeError("the server closed the connection during the handshake", "disconnected")
            self.done.set_exception(exc or closed)

    def abort(self) -> None:
        """Abort the connection, unless its transport has been handed over."""
        if self._transport is not None:
            self._transport.abort()
        self.done.cancel()
        if self.done.done() and not self.done.cancelled():
            self.done.exception()  # mark it as retrieved, so that asyncio does not log it
