"""The exceptions with which application code tells peercore whether and when to retry it."""

from __future__ import annotations

from datetime import timedelta

from peercore.base.options import read_number


class RetryLater(Exception):
    """Raise this to have the work retried after a delay, without using up an attempt.

    Use it when the work itself is fine, but something that it depends on is unavailable or overloaded. It does not
    extend the work's expiry time.

    Parameters
    ----------
    seconds
        The delay, as a number or a timedelta. A negative delay counts as 0. The component that retries the work may
        limit the delay. The ``seconds`` attribute holds it as a float.

    Raises
    ------
    TypeError, ValueError
        `seconds` is not a number.
    """

    seconds: float = 0.0

    def __init__(self, seconds: float | timedelta) -> None:
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        self.seconds = max(0.0, read_number("seconds", seconds))
        super().__init__(self.seconds)  # unpickling passes `args` to the constructor

    def __str__(self) -> str:
        return f"retry in {self.seconds:g} s"


class DoNotRetry(Exception):
    """Raise this when no retry can succeed. The work fails at once, however many attempts it has left."""
