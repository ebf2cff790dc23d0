"""Decides whether and when a message is retried after its handler has failed.

A message that is being retried blocks its sender's later messages, so each kind of failure has a limit. Ordinary
exceptions use up `retries` with exponential backoff, `RetryLater` works for a day, and `DoNotRetry` is final. The
`Dispatcher` does the waiting, and stores a dead letter after a final failure.
"""

from __future__ import annotations

from datetime import timedelta
from typing import NamedTuple

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.options import check_int, read_duration
from peercore.mesh.mail.crashes import MAX_CRASHES
from peercore.outbox.errors import DoNotRetry, RetryLater

DEFAULT_RETRY_DELAY_S = 1.0
_MAX_BACKOFF_S = 300.0
_MIN_DELAY_S = 0.1  # keeps `RetryLater(0)` from becoming a busy loop
_MAX_POSTPONED_S = 86_400.0


class RetryPolicy(NamedTuple):
    """The options of `Mesh.on`."""

    retries: int
    delay: float

    @classmethod
    def checked(cls, retries: int | None, retry_delay: float | timedelta) -> RetryPolicy:
        """Return the policy for the application's arguments. Raises TypeError or ValueError."""
        if retries is not None:
            check_int("retries", retries, minimum=0)
        return cls(retries or 0, read_duration("retry_delay", retry_delay, allow_zero=True))


class RetryState:
    """The failed attempts at one message. It is kept in memory, so the counts restart with the member."""

    def __init__(self) -> None:
        self.postponed_at: float | None = None  # the time of the first `RetryLater`
        self._failures = 0
        self._aborts = 0

    def after_exception(self, error: BaseException, policy: RetryPolicy) -> float | None:
        """Return the seconds until the next attempt, or None if the failure is final."""
        if isinstance(error, DoNotRetry):
            return None
        if isinstance(error, RetryLater):
            return self._postpone(error.seconds)
        self._failures += 1
        if self._failures > policy.retries:
            return None
        return backoff_delay(self._failures - 1, policy.delay, max(policy.delay, _MAX_BACKOFF_S))

    def after_abort(self) -> float | None:
        """Do the same for a handler that has leaked `CancelledError`, which is retried under any policy."""
        self._aborts += 1
        if self._aborts >= MAX_CRASHES:
            return None
        return backoff_delay(self._aborts - 1, _MIN_DELAY_S, _MAX_BACKOFF_S)

    def _postpone(self, seconds: float) -> float | None:
        """Return the delay for a `RetryLater`, or None once the message has been postponed for too long."""
        now = clock.monotonic()
        if self.postponed_at is None:
            self.postponed_at = now
        time_left = self.postponed_at + _MAX_POSTPONED_S - now
        if time_left <= 0:
            return None
        return max(min(seconds, time_left), _MIN_DELAY_S)
