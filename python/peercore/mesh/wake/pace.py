"""Computes how long a hub waits before its next push to the same member.

A burst of mail must not become a burst of pushes, so `waker.py` waits `INTERVAL_S` after a successful one. After a
failure it follows the service's Retry-After header, or backs off exponentially if there is none.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC
from email.utils import parsedate_to_datetime

from peercore.base.backoff import backoff_delay

INTERVAL_S = 60.0
MAX_PAUSE_S = 86_400.0
_MIN_RETRY_S = 1.0
_MAX_RETRY_S = 900.0


def pause_after_failure(earlier_failures: int, retry_after: str | None, now: float) -> float:
    """Return the seconds until a push is tried again. `now` is the wall clock's, since Retry-After may be a date."""
    if (asked := _seconds_in(retry_after or "", now)) is None:
        return backoff_delay(earlier_failures, INTERVAL_S, _MAX_RETRY_S)
    # A service that keeps asking for no pause gets one all the same.
    return max(min(asked, MAX_PAUSE_S), backoff_delay(earlier_failures, _MIN_RETRY_S, _MAX_RETRY_S))


def _seconds_in(retry_after: str, now: float) -> float | None:
    """Parse a Retry-After header, which is a number of seconds or an HTTP date. Return None if it is neither."""
    with suppress(ValueError, OverflowError):
        if retry_after.strip().isdecimal():
            return float(retry_after)
        date = parsedate_to_datetime(retry_after)
        return date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now
    return None
