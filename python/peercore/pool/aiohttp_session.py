"""What only aiohttp can do (proxies, compressed requests, middlewares …) goes through an aiohttp session.

As everything did in v1.2, with this pool's connection limit, breaker, retries and statistics around it, and with the
peer's own settings and cookies.
"""

from __future__ import annotations

import asyncio
import io
import math
import re
import ssl
import time
import weakref
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.url import parse_url
from peercore.pool.call import IDEMPOTENT, MIN_TIMEOUT_S, OWN
from peercore.pool.error_import import import_errors
from peercore.pool.response import PooledResponse, RequestInfo
from peercore.pool.tls import file_version

if TYPE_CHECKING:
    from peercore.pool.call import Call
    from peercore.pool.peer import Peer

MAX_TLS_SETTINGS = 16
"""Different TLS settings of one peer whose contexts are kept."""

ASSUMED_KEEP_ALIVE_S = 4.0
"""How long a peer that announces no timeout is trusted to keep an idle connection. uvicorn closes it after 5 s."""


class Sessions:
    """A peer's aiohttp sessions, one for each event loop, and so their open connections.

    Each is held by an async generator: `asyncio.run` closes those at its end, even if the pool is never stopped.
    """

    def __init__(self) -> None:
        self._open: dict[tuple[asyncio.AbstractEventLoop, str, float, bytes], tuple[Any, AsyncGenerator[Any]]] = {}
        self._ssl: dict[str, ssl.SSLContext] = {}

    async def get(self, peer: Peer, socket_path: str, fingerprint: bytes) -> Any:
        """Return the session of the running loop. Never suspends."""
        key = (asyncio.get_running_loop(), socket_path, peer.config.keepalive_timeout, fingerprint)
        if key not in self._open:
            for ended in [each for each in list(self._open) if each[0].is_closed()]:
                self._open.pop(ended, None)
            holder = _session(*key[1:], peer.cookies.jar)
            self._open[key] = await anext(holder), holder
        return self._open[key][0]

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
        """Give up the sessions of the running loop; the caller closes them with `aclose`."""
        loop = asyncio.get_running_loop()
        return [self._open.pop(key)[1] for key in list(self._open) if key[0] is loop]

    def close_soon(self) -> None:
        """Close every session on its own loop, from any thread."""
        self._ssl.clear()
        while self._open:
            (loop, *_), (_, holder) = self._open.popitem()
            with suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(lambda each: asyncio.ensure_future(each.aclose()), holder)


async def _session(socket_path: str, keepalive_timeout: float, fingerprint: bytes, jar: Any) -> AsyncGenerator[Any]:
    import aiohttp

    async def note_sent(_session: Any, context: Any, _details: Any) -> None:
        context.trace_request_ctx.sent = True

    safe_until: weakref.WeakKeyDictionary[Any, float] = weakref.WeakKeyDictionary()  # by a connection's protocol

    class Connector(aiohttp.UnixConnector if socket_path else aiohttp.TCPConnector):  # type: ignore[misc]
        async def connect(self, req: Any, *args: Any, **kwargs: Any) -> Any:
            repeatable = req.method in IDEMPOTENT and not req.body
            while True:
                connection = await super().connect(req, *args, **kwargs)
                if repeatable or time.monotonic() < safe_until.get(connection.protocol, math.inf):
                    return connection
                connection.close()  # the peer's own close might cross the request

    class Response(aiohttp.ClientResponse):
        async def start(self, connection: Any) -> Any:
            protocol = connection.protocol
            await super().start(connection)
            seconds = _safe_idle_seconds(self.headers.get("Keep-Alive", ""))
            self.content.on_eof(lambda: safe_until.update({protocol: time.monotonic() + seconds}))
            if self.status >= 500:  # uvicorn closes the connection a moment later, under the next request
                protocol.force_close()
                if self.connection is None:
                    protocol.close()
            return self

    tracing: Any = aiohttp.TraceConfig()
    tracing.on_request_headers_sent.append(note_sent)
    options: dict[str, Any] = {"limit": 0, "keepalive_timeout": keepalive_timeout}  # the native pool has the limit
    if fingerprint and not socket_path:  # the request has the context, for a client certificate
        options["ssl"] = aiohttp.Fingerprint(fingerprint)
    async with aiohttp.ClientSession(
        connector=Connector(socket_path, **options) if socket_path else Connector(**options),
        cookie_jar=jar,
        trace_configs=[tracing],
        response_class=Response,
        json_serialize=lambda value: _core.json_body(value).decode(),
    ) as session:
        yield session


def _safe_idle_seconds(keep_alive: str) -> float:
    """Return how long the peer keeps an idle connection, by its Keep-Alive field and the native client's rule."""
    announced = re.search(r"timeout=([0-9]{1,9})", keep_alive)
    return max(int(announced[1]) - 1, 0.5) if announced else ASSUMED_KEEP_ALIVE_S


class AiohttpExchange:
    """An attempt through aiohttp, in the shape of `_core.HttpExchange`."""

    errno = 0
    read_timed_out = False

    def __init__(self) -> None:
        self.status = 0
        self.reason = ""
        self.minor_version = 1
        self.headers: list[tuple[str, str]] = []
        self.content_type = ""
        self.elapsed = 0.0
        self.sent = False
        self.complete = False
        self._response: Any = None
        self._slot: _core.HttpExchange | None = None
        self._body = bytearray()
        self._error: Exception | None = None

    @property
    def failed(self) -> bool:
        """Whether `raise_for_failure` would raise."""
        return self._error is not None

    def raise_for_failure(self) -> None:
        """Raise what the attempt failed with."""
        if self._error is not None:
            raise self._error

    def take(self) -> bytes:
        """Return the part of the body received since the last call."""
        body, self._body = self._body, bytearray()
        return bytes(body)

    def cancel(self) -> None:
        """End the attempt. Its connection is kept only if the whole body has arrived."""
        self.complete = True
        if self._response is not None:
            self._response.release()
        if self._slot is not None:
            self._slot.cancel()

    async def progress(self) -> None:
        """Wait for the next part of the body, its end, or a failure."""
        content = self._response.content
        try:
            self._body += await content.readany()
        except RuntimeError:  # another Task is reading
            raise
        except Exception as error:
            self._error = error
        if self.failed or content.at_eof():
            self.cancel()

    async def send(self, peer: Peer, call: Call, total: float | None) -> RequestInfo:
        """Make the attempt within `total` seconds, in one of the peer's slots; return the last request.

        Raises what fails before the head of the response; TypeError without aiohttp; ValueError for a peer whose keys
        are pinned, which aiohttp cannot check, and for certificates that cannot be read."""
        began = time.monotonic()
        try:
            response = await self._request(peer, call, total)
            info = self._take_head(response, tuple(map(_redirect, response.history)))
            if self._slot is not None:
                response.content.on_eof(self._slot.cancel)
            limit = peer.options.max_answer_bytes
            while not self.complete and (call.read_response or response.content.is_eof()):
                await self.progress()
                if call.read_response and len(self._body) > limit:
                    raise (await import_errors()).AnswerTooLarge(f"the response has more than {limit} bytes")
        except BaseException:
            self.cancel()
            raise
        finally:
            call.sent = call.sent or self.sent
            peer.note_cookies()
        self.elapsed = time.monotonic() - began
        return info

    async def _request(self, peer: Peer, call: Call, total: float | None) -> Any:
        aiohttp = await require_aiohttp(call.foreign)
        tls = peer.tls_for(call)
        if tls.get("spki_pins"):
            names = ", ".join(sorted(call.foreign))
            raise ValueError(f"request() option {names} needs aiohttp, which cannot check the peer's spki_pins")
        options: dict[str, Any] = {name: value for name, value in call.given.items() if name not in OWN}
        if isinstance(options.get("data"), io.StringIO):  # read already
            options["data"] = call.body.data.decode()
        options["allow_redirects"] = call.follow
        if isinstance(call.ssl, ssl.SSLContext):
            options["ssl"] = call.ssl
        elif tls:
            options["ssl"] = await peer.sessions.ssl_for(tls)
        await peer.cookies.open_jar()
        if call.lease is None:  # a lease holds a slot already
            self._slot = peer.reserve(call, total)
            began = time.monotonic()
            await self._slot
            self._slot.raise_for_failure()
            total = total and max(total - (time.monotonic() - began), MIN_TIMEOUT_S)
        if peer.closed:
            raise RuntimeError("the connections to this peer were closed")
        options["timeout"] = aiohttp.ClientTimeout(**call.timeouts._replace(total=total)._asdict())
        url, socket_path = _address(peer.config.base_url, call.path)
        session = await peer.sessions.get(peer, socket_path, tls.get("fingerprint", b""))
        return await session.request(call.method, url, trace_request_ctx=self, **options)

    def _take_head(self, response: Any, history: tuple[PooledResponse, ...]) -> RequestInfo:
        self._response = response
        self.status, self.reason, self.minor_version = response.status, response.reason or "", response.version.minor
        self.headers = [(str(name), value) for name, value in response.headers.items()]
        self.content_type = response.headers.get("Content-Type", "")
        sent = [(str(name), value) for name, value in response.request_info.headers.items()]
        return RequestInfo(response.method, str(response.url), sent, history)


def _redirect(response: Any) -> PooledResponse:
    exchange = AiohttpExchange()
    exchange.complete = True
    return PooledResponse(exchange, exchange._take_head(response, ()))


async def require_aiohttp(options: frozenset[str]) -> Any:
    """Return the aiohttp module. Raises TypeError, naming the `options` that need it, when it is not installed."""
    await import_errors()
    try:
        import aiohttp
    except ImportError:
        names = ", ".join(sorted(options))
        raise TypeError(f"request() option {names} needs aiohttp, which is not installed") from None
    return aiohttp


def _address(base_url: str, path: str) -> tuple[str, str]:
    """Return the URL as aiohttp takes it, and the path of the Unix socket, "" for a peer that is not on one."""
    url = base_url + (path if path.startswith("/") else f"/{path}")
    parts = parse_url(url)
    if not parts.unix_path:
        return url, ""
    return f"http://{parts.userinfo}{'@' if parts.userinfo else ''}localhost{parts.rest}", parts.unix_path


def _ssl_context(tls: dict[str, Any]) -> ssl.SSLContext:
    """Return a context with a peer's TLS settings, as the native client has them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if not tls.get("verify", True):
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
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
