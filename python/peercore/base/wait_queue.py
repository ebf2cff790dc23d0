"""A fair queue for tasks that wait for the same resource, such as room in a send queue.

A task calls `add`, awaits `Waiter.wait` until it is first, and uses the resource. It must then call `remove`, also
after an error, to let the next task proceed.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict


class Waiter:
    """A place in a WaitQueue. It stays there until `WaitQueue.remove`, also once it is the first."""

    __slots__ = ("_is_first", "priority")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        self._is_first = asyncio.Event()

    async def wait(self) -> None:
        """Return when this waiter is the first."""
        while not self._is_first.is_set():  # a more urgent one may have come since the wake-up
            await self._is_first.wait()


class WaitQueue:
    """Waiters by priority, lowest number first, and then by arrival. Belongs to one event loop.

    Adding is synchronous, so a caller's order is fixed before any task runs. Removal takes constant time.
    """

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: dict[int, OrderedDict[Waiter, None]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._waiters.values()))

    def add(self, priority: int = 0) -> Waiter:
        """Return a place behind all waiters that are at least as urgent."""
        waiter = Waiter(priority)
        first = self._first()
        self._waiters.setdefault(priority, OrderedDict())[waiter] = None
        if first is None or priority < first.priority:
            if first is not None:
                first._is_first.clear()
            waiter._is_first.set()
        return waiter

    def remove(self, waiter: Waiter) -> None:
        """Give up a place and wake the next waiter. Does nothing for one that has been removed."""
        equals = self._waiters.get(waiter.priority)
        if equals is None or waiter not in equals:
            return
        del equals[waiter]
        if not equals:
            del self._waiters[waiter.priority]
        if (first := self._first()) is not None:
            first._is_first.set()

    def _first(self) -> Waiter | None:
        return next(iter(self._waiters[min(self._waiters)])) if self._waiters else None
