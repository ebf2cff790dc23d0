"""Runs one request from start to end, with its redirects, retries, circuit breaker and metrics.

A retry must not repeat a side effect, and a caller's mistake must not open the peer's breaker. `perform`, which the
manager calls, applies these rules in its retry loop. Each `attempt` follows redirects with a `_Hop`, and `result_of`
converts the final response. If the C++ fast path cannot finish a request, it passes its first attempt to `perform`.

An *exchange* is one HTTP request with its response. Awaiting it sends the request, and a failure sets its ``failed``
flag. An *admission* is the breaker's permit for the whole request. It is settled once, as a success, as a failure, or
as neutral, which only frees the permit. A parameter named `ends` is a deadline on the monotonic clock.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore import _core
from peercore.base import tracing
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.url import ascii_url
from peercore.pool.aiohttp_exchange import AiohttpExchange, require_aiohttp
from peercore.pool.basic_auth import basic_authorization
from peercore.pool.body import EMPTY, Body
from peercore.pool.call import MIN_TIMEOUT_S, Call
from peercore.pool.config import ConnectionMetrics
from peercore.pool.error_import import import_errors
from peercore.pool.failure_log import log_retry
from peercore.pool.headers import Headers
from peercore.pool.peer import OverriddenAdmission, Peer
from peercore.pool.refusals import PeerNotRegisteredError
from peercore.pool.response import (
    FullResponse,
    PooledResponse,
    RequestInfo,
    body_value,
    discard_body,
    full_response,
    read_error_body,
)
from peercore.pool.retry import is_retryable, retry_delay
from peercore.pool.span import span_attributes
from peercore.pool.upload import send_with_upload
lazy from peercore.pool import errors

if TYPE_CHECKING:
    Exchange = _core.HttpExchange | AiohttpExchange

REDIRECTS = frozenset({301, 302, 303, 307, 308})
CREDENTIALS = frozenset({"authorization", "cookie", "proxy-authorization"})
"""The headers that are dropped when a redirect leads to another origin."""
CLIENT_ERROR = 400
TOO_MANY_REQUESTS = 429
SERVER_ERROR = 500
SERVICE_UNAVAILABLE = 503


class _Refusal(NamedTuple):
    """Wraps the error for a status below 500 or a busy agent's refusal, which the breaker counts as a success."""

    error: Exception


class FirstAttempt(NamedTuple):
    """What the fast path hands over: its finished exchange, the breaker's permit, and the metrics to update."""

    exchange: _core.HttpExchange
    admission: _core.Admission
    metrics: ConnectionMetrics


async def perform(peer: Peer, call: Call, begun: FirstAttempt | None = None) -> Any:
    """Return what `request` returns, or raise what it raises. With `begun`, continue a request of the fast path."""
    admission: _core.Admission | OverriddenAdmission | None
    # With compat="v1.2", registering the peer again replaces its metrics.
    first, admission, metrics = begun or (None, None, peer.metrics)
    ends = None if call.deadline is None else time.monotonic() - _age(first) + call.deadline
    for file in call.body.files:
        file.begin_upload()
    may_be_taken = False  # unlike `call.sent`, it stays true if a later attempt is refused
    try:
        if admission is None:
            admission = await peer.admit()
        for retries in itertools.count():
            error: Exception
            is_outdated = False
            try:
                taken_over, first = first, None
                call.status = 0
                call.was_refused = False
                exchange, info = await _start_attempt(peer, call, taken_over, ends)
                call.status = exchange.status
                call.was_refused = exchange.status >= CLIENT_ERROR and _is_refusal(peer, call, exchange)
                may_be_taken |= bool(info.history)
                successes = metrics.successful_requests
                await _prepare_to_raise(call, exchange)
                # The failures that pile up during that import would look consecutive to the breaker.
                is_outdated = metrics.successful_requests != successes
                value = await result_of(call, exchange, info)
            except Exception as failed:
                await import_errors()
                error = failed
            else:
                if call.only_connect:  # a connection alone is no success for the breaker
                    return None
                await _settle(admission, "success")
                metrics.record_success(exchange.elapsed * 1000)
                if isinstance(value, _Refusal):
                    raise value.error
                return value
            finally:
                may_be_taken |= call.sent and not call.was_refused
            delay = _next_delay(peer, call, error, retries, ends)
            if not await _record_failure(peer, admission, error, delay, is_outdated):
                metrics.record_failure()
                raise _public_error(peer, error) from None
            log_retry(peer.peer_id, call.method, retries + 1, error, delay or 0.0)
            await _pause(peer, delay or 0.0)
            if peer.closed or not admission.still_admitted:  # other requests may have opened the breaker
                metrics.record_failure()
                raise _public_error(peer, error) from None
            metrics.record_retry()
            call.bind(peer.registration)  # a retry follows a new URL, API key or proxy
    except Exception as raised:
        unsent.mark(raised, None if may_be_taken else _unsent_reason(call, raised))
        raise
    finally:
        for file in call.body.files:
            file.end_upload(sent=call.sent)
        if admission is not None:
            await _settle(admission, "neutral")  # does nothing if it is settled already


def _is_refusal(peer: Peer, call: Call, exchange: Exchange) -> bool:
    """Return whether a response says that the peer has not started the work. A bare 429 may be its provider's."""
    if call.json_post and exchange.status in peer.busy_statuses:
        return True
    may_refuse = exchange.status == TOO_MANY_REQUESTS or (call.json_post and exchange.status == SERVICE_UNAVAILABLE)
    return may_refuse and "retry-after" in Headers(exchange.headers)


def _unsent_reason(call: Call, error: Exception) -> Unsent:
    """Return why a request has failed of which no attempt was taken."""
    if call.was_refused:
        return Unsent.REFUSED
    if reason := unsent.reason_of(error):
        return reason
    if isinstance(error, (TypeError, ValueError, PeerNotRegisteredError)):
        return Unsent.INVALID
    return Unsent.SILENT if isinstance(error, TimeoutError) else Unsent.UNREACHABLE


def perform_maybe_traced(peer: Peer, call: Call) -> Coroutine[Any, Any, Any]:
    """Return `perform` for a new request, in a span if the program has a tracer provider."""
    return perform(peer, call) if tracing.provider() is None else _perform_traced(peer, call)


async def _perform_traced(peer: Peer, call: Call) -> Any:
    """Call `perform` in a client span whose context the request carries, unless the caller has set a context."""
    given = {name.lower() for name, _ in call.headers}
    if call.only_connect or "traceparent" in given:
        return await perform(peer, call)
    with tracing.span(call.method, "CLIENT", span_attributes(peer, call)) as context:
        call.add_headers([field for field in tracing.as_fields(context).items() if field[0] not in given])
        span = tracing.current_span()
        try:
            result = await perform(peer, call)
        finally:
            if call.status:
                span.set_attribute("http.response.status_code", call.status)
        if call.status >= CLIENT_ERROR:  # returned to the caller, but an error by OpenTelemetry's conventions
            tracing.fail(span, str(call.status))
        return result


async def _prepare_to_raise(call: Call, exchange: Exchange) -> None:
    """Import the exception classes in a thread if this response may raise one. A later import would block."""
    min_status = SERVER_ERROR if call.read_response and not call.raise_for_status else CLIENT_ERROR
    if exchange.failed or exchange.status >= min_status:
        try:
            await import_errors()
        except BaseException:  # cancelled meanwhile
            exchange.cancel()
            raise


async def _pause(peer: Peer, seconds: float) -> None:
    """Wait before the next attempt, but no longer than the peer is registered."""
    sleeping = asyncio.ensure_future(asyncio.sleep(seconds))
    peer.pauses.add(sleeping)
    try:
        await asyncio.wait([sleeping])
    finally:
        peer.pauses.discard(sleeping)
        sleeping.cancel()


def _next_delay(peer: Peer, call: Call, error: Exception, retries: int, ends: float | None) -> float | None:
    """Return the seconds to wait before the next attempt, None when there is none."""
    options = peer.options
    if call.single_post or retries + 1 >= peer.config.max_retries or not is_retryable(error, options):
        return None
    if not _can_resend_body(call, rate_limited=isinstance(error, errors.TooManyRequests)):
        return None
    if call.sent and not (call.idempotent or (options.retry_non_idempotent and not call.json_post)):
        return None
    with_headers = (errors.ServerError, errors.TooManyRequests)
    retry_after = error.headers.get("retry-after") if isinstance(error, with_headers) else None
    delay = retry_delay(retries, options.retry_jitter or 0.0, retry_after)
    return None if delay is None or (ends is not None and time.monotonic() + delay >= ends) else delay


def _can_resend_body(call: Call, *, rate_limited: bool) -> bool:
    """Return whether the body allows a retry. `retry_non_idempotent` does not extend to uploads."""
    if call.body.pieces is None:
        return True
    if call.foreign or call.body.consumed:  # aiohttp may still be reading the failed attempt's body
        return False
    return rate_limited or (call.idempotent and call.body.rewindable)


async def _settle(admission: _core.Admission | OverriddenAdmission, outcome: str) -> None:
    """Report the request's outcome to the breaker. Only an `OverriddenAdmission` returns an awaitable."""
    pending = admission.settle(outcome)
    if pending is not None:
        await pending


async def _record_failure(
    peer: Peer,
    admission: _core.Admission | OverriddenAdmission,
    error: Exception,
    delay: float | None,
    is_outdated: bool,
) -> bool:
    """Tell the breaker of a failed attempt. Return whether to retry: not once the breaker has opened.

    A failure `is_outdated` if the breaker has learned of a later success already.
    """
    # Errors that this side causes do not count against the peer. Those in `theirs` are ValueErrors too, but the peer's
    # response causes them.
    ours = (errors.PoolSaturated, errors.AnswerTooLarge, errors.BodyIsGone, ValueError, TypeError)
    theirs = (json.JSONDecodeError, UnicodeDecodeError, errors.InvalidRedirect)
    blameless = isinstance(error, ours) and not isinstance(error, theirs)
    outcome = "neutral" if blameless or is_outdated or peer.closed else "failure"
    if isinstance(error, errors.TooManyRequests):
        outcome = "success"  # as for every 4xx: the peer is alive
    if peer.options.breaker_per_attempt:
        pending = admission.note(outcome)
        if pending is not None:
            await pending
    if delay is not None and admission.still_admitted and not peer.closed:
        return True
    await _settle(admission, "neutral" if peer.options.breaker_per_attempt else outcome)
    return False


def _public_error(peer: Peer, error: Exception) -> Exception:
    """Return PeerNotRegisteredError in place of any error if the peer was unregistered meanwhile."""
    return PeerNotRegisteredError(f"Peer {peer.peer_id} not registered") if peer.closed else error


def _start_attempt(
    peer: Peer, call: Call, first: _core.HttpExchange | None, ends: float | None
) -> Awaitable[tuple[Exchange, RequestInfo]]:
    """Return an `attempt` under the call's total timeout. `ends` is the deadline of all attempts."""
    uses_peer_timeout = "timeout" not in call.given
    if call.long_lived and uses_peer_timeout and first is None:
        return _open_long_lived_stream(peer, call, ends)
    attempt_ends = _end(call, ends, _age(first))
    limited_by_peer_timeout = uses_peer_timeout and attempt_ends != ends
    call.cut_after = call.timeouts.total if limited_by_peer_timeout else None
    return attempt(peer, call, first, attempt_ends)


async def _open_long_lived_stream(peer: Peer, call: Call, ends: float | None) -> tuple[Exchange, RequestInfo]:
    """Make an attempt in which the total timeout applies only until the response's headers have arrived."""
    opening = asyncio.create_task(attempt(peer, call, None, ends))
    try:
        return await asyncio.wait_for(opening, call.timeouts.total)
    except BaseException as error:
        opening.add_done_callback(_discard_response)  # it may have arrived just as the caller was cancelled
        if isinstance(error, TimeoutError) and opening.cancelled():  # the error of `wait_for` has no message
            raise TimeoutError(f"no response within total_timeout ({call.timeouts.total:g} s)") from None
        raise


def _discard_response(opening: asyncio.Task[tuple[Exchange, RequestInfo]]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        exchange, _ = opening.result()
        exchange.cancel()


async def attempt(
    peer: Peer, call: Call, first: _core.HttpExchange | None, ends: float | None
) -> tuple[Exchange, RequestInfo]:
    """Send the request once and follow its redirects. Return the last exchange and its request.

    The exchange may have failed, and is still open if the caller reads the body. `first` is the outcome of sending the
    request, if that was done already. `ends` is the deadline for the whole response, on the monotonic clock.
    """
    native = await _connections(peer, call)
    if call.foreign and call.only_connect:  # connecting natively would bypass the proxy
        call.slot = peer.reserve(call, None)
        await call.slot
        return call.slot, RequestInfo(call.method, native.origin, [])
    if call.foreign:
        foreign = AiohttpExchange()
        peer.through_aiohttp += 1
        return foreign, await foreign.send(peer, call, _left(ends))
    hop = _Hop(peer, call, native)
    if first is not None or native is call.registration.native or call.lease is not None:
        return await _send_and_follow(hop, first, ends)
    # Other TLS settings have their own connections, but share the peer's max_connections.
    slot = peer.reserve(call, _left(ends))
    await slot
    if slot.failed:
        return slot, hop.info(slot)
    peer.shared_slots.add(slot)
    try:
        exchange, info = await _send_and_follow(hop, None, ends)
    except BaseException:
        _release_slot(peer, slot, None)
        raise
    _release_slot(peer, slot, exchange)
    return exchange, info


def _release_slot(peer: Peer, slot: _core.HttpExchange, user: _core.HttpExchange | None) -> None:
    """Release a slot as soon as the exchange that uses it is complete."""
    if user is None or user.complete:
        peer.shared_slots.discard(slot)
        slot.cancel()
    else:
        user.drained().add_done_callback(lambda _: _release_slot(peer, slot, user))


async def _send_and_follow(
    hop: _Hop, first: _core.HttpExchange | None, ends: float | None
) -> tuple[_core.HttpExchange, RequestInfo]:
    peer = hop.peer
    call = hop.call
    if call.only_connect:
        assert call.lease is not None
        connecting = hop.target.connect(call.lease, call.timeouts.connect or 0.0)
        await connecting
        return connecting, hop.info(connecting)
    if hop.cookies:
        await require_aiohttp(frozenset({"cookies"}))
        await peer.cookies.open_jar()
    if first is not None:
        call.record_exchange(sent=first.sent)
    while True:
        exchange = await hop.send(ends) if first is None else first
        first = None
        info = hop.info(exchange)
        try:
            if exchange.sets_cookie and not hop.target.ignores_cookies:
                fields = Headers(exchange.headers).getall("set-cookie")
                hop.target.ignores_cookies = not await peer.cookies.store(exchange.url, fields)
                peer.note_cookies()
            # A redirect is followed even if its unused body is broken.
            redirects = call.follow and exchange.status in REDIRECTS and not peer.closed
            if not (redirects and await hop.follow(exchange, info)):
                return exchange, info
        except BaseException:
            exchange.cancel()
            raise
        if ends is not None and ends <= time.monotonic():
            raise TimeoutError("request timed out")


async def _connections(peer: Peer, call: Call) -> _core.HttpPeer:
    """Return the native connection pool for this call. An invalid base URL raises InvalidAddress."""
    try:
        return peer.native_for(call)
    except ValueError as error:
        if peer.tls_for(call):  # the certificates may be what is wrong
            raise
        raise (await import_errors()).InvalidAddress(str(error), call.registration.config.base_url) from None


class _Hop:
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
        self.cookies = call.given.get("cookies")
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
        if self.cookies or self.peer.cookies.jar:  # they depend on the URL as it is sent
            exchange = self._exchange(self.peer.cookies.added_to(headers, exchange.url, self.cookies), body, ends)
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
            timeouts=[float(seconds or 0.0) for seconds in (_left(ends), *call.timeouts[1:])],
            redirected=bool(self.history) or call.has_whole_target,  # either way, `path` is the finished target
        )

    async def follow(self, exchange: _core.HttpExchange, info: RequestInfo) -> bool:
        """Become the request that a redirect asks for, by aiohttp's rules. Return False if it names no location."""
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
        if origin is not None:
            target = self.peer.native_at(self.call, origin)
            if self.target.secure and not target.secure and self.peer.tls_for(self.call).get("spki_pins"):
                text = f"refused the redirect to {location}: without TLS the peer's spki_pins cannot be checked"
                raise (await import_errors()).InvalidRedirect(text, location)
            self.target = target
            self.cookies = None
            self.default_headers = []
            self._drop_headers(CREDENTIALS.__contains__)
        if userinfo:
            self._drop_headers("authorization".__eq__)
            self.headers.append(("Authorization", basic_authorization(userinfo)))

    def _drop_headers(self, is_dropped: Callable[[str], bool]) -> None:
        self.headers = [(name, value) for name, value in self.headers if not is_dropped(name.lower())]
        self.default_headers = [(name, value) for name, value in self.default_headers if not is_dropped(name.lower())]


def _age(first: _core.HttpExchange | None) -> float:
    """Return the seconds that a call has spent on the fast path, which count toward its time limits."""
    return 0.0 if first is None else first.age


def _end(call: Call, ends: float | None, spent: float) -> float | None:
    """Return the deadline of an attempt that began `spent` seconds ago: `total_timeout`, but not after `ends`."""
    if call.timeouts.total is None:
        return ends
    own = time.monotonic() + call.timeouts.total - spent
    return own if ends is None else min(own, ends)


def _left(ends: float | None) -> float | None:
    """Return the seconds until a deadline. The result is never 0, which would disable the timeout."""
    return None if ends is None else max(ends - time.monotonic(), MIN_TIMEOUT_S)


async def result_of(call: Call, exchange: Exchange, info: RequestInfo) -> Any:
    """Return the decoded body, an open response, a FullResponse or a `_Refusal`, as the call asks.

    Raises the exchange's error, ServerError for a status of 500 or more, and errors of decoding the body. Raises
    TooManyRequests for a limiter's rejection that may be retried.
    """
    if call.single_post and exchange.status:  # the status counts even if the body is broken
        return await _single_post_result(exchange, info)
    if exchange.failed:
        raise (await import_errors()).failure_of(exchange, info)
    status = exchange.status
    check = call.raise_for_status
    response = PooledResponse._for_call(call, exchange, info) if check or not call.read_response else None
    may_raise = status >= (CLIENT_ERROR if check else SERVER_ERROR)
    if response is not None and may_raise:
        await response._buffer_error_body()
    if response is not None and check and not call.only_connect:
        try:
            if callable(check):
                await check(response)
            elif status < SERVER_ERROR:
                response.raise_for_status()
        except BaseException as error:
            response.release()
            if status >= SERVER_ERROR or not isinstance(error, Exception):
                raise
            return _Refusal(error)
    if not call.read_response and status < SERVER_ERROR:
        return response
    if response is None:
        content = exchange.take()
    elif call.read_response:
        content = await response.read()
    else:
        content = response._error_body()
    if status >= SERVER_ERROR:
        exchange.cancel()
        await import_errors()
        kind = errors.ServerStatusError if check and not callable(check) else errors.ServerError
        arguments = status, Headers(exchange.headers), content, exchange.reason, info
        if call.was_refused:
            return _Refusal(kind(*arguments))
        raise kind(*arguments)
    if call.whole:
        return full_response(exchange, content, info)
    if (status >= CLIENT_ERROR and check is None) or (call.json_post and not 200 <= status < 300):
        return await _refuse_by_default(call, full_response(exchange, content, info))
    try:
        return body_value(content, exchange.content_type)
    except (json.JSONDecodeError, UnicodeDecodeError) as error:
        if call.json_post:  # the agent has taken the message, and its reply may not be needed
            return _Refusal(error)
        raise


async def _refuse_by_default(call: Call, response: FullResponse) -> _Refusal:
    """Return the error for a status whose body would pass for a result. Raise it if the peer asks for a retry."""
    await import_errors()
    info = response.request_info
    if response.status == TOO_MANY_REQUESTS and "retry-after" in response.headers:
        call.record_rejection(after_redirect=info.method != call.method)
        raise errors.TooManyRequests(response.status, response.headers, response.content, response.reason, info)
    error = errors.StatusError(response.status, response.reason, response.headers, info)
    error.body = response.content
    return _Refusal(error)


async def _single_post_result(exchange: Exchange, info: RequestInfo) -> FullResponse:
    """Return the response, without the body of a 2xx. A 5xx raises ServerError, so that the breaker counts it."""
    if 200 <= exchange.status < 300:
        await discard_body(exchange)
        return full_response(exchange, b"", info)
    body = await read_error_body(exchange)
    response = full_response(exchange, body, info)
    if response.status >= SERVER_ERROR:
        raise (await import_errors()).ServerError(response.status, response.headers, body, response.reason, info)
    return response
