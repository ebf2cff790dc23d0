"""Connects the event loop to the events in SQLite, and caches what replication needs without waiting.

`EventStore` runs on the database's thread, but comparing digests and accepting news must be synchronous. `EventLog`
therefore keeps the tips of all chains in memory, and updates them after each commit. Appends, pulls, readers and
pruning all reach the store through it.
"""

from __future__ import annotations

import asyncio
import sqlite3
import weakref
from collections.abc import Callable

from peercore.base.age_clock import MAX_LAG_S, AgeClock, moved
from peercore.mesh.spaces.event_batch import Ref, start_of
from peercore.mesh.spaces.event_store import EventStore, Update
from peercore.mesh.spaces.event_tail import Cursor, Tail
from peercore.mesh.spaces.part import Frame

BUCKETS = 32  # part of the wire format; a chain's last byte, which is random, selects its bucket


class Tips:
    """The tips of all chains, with a digest for each bucket of chains, so that two copies compare them cheaply."""

    def __init__(self) -> None:
        self._by_chain: dict[bytes, set[Ref]] = {}  # a chain has several tips only if a running process was cloned
        self.digests = [0] * BUCKETS

    def __bool__(self) -> bool:
        return bool(self._by_chain)

    def __contains__(self, ref: Ref) -> bool:
        return ref in self._by_chain.get(ref.chain, ())

    def mark(self, ref: Ref, is_tip: bool) -> None:
        """Add or remove a tip."""
        # Both updates are toggles, so the same code adds and removes.
        if is_tip != (ref in self):
            self._by_chain.setdefault(ref.chain, set()).symmetric_difference_update([ref])
            self.digests[ref.chain[-1] % BUCKETS] ^= int.from_bytes(ref.id[:8], "big")

    def last_seq(self, chain: bytes) -> int:
        """Return the highest number that this copy knows of a chain, or the one before its start."""
        return max((ref.seq for ref in self._by_chain.get(chain, ())), default=start_of(chain) - 1)

    def differing_from(self, digests: list[int]) -> list[Ref]:
        """Return the tips in the buckets that differ from another copy's."""
        differs = [ours != theirs for ours, theirs in zip(self.digests, digests, strict=True)]
        return [ref for chain, refs in self._by_chain.items() if differs[chain[-1] % BUCKETS] for ref in refs]


class EventLog:
    """Runs transactions on one space's events. Its attributes change only after a commit, so failures need no undo.

    Attributes
    ----------
    missing
        The number of events in gaps.
    """

    def __init__(self, frame: Frame) -> None:
        self.frame = frame
        # The clock measures the age of events, for pruning. Each space has its own, since 0.7.0 may have left one of
        # them with times from a wrong clock.
        self.clock = AgeClock(frame.transact, frame.number)
        self.tips = Tips()
        self.missing = 0
        # A weak reference: the readers own the tail, so that a space without readers keeps no events in memory.
        self._tail: Callable[[], Tail | None] = lambda: None
        self._awaited: dict[Cursor, Tail] = {}

    async def load(self) -> None:
        """Read the tips and the totals."""
        tips, gaps, totals = await self.query(lambda store: (store.tips(), store.gaps(), store.read_totals()))
        for ref in tips:
            self.tips.mark(ref, True)
        self.missing = sum(last - first + 1 for _, first, last in gaps)
        self.frame.set_size(totals.size)
        # The clock runs this statement if it has to correct the stored arrival times.
        correct_times = f"UPDATE event_batches SET {moved('stored_at')} WHERE space = {self.frame.number}"
        await self.clock.load(lambda db: EventStore(db, self.frame.number).last_stored_at(), correct_times)

    def query[Result](self, work: Callable[[EventStore], Result]) -> asyncio.Future[Result]:
        """Run work that changes no batch, tip or hole."""
        return self.frame.transact(lambda db: work(EventStore(db, self.frame.number)))

    async def update[Result](self, work: Callable[[Update], Result]) -> Result:
        """Change the store. A cancelled call still takes effect."""

        def run(db: sqlite3.Connection) -> tuple[Update, Result]:
            update = Update(db, self.frame.number, self.clock.now())
            result = work(update)
            update.finish()
            return update, result

        self.clock.save(MAX_LAG_S)
        commit = self.frame.transact(run)
        commit.add_done_callback(self._on_commit)
        _, result = await asyncio.shield(commit)
        return result

    def follow(self) -> Tail:
        """Return the tail, which gets each commit for as long as anybody keeps it."""
        tail = self._tail() or Tail()
        self._tail = weakref.ref(tail)
        return tail

    async def wait(self, cursor: Cursor) -> None:
        """As `Tail.wait`, but keep the tail meanwhile. It may have the only reference to the reader's task."""
        tail = self._awaited[cursor] = self.follow()
        try:
            await tail.wait(cursor)
        finally:
            del self._awaited[cursor]

    def wake_readers(self) -> None:
        """Wake all waiting readers."""
        if tail := self._tail():
            tail.wake_all()

    def _on_commit[Result](self, commit: asyncio.Future[tuple[Update, Result]]) -> None:
        """Apply a successful update to the cached state. As a callback, this runs even if `update` was cancelled."""
        if commit.cancelled() or commit.exception():
            return
        update, _ = commit.result()
        for ref, is_tip in update.is_tip.items():
            self.tips.mark(ref, is_tip)
        self.missing += update.missing
        self.frame.set_size(update.totals.size)
        self.frame.count("events_stored", update.added)
        if tail := self._tail():
            tail.add(update)
