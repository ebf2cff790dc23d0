"""One request to its end: attempts, redirects, retries, what the breaker and the metrics are told (contract 4.1).

The usual request, answered at the first attempt with a status below 500, never comes here: it is done natively. What
did not end that way is taken over with its first outcome.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections.abc import AsyncIterator
from types import AsyncGeneratorType
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.pool.body import EMPTY
from peercore.pool.call import Call
from peercore.pool.error_import import import_errors
from peercore.pool.refusals import CircuitBreakerOpenError, PeerNotRegisteredError
from peercore.pool.response import FullResponse, Headers, PooledResponse, body_value
from peercore.waiting import end_task

if TYPE_CHECKING:
    from peercore.pool.aiohttp_session import AiohttpExchange
    from peercore.pool.peer import OverriddenAdmission, Peer

    Exchange = _core.HttpExchange | AiohttpExchange

UPLOAD_BUFFER = 1 << 18
"""Bytes of a body that wait to be sent before its source is asked for more."""

SHORTEST = 0.001
"""Seconds that stand for "no time left": 0 would be no bound at all."""

REDIRECTS = frozenset({301, 302, 303, 307, 308})
CREDENTIALS = frozenset({"authorization", "cookie", "proxy-authorization"})
"""Fields that another origin does not get."""
SERVER_ERROR = 500


async def perform(
    peer: Peer,
    call: Call,
    admission: _core.Admission | OverriddenAdmission | None = None,
    first: _core.HttpExchange | None = None,
) -> Any:
    """Return what the call's answer is for its caller; raise what contract section 4.1 has.

    admission, first: the breaker's leave and the finished first attempt, when the native path has come so far.
    """
    schedule = peer.schedule(call)
    ends = None if call.deadline is None else time.monotonic() + call.deadline
    if admission is None:
        admission = await admit(peer)
    try:
        while True:
            error: Exception
            try:
                taken_over, first = first, None
                exchange = await attempt(peer, call, taken_over, ends)
                await _prepare_to_raise(call, exchange)
                value = result_of(call, exchange)
            except Exception as failed:
                await import_errors()
                error = failed
            else:
                if call.only_connect:  # which says nothing yet of how the peer answers
                    return None
                await _settle(admission, "success")
                peer.metrics.record_success(exchange.elapsed * 1000)
                if call.raise_for_status and exchange.status >= 400:
                    PooledResponse(exchange).raise_for_status()
                return value
            delay = _next_delay(schedule, error, call.sent)
            if not await _go_on(peer, admission, error, delay):
                raise _named(peer, error) from None
            await _pause(peer, delay or 0.0)
            if peer.closed or not admission.still_admitted:  # unregistered, or opened by others, in the meantime
                peer.metrics.record_failure()
                raise _named(peer, error) from None
            peer.metrics.record_retry()
    finally:
        await _settle(admission, "neutral")  # nothing, when it was settled already


async def _prepare_to_raise(call: Call, exchange: Exchange) -> None:
    """Import the exceptions if this answer may need one, now or once its caller has it."""
    least = SERVER_ERROR if call.read_response and not call.raise_for_status else 400
    if exchange.failed or exchange.status >= least:
        try:
            await import_errors()
        except BaseException:  # given up meanwhile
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


def _next_delay(schedule: _core.HttpRetrySchedule, error: Exception, sent: bool) -> float | None:
    """Seconds to wait before the next attempt, None when there is none."""
    from peercore.pool import errors

    retry_after: str | None = None
    if isinstance(error, errors.ServerError):
        why, retry_after = "server_error", error.headers.get("retry-after")
    elif isinstance(error, errors.ClientError):
        why = "connection"
    elif isinstance(error, asyncio.TimeoutError):
        why = "timeout"
    else:
        why = "final"
    return schedule.next_delay(why, sent, retry_after, random.random())


async def _settle(admission: _core.Admission | OverriddenAdmission, outcome: str) -> None:
    pending = admission.settle(outcome)
    if pending is not None:
        await pending


async def _go_on(
    peer: Peer, admission: _core.Admission | OverriddenAdmission, error: Exception, delay: float | None
) -> bool:
    """Account a failed attempt; whether there is another: not once the breaker has opened (fault F11)."""
    from peercore.pool import errors

    blameless = isinstance(error, (errors.PoolSaturated, ValueError, TypeError)) and not isinstance(
        error, (json.JSONDecodeError, UnicodeDecodeError)
    )
    outcome = "neutral" if blameless or peer.closed else "failure"
    if peer.options.breaker_per_attempt:
        pending = admission.note(outcome)
        if pending is not None:
            await pending
    if delay is not None and admission.still_admitted and not peer.closed:
        return True
    await _settle(admission, "neutral" if peer.options.breaker_per_attempt else outcome)
    peer.metrics.record_failure()
    return False


def _named(peer: Peer, error: Exception) -> Exception:
    """The one documented exception for a peer that was unregistered under its requests (fault F31)."""
    return PeerNotRegisteredError(f"Peer {peer.peer_id} not registered") if peer.closed else error


async def admit(peer: Peer) -> _core.Admission | OverriddenAdmission:
    """Return the breaker's leave to make one request. Raises CircuitBreakerOpenError, counted."""
    admission = await peer.admit()
    if admission is None:
        peer.metrics.record_circuit_break()
        raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {peer.peer_id}")
    return admission


async def attempt(
    peer: Peer, call: Call, first: _core.HttpExchange | None = None, ends: float | None = None
) -> Exchange:
    """Send the request once, follow where it leads, and return the finished exchange (an open one when the caller reads
    it by himself), which may have failed. `first`: what came of sending it, when that was done already. `ends`: seconds
    of the monotonic clock when the attempt is over, if `total_timeout` does not end it before."""
    ends = _end(call, ends, 0.0 if first is None else first.elapsed)
    if call.foreign:
        from peercore.pool.aiohttp_session import AiohttpExchange

        foreign = AiohttpExchange()
        peer.through_aiohttp += 1
        await foreign.send(peer, call, _left(ends))
        call.sent = call.sent or foreign.sent
        return foreign
    own = target = peer.native_for(call)
    if call.only_connect:
        assert call.lease is not None
        connecting = target.connect(call.lease, call.timeouts.connect)
        await connecting
        return connecting
    method, path, headers = call.method, call.path, call.headers
    params, body = call.params, call.body
    for _ in range(call.max_redirects + 1):
        if first is None:
            exchange = target.exchange(
                method,
                path,
                params=params,
                headers=headers,
                body=body.data,
                length=body.length,
                upload=body.pieces is not None,
                streaming=not call.read_response,
                idempotent=call.idempotent,
                decode=call.decode,
                connect_timeout=call.timeouts.connect,
                total_timeout=_left(ends),
                lease=call.lease if target is own else None,
            )
            if body.pieces is None:
                await exchange
            else:
                call.uploading = await _answer_to_upload(exchange, aiter(body.pieces), body.length)
        else:
            exchange, first = first, None
        call.sent = call.sent or exchange.sent
        location = Headers(exchange.headers).get("location") if exchange.status in REDIRECTS else None
        if location is None or not call.follow:  # a redirect is followed even if its unused body is broken
            return exchange
        exchange.cancel()
        target, path, crossed = peer.redirected(call, target, exchange.target, location)
        params = []
        if exchange.status == 303 or (exchange.status in (301, 302) and method == "POST"):
            method, body = ("HEAD" if method == "HEAD" else "GET"), EMPTY
            headers = [(name, value) for name, value in headers if not name.lower().startswith("content-")]
        if body.pieces is not None:
            raise (await import_errors()).BodyIsGone(f"{location} wants the body again, which can be read only once")
        if crossed:
            headers = [(name, value) for name, value in headers if name.lower() not in CREDENTIALS]
    raise (await import_errors()).TooManyRedirects(f"more than {call.max_redirects} redirects")


def _end(call: Call, ends: float | None, spent: float) -> float | None:
    """When an attempt that began `spent` seconds ago is over, redirects included, on the monotonic clock: after
    `total_timeout`, but not after `ends`, the deadline of all attempts (fault F10). None is no bound."""
    if call.timeouts.total is None:
        return ends
    own = time.monotonic() + call.timeouts.total - spent
    return own if ends is None else min(own, ends)


def _left(ends: float | None) -> float | None:
    return None if ends is None else max(ends - time.monotonic(), SHORTEST)


async def _answer_to_upload(
    exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None
) -> asyncio.Task[None]:
    """Send a request with its body, and wait for the answer: all of it, or its head if the caller reads it by himself.

    Return the task that sends the body. It may go on after the head: a peer that answers while it reads, an echo for
    one, reads no further until somebody takes its answer. Raises what `_feed` raises until then."""
    exchange.start()
    uploading = asyncio.create_task(_upload(exchange, pieces, length))
    try:
        await exchange
    except BaseException:  # cancelled
        await end_task(uploading)
        raise
    if exchange.complete:
        await uploading
    return uploading


async def _upload(exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None) -> None:
    """Send the body until all of it is there or the exchange is over, which its source may not notice: it may wait for
    long. Raises what `_feed` raises."""
    feeding = asyncio.ensure_future(_feed(exchange, pieces, length))
    try:
        try:
            while not (feeding.done() or exchange.complete):
                await asyncio.wait((feeding, exchange.drained()), return_when=asyncio.FIRST_COMPLETED)
            if feeding.done():
                await feeding
        finally:
            feeding.cancel()
            await asyncio.gather(feeding, return_exceptions=True)
    except BaseException:
        exchange.cancel()
        raise


async def _feed(exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None) -> None:
    """Send the body piece by piece, no faster than the peer takes it.

    Raises ValueError when it is not as long as was said of it. A generator is closed, so that it can clean up."""
    sent = 0
    try:
        async for piece in pieces:
            sent += len(piece)
            if length is not None and sent > length:
                raise ValueError(f"the body has more than the {length} bytes that were announced")
            exchange.feed(piece)
            if sent == length:
                break  # said at once: the answer may come before its source knows that this was the end
            while exchange.buffered > UPLOAD_BUFFER and not exchange.complete:
                await exchange.drained()
            if exchange.complete:
                return
        if length is not None and sent < length:
            raise ValueError(f"the body has {sent} bytes, not the {length} that were announced")
        exchange.end_upload()
    finally:
        if isinstance(pieces, AsyncGeneratorType):
            await pieces.aclose()


def result_of(call: Call, exchange: Exchange) -> Any:
    """Return the body object of v1.2, an open response, or (`request_full`) the whole answer. Raises what the exchange
    failed with, ServerError for a status of 500 or more, and what a body that does not decode raises."""
    exchange.raise_for_failure()
    if exchange.status >= SERVER_ERROR:
        from peercore.pool.errors import ServerError

        content = exchange.take() if call.read_response else b""
        exchange.cancel()
        raise ServerError(exchange.status, dict(Headers(exchange.headers)), content)
    if not call.read_response:
        return PooledResponse(exchange, call.uploading)
    content = exchange.take()
    if not call.whole:
        return body_value(content, exchange.content_type)
    headers = Headers(exchange.headers)
    return FullResponse(exchange.status, exchange.reason, headers, content, exchange.content_type)
