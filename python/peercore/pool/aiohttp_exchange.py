"""Sends a request through aiohttp if it needs a feature that the native client lacks, such as ``compress=``.

`AiohttpExchange` has the interface of the native client's request object, so `attempts` and `PooledResponse` handle
both alike. The pool's breaker, retries and metrics still apply, as do the peer's settings and cookies. To respect
``max_connections``, each request reserves a *slot* in the peer's native pool. Cancelling the slot frees it.
"""

from __future__ import annotations

import ssl
import time
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.url import parse_url
from peercore.pool.aiohttp_session import SessionSettings
from peercore.pool.call import MIN_TIMEOUT_S, OWN, Call, CallKind
from peercore.pool.cookies import cookies_for, with_cookies
from peercore.pool.error_import import import_errors
from peercore.pool.peer import Peer
from peercore.pool.response import PooledResponse, RequestInfo

if TYPE_CHECKING:
    from yarl import URL


class AiohttpExchange:
    """One attempt through aiohttp, with the interface of `_core.HttpExchange`."""

    errno = 0
    is_gathering = False
    proxy_failure = None
    read_timed_out = False

    def __init__(self) -> None:
        self.status = 0
        self.reason = ""
        self.minor_version = 1
        self.headers: list[tuple[str, str]] = []
        self.content_type = ""
        self.elapsed = 0.0
        self.sent = False  # set by the trace hook in `aiohttp_session` once the headers are sent
        self.complete = False
        self.keeps_tls = False  # read by the hook for redirects in `aiohttp_session`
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

    def gather(self) -> None:
        """Do nothing, because aiohttp chooses the sizes of the parts."""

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
        """Make the attempt within `total` seconds, and return a description of the request after any redirects.

        An error before the response's headers is raised, while an error in reading the body sets `failed`. Raises
        TypeError if aiohttp is missing. Raises ValueError for unreadable certificates, and for pinned keys, which
        aiohttp cannot check.
        """
        began = time.monotonic()
        self.keeps_tls = not peer.options.v1_2
        try:
            response = await self._request(peer, call, total)
            info = self._take_head(response, tuple(map(_redirect, response.history)))
            if self._slot is not None:
                response.content.on_eof(self._slot.cancel)
            limit = peer.options.max_answer_bytes
            while not self.complete and (call.read_response or response.content.is_eof()):
                await self.progress()
                if call.read_response and len(self._body) > limit:
                    raise (await import_errors()).AnswerTooLarge(
                        f"the response's body has more than {limit} bytes: "
                        "raise the pool's max_answer_bytes, or stream the body with read_response=False"
                    )
        except BaseException:
            self.cancel()
            raise
        finally:
            call.record_exchange(sent=self.sent)
            peer.note_cookies()
        self.elapsed = time.monotonic() - began
        return info

    async def _request(self, peer: Peer, call: Call, total: float | None) -> Any:
        """Translate the call into aiohttp's options, wait for a slot, and return aiohttp's response."""
        aiohttp = await require_aiohttp(call.foreign)
        from peercore.pool.aiohttp_headers import private_value
        from peercore.pool.aiohttp_payload import payload_of

        tls = peer.tls_for(call)
        if tls.get("spki_pins"):
            names = ", ".join(sorted(call.foreign))
            raise ValueError(f"request() option {names} needs aiohttp, which cannot check the peer's spki_pins")
        options: dict[str, Any] = {name: value for name, value in call.given.items() if name not in OWN}
        options["data"] = payload_of(call.body, call.given.get("data"))
        options["params"] = call.params
        options["allow_redirects"] = call.follow
        if call.registration.proxy is not None and "proxy" not in call.rare_options:
            options["proxy"] = call.registration.proxy.url
        if isinstance(call.ssl, ssl.SSLContext):
            options["ssl"] = call.ssl
        elif tls:
            options["ssl"] = await peer.sessions.ssl_for(tls)
        cookies = peer.cookies_of(call)
        jar = await cookies.open_jar()
        if call.lease is None:  # a lease holds a slot already
            self._slot = peer.reserve(call, total)
            began = time.monotonic()
            await self._slot
            self._slot.raise_for_failure()
            total = total and max(total - (time.monotonic() - began), MIN_TIMEOUT_S)
        if peer.closed:
            raise RuntimeError("the connections to this peer were closed")
        options["timeout"] = aiohttp.ClientTimeout(**call.timeouts._replace(total=total)._asdict())
        url = _url_of(call)
        defaults = call.applicable_defaults()
        options["headers"] = [*call.own_headers(), *((name, private_value(value, url)) for name, value in defaults)]
        given_cookies = cookies_for(str(url), options.pop("cookies", None) or ())
        if cookies.is_shared:
            options["cookies"] = given_cookies
        elif given_cookies:  # only in a header do they yield to the cookies that a redirect sets
            *others, (name, value) = with_cookies(options["headers"], given_cookies)
            options["headers"] = [*others, (name, private_value(value, url))]
        if any(name.lower() == "authorization" for name, _ in (*call.headers, *defaults)):
            # The header replaces credentials in the URL, as in the native client. aiohttp rejects having both.
            url = url.with_user(None)
        fingerprint = tls.get("fingerprint", b"")
        socket_path = call.registration.unix_socket
        settings = SessionSettings(
            socket_path, peer.config.keepalive_timeout, fingerprint, call.kind is CallKind.SINGLE_POST
        )
        async with await peer.sessions.open(settings, jar) as session:
            return await session.request(call.method, url, trace_request_ctx=self, **options)

    def _take_head(self, response: Any, history: tuple[PooledResponse, ...]) -> RequestInfo:
        """Copy the response's status and headers. Return its request, without the peer's private default headers."""
        from peercore.pool.aiohttp_headers import PrivateValue

        self._response = response
        self.status = response.status
        self.reason = response.reason or ""
        self.minor_version = response.version.minor
        self.headers = [(str(name), value) for name, value in response.headers.items()]
        self.content_type = response.headers.get("Content-Type", "")
        sent = response.request_info.headers.items()
        shown = [(str(name), value) for name, value in sent if not isinstance(value, PrivateValue)]
        return RequestInfo(response.method, str(response.url), shown, history)


def _redirect(response: Any) -> PooledResponse:
    """Convert an entry of aiohttp's redirect history to a response without a body."""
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


def _url_of(call: Call) -> URL:
    """Return the request's URL as aiohttp takes it."""
    from yarl import URL

    base_url = call.registration.config.base_url
    if call.has_whole_target:
        root = base_url.removesuffix(parse_url(base_url).rest)
        return URL(f"{URL(root)}{call.path}", encoded=True)
    # The native client adds no slash for an empty path. Giving a peer a proxy must not change its URLs.
    needs_no_slash = ("/",) if call.registration.proxy is None else ("/", "", "?", "#")
    separator = "" if call.path[:1] in needs_no_slash else "/"
    return URL(base_url + separator + call.path)
