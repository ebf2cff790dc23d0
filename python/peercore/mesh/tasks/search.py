"""Decides how many workers the `Dispatcher` asks for offers.

Asking every worker for every job would make jobs more expensive as the mesh grows.

Each new job asks one more worker, beginning with the idle and the near ones. If jobs remain once those have responded,
or if they are slow, the search grows fourfold. So a job that keeps waiting has soon asked every worker that suits it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice

_GROWTH = 4
_SLOW_S = 0.05
"""How long, beyond two round trips, a worker may take to respond before others are asked."""


class Search:
    """The search for one lane of jobs.

    `candidates` are peer ids, the best first. `ask` sends one of them the request, and returns the time in which that
    worker usually responds.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, candidates: Iterable[str], ask: Callable[[str], float]) -> None:
        self._loop = loop
        self._candidates = iter(candidates)
        self._ask = ask
        self._asked = 0
        self._awaited: set[str] = set()
        self._timer: asyncio.TimerHandle | None = None

    def ask_more(self, count: int = 1) -> None:
        """Ask the next workers, as far as there are any."""
        for peer_id in islice(self._candidates, count):
            round_trip = self._ask(peer_id)
            self._asked += 1
            self._awaited.add(peer_id)
            self._timer = self._timer or self._loop.call_later(_SLOW_S + 2 * round_trip, self._grow)

    def on_response(self, peer_id: str) -> None:
        """Note that a worker has responded, and that jobs remain."""
        if peer_id in self._awaited:
            self._awaited.remove(peer_id)
            if not self._awaited:
                self._grow()

    def stop_waiting(self) -> None:
        """Cancel the timer, and ignore the outstanding responses."""
        self._awaited.clear()
        if self._timer:
            self._timer.cancel()
            self._timer = None

    def _grow(self) -> None:
        """Ask enough further workers to multiply the total by `_GROWTH`."""
        self.stop_waiting()
        self.ask_more((_GROWTH - 1) * self._asked)
