"""Runs one request from start to end, with its redirects, retries, circuit breaker and metrics.

A retry must not repeat a side effect, and a caller's mistake must not open the peer's breaker. `perform`, which the
manager calls, applies these rules in its retry loop. Each `attempt` follows redirects with a `Hop`, and `result_of`
converts the final response. If the C++ fast path cannot finish a request, it passes its first attempt to `perform`.

An *exchange* is one HTTP request with its response. Awaiting it sends the request, and a failure sets its ``failed``
flag. An *admission* is the breaker's permit for the whole request. It is settled once, as a success, as a failure, or
as neutral, which only frees the permit. A parameter named `ends` is a deadline on the monotonic clock.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections.abc import Awaitable, Coroutine
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore import _core
from peercore.base import tracing
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.pool.aiohttp_exchange import AiohttpExchange
from peercore.pool.call import MIN_TIMEOUT_S, Call, CallKind, time_left
from peercore.pool.config import ConnectionMetrics
from peercore.pool.error_import import import_errors
from peercore.pool.failure_log import log_retry
from peercore.pool.headers import Headers
from peercore.pool.hop import REDIRECTS, Hop
from peercore.pool.peer import OverriddenAdmission, Peer
from peercore.pool.refusals import PeerNotRegisteredError
from peercore.pool.response import (
    RequestInfo,
)
from peercore.pool.result import CLIENT_ERROR, SERVER_ERROR, TOO_MANY_REQUESTS, Refusal, result_of
from peercore.pool.retry import is_retryable, retry_delay
from peercore.pool.span import end_span, record_status, start_span
lazy from peercore.pool import errors

if TYPE_CHECKING:
    Exchange = _core.HttpExchange | AiohttpExchange

SERVICE_UNAVAILABLE = 503


class FirstAttempt(NamedTuple):
    """What the fast path hands over: its exchange, the breaker's permit, the span if any, and the metrics."""

    exchange: _core.HttpExchange
    admission: _core.Admission
    span: Any
    metrics: ConnectionMetrics


async def perform(peer: Peer, call: Call, begun: FirstAttempt | None = None) -> Any:
    """Return what `request` returns, or raise what it raises. With `begun`, continue a request of the fast path."""
    admission: _core.Admission | OverriddenAdmission | None
    # With compat="v1.2", registering the peer again replaces its metrics.
    first, admission, _, metrics = begun or (None, None, None, peer.metrics)
    ends = None if call.deadline is None else time.monotonic() - _age(first) + call.deadline
    for file in call.body.files:
        file.begin_upload()
    may_be_taken = False  # unlike `call.sent`, it stays true if a later attempt is refused
    error: Exception | None = None
    value = None
    try:
        if admission is None:
            admission = await peer.admit()
        for retries in itertools.count():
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
                value = await result_of(peer, call, exchange, info)
            except Exception as failed:
                await import_errors()
                error = failed
            else:
                if call.kind is CallKind.CONNECT:  # a connection alone is no success for the breaker
                    return None
                await _settle(admission, "success")
                metrics.record_success(exchange.elapsed * 1000)
                if isinstance(value, Refusal):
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
        del error, value  # an error's traceback holds this frame, and that cycle would keep the bodies in memory
        for file in call.body.files:
            file.end_upload(sent=call.sent)
        if admission is not None:
            await _settle(admission, "neutral")  # does nothing if it is settled already


def _is_refusal(peer: Peer, call: Call, exchange: Exchange) -> bool:
    """Return whether a response says that the peer has not started the work. A bare 429 may be its provider's."""
    is_job = call.kind is CallKind.JSON_POST
    if is_job and exchange.status in peer.busy_statuses:
        return True
    may_refuse = exchange.status == TOO_MANY_REQUESTS or (is_job and exchange.status == SERVICE_UNAVAILABLE)
    return may_refuse and "retry-after" in Headers(exchange.headers)


def _unsent_reason(call: Call, error: Exception) -> Unsent | None:
    """Return why a request has failed of which no attempt was taken."""
    if call.kind is CallKind.JSON_POST and type(error) is ValueError and call.given.get("headers"):
        return None  # the router would blame the agent for the caller's headers, and try all the others
    if call.was_refused:
        return Unsent.REFUSED
    if reason := unsent.reason_of(error):
        return reason
    if isinstance(error, (TypeError, ValueError, PeerNotRegisteredError)):
        return Unsent.INVALID
    return Unsent.SILENT if isinstance(error, TimeoutError) else Unsent.UNREACHABLE


def perform_maybe_traced(peer: Peer, call: Call, begun: FirstAttempt | None = None) -> Coroutine[Any, Any, Any]:
    """Return `perform`, in a span if the program has a tracer provider."""
    is_traced = tracing.provider() is not None if begun is None else begun.span is not None
    return _perform_traced(peer, call, begun) if is_traced else perform(peer, call, begun)


async def _perform_traced(peer: Peer, call: Call, begun: FirstAttempt | None) -> Any:
    """Call `perform` in a client span whose context the request carries, unless the caller has set a context."""
    given = {name.lower() for name, _ in call.headers}
    if begun is not None:
        span = begun.span
    elif call.kind is CallKind.CONNECT or "traceparent" in given:
        return await perform(peer, call)
    else:
        span = start_span(call.registration, call.method, None if call.has_whole_target else call.path, call.params)
    fields = zip(("traceparent", "tracestate"), tracing.header_values(span), strict=True)
    call.add_headers([(name, value) for name, value in fields if value and name not in given])
    with tracing.running(span):
        try:
            result = await perform(peer, call, begun)
        except BaseException:
            record_status(span, call.status)
            raise
        end_span(span, call.status)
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
    if call.kind is CallKind.SINGLE_POST or retries + 1 >= peer.config.max_retries or not is_retryable(error, options):
        return None
    if not _can_resend_body(call, rate_limited=isinstance(error, errors.TooManyRequests)):
        return None
    if call.sent and not (call.idempotent or (options.retry_non_idempotent and call.kind is not CallKind.JSON_POST)):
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
    blameless = isinstance(error, errors.InsecureRedirect) or (
        isinstance(error, ours) and not isinstance(error, theirs)
    )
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
    if first is not None:
        call.record_exchange(sent=first.sent)
    uses_peer_timeout = "timeout" not in call.given
    if call.long_lived and uses_peer_timeout and call.timeouts.total is not None:
        return _open_long_lived_stream(peer, call, first, ends, call.timeouts.total)
    attempt_ends = _end(call, ends, _age(first))
    limited_by_peer_timeout = uses_peer_timeout and attempt_ends != ends
    call.cut_after = call.timeouts.total if limited_by_peer_timeout else None
    return attempt(peer, call, first, attempt_ends)


async def _open_long_lived_stream(
    peer: Peer, call: Call, first: _core.HttpExchange | None, ends: float | None, total: float
) -> tuple[Exchange, RequestInfo]:
    """Make an attempt in which the `total` timeout applies only until the response's headers have arrived."""
    timed_out = f"no response within total_timeout ({total:g} s)"
    if first is not None and not first.status and first.age >= total:
        raise TimeoutError(timed_out)
    opening = asyncio.create_task(attempt(peer, call, first, ends))
    try:
        return await asyncio.wait_for(opening, max(total - _age(first), MIN_TIMEOUT_S))
    except BaseException as error:
        opening.add_done_callback(_discard_response)  # it may have arrived just as the caller was cancelled
        if first is not None:  # the task may never have begun
            first.cancel()
        if isinstance(error, TimeoutError) and opening.cancelled():  # the error of `wait_for` has no message
            raise TimeoutError(timed_out) from None
        raise
    finally:
        del opening  # it holds the error, whose traceback holds this frame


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
    if call.foreign and call.kind is CallKind.CONNECT:  # connecting natively would bypass the proxy
        call.slot = peer.reserve(call, None)
        await call.slot
        return call.slot, RequestInfo(call.method, native.origin, [])
    if call.foreign:
        foreign = AiohttpExchange()
        peer.through_aiohttp += 1
        return foreign, await foreign.send(peer, call, time_left(ends))
    hop = Hop(peer, call, native)
    if first is not None or native is call.registration.native or call.lease is not None:
        return await _send_and_follow(hop, first, ends)
    # Other TLS settings have their own connections, but share the peer's max_connections.
    slot = peer.reserve(call, time_left(ends))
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
    hop: Hop, first: _core.HttpExchange | None, ends: float | None
) -> tuple[_core.HttpExchange, RequestInfo]:
    peer = hop.peer
    call = hop.call
    if call.kind is CallKind.CONNECT:
        assert call.lease is not None
        connecting = hop.target.connect(call.lease, call.timeouts.connect or 0.0)
        await connecting
        return connecting, hop.info(connecting)
    while True:
        exchange = await hop.send(ends) if first is None else first
        first = None
        info = hop.info(exchange)
        try:
            # A redirect is followed even if its unused body is broken.
            redirects = call.follow and exchange.status in REDIRECTS and not peer.closed
            if exchange.sets_cookie:
                await hop.keep_cookies(exchange, is_followed=redirects)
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


def _age(first: _core.HttpExchange | None) -> float:
    """Return the seconds that a call has spent on the fast path, which count toward its time limits."""
    return 0.0 if first is None else first.age


def _end(call: Call, ends: float | None, spent: float) -> float | None:
    """Return the deadline of an attempt that began `spent` seconds ago: `total_timeout`, but not after `ends`."""
    if call.timeouts.total is None:
        return ends
    own = time.monotonic() + call.timeouts.total - spent
    return own if ends is None else min(own, ends)
