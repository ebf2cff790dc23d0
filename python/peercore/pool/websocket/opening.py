"""Opens an outgoing WebSocket for the pool.

peercore's WebSocket client raises OSError and its subclasses, but the pool's callers catch aiohttp's exceptions. This
module adds a timeout to the handshake, and translates its errors.
"""

from __future__ import annotations

import asyncio
import ssl as ssl_module
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from peercore.base.url import url_for_log
from peercore.pool.error_import import import_errors
from peercore.wire.errors import HandshakeError
from peercore.wire.websocket_client import connect
from peercore.wire.websocket_connection import DEFAULT_MAX_MESSAGE_BYTES, WebSocketConnection
lazy from peercore.pool import errors

DEFAULT_TIMEOUT_S = 10.0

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
    connection = WebSocketConnection(
        max_message_bytes=max_message_bytes, on_message=on_message, on_closed=on_closed, errors=await import_errors()
    )
    try:
        await asyncio.wait_for(connect(connection, url, headers=fields, subprotocols=subprotocols, ssl=ssl), timeout)
    except BaseException as error:
        connection.abort()
        translated = _client_error(error, url_for_log(url))
        if translated is error:
            raise
        raise translated from error
    return connection


def _client_error(error: BaseException, url: str) -> BaseException:
    """Translate an error of the handshake, the operating system or TLS into aiohttp's hierarchy."""
    if not isinstance(error, OSError):
        return error
    if isinstance(error, HandshakeError):
        kinds = {
            "malformed": errors.BadAnswer,
            "too_large": errors.AnswerTooLarge,
            "disconnected": errors.PeerDisconnected,
        }
        return kinds.get(error.kind, errors.WebSocketError)(str(error))
    if isinstance(error, ssl_module.SSLCertVerificationError):
        return errors.PeerCertificateError(f"{url}: {error.verify_message}")
    if isinstance(error, ssl_module.SSLError):
        return errors.PeerTlsError(f"{url}: {error.reason or error}")
    if isinstance(error, TimeoutError):
        return errors.PeerConnectTimeout(f"{url}: the WebSocket handshake timed out")
    return errors.PeerConnectError(f"{url}: {error}")
