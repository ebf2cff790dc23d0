"""The SQL for the events of a space (docs/internals/formats/space_events.md).

Readers need parents before children, and replication needs to know what a replica has had, even after pruning. The
tables therefore record a reading order and the absent ranges, besides the batches. `EventLog` creates an `EventStore`
or an `Update` for each transaction, on the database's thread. Nothing here uses the event loop or a clock.

- ``event_batches`` has the batches. ``first`` and ``last`` are the author's event numbers, while ``position`` counts
  all events in the order of their arrival here. ``position`` and ``place`` are those of the batch's last event.
- ``event_tips`` has the last batch of each chain. A *head* is a tip that no batch of any chain follows.
- ``event_holes`` has the ranges without batches. ``gap`` is 0 for a range that was pruned here. For a skipped range it
  is the serial number of the skip, and ``anchor`` is the last position before the skip. ``proof`` is a signed header,
  which shows other replicas that the range's last event exists.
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
MAX_BATCHES = 256  # in one piece, because a piece's signatures are verified without yielding to the event loop

PLACE = struct.Struct(">QQQ")
"""The sort key for readers: anchor, depth and position. It is big-endian, so SQLite can compare it as bytes.

An ordinary batch has its own position as its anchor and the depth 0, so it sorts by arrival. A batch that fills a gap
arrives after its descendants. It gets the gap's anchor and its header's depth, so that it still sorts before them.
"""

# These conditions take, after the space: a `Ref`; a chain and one event number; a `Range`.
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
    """A space's last position, its stored bytes, and the serial number of its latest skip."""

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
        """Return the stored totals, which are zero for a new space."""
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
        return _read_piece(self._db.execute(f"{_BATCHES} AND place > ? ORDER BY place", (self._space, place)))

    def has_any_after(self, place: bytes) -> bool:
        """Return whether a batch follows a place."""
        return bool(self.run("SELECT 1 FROM event_batches WHERE space = ? AND place > ? LIMIT 1", place))

    def place_of(self, position: int) -> bytes:
        """Return the place of the event at a position. If that is not stored, return the place of an ordinary event."""
        query = "SELECT place, position - last + first FROM event_batches WHERE space = ? AND position >= ?"
        for place, first in self.run(f"{query} ORDER BY position LIMIT 1", position):
            if first <= position:
                return PLACE.pack(*PLACE.unpack(place)[:2], position)
        return PLACE.pack(position, 0, position)

    def at(self, places: list[bytes]) -> list[Stored]:
        """Return the first piece of the batches at these places."""
        query = f"{_BATCHES} AND place IN ({','.join('?' * len(places))}) ORDER BY place"
        return _read_piece(self._db.execute(query, (self._space, *places)))

    def locate(self, ranges: list[Range]) -> list[bytes]:
        """Return the first and the last place that has anything of these ranges, or nothing."""
        query = f"SELECT min(place), max(place) FROM event_batches WHERE {_OVERLAPS}"
        places = [place for each in ranges for place in self.run(query, *each)[0] if place]
        return [min(places), max(places)] if places else []

    def between(self, first: bytes, last: bytes) -> list[tuple[bytes, Ref]]:
        """Return the place and reference of up to `MAX_BATCHES` batches between two places, inclusive."""
        query = "SELECT place, chain, last, id FROM event_batches WHERE space = ? AND place BETWEEN ? AND ?"
        rows = self.run(f"{query} ORDER BY place LIMIT {MAX_BATCHES}", first, last)
        return [(place, Ref(*ref)) for place, *ref in rows]

    def holes(self, ranges: list[Range], blocked: bytes) -> list[tuple[int, bytes]]:
        """Return how far a pulling replica must skip in each range to store the batch at the place `blocked`.

        Each result is an event number and its proof. All ranges are cut at one point, before an ordinary batch, so that
        the skipped events include all their own ancestors.
        """
        # Find the first ordinary batch from `blocked` on: bytes 9 to 16 of a place are its depth. If there is none, the
        # cut lies after everything.
        query = "SELECT position FROM event_batches WHERE space = ? AND place >= ? AND substr(place, 9, 8) = ?"
        [(cut,)] = self.run(f"{query} ORDER BY place LIMIT 1", blocked, bytes(8)) or [(1 << 62,)]
        # Find the last hole or batch before the cut. The unary plus keeps SQLite from choosing the index on `place`.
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
        return _read_piece(self._db.execute(query, (self._space, cutoff)))


class Update(EventStore):
    """Changes one space within one transaction, and collects what `EventLog` applies to its cache after the commit.

    `now` must never decrease between updates, so that the oldest batches are always the first to expire.
    """

    def __init__(self, db: sqlite3.Connection, space: int, now: float) -> None:
        super().__init__(db, space)
        self._now = now
        self.totals = self.read_totals()
        self.is_tip: dict[Ref, bool] = {}  # the batches that have become tips (True), or have ceased to be (False)
        self.missing = 0  # the change in the number of events in gaps, which may be negative
        self.added = 0  # the number of events stored
        self.batches: list[tuple[bytes, Batch]] = []  # the batches stored, each after its place
        self.has_skipped = False
        self.has_pruned = False

    def finish(self) -> None:
        """Write the totals. This must be the last call."""
        totals = self.totals
        self.run("REPLACE INTO event_totals VALUES (?, ?, ?, ?)", totals.position, totals.size, totals.gaps)

    def append(self, writer: Writer, items: list[bytes]) -> Batch:
        """Sign and store this member's events. Their parents are the heads, and their numbers continue the author's."""
        tips = "SELECT depth, chain, last, id FROM event_tips"
        prefix = prefix_of(writer.identity.public_key)
        heads = self.run(f"{tips} WHERE space = ? AND is_head ORDER BY depth DESC LIMIT {MAX_PARENTS}")
        own = self.run(f"{tips} WHERE space = ? AND substr(chain, 1, 16) = ? ORDER BY last DESC LIMIT 1", prefix)
        depth = 1 + max((row[0] for row in heads), default=0)
        previous = Ref(*own[0][1:]) if own else None
        parents = [Ref(*row[1:]) for row in heads]
        batch = writer.sign(items, previous, parents, depth)
        self._insert(batch)
        return batch

    def add(self, batch: Batch, *, by_number: bool = False) -> bool:
        """Store a batch unless it is stored or pruned already. Return False if a predecessor is still unknown.

        With `by_number` it is enough that the chains of its parents are long enough.
        """
        if self.wants(batch.header.ref):
            for ref in batch.header.needs:
                is_known = self._end_of(ref.chain).seq >= ref.seq if by_number else self.knows(ref)
                if not is_known:
                    return False
            self._insert(batch)
        return True

    def skip(self, holes: list[tuple[Ref, Header]]) -> None:
        """Record gaps from the current end of each chain up to the given batch, which becomes its tip.

        Each batch comes with its proof, which is its own header or that of the next batch.
        """
        self.has_skipped = True
        self.totals.gaps += 1
        for ref, proof in sorted(holes, key=lambda hole: hole[1].depth):
            if (end := self._end_of(ref.chain)).seq < ref.seq:
                self._add_hole((ref.chain, end.seq + 1, ref.seq), proof.record, self.totals.gaps, self.totals.position)
                # The batch's parents are known only if the proof is its own header.
                self._set_tip(ref, proof.depth, {end, *proof.needs} if ref == proof.ref else {end})

    def prune(self, stored: Stored) -> None:
        """Delete a batch, and merge its range with the adjacent pruned ranges into one hole."""
        self.has_pruned = True
        header = Header.read(stored.record)
        chain, last, _ = header.ref
        self.run(f"DELETE FROM event_batches WHERE {_IS_REF}", *header.ref)
        self.totals.size -= len(stored.record) + len(stored.body)

        adjacent = f"FROM event_holes WHERE {_OVERLAPS} AND NOT gap"
        wider = (chain, header.first - 1, last + 1)
        holes = [(last, header.record, header.first), *self.run(f"SELECT last, proof, first {adjacent}", *wider)]
        self.run(f"DELETE {adjacent}", *wider)
        last, proof, _ = max(holes)  # the merged hole needs the proof of its last event
        self._add_hole((chain, min(first for *_, first in holes), last), proof, 0, 0)

    def _insert(self, batch: Batch) -> None:
        """Assign a batch its position and place, and write its row."""
        header = batch.header
        totals = self.totals
        chain, last, batch_id = header.ref
        event_count = last - header.first + 1
        self.added += event_count
        totals.position += event_count
        totals.size += batch.size

        anchor = self._fill_gap(header) if totals.gaps else None
        if anchor is None:
            self._set_tip(header.ref, header.depth, header.needs)
            place = PLACE.pack(totals.position, 0, totals.position)
        else:
            place = PLACE.pack(anchor, header.depth, totals.position)
        self.run(
            "INSERT INTO event_batches VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            *(totals.position, place, chain, header.first, last, batch_id, self._now, header.record, batch.body),
        )
        self.batches.append((place, batch))

    def _fill_gap(self, header: Header) -> int | None:
        """Take a batch's range out of its gap, if it is in one, and return the gap's anchor."""
        chain, seq, _ = header.ref
        around = f"FROM event_holes WHERE {_COVERS} AND gap"
        for first, last, proof, gap, anchor in self.run(f"SELECT first, last, proof, gap, anchor {around}", chain, seq):
            self.run(f"DELETE {around}", chain, seq)
            self.missing -= last - first + 1
            # What lies before and after the batch remains a gap.
            self._add_hole((chain, first, header.first - 1), header.record, gap, anchor)
            self._add_hole((chain, seq + 1, last), proof, gap, anchor)
            return int(anchor)
        return None

    def _add_hole(self, hole: Range, proof: bytes, gap: int, anchor: int) -> None:
        """Record a hole, unless its range is empty."""
        _, first, last = hole
        if first <= last:
            self.run("INSERT INTO event_holes VALUES (?, ?, ?, ?, ?, ?, ?)", *hole, proof, gap, anchor)
            self.missing += last - first + 1 if gap else 0

    def _set_tip(self, tip: Ref, depth: int, predecessors: set[Ref]) -> None:
        """Make a batch a tip and a head. Its predecessors cease to be heads, and the one in its chain to be a tip."""
        for ref in predecessors:
            if ref.chain == tip.chain and ref.seq < tip.seq:
                self.run(f"DELETE FROM event_tips WHERE {_IS_REF}", *ref)
                self.is_tip[ref] = False
            else:
                self.run(f"UPDATE event_tips SET is_head = 0 WHERE {_IS_REF}", *ref)
        self.run("REPLACE INTO event_tips VALUES (?, ?, ?, ?, ?, 1)", *tip, depth)
        self.is_tip[tip] = True

    def _end_of(self, chain: bytes) -> Ref:
        """Return a chain's highest tip, or for an unknown chain a placeholder just before its first event."""
        rows = self.run("SELECT chain, last, id FROM event_tips WHERE space = ? AND chain = ?", chain)
        return Ref(*max(rows)) if rows else Ref(chain, start_of(chain) - 1, b"")


def _read_piece(rows: Iterable[Any]) -> list[Stored]:
    """Read rows until they reach `PIECE_BYTES` or `MAX_BATCHES`."""
    piece = []
    size = 0
    for place, record, body in rows:
        piece.append(Stored(place, record, body))
        size += len(record) + len(body)
        if size >= PIECE_BYTES or len(piece) == MAX_BATCHES:
            break
    return piece
