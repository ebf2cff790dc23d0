"""Rate-limits log lines, so that a peer or a repeating error cannot flood the log.

A caller logs only if `throttle.admit() is not None`. A result of 0 also means that the line may be logged.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from peercore.base import clock
from peercore.base.fork import reset_after_fork


class LogThrottle:
    """Admits `lines` lines every `period_s` seconds and counts the rest. Thread-safe."""

    def __init__(self, lines: int, period_s: float, now: Callable[[], float] = lambda: clock.monotonic()) -> None:
        self._lines = lines
        self._period_s = period_s
        self._now = now
        self._period_end = float("-inf")
        self._written = self._suppressed = 0
        self._renew_lock()
        reset_after_fork(self, LogThrottle._renew_lock)

    def _renew_lock(self) -> None:
        self._lock = threading.Lock()

    def admit(self) -> int | None:
        """Return None if the line is to be left out, or else how many were left out since the last admitted one."""
        with self._lock:
            now = self._now()
            if now >= self._period_end:
                self._period_end = now + self._period_s
                self._written = 0
            if self._written == self._lines:
                self._suppressed += 1
                return None
            self._written += 1
            suppressed = self._suppressed
            self._suppressed = 0
            return suppressed
