"""The events of a space in SQLite (docs/internals/formats/space_events.md). It knows no event loop and no clock.

A *tip* is the last batch of a chain, and a *head* a tip that no batch follows. A *hole* is a range of a chain without
batches: either this member has pruned it, or it is a *gap*, which the others had pruned before this member got it.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from peercore.mesh.spaces.event_batch import MAX_PARENTS, PIECE_BYTES, Batch, Header, Ref, Writer, prefix_of, start_of

TABLES = (
    "event_batches (space, position, place, chain, first, last, id, stored_at, header, body, UNIQUE (space, position))",
    "CREATE INDEX event_places ON event_batches (space, place)",
    "CREATE INDEX event_chains ON event_batches (space, chain, last, id)",
    "event_tips (space, chain, last, id, depth, is_head, PRIMARY KEY (space, chain, last, id)) WITHOUT ROWID",
    "CREATE INDEX event_heads ON event_tips (space, depth) WHERE is_head",
    "CREATE INDEX event_authors ON event_tips (space, substr(chain, 1, 16), last)",
    "event_holes (space, chain, first, last, proof, gap, anchor)",
    "CREATE INDEX event_hole_chains ON event_holes (space, chain, last)",
    "CREATE INDEX event_gaps ON event_holes (space, gap)",
    "event_totals (space INTEGER PRIMARY KEY, position, size, gaps)",
)
MAX_BATCHES = 256
"""Of a piece, whose signatures are checked in one step of the loop."""

PLACE = struct.Struct(">QQQ")
"""The readers' order: an anchor, a depth and a position. Positions count the events as they arrive.

A batch is its own anchor, with depth 0. One that fills a gap has the gap's, and so sorts before its descendants.
"""

_IS_REF = "space = ?1 AND chain = ?2 AND last = ?3 AND id = ?4"
_COVERS = "space = ?1 AND chain = ?2 AND last >= ?3 AND first <= ?3"
_OVERLAPS = "space = ?1 AND chain = ?2 AND last >= ?3 AND first <= ?4"
_BATCHES = "SELECT place, header, body FROM event_batches WHERE space = ?"

Range = tuple[bytes, int, int]
"""A chain, and the first and last number."""


class Stored(NamedTuple):
    """A batch, with the place of its last event."""

    place: bytes
    record: bytes
    body: bytes


@dataclass
class Totals:
    """The last position, the bytes held, and the serial number of the latest gaps."""

    position: int = 0
    size: int = 0
    gaps: int = 0


class EventStore:
    """Reads one space within one transaction."""

    def __init__(self, db: sqlite3.Connection, space: int) -> None:
        self._db = db
        self._space = space

    def run(self, query: str, *values: object) -> list[Any]:
        """Return the rows of a statement whose first parameter is the space."""
        return self._db.execute(query, (self._space, *values)).fetchall()

    def read_totals(self) -> Totals:
        """Return what the last change has left."""
        rows = self.run("SELECT position, size, gaps FROM event_totals WHERE space = ?")
        return Totals(*rows[0]) if rows else Totals()

    def tips(self) -> list[Ref]:
        """Return the tips of all chains."""
        return [Ref(*row) for row in self.run("SELECT chain, last, id FROM event_tips WHERE space = ?")]

    def gaps(self) -> list[Range]:
        """Return the ranges that were skipped, and have not come since."""
        return self.run("SELECT chain, first, last FROM event_holes WHERE space = ? AND gap > 0")

    def wants(self, ref: Ref) -> bool:
        """Return whether this member has never had a batch."""
        pruned = f"SELECT 1 FROM event_holes WHERE {_COVERS} AND NOT gap"
        return not self.run(f"SELECT 1 FROM event_batches WHERE {_IS_REF} UNION ALL {pruned}", *ref)

    def knows(self, ref: Ref) -> bool:
        """Return whether a batch is here or in a hole, so that others may follow it."""
        in_hole = f"SELECT 1 FROM event_holes WHERE {_COVERS}"
        return bool(self.run(f"SELECT 1 FROM event_batches WHERE {_IS_REF} UNION ALL {in_hole}", *ref))

    def after(self, place: bytes) -> list[Stored]:
        """Return the next piece in the readers' order."""
        return _piece(self._db.execute(f"{_BATCHES} AND place > ? ORDER BY place", (self._space, place)))

    def place_of(self, position: int) -> bytes:
        """Return the place of the event at a position."""
        query = "SELECT place, position - last + first FROM event_batches WHERE space = ? AND position >= ?"
        for place, first in self.run(f"{query} ORDER BY position LIMIT 1", position):
            if first <= position:
                return PLACE.pack(*PLACE.unpack(place)[:2], position)
        return PLACE.pack(position, 0, position)

    def at(self, places: list[bytes]) -> list[Stored]:
        """Return the first piece of the batches at these places."""
        query = f"{_BATCHES} AND place IN ({','.join('?' * len(places))}) ORDER BY place"
        return _piece(self._db.execute(query, (self._space, *places)))

    def locate(self, ranges: list[Range]) -> list[bytes]:
        """Return the first and the last place that has anything of these ranges, or nothing."""
        query = f"SELECT min(place), max(place) FROM event_batches WHERE {_OVERLAPS}"
        places = [place for each in ranges for place in self.run(query, *each)[0] if place]
        return [min(places), max(places)] if places else []

    def between(self, first: bytes, last: bytes) -> list[tuple[bytes, Ref]]:
        """Return the first places in a range, each with its batch's name."""
        query = "SELECT place, chain, last, id FROM event_batches WHERE space = ? AND place BETWEEN ? AND ?"
        rows = self.run(f"{query} ORDER BY place LIMIT {MAX_BATCHES}", first, last)
        return [(place, Ref(*ref)) for place, *ref in rows]

    def holes(self, ranges: list[Range], blocked: bytes) -> list[tuple[int, bytes]]:
        """Return how far a member must skip in each range to get past a place, each with its proof.

        The cut lies before a batch that fills no gap, so that what is skipped includes all its own ancestors.
        """
        query = "SELECT position FROM event_batches WHERE space = ? AND place >= ? AND substr(place, 9, 8) = ?"
        [(cut,)] = self.run(f"{query} ORDER BY place LIMIT 1", blocked, bytes(8)) or [(1 << 62,)]
        query = f"""
            SELECT last, proof FROM event_holes WHERE {_OVERLAPS} AND anchor < ?5 UNION ALL
            SELECT last, header FROM event_batches WHERE {_OVERLAPS} AND +place < ?6 ORDER BY 1 DESC LIMIT 1
        """
        return [row for each in ranges for row in self.run(query, *each, cut, PLACE.pack(cut, 0, 0))]

    def last_stored_at(self) -> float | None:
        """Return when the newest batch has arrived, if there is one."""
        rows = self.run("SELECT stored_at FROM event_batches WHERE space = ? ORDER BY position DESC LIMIT 1")
        return rows[0][0] if rows else None

    def expired(self, cutoff: float) -> list[Stored]:
        """Return the first piece of the batches that had arrived by a time."""
        oldest = f"SELECT position FROM event_batches WHERE space = ?1 ORDER BY position LIMIT {MAX_BATCHES}"
        query = f"{_BATCHES} AND position IN ({oldest}) AND stored_at <= ? ORDER BY position"
        return _piece(self._db.execute(query, (self._space, cutoff)))


class Update(EventStore):
    """Changes one space within one transaction, and notes what follows for the member's memory.

    `now` never falls, so that the oldest batches are always the first to expire.
    """

    def __init__(self, db: sqlite3.Connection, space: int, now: float) -> None:
        super().__init__(db, space)
        self._now = now
        self.totals = self.read_totals()
        self.is_tip: dict[Ref, bool] = {}
        self.missing = self.added = 0  # events, and the first is the growth of the gaps

    def finish(self) -> None:
        """End the change."""
        totals = self.totals
        self.run("REPLACE INTO event_totals VALUES (?, ?, ?, ?)", totals.position, totals.size, totals.gaps)

    def append(self, writer: Writer, items: list[bytes]) -> Batch:
        """Sign and store own events, which follow the heads and the author's highest number."""
        tips = "SELECT depth, chain, last, id FROM event_tips"
        prefix = prefix_of(writer.identity.public_key)
        heads = self.run(f"{tips} WHERE space = ? AND is_head ORDER BY depth DESC LIMIT {MAX_PARENTS}")
        own = self.run(f"{tips} WHERE space = ? AND substr(chain, 1, 16) = ? ORDER BY last DESC LIMIT 1", prefix)
        depth = 1 + max((row[0] for row in heads), default=0)
        batch = writer.sign(items, Ref(*own[0][1:]) if own else None, [Ref(*row[1:]) for row in heads], depth)
        self._insert(batch)
        return batch

    def add(self, batch: Batch, *, by_number: bool = False) -> bool:
        """Store a batch unless it has been here. Return False if what it follows is not known yet.

        With `by_number` it is enough that the chains of its parents are long enough.
        """
        if self.wants(batch.header.ref):
            for ref in batch.header.needs:
                if not (self._end_of(ref.chain).seq >= ref.seq if by_number else self.knows(ref)):
                    return False
            self._insert(batch)
        return True

    def skip(self, holes: list[tuple[Ref, Header]]) -> None:
        """Go on without the events of each chain up to a batch, which is its proof's own or previous one."""
        self.totals.gaps += 1
        for ref, proof in sorted(holes, key=lambda hole: hole[1].depth):
            if (end := self._end_of(ref.chain)).seq < ref.seq:
                self._add_hole((ref.chain, end.seq + 1, ref.seq), proof.record, self.totals.gaps, self.totals.position)
                self._advance(ref, proof.depth, {end, *proof.needs} if ref == proof.ref else {end})

    def prune(self, stored: Stored) -> None:
        """Delete a batch, and join its range with the pruned ones beside it."""
        header = Header.read(stored.record)
        chain, last, _ = header.ref
        self.run(f"DELETE FROM event_batches WHERE {_IS_REF}", *header.ref)
        self.totals.size -= len(stored.record) + len(stored.body)
        beside = f"FROM event_holes WHERE {_OVERLAPS} AND NOT gap"
        wider = (chain, header.first - 1, last + 1)
        holes = [(last, header.record, header.first), *self.run(f"SELECT last, proof, first {beside}", *wider)]
        self.run(f"DELETE {beside}", *wider)
        last, proof, _ = max(holes)
        self._add_hole((chain, min(first for *_, first in holes), last), proof, 0, 0)

    def _insert(self, batch: Batch) -> None:
        header = batch.header
        totals = self.totals
        chain, last, batch_id = header.ref
        self.added += last - header.first + 1
        totals.position += last - header.first + 1
        totals.size += batch.size
        anchor = self._fill_gap(header) if totals.gaps else None
        if anchor is None:
            self._advance(header.ref, header.depth, header.needs)
            place = PLACE.pack(totals.position, 0, totals.position)
        else:
            place = PLACE.pack(anchor, header.depth, totals.position)
        self.run(
            "INSERT INTO event_batches VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            *(totals.position, place, chain, header.first, last, batch_id, self._now, header.record, batch.body),
        )

    def _fill_gap(self, header: Header) -> int | None:
        """Take a batch's range out of its gap, if it is in one, and return the gap's anchor."""
        chain, seq, _ = header.ref
        around = f"FROM event_holes WHERE {_COVERS} AND gap"
        for first, last, proof, gap, anchor in self.run(f"SELECT first, last, proof, gap, anchor {around}", chain, seq):
            self.run(f"DELETE {around}", chain, seq)
            self.missing -= last - first + 1
            self._add_hole((chain, first, header.first - 1), header.record, gap, anchor)
            self._add_hole((chain, seq + 1, last), proof, gap, anchor)
            return int(anchor)
        return None

    def _add_hole(self, hole: Range, proof: bytes, gap: int, anchor: int) -> None:
        _, first, last = hole
        if first <= last:
            self.run("INSERT INTO event_holes VALUES (?, ?, ?, ?, ?, ?, ?)", *hole, proof, gap, anchor)
            self.missing += last - first + 1 if gap else 0

    def _advance(self, tip: Ref, depth: int, earlier: set[Ref]) -> None:
        for ref in earlier:
            if ref.chain == tip.chain and ref.seq < tip.seq:
                self.run(f"DELETE FROM event_tips WHERE {_IS_REF}", *ref)
                self.is_tip[ref] = False
            else:
                self.run(f"UPDATE event_tips SET is_head = 0 WHERE {_IS_REF}", *ref)
        self.run("REPLACE INTO event_tips VALUES (?, ?, ?, ?, ?, 1)", *tip, depth)
        self.is_tip[tip] = True

    def _end_of(self, chain: bytes) -> Ref:
        rows = self.run("SELECT chain, last, id FROM event_tips WHERE space = ? AND chain = ?", chain)
        return Ref(*max(rows)) if rows else Ref(chain, start_of(chain) - 1, b"")


def _piece(rows: Iterable[Any]) -> list[Stored]:
    piece = []
    size = 0
    for place, record, body in rows:
        piece.append(Stored(place, record, body))
        size += len(record) + len(body)
        if size >= PIECE_BYTES or len(piece) == MAX_BATCHES:
            break
    return piece
