"""The aiohttp sessions of a peer, for the requests that only aiohttp can make.

`AiohttpExchange` gets a session for each attempt, because a session has a single cookie jar. The sessions share
connectors, which are cached so that their connections are reused. A connector belongs to one event loop and has fixed
settings, so a peer may need several.
"""

from __future__ import annotations

import asyncio
import math
import re
import ssl
import time
import weakref
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from peercore.pool.call import IDEMPOTENT
from peercore.pool.downgrade import check_downgrade
from peercore.pool.tls import file_version

MAX_TLS_SETTINGS = 16
"""Different TLS settings of one peer whose contexts are kept."""

ASSUMED_KEEP_ALIVE_S = 4.0
"""How long a peer that announces no timeout is trusted to keep an idle connection. Many close it after 5 s."""

GUNICORN_KEEP_ALIVE_S = 1.5
"""The same for gunicorn, which closes it after 2 s, also if its worker responds as uvicorn."""


class SessionSettings(NamedTuple):
    """The settings that are fixed for a connector. Requests share connections only if they agree in all of them."""

    socket_path: str  # of a Unix socket, or ""
    keepalive_timeout: float
    fingerprint: bytes  # of the only accepted certificate, or b""
    head_first: bool  # deliver a response's head even if its body is malformed


class Sessions:
    """Opens a peer's aiohttp sessions, and keeps their connectors, one for each event loop.

    Each is held by an async generator: `asyncio.run` closes those at its end, even if the pool is never stopped.
    """

    def __init__(self) -> None:
        # Each value is a factory of sessions, and the generator that holds their connector.
        self._open: dict[tuple[asyncio.AbstractEventLoop, SessionSettings], tuple[Any, AsyncGenerator[Any]]] = {}
        self._ssl: dict[str, ssl.SSLContext] = {}

    async def open(self, settings: SessionSettings, jar: Any) -> Any:
        """Return a new session, whose connections and open responses outlast it. Never suspends."""
        key = (asyncio.get_running_loop(), settings)
        if key not in self._open:
            for ended in [each for each in list(self._open) if each[0].is_closed()]:
                self._open.pop(ended, None)
            holder = _session_factory(settings)
            self._open[key] = await anext(holder), holder
        return self._open[key][0](cookie_jar=jar)

    async def ssl_for(self, tls: dict[str, Any]) -> ssl.SSLContext:
        """Return a context with these settings: always the same object, or no connection would be reused."""
        key = repr((tls, file_version(tls.get("ca_file", ""))))
        if (found := self._ssl.get(key)) is None:
            found = await asyncio.to_thread(_ssl_context, tls)  # which reads files
            if len(self._ssl) >= MAX_TLS_SETTINGS:
                self._ssl.clear()
            found = self._ssl.setdefault(key, found)
        return found

    def take_own(self) -> list[AsyncGenerator[Any]]:
        """Give up the connectors of the running loop; the caller closes them with `aclose`."""
        loop = asyncio.get_running_loop()
        return [self._open.pop(key)[1] for key in list(self._open) if key[0] is loop]

    def close_soon(self) -> None:
        """Close every connector on its own loop, from any thread."""
        self._ssl.clear()
        while self._open:
            (loop, _), (_, holder) = self._open.popitem()
            with suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(lambda each: asyncio.ensure_future(each.aclose()), holder)


async def _session_factory(settings: SessionSettings) -> AsyncGenerator[Any]:
    """Yield a function that makes sessions on one connector, and close that when the generator is closed.

    A server may close an idle connection just as we send on it. Like the native client, the connector therefore does
    not use a connection that is close to its idle timeout for a request that cannot be repeated.
    """
    import aiohttp

    from peercore.pool.aiohttp_headers import OriginCheckedRequest
    from peercore.pool.aiohttp_protocol import PoolProtocol

    socket_path, keepalive_timeout, fingerprint, head_first = settings

    async def note_sent(_session: Any, context: Any, _details: Any) -> None:
        # This is the `AiohttpExchange`. Its flag decides whether a retry is safe.
        context.trace_request_ctx.sent = True

    # The monotonic time until which each idle connection can be trusted, by the connection's protocol object.
    safe_until: weakref.WeakKeyDictionary[Any, float] = weakref.WeakKeyDictionary()
    forwarded: weakref.WeakSet[Any] = weakref.WeakSet()  # the protocols of connections to a proxy, without a tunnel

    class Connector(aiohttp.UnixConnector if socket_path else aiohttp.TCPConnector):  # type: ignore[misc]
        async def connect(self, req: Any, *args: Any, **kwargs: Any) -> Any:
            repeatable = req.method in IDEMPOTENT and not req.body
            while True:
                connection = await super().connect(req, *args, **kwargs)
                connection.protocol.end_idle()
                if req.proxy is not None and req.url.scheme == "http":
                    forwarded.add(connection.protocol)
                if repeatable or time.monotonic() < safe_until.get(connection.protocol, math.inf):
                    return connection
                connection.close()  # the peer's own close might cross the request

        def _release(self, key: Any, protocol: Any, **kwargs: Any) -> None:
            super()._release(key, protocol, **kwargs)
            if not self.closed and protocol.is_connected():
                with suppress(RuntimeError):  # a finalizer may release a connection while its loop is not running
                    protocol.mark_idle()

    class Response(aiohttp.ClientResponse):
        async def start(self, connection: Any) -> Any:
            protocol = connection.protocol
            await super().start(connection)
            seconds = _safe_idle_seconds(self.headers)
            self.content.on_eof(lambda: safe_until.update({protocol: time.monotonic() + seconds}))
            # After a 5xx, uvicorn closes the connection a moment later, under the next request.
            if self.status >= 500 or (protocol in forwarded and not _proxy_keeps_connection(self.headers)):
                protocol.force_close()
                if self.connection is None:
                    protocol.close()
            return self

    tracing: Any = aiohttp.TraceConfig()
    tracing.on_request_headers_sent.append(note_sent)
    tracing.on_request_redirect.append(_keep_tls)
    options: dict[str, Any] = {"limit": 0, "keepalive_timeout": keepalive_timeout}  # the native pool has the limit
    if fingerprint and not socket_path:  # the request's own `ssl=` is needed for the client certificate
        options["ssl"] = aiohttp.Fingerprint(fingerprint)
    connector = Connector(socket_path, **options) if socket_path else Connector(**options)
    connector._factory = partial(PoolProtocol, asyncio.get_running_loop(), head_first=head_first)
    async with connector:
        yield partial(
            aiohttp.ClientSession,
            connector=connector,
            connector_owner=False,
            trace_configs=[tracing],
            request_class=OriginCheckedRequest,
            response_class=Response,
        )


async def _keep_tls(_session: Any, context: Any, details: Any) -> None:
    """Apply `check_downgrade` to a redirect that aiohttp is about to follow."""
    from yarl import URL

    response = details.response
    name = "Location" if response.headers.get("Location") else "URI"
    try:
        target = URL(response.headers.get(name, ""))
    except ValueError:  # aiohttp reports it
        return
    if (details.url.scheme, target.scheme) != ("https", "http") or not context.trace_request_ctx.keeps_tls:
        return
    try:
        await check_downgrade(str(details.url.origin()), str(target.origin()))
    except BaseException:
        response.close()
        raise
    headers = response.headers.copy()
    headers[name] = str(target.with_scheme("https").with_port(details.url.explicit_port))
    response._cache["headers"] = type(response.headers)(headers)


def _proxy_keeps_connection(headers: Any) -> bool:
    """Return whether a forwarding proxy has said so, as the native client requires.

    tinyproxy serves one request per connection without saying ``Connection: close``. It loses a second request, or
    relays it to the first one's server with the proxy's credentials.
    """
    return "keep-alive" in ",".join(headers.getall("Connection", ())).lower()


def _safe_idle_seconds(headers: Any) -> float:
    """Return how long an idle connection can be trusted: a second less than the Keep-Alive header announces."""
    if announced := re.search(r"timeout=([0-9]{1,9})", headers.get("Keep-Alive", "")):
        return max(int(announced[1]) - 1, 0.5)
    may_be_gunicorn = headers.get("Server", "").startswith(("gunicorn", "uvicorn"))
    return GUNICORN_KEEP_ALIVE_S if may_be_gunicorn else ASSUMED_KEEP_ALIVE_S


def _ssl_context(tls: dict[str, Any]) -> ssl.SSLContext:
    """Return a context with a peer's TLS settings, as the native client has them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if not tls.get("verify", True):
            context.check_hostname = False  # must come first, or `ssl` rejects CERT_NONE
            context.verify_mode = ssl.CERT_NONE
        elif tls.get("ca_file"):
            context.load_verify_locations(tls["ca_file"])
        else:
            context.load_default_certs()
        if tls.get("client_cert"):  # without a pass phrase, Python would ask for one on the terminal
            context.load_cert_chain(tls["client_cert"], tls.get("client_key"), password="")
    except OSError as error:
        files = ", ".join(str(tls[name]) for name in ("ca_file", "client_cert", "client_key") if tls.get(name))
        raise ValueError(f"certificates of the peer ({files}): {error}") from error
    return context
