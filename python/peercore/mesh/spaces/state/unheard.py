"""The keys that have changed before the program could add a handler. A mesh merges from its start."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from peercore.mesh.spaces.state.changes import EncodedChange, size_of

_MAX_BYTES = 16 << 20
_HANDOVER_ITERATIONS = 8  # of the loop, in which `wait_for` and `gather` pass a task's result to its caller


@dataclass
class Budget:
    """The bytes that are left for all spaces of a member. A hub may never open any of them."""

    left: int = _MAX_BYTES


class Unheard:
    """The last author of each such key, by collection and key. The values are in the store.

    It *collects* from the start of the mesh, is *offered* to new handlers when the program first opens the space, and
    ends when the program next awaits anything else.
    """

    def __init__(self, budget: Budget) -> None:
        self.authors: dict[tuple[str, str | None], str | None] = {}
        self.is_collecting = True
        self.is_offered = False
        self.skipped = 0  # changes for which there was no room
        self._budget = budget
        self._bytes = 0

    def add(self, changes: Iterable[EncodedChange]) -> None:
        """Note changes, as far as there is room."""
        for collection, key, _, author in changes:
            if self.authors.pop((collection, key), self) is self:
                if (size := len(collection) + size_of((collection, key, None, None))) > self._budget.left:
                    self.skipped += 1
                    continue
                self._budget.left -= size
                self._bytes += size
            self.authors[collection, key] = author

    def end(self) -> None:
        """Forget all, and collect no more."""
        self._budget.left += self._bytes
        self.authors = {}
        self._bytes = 0
        self.is_collecting = self.is_offered = False


class Offers:
    """Keeps what is offered while any space is being opened, since a program may wait for several at once."""

    def __init__(self) -> None:
        self._offered: list[Unheard] = []
        self._openings = 0
        self._ending: asyncio.Handle | None = None

    @contextmanager
    def opening(self) -> Iterator[None]:
        """Enclose the running task's wait for a space."""
        loop = asyncio.get_running_loop()
        opener = asyncio.current_task()
        self._openings += 1
        if self._ending:
            self._ending.cancel()
        try:
            yield
        finally:
            self._openings -= 1
            if not self._openings:
                self._ending = loop.call_soon(self._end_after, opener, _HANDOVER_ITERATIONS)

    def add(self, unheard: Unheard) -> None:
        """Note that the program is getting a space. Only the first time counts."""
        if unheard.is_collecting and not unheard.is_offered:
            unheard.is_offered = True
            self._offered.append(unheard)

    def _end_after(self, opener: asyncio.Task[object] | None, iterations: int) -> None:
        if iterations and opener is not None and opener.done():
            self._ending = asyncio.get_running_loop().call_soon(self._end_after, opener, iterations - 1)
        else:
            while self._offered:
                self._offered.pop().end()
