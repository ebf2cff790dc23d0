"""Serves a space's newest events from memory, and wakes only the readers that want them.

A chat server has a reader for each conversation. If each of them queried the database after each append, an event would
cost as much as there are readers. `EventLog` therefore passes each commit to the `Tail`, which sorts its events by kind
once for all readers. A reader uses the database only to catch up, and when it may have lost events.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

from peercore import cbor
from peercore.mesh.spaces.event_batch import PIECE_BYTES, Batch
from peercore.mesh.spaces.event_store import MAX_BATCHES, Update

_Item = tuple[int, bytes]
"""An event's number and its encoding, from which each reader decodes its own copy."""


@dataclass(eq=False)
class Cursor:
    """How far one reader has loaded the log. The `Tail` advances it during `Tail.wait`, and the reader otherwise."""

    kind: str | None  # None for a reader of all kinds
    place: bytes
    version: int = -1  # the reader has loaded all that the log had at this `Tail.version`


class RecentBatch:
    """A batch in the tail, with the place of its last event."""

    def __init__(self, place: bytes, batch: Batch) -> None:
        self.place = place
        self.header = batch.header
        self.size = batch.size
        self._items: list[_Item] = list(enumerate(cbor.decode(batch.body), batch.header.first))

    @cached_property
    def by_kind(self) -> dict[str, list[_Item]]:
        """The events of each kind. They are decoded only if some reader filters by kind."""
        by_kind: dict[str, list[_Item]] = {}
        for seq, item in self._items:
            by_kind.setdefault(cbor.decode(item)[0], []).append((seq, item))
        return by_kind

    def items_of(self, kind: str | None) -> list[_Item]:
        """Return the events of one kind, or with None all of them."""
        return self._items if kind is None else self.by_kind.get(kind, [])


class Tail:
    """At most one piece of the latest batches, and the readers that wait for more.

    Attributes
    ----------
    version
        Counts the changes of the log. Each new batch is one, and so is each update that prunes or skips events.
    """

    def __init__(self) -> None:
        self.version = 0
        self._batches: deque[RecentBatch] = deque()  # one for each of the latest versions
        self._bytes = 0
        self._last_place = b""
        self._waiting: dict[str | None, dict[Cursor, asyncio.Event]] = {}  # by kind

    def after(self, cursor: Cursor) -> list[RecentBatch] | None:
        """Return the batches after a cursor in reading order, or None if the reader must query the database."""
        behind = self.version - cursor.version
        if behind > len(self._batches):
            return None
        unread = [each for each in islice(reversed(self._batches), behind) if each.place > cursor.place]
        return sorted(unread, key=lambda each: each.place)

    async def wait(self, cursor: Cursor) -> None:
        """Wait for a change that may concern a reader. Its cursor skips the others, even if the wait is cancelled."""
        assert cursor.version == self.version, "only a reader that has caught up may wait"
        woken = asyncio.Event()
        self._waiting.setdefault(cursor.kind, {})[cursor] = woken
        try:
            await woken.wait()
        finally:
            self.wake(cursor)

    def wake(self, cursor: Cursor) -> None:
        """End a reader's wait, if it is waiting."""
        same_kind = self._waiting.get(cursor.kind, {})
        if cursor not in same_kind:
            return
        same_kind.pop(cursor).set()
        if not same_kind:
            del self._waiting[cursor.kind]
        # No change so far concerns this reader, or it would have been woken before.
        cursor.version = self.version
        cursor.place = max(cursor.place, self._last_place)

    def wake_all(self) -> None:
        """End all waits."""
        self._wake_kinds(list(self._waiting))

    def add(self, update: Update) -> None:
        """Take in a committed update. Its readers are woken first, so that their cursors stop just before it."""
        batches = [RecentBatch(place, batch) for place, batch in update.batches]
        if update.has_skipped:  # the skipped events may be of any kind
            self.wake_all()
        for batch in batches:
            self._wake_kinds([None])
            if self._waiting:
                self._wake_kinds(batch.by_kind)

        for batch in batches:
            self._append(batch)
        if update.has_skipped or update.has_pruned:
            # Only the database knows who has lost events. Pruning wakes nobody, since waiting readers have had them.
            self.version += 1
            self._batches.clear()
            self._bytes = 0

    def _wake_kinds(self, kinds: Iterable[str | None]) -> None:
        for kind in kinds:
            for cursor in list(self._waiting.get(kind, ())):
                self.wake(cursor)

    def _append(self, batch: RecentBatch) -> None:
        self.version += 1
        self._last_place = max(self._last_place, batch.place)
        self._batches.append(batch)
        self._bytes += batch.size
        while self._bytes > PIECE_BYTES or len(self._batches) > MAX_BATCHES:
            self._bytes -= self._batches.popleft().size
