"""Decides which failed sends postpone their message instead of using up an attempt.

A message's five attempts take about 15 s, and a circuit breaker stays open for 30 s. If the breaker's rejections
counted, the shortest outage would turn a backlog into dead letters that the peer never saw. Yet postponing cannot go on
until the message expires, because the application would learn of a dead peer too late. The second half of its lifetime
is therefore left for attempts that count. `expiry` looks after the messages that expire behind it nevertheless.
"""

from __future__ import annotations

from typing import Any

from peercore import _core
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.retry_after import parse_retry_after
from peercore.outbox.errors import RetryLater
from peercore.outbox.store import SendResult, to_epoch
from peercore.queue.backoff import MIN_DELAY_S
from peercore.queue.messages import QueuedMessage
from peercore.queue.options import REPLAY_LIFETIME_S

MAX_DELAY_S = _core.MAX_QUEUE_RETRY_DELAY_S
"""The longest delay before a retry. If a retry is over twice as far away, the engines assume a clock change."""

_MIN_AUTOMATIC_DELAY_S = 1.0
_MAX_POOL_DELAY_S = 10.0
_TOO_MANY_REQUESTS = 429


class PeerUnavailable(Exception):
    """A send has found that the peer cannot take messages for now.

    `retry_after` is the response's Retry-After header, if any. `status` is None if no connection was made.
    """

    def __init__(self, text: str, retry_after: str | None = None, status: int | None = None) -> None:
        super().__init__(text)
        self.retry_after = retry_after
        self.status = status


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

    if not _is_postponed_automatically(message, error) or (created := to_epoch(message.created_at)) is None:
        return None

    if (retry_after := _retry_after(error)) is not None:
        delay = retry_after_delay(retry_after, now)
    else:
        # Each postponement is a write, so back off as the outage goes on. The age needs no stored counter.
        delay = _clamp((now - created) / 10, _MIN_AUTOMATIC_DELAY_S, _MAX_POOL_DELAY_S)
    if expires is None:
        return delay
    # A replay renews only the expiry, and leaves no other trace in the row. Without this limit, the time that a message
    # has spent as a dead letter would use up the first half of its lifetime.
    lifetime = min(expires - created, REPLAY_LIFETIME_S)
    return delay if now + delay <= expires - lifetime / 2 else None


def _is_postponed_automatically(message: QueuedMessage, error: BaseException) -> bool:
    """Return whether `error` postpones the message without a `RetryLater`, as long as the message is young enough."""
    is_outage = isinstance(error, PeerUnavailable) or _retry_after(error) is not None or was_rejected_by_pool(error)
    return is_outage and not (isinstance(message.max_retries, int | float) and message.max_retries <= 1)


def stored_error(result: SendResult) -> str | None:
    """Return the error that a postponement stores. A `RetryLater` has none, nor has a retry time from `full_disk`."""
    return None if result.exception is None or isinstance(result.exception, RetryLater) else result.error


def retry_after_delay(header: str, now: float) -> float:
    """Return the seconds that a worker waits for a Retry-After header."""
    return _clamp(parse_retry_after(header, now), _MIN_AUTOMATIC_DELAY_S, MAX_DELAY_S)


def was_rejected_by_pool(error: BaseException) -> bool:
    """Return whether one of the pools refused to send, without contacting the peer."""
    return unsent.reason_of(error) in (Unsent.BREAKER_OPEN, Unsent.SATURATED)


def _retry_after(error: Any) -> str | None:
    """Return the Retry-After header of a `PeerUnavailable`, or of a 429 for a request that the peer has not handled."""
    if isinstance(error, PeerUnavailable):
        return error.retry_after
    # The errors of the pool and of an application's own aiohttp session have the same attributes.
    if not hasattr(error, "request_info") or getattr(error, "status", None) != _TOO_MANY_REQUESTS or not error.headers:
        return None
    if error.history and error.history[0].method != error.request_info.method:
        return None  # a POST that was redirected to a GET has had its effect
    return next((str(value) for name, value in error.headers.items() if name.lower() == "retry-after"), None)


def _clamp(seconds: float, low: float, high: float) -> float:
    return max(low, min(seconds, high))
