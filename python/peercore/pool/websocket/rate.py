"""Enforces ``max_messages_per_minute`` for one peer, with a sliding window.

The pool calls `try_acquire` before a live send, and `refund` if the message was not sent. Applications can see a window
in v1.2's ``_message_counters``, so it can also be read like a list of timestamps.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator

WINDOW_S = 60.0


class RateWindow:
    """The send times of the last minute. Iterating gives epoch seconds, oldest first, as v1.2's lists did."""

    __slots__ = ("_clock", "_sent")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._sent: deque[float] = deque()

    def try_acquire(self, limit: int) -> bool:
        """Count a message and return True, unless the window has reached `limit`."""
        now = self._clock()
        self._expire(now)
        if len(self._sent) >= limit:
            return False
        self._sent.append(now)
        return True

    def refund(self) -> None:
        """Remove the latest entry, because a message that was counted was not sent."""
        if self._sent:
            self._sent.pop()

    def _expire(self, now: float) -> None:
        sent = self._sent
        oldest = now - WINDOW_S
        while sent and sent[0] <= oldest:
            sent.popleft()

    def __len__(self) -> int:
        self._expire(self._clock())
        return len(self._sent)

    def __iter__(self) -> Iterator[float]:
        now = self._clock()
        self._expire(now)
        offset = time.time() - now  # converts the monotonic clock to seconds since the epoch
        return iter([instant + offset for instant in self._sent])

    def __eq__(self, other: object) -> bool:
        return list(self) == list(other) if isinstance(other, (list, RateWindow)) else NotImplemented

    def __repr__(self) -> str:
        return repr(list(self))
