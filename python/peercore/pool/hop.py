"""Sends each request of an attempt through the native client, and follows redirects by aiohttp's rules."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable

from peercore import _core
from peercore.base.url import ascii_url
from peercore.pool.basic_auth import basic_authorization
from peercore.pool.body import EMPTY, Body
from peercore.pool.call import Call, time_left
from peercore.pool.downgrade import check_downgrade
from peercore.pool.error_import import import_errors
from peercore.pool.headers import Headers
from peercore.pool.peer import Peer
from peercore.pool.response import PooledResponse, RequestInfo
from peercore.pool.upload import send_with_upload
lazy from peercore.pool import errors

REDIRECTS = frozenset({301, 302, 303, 307, 308})
CREDENTIALS = frozenset({"authorization", "cookie", "proxy-authorization"})
"""The headers that are dropped when a redirect leads to another origin."""


class Hop:
    """The next request of an attempt: the caller's at first, then what each redirect makes of it."""

    def __init__(self, peer: Peer, call: Call, target: _core.HttpPeer) -> None:
        self.peer = peer
        self.call = call
        self.own = self.target = target  # `own` stays the peer's connection pool, while `target` follows redirects
        self.method = call.method
        self.path = call.path
        self.params = call.params
        self.headers = call.headers
        self.body = call.body
        self.given_cookies = call.given.get("cookies")
        self.cookies = peer.cookies_of(call)
        # These stay out of `headers`, which responses and errors expose.
        self.default_headers = call.applicable_defaults()
        self.history: tuple[PooledResponse, ...] = ()

    def info(self, exchange: _core.HttpExchange) -> RequestInfo:
        return RequestInfo(self.method, exchange.url, self.headers, self.history)

    async def send(self, ends: float | None) -> _core.HttpExchange:
        """Return the exchange once it has its response, or has failed."""
        body = self.body
        if body.is_small_and_in_memory:  # `self.body` stays an upload, with an upload's rules for retries
            body = Body(await body.read_whole())
        headers = self._headers_to_send()
        exchange = self._exchange(headers, body, ends)
        if self.given_cookies or self.cookies.jar:  # they depend on the URL as it is sent
            exchange = self._exchange(self.cookies.added_to(headers, exchange.url, self.given_cookies), body, ends)
        try:
            if body.pieces is None:
                await exchange
            else:
                self.call.uploading = await send_with_upload(exchange, aiter(body.pieces), body.length)
        finally:  # a timeout may cancel this wait, and must not make a POST look unsent
            self.call.record_exchange(sent=exchange.sent)
        return exchange

    def _headers_to_send(self) -> list[tuple[str, str]]:
        """Add the default headers. They replace those that the pool derived from the body, such as Content-Type."""
        if not self.default_headers:
            return self.headers
        replaced = {name.lower() for name, _ in self.default_headers}
        return [(name, value) for name, value in self.headers if name.lower() not in replaced] + self.default_headers

    def _exchange(self, headers: list[tuple[str, str]], body: Body, ends: float | None) -> _core.HttpExchange:
        call = self.call
        return self.target.exchange(
            self.method,
            self.path,
            params=self.params,
            headers=headers,
            body=body.data,
            length=body.length,
            upload=body.pieces is not None,
            streaming=not call.read_response,
            idempotent=(call.idempotent or self.method == "GET") and self.body.pieces is None,
            reuse_idle=call.reuse_idle,
            decode=call.decode,
            lease=call.lease if self.target is self.own else None,
            timeouts=[float(seconds or 0.0) for seconds in (time_left(ends), *call.timeouts[1:])],
            redirected=bool(self.history) or call.has_whole_target,  # either way, `path` is the finished target
        )

    async def keep_cookies(self, exchange: _core.HttpExchange, *, is_followed: bool) -> None:
        """Store the cookies that a response sets, if a later request could send them."""
        fields = Headers(exchange.headers).getall("set-cookie")
        if self.cookies.is_shared:
            self.target.keeps_cookies = await self.cookies.store(exchange.url, fields)
            self.peer.note_cookies()
        elif is_followed:
            await self.cookies.store(exchange.url, fields)

    async def follow(self, exchange: _core.HttpExchange, info: RequestInfo) -> bool:
        """Become the request that a redirect asks for, and return False if it names no location."""
        headers = Headers(exchange.headers)
        location = headers.getone("location") or headers.getone("uri")
        if not location:
            return False
        redirect = PooledResponse(exchange, info)
        redirect.release()
        exchange.take()  # the history keeps no bodies
        self.history += (redirect,)
        if self.call.uploading is not None:
            await asyncio.wait((self.call.uploading,))
            self.call.uploading = None
        if len(self.history) >= self.call.max_redirects:
            text = f"redirected {len(self.history)} times, which is max_redirects"
            error = (await import_errors()).TooManyRedirects(0, text, None, self.history[0].request_info)
            error.history = self.history
            raise error
        status = exchange.status
        if (status == 303 and self.method != "HEAD") or (status in (301, 302) and self.method == "POST"):
            self.method = "GET"
            self.body = EMPTY
            self._drop_headers(lambda name: name.startswith("content-") or name == "transfer-encoding")
        elif self.body.consumed:
            raise (await import_errors()).BodyIsGone(f"{location} needs the body again, which can be read only once")
        await self._move_to(location, exchange.target)
        return True

    async def _move_to(self, location: str, base: str) -> None:
        try:
            origin, self.path, userinfo = self.target.redirect(
                base, ascii_url(location).encode(errors="surrogateescape")
            )
        except Exception as error:
            await import_errors()
            if re.match(r"(?!https?:)[a-z][a-z0-9+.-]*:", location, re.IGNORECASE):
                raise errors.NonHttpRedirect(location) from None
            raise errors.InvalidRedirect(str(error), location) from None
        self.params = []
        if origin is not None and origin.startswith("http:") and self.target.secure and not self.peer.options.v1_2:
            await check_downgrade(self.target.origin, origin)
        elif origin is not None:
            target = self.peer.native_at(self.call, origin)
            if self.target.secure and not target.secure and self.peer.tls_for(self.call).get("spki_pins"):
                text = f"refused the redirect to {location}: without TLS the peer's spki_pins cannot be checked"
                raise (await import_errors()).InvalidRedirect(text, location)
            self.target = target
            self.given_cookies = None
            self.default_headers = []
            self._drop_headers(CREDENTIALS.__contains__)
        if userinfo:
            self._drop_headers("authorization".__eq__)
            self.headers.append(("Authorization", basic_authorization(userinfo)))

    def _drop_headers(self, is_dropped: Callable[[str], bool]) -> None:
        self.headers = [(name, value) for name, value in self.headers if not is_dropped(name.lower())]
        self.default_headers = [(name, value) for name, value in self.default_headers if not is_dropped(name.lower())]
