"""A member's copy of the events of a space, as the event loop sees it."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from typing import TypeVar

from peercore.base.age_clock import MAX_LAG_S, AgeClock, moved
from peercore.mesh.spaces.event_batch import Ref, start_of
from peercore.mesh.spaces.event_store import EventStore, Update
from peercore.mesh.spaces.part import Frame

_Result = TypeVar("_Result")

BUCKETS = 32


class Tips:
    """The tips of all chains, with a digest for each bucket of chains, so that two copies compare them cheaply."""

    def __init__(self) -> None:
        self._by_chain: dict[bytes, set[Ref]] = {}
        self.digests = [0] * BUCKETS

    def __bool__(self) -> bool:
        return bool(self._by_chain)

    def __contains__(self, ref: Ref) -> bool:
        return ref in self._by_chain.get(ref.chain, ())

    def mark(self, ref: Ref, is_tip: bool) -> None:
        """Add or remove a tip."""
        if is_tip != (ref in self):
            self._by_chain.setdefault(ref.chain, set()).symmetric_difference_update([ref])
            self.digests[ref.chain[-1] % BUCKETS] ^= int.from_bytes(ref.id[:8], "big")

    def reach(self, chain: bytes) -> int:
        """Return the highest number that this copy knows of a chain, or the one before its start."""
        return max((ref.seq for ref in self._by_chain.get(chain, ())), default=start_of(chain) - 1)

    def unlike(self, digests: list[int]) -> list[Ref]:
        """Return the tips in the buckets that differ from another copy's."""
        differs = [ours != theirs for ours, theirs in zip(self.digests, digests, strict=True)]
        return [ref for chain, refs in self._by_chain.items() if differs[chain[-1] % BUCKETS] for ref in refs]


class EventLog:
    """Runs work on the store. Its attributes follow each commit, so a failed one leaves nothing to undo.

    Attributes
    ----------
    missing
        The number of events in gaps.
    changed
        Is set, and replaced, by the next change.
    """

    def __init__(self, frame: Frame) -> None:
        self.frame = frame
        # Each space has its own, since 0.7.0 may have left one of them with times from a wrong clock.
        self.clock = AgeClock(frame.transact, frame.number)
        self.tips = Tips()
        self.missing = 0
        self.changed = asyncio.Event()

    async def load(self) -> None:
        """Read the tips and the totals."""
        tips, gaps, totals = await self.query(lambda store: (store.tips(), store.gaps(), store.read_totals()))
        for ref in tips:
            self.tips.mark(ref, True)
        self.missing = sum(last - first + 1 for _, first, last in gaps)
        self.frame.set_size(totals.size)
        move = f"UPDATE event_batches SET {moved('stored_at')} WHERE space = {self.frame.number}"
        await self.clock.load(lambda db: EventStore(db, self.frame.number).last_stored_at(), move)

    def query(self, work: Callable[[EventStore], _Result]) -> asyncio.Future[_Result]:
        """Run work that changes no batch, tip or hole."""
        return self.frame.transact(lambda db: work(EventStore(db, self.frame.number)))

    async def update(self, work: Callable[[Update], _Result]) -> _Result:
        """Change the store. A cancelled call still takes effect."""

        def run(db: sqlite3.Connection) -> tuple[Update, _Result]:
            update = Update(db, self.frame.number, self.clock.now())
            result = work(update)
            update.finish()
            return update, result

        self.clock.save(MAX_LAG_S)
        commit = self.frame.transact(run)
        commit.add_done_callback(self._follow)
        return (await asyncio.shield(commit))[1]

    def wake_readers(self) -> None:
        """Set `changed`."""
        self.changed.set()
        self.changed = asyncio.Event()

    def _follow(self, commit: asyncio.Future[tuple[Update, _Result]]) -> None:
        if commit.cancelled() or commit.exception():
            return
        update, _ = commit.result()
        for ref, is_tip in update.is_tip.items():
            self.tips.mark(ref, is_tip)
        self.missing += update.missing
        self.frame.set_size(update.totals.size)
        self.frame.count("events_stored", update.added)
        self.wake_readers()
