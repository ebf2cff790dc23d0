"""Warns when another host's wall clock disagrees with this host's. Either of the two may be wrong.

Signed records expire by the wall clock, so clock skew can keep nodes from finding each other without any error. All
components report skew here, so that they share one message and one rate limit.
"""

from __future__ import annotations

from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger

logger = get_logger("peercore.clock")

MAX_OFFSET_S = 120.0
_REPEAT_S = 3600.0
_MAX_REMEMBERED = 1000

_throttle = LogThrottle(10, 60.0)
_warned: dict[str, float] = {}  # the monotonic time of the last warning about each host


def check_clock_offset(other: str, offset_s: float) -> None:
    """Warn if the clock of `other` is far ahead of this host's or, with a negative offset, far behind it."""
    if abs(offset_s) > MAX_OFFSET_S:
        direction = "ahead of" if offset_s > 0 else "behind"
        warn_of_clock(other, f"The clock of {other} is about {abs(offset_s):.0f} s {direction} this host's")


def warn_of_clock(other: str, observation: str) -> None:
    """Log a sign of a wrong clock: once an hour for each `other`, and at most ten times a minute in all."""
    now = clock.monotonic()
    if now < _warned.get(other, -_REPEAT_S) + _REPEAT_S or _throttle.admit() is None:
        return
    if len(_warned) >= _MAX_REMEMBERED:
        _warned.clear()
    _warned[other] = now
    logger.warning("%s. Signed records expire by the clock, so nodes may not find each other: use NTP", observation)
