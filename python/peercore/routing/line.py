"""Lets calls wait in the balancer, and keeps the balancer's time and listings current while they do."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from typing import Any, NamedTuple, Protocol

from peercore import _core
from peercore._core import Send
from peercore.base import clock
from peercore.routing.http_service import count_stops

_RELIST_S = 0.2  # a waiting call finds a new agent within this time
_MIN_DELAY_S = 0.001  # uvloop rounds shorter delays to none


class WaitingRouter(Protocol):
    """What the line needs of a `MessageRouter`."""

    _peer_service: Any

    def _refresh(self, capability: str) -> None: ...


class Waiter(NamedTuple):
    """What the balancer needs to know of a waiting call. ``routing/balancer.hpp`` explains it."""

    priority: int
    number: int
    key: str | None
    outlasts_outage: bool
    throttlers: list[str]
    takes_offers: bool


class Line:
    """The waiting calls of one router. The balancer decides their order."""

    def __init__(self, balancer: _core.Balancer) -> None:
        self._balancer = balancer
        self._waiting: Counter[str] = Counter()  # by capability
        self._router: WaitingRouter | None = None  # only while calls wait, since it would make a cycle
        self._pool_stops = 0
        self._refresh_at = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        self._loop: asyncio.AbstractEventLoop | None = None  # the timer's

    async def wait(self, router: WaitingRouter, capability: str, waiter: Waiter, timeout: float) -> Send | None:
        """Return the send that the balancer grants, or None after `timeout` seconds or if it has dismissed the call."""
        loop = asyncio.get_running_loop()
        granted: asyncio.Future[Send | None] = loop.create_future()
        self._balancer.join(capability, waiter, granted)
        deadline = None if timeout == math.inf else loop.call_later(max(timeout, _MIN_DELAY_S), _give_up, granted)
        self._waiting[capability] += 1
        if loop is not self._loop:
            self._stop_timer()
            self._loop = loop
            self._router = router
            self._pool_stops = count_stops(router._peer_service)
            self._refresh_at = clock.monotonic() + _RELIST_S
        self.schedule()
        try:
            return await granted
        except BaseException:
            if granted.done() and not granted.cancelled() and (unused := granted.result()):
                unused.end()
            raise
        finally:
            if deadline is not None:
                deadline.cancel()
            self._leave(capability, waiter)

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
        router = self._router
        assert router is not None  # the timer runs only while calls wait
        if (stops := count_stops(router._peer_service)) != self._pool_stops:
            self._pool_stops = stops
            self._balancer.dismiss_all()
        now = clock.monotonic()
        self._balancer.advance(now)
        try:
            if now >= self._refresh_at:
                self._refresh_at = now + _RELIST_S
                for capability in list(self._waiting):
                    router._refresh(capability)
        finally:  # the loop logs a registry's error, and the calls go on waiting for the agents that are known
            self.schedule()

    def _leave(self, capability: str, waiter: Waiter) -> None:
        self._balancer.leave(capability, waiter.number)
        self._waiting[capability] -= 1
        if not self._waiting[capability]:
            del self._waiting[capability]
        if not self._waiting:
            self._stop_timer()
            self._loop = self._router = None

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_due = math.inf


def _give_up(granted: asyncio.Future[Send | None]) -> None:
    if not granted.done():
        granted.set_result(None)
