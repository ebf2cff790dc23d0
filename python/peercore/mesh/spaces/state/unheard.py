"""Remembers the keys that change before the application can add an `on_change` handler.

Replication begins when the mesh starts, but a handler can be added only after ``await mesh.space(...)``. It would miss
the changes in between. Each `State` therefore records the changed keys in an `Unheard`, and replays them to handlers
that are added straight after the space is first opened. `Spaces` uses `Offers` to decide when that window closes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from peercore.mesh.spaces.state.changes import EncodedChange, size_of

_MAX_BYTES = 16 << 20
_GRACE_ITERATIONS = 8  # loop iterations allowed for `wait_for` or `gather` to pass a task's result to its caller


@dataclass
class Budget:
    """The memory left for all of a member's `Unheard`. It is limited because a hub may never open its spaces."""

    left: int = _MAX_BYTES


class Unheard:
    """The changed keys of one space. `authors` maps collection and key to the last author, oldest change first.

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
        """Record changes. New keys that exceed the budget are only counted."""
        for collection, key, _, author in changes:
            # Popping moves a known key to the end. `self` is the sentinel, because an author can be None.
            is_new_key = self.authors.pop((collection, key), self) is self
            if is_new_key:
                size = len(collection) + size_of((collection, key, None, None))
                if size > self._budget.left:
                    self.skipped += 1
                    continue
                self._budget.left -= size
                self._bytes += size
            self.authors[collection, key] = author

    def end(self) -> None:
        """Forget the keys, return their memory to the budget, and stop collecting."""
        self._budget.left += self._bytes
        self.authors = {}
        self._bytes = 0
        self.is_collecting = self.is_offered = False


class Offers:
    """Ends the offered `Unheard` once no space is being opened, since a program may wait for several at once."""

    def __init__(self) -> None:
        self._offered: list[Unheard] = []
        self._openings = 0  # the calls of `Mesh.space` in progress
        self._ending: asyncio.Handle | None = None

    @contextmanager
    def opening(self) -> Iterator[None]:
        """Wrap a call of `Mesh.space`. After the last such call, the offers end when the caller next yields."""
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
                self._ending = loop.call_soon(self._end_after, opener, _GRACE_ITERATIONS)

    def add(self, unheard: Unheard) -> None:
        """Offer a space's changes to new handlers. This has an effect only the first time that the space is opened."""
        if unheard.is_collecting and not unheard.is_offered:
            unheard.is_offered = True
            self._offered.append(unheard)

    def _end_after(self, opener: asyncio.Task[object] | None, iterations: int) -> None:
        """End all offers. If the opening task has finished, first give its result time to reach the awaiting code."""
        if iterations and opener is not None and opener.done():
            self._ending = asyncio.get_running_loop().call_soon(self._end_after, opener, iterations - 1)
        else:
            while self._offered:
                self._offered.pop().end()
