"""How a member fetches the events that it lacks, and how another responds (docs/internals/formats/space_events.md).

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

_MAX_TIPS = 4096  # of a response
_MAX_RANGES = 100  # of a request, so that the largest proofs fit into its response
_MAX_CHAINS = 1 << 20  # of a pull


async def respond(log: EventLog, request: Any) -> Any:
    """Return the response to a request of a `Pull`."""
    match request:
        case ["tips", list(digests), bytes(after), *_]:
            tips = [ref for ref in log.tips.unlike(digests) if _order_of(ref) > after]
            return sorted(tips, key=_order_of)[:_MAX_TIPS]
        case ["locate", value, *_]:
            ranges = _ranges(value)
            return await log.query(lambda store: store.locate(ranges))
        case ["holes", value, bytes(blocked), *_]:
            ranges = _ranges(value)
            return await log.query(lambda store: store.holes(ranges, blocked))
        case ["list", bytes(first), bytes(last), *_]:
            return await log.query(lambda store: store.between(first, last))
        case ["get", value, *_]:
            places = _array(value, bytes, MAX_BATCHES)
            return await log.query(lambda store: store.at(places))
        case [str(kind), *_] if kind not in ("tips", "locate", "holes", "list", "get"):
            raise FromLaterRelease("this release does not know the request for events")
    raise ValueError("the request for events is malformed")


class Pull:
    """Fetches all that a source has now. It stores batches in the source's order, in which parents come first."""

    def __init__(self, log: EventLog, source: Source) -> None:
        self._log = log
        self._source = source
        self._tips: list[Ref] = []  # the source's, where they differ
        self._skipped: FromLaterRelease | None = None

    async def run(self) -> None:
        """Raises ValueError for bad responses, and what the source and the disk raise."""
        await self._compare_tips()
        await self._fetch_lacking()
        if holes := await self._holes():
            # After a skip, readers go on without those events. So it is the last resort.
            missing = sum(end.seq - self._log.tips.reach(end.chain) for end, _ in holes)
            await self._source.let_others_go_first(missing)
            await self._fetch_lacking()
            while holes := await self._holes():
                await self._check_authors(proof for _, proof in holes)
                await self._log.update(partial(Update.skip, holes=holes))
                await self._fetch_lacking()
        await self._fetch_branches()
        if self._skipped is not None:
            raise self._skipped

    async def _compare_tips(self) -> None:
        digests = list(self._log.tips.digests)
        after = b""
        for _ in range(_MAX_CHAINS // _MAX_TIPS):
            page = [Ref.parse(each) for each in await self._ask(["tips", digests, after], list, _MAX_TIPS)]
            self._tips += [ref for ref in page if ref not in self._log.tips]
            if len(page) < _MAX_TIPS:
                return
            after = _order_of(page[-1])

    def _unknown(self) -> list[Range]:
        """Return the ends of chains that the source knows, and this member still does not."""
        reach = self._log.tips.reach
        return [(chain, reach(chain) + 1, seq) for chain, seq, _ in self._tips if seq > reach(chain)]

    async def _fetch_lacking(self) -> None:
        gaps = await self._log.query(EventStore.gaps) if self._log.missing else []
        await self._fetch(gaps + self._unknown())

    async def _fetch_branches(self) -> None:
        """Go through the whole chains whose tips are still unknown: a cloned process signs two batches for one number.

        A parent that does not come this way either is one that the source could not check, since it had pruned there.
        Refusing its children would split the copies.
        """
        if tips := [ref for ref in self._tips if ref not in self._log.tips]:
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
                places = [place for place in places[1:] if place > _place(piece[-1][0])]
            first = rows[-1][0] + b"\0"

    async def _locate(self, ranges: list[Range]) -> list[bytes]:
        return [_place(end) for some in _split(ranges) for end in await self._ask(["locate", some], bytes, 2)]

    async def _wanted(self, rows: list[Any]) -> list[bytes]:
        listed = [(_place(place), Ref.parse(ref)) for place, ref in (fields(row, bytes, list) for row in rows)]
        return await self._log.query(lambda store: [place for place, ref in listed if store.wants(ref)])

    async def _store(self, piece: list[Any], by_number: bool) -> bool:
        batches = []
        for row in piece:
            try:
                batches.append(Batch.open(self._log.frame.space_id, row[1:]))
            except FromLaterRelease as error:
                self._skipped = error
        # A signature proves only a key. Nothing is stored until that key is known to have the right to write.
        await self._check_authors(batch.header for batch in batches)
        return await self._log.update(lambda store: all(store.add(each, by_number=by_number) for each in batches))

    async def _holes(self) -> list[tuple[Ref, Header]]:
        """Return the end and the proof of the source's holes that come before its first batch that is lacking here."""
        holes = []
        blocked = min(await self._locate(self._unknown()), default=b"\xff")
        for some in _split(self._unknown()):
            for row in await self._ask(["holes", some, blocked], list, len(some)):
                last, record = fields(row, int, bytes)
                proof = Header.open(self._log.frame.space_id, record)
                end = proof.ref if last == proof.ref.seq else proof.previous
                if end is None or end.seq != last or not any(end.chain == chain and last >= n for chain, n, _ in some):
                    raise ValueError("the proof is not one for the pruned events")
                holes.append((end, proof))
        return holes

    async def _check_authors(self, headers: Iterable[Header]) -> None:
        keys = {header.key for header in headers}
        await self._source.learn_authors(keys)
        if any(self._log.frame.name_of(key) is None for key in keys):
            raise ValueError("the author of some events may not write to this space")

    async def _ask(self, request: list[Any], kind: type, limit: int) -> list[Any]:
        return _array(await self._source.request(request), kind, limit)


def _array(value: Any, kind: type, limit: int) -> list[Any]:
    if type(value) is not list or len(value) > limit or any(type(each) is not kind for each in value):
        raise ValueError(f"expected an array of at most {limit} items of the type {kind.__name__}")
    return value


def _ranges(value: Any) -> list[Range]:
    return [tuple(fields(each, bytes, int, int)) for each in _array(value, list, _MAX_RANGES)]


def _place(value: Any) -> bytes:
    if type(value) is not bytes or len(value) != PLACE.size:
        raise ValueError(f"expected a place of {PLACE.size} bytes")
    return value


def _order_of(ref: Ref) -> bytes:
    return ref.chain + ref.id


def _split(ranges: list[Range]) -> list[list[Range]]:
    return [ranges[start : start + _MAX_RANGES] for start in range(0, len(ranges), _MAX_RANGES)]
