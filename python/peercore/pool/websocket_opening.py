"""Opening a WebSocket to a URL: connect, TLS, handshake."""

from __future__ import annotations

import asyncio
import functools
import os
import re
import ssl as ssl_module
import string
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from peercore import _core
from peercore.base.url import Url, ascii_url, parse_url
from peercore.base.waiting import wait_for
from peercore.pool import happy_eyeballs
from peercore.pool.error_import import import_errors
from peercore.pool.websocket_connection import WebSocketConnection

DEFAULT_TIMEOUT_S = 10.0
DEFAULT_MAX_MESSAGE_BYTES = 1 << 20
MAX_HANDSHAKES = 10
"""For one connection, the redirected ones included: as many as the `websockets` package makes."""
_ORIGIN_BOUND_HEADERS = {"authorization", "cookie", "host", "proxy-authorization"}

Headers = Mapping[str, str] | Iterable[tuple[str, str]]


async def open_websocket(
    url: str,
    *,
    headers: Headers = (),
    subprotocols: Sequence[str] = (),
    ssl: ssl_module.SSLContext | None = None,
    on_message: Callable[[Any], object] | None = None,
    on_closed: Callable[[WebSocketConnection], object] | None = None,
    max_message_bytes: int = DEFAULT_MAX_MESSAGE_BYTES,
    timeout: float = DEFAULT_TIMEOUT_S,
) -> WebSocketConnection:
    """Connect to a ws:// or wss:// URL and return the open connection.

    Redirects are followed, but never from wss to ws. After one to another scheme, host or port, the headers
    Authorization, Cookie, Proxy-Authorization and Host are left out.

    Parameters
    ----------
    headers, subprotocols
        Sent with the handshake; subprotocols in order of preference.
    ssl
        For wss. The default verifies with the system's certificate authorities.
    on_message, on_closed
        Called with each message (str or bytes), and with the connection when it has closed.
    timeout
        Seconds for connecting and all handshakes.

    Raises
    ------
    ValueError
        The URL or a header cannot be sent.
    aiohttp.ClientError
        Connecting, TLS or the handshake failed. Without aiohttp, the class of `peercore.pool.client_errors`.
    """
    pairs = headers.items() if isinstance(headers, Mapping) else headers
    fields = [(str(name), str(value)) for name, value in pairs]
    connection = WebSocketConnection(max_message_bytes=max_message_bytes, on_message=on_message, on_closed=on_closed)
    await import_errors()  # every end of a connection is reported with one of them
    try:
        await wait_for(_follow_redirects(url, fields, list(subprotocols), ssl, connection), timeout)
    except BaseException as error:
        connection.abort()
        named = _client_error(error, url)
        if named is error:
            raise
        raise named from error
    return connection


async def _follow_redirects(
    url: str,
    headers: list[tuple[str, str]],
    subprotocols: list[str],
    ssl: ssl_module.SSLContext | None,
    connection: WebSocketConnection,
) -> None:
    from peercore.pool.errors import WebSocketError

    handshake = _core.WebSocketHandshake(ascii_url(url), os.urandom(16))
    for _ in range(MAX_HANDSHAKES):
        opening = _Opening(handshake, handshake.request(headers, subprotocols), connection)
        try:
            await _connected(opening, parse_url(url), ssl)
        except BaseException as error:
            opening.abort()
            if not (handshake.location and isinstance(error, WebSocketError)):
                raise
        else:
            connection.subprotocol = handshake.subprotocol
            return
        before = handshake
        url, handshake = _redirected(url, before)
        if (before.secure, before.host, before.port) != (handshake.secure, handshake.host, handshake.port):
            headers = [(name, value) for name, value in headers if name.lower() not in _ORIGIN_BOUND_HEADERS]
    raise WebSocketError(f"the WebSocket handshake was redirected {MAX_HANDSHAKES} times, last to {url}")


def _redirected(url: str, refused: _core.WebSocketHandshake) -> tuple[str, _core.WebSocketHandshake]:
    """Return where the refused handshake with `url` redirects to, and a handshake for that."""
    from urllib.parse import quote, urljoin  # slow to import, and rarely needed

    from peercore.pool.errors import WebSocketError

    location = quote(refused.location, safe=string.punctuation)
    try:
        # Servers that know the handshake as an HTTP request only, nginx among them, name an http URL.
        url = urljoin(url, re.sub("(?i)^http(?=s?:)", "ws", location))
        handshake = _core.WebSocketHandshake(ascii_url(url), os.urandom(16))
    except ValueError as error:
        raise WebSocketError(f"cannot follow the redirect to {location}: {error}") from None
    if refused.secure and not handshake.secure:
        raise WebSocketError(f"refused the redirect from wss to {location}, which is not encrypted")
    return url, handshake


@functools.lru_cache(maxsize=1)
def _default_context() -> ssl_module.SSLContext:
    """Return the one for all connections: reading the system's authorities takes tens of milliseconds."""
    return ssl_module.create_default_context()


async def _connected(opening: _Opening, url: Url, ssl: ssl_module.SSLContext | None) -> None:
    context = (ssl or await asyncio.to_thread(_default_context)) if url.scheme == "wss" else None
    connected = await happy_eyeballs.connect(url.host, url.port)
    name = None if context is None else url.server_name
    loop = asyncio.get_running_loop()
    await loop.create_connection(lambda: opening, sock=connected, ssl=context, server_hostname=name)
    await opening.done


def _client_error(error: BaseException, url: str) -> BaseException:
    """Return the exception that callers know for what the operating system, or Python's TLS, raised."""
    if not isinstance(error, (OSError, asyncio.TimeoutError)):
        return error
    from peercore.pool import errors

    if isinstance(error, errors.ClientError):
        return error
    if isinstance(error, ssl_module.SSLCertVerificationError):
        return errors.PeerCertificateError(f"{url}: {error.verify_message}")
    if isinstance(error, ssl_module.SSLError):
        return errors.PeerTlsError(f"{url}: {error.reason or error}")
    if isinstance(error, asyncio.TimeoutError):
        return errors.PeerConnectTimeout(f"{url}: the WebSocket handshake timed out")
    return errors.PeerConnectError(f"{url}: {error}")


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
        if size:
            transport, self._transport = self._transport, None
            self._connection.begin(transport, bytes(self._received[size:]))
            self.done.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            from peercore.pool.errors import PeerDisconnected

            self.done.set_exception(exc or PeerDisconnected("the server closed the connection during the handshake"))

    def abort(self) -> None:
        """End it, unless the transport has been handed over."""
        if self._transport is not None:
            self._transport.abort()
        self.done.cancel()
        if self.done.done() and not self.done.cancelled():
            self.done.exception()  # seen: it is raised, or the caller was cancelled
