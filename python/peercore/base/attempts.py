"""A retry loop with exponential backoff, for tasks that keep a connection, a registration or a process alive.

Each iteration (a "round") connects, calls `succeeded`, and then serves until the connection is lost. The first round
starts at once. A success resets the backoff.
"""

from __future__ import annotations

import asyncio

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.waiting import is_set_within

_JITTER = 0.2  # so that the clients of a server that restarts do not all return at once


class Attempts:
    """An endless ``async for attempt in Attempts(…)`` that waits longer after each round without a success.

    Parameters
    ----------
    first_s, max_s
        The shortest and the longest wait.
    stable_s
        How long a success must last to reset the backoff, in case a peer accepts connections and closes them at once.
    wake
        Ends a wait early. It is cleared when a round begins.

    Attributes
    ----------
    failures
        The rounds that have ended since the last success that counted.
    """

    def __init__(self, first_s: float, max_s: float, *, stable_s: float = 0.0, wake: asyncio.Event | None = None):
        self.failures = 0
        self._first_s = first_s
        self._max_s = max_s
        self._stable_s = stable_s
        self._wake = wake
        self._succeeded_at: float | None = None
        self._has_begun = False

    def succeeded(self) -> None:
        """Note that this round has reached its goal, which lasts until the round ends."""
        self._succeeded_at = clock.monotonic()
        if not self._stable_s:
            self.failures = 0

    def next_delay(self) -> float:
        """End a round, and return the seconds until the next. For callers that wait in a way of their own."""
        if self._succeeded_at is not None and clock.monotonic() - self._succeeded_at >= self._stable_s:
            self.failures = 0
        self._succeeded_at = None
        self.failures += 1
        return backoff_delay(self.failures - 1, self._first_s, self._max_s, jitter=_JITTER)

    def __aiter__(self) -> Attempts:
        return self

    async def __anext__(self) -> Attempts:
        if self._has_begun:
            delay = self.next_delay()
            await (asyncio.sleep(delay) if self._wake is None else is_set_within(self._wake, delay))
        self._has_begun = True
        if self._wake is not None:
            self._wake.clear()
        return self
