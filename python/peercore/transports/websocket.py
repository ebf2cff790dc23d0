"""The ``ws://`` and ``wss://`` transports, for links that have to pass through web proxies and load balancers.

The link's bytes are sent as binary messages under the subprotocol `peercore`. `peercore.wire` implements WebSockets.
Here, `_Connection` passes incoming messages to a `Stream`, and `_Writer` sends what the stream writes.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any

from peercore import _core
from peercore.base.loop_io import io_of
from peercore.base.platform.paths import path_of_descriptor
from peercore.base.task_group import TaskGroup
from peercore.base.url import parse_url
from peercore.transports.addresses import public_form, source_of, websocket_of
from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream, respond_now
from peercore.transports.web_proxy import directly_or_by_proxy
from peercore.wire import websocket_client
from peercore.wire.errors import HandshakeError
from peercore.wire.websocket_client import OpenSocket
from peercore.wire.websocket_connection import WebSocketConnection
from peercore.wire.websocket_listener import Request, WebSocketListener

SUBPROTOCOL = "peercore"
MAX_MESSAGE_BYTES = 32_000
"""The largest message that is sent. Most servers accept 1 MiB or more, but some cloud gateways only 32 KiB."""
PING_INTERVAL_S = 25.0
"""Pings are independent of the link's keep-alive, because proxies close connections after 30 or 60 s of silence."""
_CLOSE_TIMEOUT_S = 1.0
_SHARE_OF_TIMEOUT = 0.95
"""A dial with a proxy ends before the node would end it, so that the error has the proxy's reason."""
_ANY_PORT = re.compile(r"^(\w+://[^/?#]*):0(?![^/?#])")  # matches port 0, which the URL parser rejects


class WebSocketTransport(Transport):
    """Listens at any path, since a proxy may rewrite it."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._listeners: list[WebSocketListener] = []
        self._connections: set[_Connection] = set()
        self._tasks = TaskGroup()

    def check(self, address: str) -> None:
        try:
            _core.WebSocketHandshake(websocket_client.split_user(_ANY_PORT.sub(r"\1", address))[0], bytes(16))
        except ValueError as error:
            expected = "expected ws://HOST:PORT/PATH, or wss://"
            raise ValueError(f'"{public_form(address)}" is not a node address: {error}; {expected}') from None

    def may_dial_learned(self, address: str) -> bool:
        return True

    async def listen(self, address: str) -> str:
        url = parse_url(_ANY_PORT.sub(r"\1", address))
        if url.userinfo:
            raise ValueError(f"cannot listen on {public_form(address)} with a password: use allow or network_key")
        listener = WebSocketListener(lambda request, client: self._accept(url.scheme, request, client), SUBPROTOCOL)
        self._listeners.append(listener)
        tls = _server_tls(self.host.tls_certificate) if url.scheme == "wss" else None
        try:
            port = await listener.start(url.host, 0 if _ANY_PORT.match(address) else url.port, tls)
        except OSError as error:
            raise OSError(error.errno, f"cannot listen on {address}: {error.strerror}") from None
        host = f"[{url.host}]" if ":" in url.host else url.host
        return f"{url.scheme}://{host}:{port}{url.rest}"

    async def dial(self, address: str, peer_id: str) -> Stream:
        return (await self._open(address)).stream

    async def _open(self, address: str) -> _Connection:
        timeout = _SHARE_OF_TIMEOUT * self.host.connection_timeout
        connection = await open_websocket(lambda: _Connection(self, server=False), address, timeout)
        self._tasks.spawn(connection.keep_alive(PING_INTERVAL_S, None))  # the link notices a silent peer
        return connection

    async def close(self) -> None:
        await asyncio.gather(*(listener.stop() for listener in self._listeners))
        if any(each._loop.is_closed() for each in self._connections):
            return
        try:
            # Give the links a moment to deliver their last bytes and close their connections.
            if ends := [asyncio.ensure_future(each.wait_closed()) for each in self._connections]:
                await asyncio.wait(ends, timeout=_CLOSE_TIMEOUT_S)
        finally:
            for connection in list(self._connections):
                connection.abort()
        await asyncio.gather(*ends, *self._tasks)

    def _accept(self, scheme: str, request: Request, client: Any) -> WebSocketConnection:
        if reason := refusal(request.subprotocols, request.has_origin):
            raise HandshakeError(reason)
        connection = _Connection(self, server=True)
        self.host.accept(connection.stream, scheme, source_of(client))
        return connection


class WebRelayTransport(WebSocketTransport):
    """``relay+ws://`` and ``relay+wss://``: the WebSocket carries what a connection to ``relay://`` would."""

    def check(self, address: str) -> None:
        super().check(websocket_of(address))

    async def listen(self, address: str) -> str:
        return await Transport.listen(self, address)  # raises, since this scheme can only dial

    async def dial(self, address: str, peer_id: str) -> Stream:
        return await self.request(address, f"peercore relay 1 {peer_id}\n".encode())

    async def request(self, address: str, request: bytes) -> Stream:
        """Return a new stream to the relay, on which a request has been sent."""
        connection = await self._open(websocket_of(address))
        if not connection.closed:  # else the link finds the stream ended
            connection.send_nowait(request)
        return connection.stream


class _Connection(WebSocketConnection):
    """Passes what happens on a WebSocket to its `stream`."""

    def __init__(self, owner: WebSocketTransport, *, server: bool) -> None:
        super().__init__(
            on_message=self._on_message, on_closed=lambda _: owner._connections.discard(self), server=server
        )
        self.owner = owner
        self.stream = Stream()
        self._driver = io_of(self._loop)

    def begin(self, transport: asyncio.Transport, received: bytes) -> None:
        self.owner._connections.add(self)
        self.stream.connection_made(_Writer(self, transport))
        super().begin(transport, received)

    def buffer_updated(self, nbytes: int, /) -> None:
        super().buffer_updated(nbytes)
        respond_now(self._driver, [self.stream])

    def pause_writing(self) -> None:
        super().pause_writing()
        self.stream.pause_writing()

    def resume_writing(self) -> None:
        super().resume_writing()
        self.stream.resume_writing()

    def _on_message(self, message: bytes | str) -> None:
        if isinstance(message, bytes):
            self.stream.data_received(message)
        else:
            self.abort()

    def _finish(self, error: Exception, *, cut: bool) -> None:
        super()._finish(error, cut=cut)
        self.stream.connection_lost(error)


class _Writer:
    """A WebSocket as the transport of a Stream."""

    def __init__(self, connection: _Connection, transport: asyncio.Transport) -> None:
        self._connection = connection
        self.pause_reading = transport.pause_reading
        self.resume_reading = transport.resume_reading
        self.abort = connection.abort

    def write(self, data: bytes) -> None:
        for message in split(data):
            self._connection.send_nowait(message)

    def close(self) -> None:
        self._connection.owner._tasks.spawn(self._connection.close())


async def open_websocket[Kind: WebSocketConnection](
    make: Callable[[], Kind], address: str, timeout: float | None = None
) -> Kind:
    """Open a WebSocket to a node, using connection objects from `make`. Raises OSError.

    If a proxy is configured, two attempts race, the loser is aborted, and `timeout` applies.
    """
    url, headers = websocket_client.split_user(address)
    # The link authenticates the peer, so any certificate will do. But a password is sent before that handshake.
    tls = None if headers else _unverified_tls()  # None verifies with the system's certificate authorities
    made: list[Kind] = []

    async def connect(open_socket: OpenSocket | None) -> Kind:
        made.append(connection := make())
        await websocket_client.connect(
            connection, url, headers=headers, subprotocols=[SUBPROTOCOL], ssl=tls, open_socket=open_socket
        )
        if connection.subprotocol != SUBPROTOCOL:
            raise HandshakeError(
                f"the WebSocket there is not a peercore node: it did not choose the subprotocol {SUBPROTOCOL}"
            )
        return connection

    try:
        made.remove(first := await directly_or_by_proxy(parse_url(url), connect, timeout))
        return first
    finally:
        for other in made:
            other.abort()


def split(data: bytes) -> Iterator[bytes]:
    """Yield the messages that carry `data`."""
    for start in range(0, len(data), MAX_MESSAGE_BYTES):
        yield data[start : start + MAX_MESSAGE_BYTES]


def refusal(subprotocols: Sequence[str], has_origin: bool) -> str:
    """Return why a handshake gets no link, or an empty string."""
    if has_origin:  # else any page that the user opens could reach a node on localhost
        return "a handshake with an Origin header, as web pages send it, gets no link"
    return "" if SUBPROTOCOL in subprotocols else f"a link needs the subprotocol {SUBPROTOCOL}"


@cache
def _unverified_tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _server_tls(certificate: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if certificate:
        try:
            context.load_cert_chain(certificate, password="")  # without a password, OpenSSL would prompt for one
        except OSError as error:
            raise ValueError(f"tls_certificate {certificate!r} is not a PEM file with chain and key: {error}") from None
        return context
    pem = _core.ephemeral_certificate()
    with _in_pipe(pem) as chain, _in_pipe(pem) as key:
        context.load_cert_chain(chain, key)
    return context


@contextmanager
def _in_pipe(data: bytes) -> Iterator[str]:
    """Yield a path from which `data`, at most 4 KB, can be read once.

    The ssl module loads keys only from paths, and a pipe keeps them off the disk. conda's Python lacks
    `os.memfd_create`.
    """
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as file:
            file.write(data)
        yield path_of_descriptor(reader)
