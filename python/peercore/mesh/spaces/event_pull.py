"""Fetches the events that a replica lacks from another, the *source* (docs/internals/formats/space_events.md).

A batch can be stored only after its parents, but the source may have pruned those, and its responses are untrusted.
`Events` runs a `Pull` on the fetching side, and calls `respond` on the source's side.

A `Pull` goes through these steps. The source keeps nothing between requests, so a pull can end anywhere.

Step      Requests                 Purpose
--------  -----------------------  -------
tips      "tips"                   Learn where the source's chains end, if they differ.
fetch     "locate", "list", "get"  Store what is lacking, until a batch lacks a parent.
holes     "locate", "holes"        Find out whether the source has pruned what is lacking. If not, go to "branches".
others    those of other pulls     Let the hubs and the other partners supply it, and fetch again.
skip      "holes", and a fetch     Record what is still lacking as gaps, and fetch what follows, until no hole is left.
branches  those of a fetch         Go through the chains whose tips are still unknown.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

from peercore.mesh.spaces.event_batch import Batch, Header, Ref
from peercore.mesh.spaces.event_log import EventLog
from peercore.mesh.spaces.event_store import MAX_BATCHES, PLACE, EventStore, Range, Update
from peercore.mesh.spaces.part import Source
from peercore.signed import FromLaterRelease, fields

_MAX_TIPS = 4096  # in one response
_MAX_RANGES = 100  # in one request, so that the largest proofs fit into its response
_MAX_CHAINS = 1 << 20  # in one pull, so that a source cannot send tips for ever


async def respond(log: EventLog, request: Any) -> Any:
    """Return the response to a request of a `Pull`."""
    match request:
        case ["tips", list(digests), bytes(after), *_]:
            tips = [ref for ref in log.tips.differing_from(digests) if _sort_key(ref) > after]
            return sorted(tips, key=_sort_key)[:_MAX_TIPS]
        case ["locate", value, *_]:
            ranges = _checked_ranges(value)
            return await log.query(lambda store: store.locate(ranges))
        case ["holes", value, bytes(blocked), *_]:
            ranges = _checked_ranges(value)
            return await log.query(lambda store: store.holes(ranges, blocked))
        case ["list", bytes(first), bytes(last), *_]:
            return await log.query(lambda store: store.between(first, last))
        case ["get", value, *_]:
            places = _checked_array(value, bytes, MAX_BATCHES)
            return await log.query(lambda store: store.at(places))
        case [str(kind), *_] if kind not in ("tips", "locate", "holes", "list", "get"):
            raise FromLaterRelease("this release does not know the request for events")
    raise ValueError("the request for events is malformed")


class Pull:
    """Fetches all that a source has now. It stores batches in the source's order, in which parents come first."""

    def __init__(self, log: EventLog, source: Source) -> None:
        self._log = log
        self._source = source
        self._source_tips: list[Ref] = []  # the source's tips that are not tips here
        # is raised at the end, so that the readable batches are stored first
        self._version_error: FromLaterRelease | None = None

    async def run(self) -> None:
        """Run all steps. Raises ValueError for a bad response, and OSError if the source or the disk fails."""
        await self._compare_tips()
        await self._fetch_lacking()
        if holes := await self._holes():
            # Skipping is the last resort, because readers never go back for skipped events.
            missing = sum(end.seq - self._log.tips.last_seq(end.chain) for end, _ in holes)
            await self._source.let_others_go_first(missing)
            await self._fetch_lacking()
            while holes := await self._holes():
                await self._check_authors(proof for _, proof in holes)
                await self._log.update(partial(Update.skip, holes=holes))
                await self._fetch_lacking()
        await self._fetch_branches()
        if self._version_error is not None:
            raise self._version_error

    async def _compare_tips(self) -> None:
        """Collect the source's tips in the buckets whose digests differ, page by page."""
        digests = list(self._log.tips.digests)
        after = b""
        for _ in range(_MAX_CHAINS // _MAX_TIPS):
            page = [Ref.parse(each) for each in await self._ask(["tips", digests, after], list, _MAX_TIPS)]
            self._source_tips += [ref for ref in page if ref not in self._log.tips]
            if len(page) < _MAX_TIPS:
                return
            after = _sort_key(page[-1])

    def _missing_tails(self) -> list[Range]:
        """Return the ranges by which the source's chains are still longer than this replica's."""
        last_seq = self._log.tips.last_seq
        return [(chain, last_seq(chain) + 1, seq) for chain, seq, _ in self._source_tips if seq > last_seq(chain)]

    async def _fetch_lacking(self) -> None:
        gaps = await self._log.query(EventStore.gaps) if self._log.missing else []
        await self._fetch(gaps + self._missing_tails())

    async def _fetch_branches(self) -> None:
        """Fetch the whole chains whose tips are still unknown. They have forked, as when a process is cloned.

        Parents are checked only by number here. One that this fetch does not bring either is one that the source could
        not check, because it had pruned that range. Rejecting its children would make the replicas diverge.
        """
        if tips := [ref for ref in self._source_tips if ref not in self._log.tips]:
            unknown = await self._log.query(lambda store: [ref for ref in tips if not store.knows(ref)])
            await self._fetch([(ref.chain, 0, ref.seq) for ref in unknown], by_number=True)

    async def _fetch(self, ranges: list[Range], *, by_number: bool = False) -> None:
        """Store the source's batches from the first to the last in these ranges, or until one lacks a parent."""
        if not (ends := await self._locate(ranges)):
            return
        first = min(ends)
        last = max(ends)
        while first <= last and (rows := await self._ask(["list", first, last], list, MAX_BATCHES)):
            places = await self._wanted(rows)
            # Without this check, a source could keep the pull going for ever with the same page.
            if rows[-1][0] < first:
                raise ValueError("the list of events does not advance")
            while places and (piece := await self._ask(["get", places], list, len(places))):
                if not await self._store(piece, by_number):
                    return
                # A response may be partial. Always dropping the first place guarantees progress.
                places = [place for place in places[1:] if place > _checked_place(piece[-1][0])]
            first = rows[-1][0] + b"\0"  # the smallest key after this page

    async def _locate(self, ranges: list[Range]) -> list[bytes]:
        """Return the source's first and last place for each chunk of these ranges."""
        return [
            _checked_place(end) for chunk in _chunks(ranges) for end in await self._ask(["locate", chunk], bytes, 2)
        ]

    async def _wanted(self, rows: list[Any]) -> list[bytes]:
        """Return the places of the listed batches that this replica has never had."""
        listed = []
        for row in rows:
            place, ref = fields(row, bytes, list)
            listed.append((_checked_place(place), Ref.parse(ref)))
        return await self._log.query(lambda store: [place for place, ref in listed if store.wants(ref)])

    async def _store(self, piece: list[Any], by_number: bool) -> bool:
        """Verify and store a response to "get". Return False if a batch lacks a parent."""
        batches = []
        for row in piece:
            try:
                batches.append(Batch.open(self._log.frame.space_id, row[1:]))
            except FromLaterRelease as error:
                self._version_error = error
        # A signature proves only a key. Nothing is stored until that key is known to have the right to write.
        await self._check_authors(batch.header for batch in batches)
        return await self._log.update(lambda store: all(store.add(each, by_number=by_number) for each in batches))

    async def _holes(self) -> list[tuple[Ref, Header]]:
        """Return the last batch and the proof of each hole that precedes the source's first batch that is lacking here.

        A proof is the signed header of that last batch, or of the next. It keeps a source from making this replica skip
        events that have not been written yet.
        """
        holes = []
        blocked = min(await self._locate(self._missing_tails()), default=b"\xff")  # the default sorts after all places
        for chunk in _chunks(self._missing_tails()):
            for row in await self._ask(["holes", chunk, blocked], list, len(chunk)):
                last, record = fields(row, int, bytes)
                proof = Header.open(self._log.frame.space_id, record)
                end = proof.ref if last == proof.ref.seq else proof.previous
                was_requested = end is not None and any(
                    end.chain == chain and last >= first for chain, first, _ in chunk
                )
                if end is None or end.seq != last or not was_requested:
                    raise ValueError("the proof is not one for the pruned events")
                holes.append((end, proof))
        return holes

    async def _check_authors(self, headers: Iterable[Header]) -> None:
        keys = {header.key for header in headers}
        await self._source.learn_authors(keys)
        if any(self._log.frame.name_of(key) is None for key in keys):
            raise ValueError("the author of some events may not write to this space")

    async def _ask(self, request: list[Any], kind: type, limit: int) -> list[Any]:
        """Make a request whose response must be an array of at most `limit` items of the type `kind`."""
        return _checked_array(await self._source.request(request), kind, limit)


def _checked_array(value: Any, kind: type, limit: int) -> list[Any]:
    if type(value) is not list or len(value) > limit or any(type(each) is not kind for each in value):
        raise ValueError(f"expected an array of at most {limit} items of the type {kind.__name__}")
    return value


def _checked_ranges(value: Any) -> list[Range]:
    return [tuple(fields(each, bytes, int, int)) for each in _checked_array(value, list, _MAX_RANGES)]


def _checked_place(value: Any) -> bytes:
    if type(value) is not bytes or len(value) != PLACE.size:
        raise ValueError(f"expected a place of {PLACE.size} bytes")
    return value


def _sort_key(ref: Ref) -> bytes:
    return ref.chain + ref.id


def _chunks(ranges: list[Range]) -> list[list[Range]]:
    return [ranges[start : start + _MAX_RANGES] for start in range(0, len(ranges), _MAX_RANGES)]
