"""Decides which failed sends postpone their message instead of using up an attempt.

A message's five attempts take about 15 s, and a circuit breaker stays open for 30 s. If the breaker's rejections
counted, the shortest outage would turn a backlog into dead letters that the peer never saw. Yet postponing cannot go on
until the message expires, because an expired message is deleted without a dead letter. The second half of its lifetime
is therefore left for attempts that count.
"""

from __future__ import annotations

import sys
from typing import Any

from peercore.base.retry_after import parse_retry_after
from peercore.outbox.errors import RetryLater
from peercore.outbox.schedule import to_epoch
from peercore.queue.backoff import MIN_DELAY_S
from peercore.queue.messages import QueuedMessage

MAX_DELAY_S = 300.0
"""The longest delay before a retry. If a retry is over twice as far away, the engines assume a clock change."""

_MIN_AUTOMATIC_DELAY_S = 1.0
_MAX_POOL_DELAY_S = 10.0
_TOO_MANY_REQUESTS = 429


def requested_delay(request: RetryLater) -> float:
    """Return the seconds that a queue waits for a `RetryLater`. The minimum prevents a busy loop."""
    return _clamp(request.seconds, MIN_DELAY_S, MAX_DELAY_S)


def postponement(message: QueuedMessage, error: BaseException, now: float) -> float | None:
    """Return the seconds by which to postpone a message whose send raised `error`, or None to count the attempt."""
    expires = to_epoch(message.expires_at)
    if isinstance(error, RetryLater):
        # A queue with `return_expired` still sends expired messages, and would postpone them forever.
        has_expired = expires is not None and expires <= now
        return None if has_expired else requested_delay(error)

    retry_after = _retry_after_of_429(error)
    if retry_after is None and not _was_rejected_by_pool(error):
        return None
    created = to_epoch(message.created_at)
    has_one_attempt = isinstance(message.max_retries, int | float) and message.max_retries <= 1
    if created is None or has_one_attempt:
        return None

    if retry_after is not None:
        delay = _clamp(parse_retry_after(retry_after, now), _MIN_AUTOMATIC_DELAY_S, MAX_DELAY_S)
    else:
        # Each postponement is a write, so back off as the outage goes on. The age needs no stored counter.
        delay = _clamp((now - created) / 10, _MIN_AUTOMATIC_DELAY_S, _MAX_POOL_DELAY_S)
    ends_in_first_half = expires is None or now + delay <= (created + expires) / 2
    return delay if ends_in_first_half else None


def _was_rejected_by_pool(error: BaseException) -> bool:
    is_breaker_open = _is_instance(error, "peercore.pool.refusals", "CircuitBreakerOpenError")
    return is_breaker_open or _is_instance(error, "peercore.pool.errors", "PoolSaturated")


def _retry_after_of_429(error: Any) -> str | None:
    """Return the Retry-After header if `error` is a 429 for a request that the peer has not handled."""
    is_from_pool = _is_instance(error, "peercore.pool.errors", "StatusError")
    if not (is_from_pool or _is_instance(error, "aiohttp", "ClientResponseError")):
        return None
    if error.status != _TOO_MANY_REQUESTS or not error.headers:
        return None
    if error.history and error.history[0].method != error.request_info.method:
        return None  # a POST that was redirected to a GET has had its effect
    return next((str(value) for name, value in error.headers.items() if name.lower() == "retry-after"), None)


def _is_instance(error: BaseException, module: str, class_name: str) -> bool:
    """Check a type without importing its module. aiohttp is slow to import, and an unloaded module raised nothing."""
    return isinstance(error, getattr(sys.modules.get(module), class_name, ()))


def _clamp(seconds: float, low: float, high: float) -> float:
    return max(low, min(seconds, high))
