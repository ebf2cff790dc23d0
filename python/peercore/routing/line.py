"""Lets calls wait in the balancer's lines, and keeps the balancer's time and listings current while they do."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable

from peercore import _core
from peercore.base import clock
from peercore.routing.fleets import RELIST_S

_MIN_DELAY_S = 0.001  # uvloop rounds shorter delays to none


class Line:
    """The waiting calls of one router. The balancer decides their order."""

    def __init__(self, balancer: _core.Balancer) -> None:
        self._balancer = balancer
        self._waiting: Counter[str] = Counter()  # by capability
        self._refresh: Callable[[str], object] | None = None  # only while calls wait, since it refers to the router
        self._refresh_at = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        self._loop: asyncio.AbstractEventLoop | None = None  # the timer's

    async def wait(
        self, capability: str, place: int, key: str | None, timeout: float, refresh: Callable[[str], object]
    ) -> tuple[str, int, int] | None:
        """Return the balancer's choice, or None after `timeout` seconds or once no agent is worth waiting for.

        `refresh` lists a capability's agents again.
        """
        loop = asyncio.get_running_loop()
        granted: asyncio.Future[tuple[str, int, int] | None] = loop.create_future()
        self._balancer.join(capability, place, key, granted)
        deadline = None if timeout == math.inf else loop.call_later(timeout, _give_up, granted)
        self._waiting[capability] += 1
        if self._refresh is None or loop is not self._loop:
            self._stop_timer()
            self._loop = loop
            self._refresh = refresh
            self._refresh_at = clock.monotonic() + RELIST_S
        self.schedule()
        try:
            return await granted
        except BaseException:
            if granted.done() and not granted.cancelled() and (unused := granted.result()):
                self._balancer.end_send(unused[0], False)
            raise
        finally:
            if deadline is not None:
                deadline.cancel()
            self._leave(capability, place)

    def schedule(self) -> None:
        """Wake in time for the balancer's next expiry. Call this after giving it a deadline."""
        if self._loop is None or self._loop.is_closed():
            return
        due = min(self._refresh_at, self._balancer.next_expiry())
        if due < self._timer_due:
            self._stop_timer()
            self._timer_due = due
            self._timer = self._loop.call_later(max(due - clock.monotonic(), _MIN_DELAY_S), self._wake)

    def _wake(self) -> None:
        self._stop_timer()
        now = clock.monotonic()
        self._balancer.advance(now)
        try:
            if now >= self._refresh_at and self._refresh is not None:
                self._refresh_at = now + RELIST_S
                for capability in list(self._waiting):
                    self._refresh(capability)
        finally:  # the loop logs a registry's error, and the calls go on waiting for the agents that are known
            self.schedule()

    def _leave(self, capability: str, place: int) -> None:
        self._balancer.leave(place)
        self._waiting[capability] -= 1
        if not self._waiting[capability]:
            del self._waiting[capability]
        if not self._waiting:
            self._stop_timer()
            self._loop = self._refresh = None

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_due = math.inf


def _give_up(granted: asyncio.Future[tuple[str, int, int] | None]) -> None:
    if not granted.done():
        granted.set_result(None)
