"""Fetches the difference between this replica's state and a source's. snapshots.py is the source's side.

The traffic should depend on the size of the difference, and not on that of the state. A pull therefore sends the digest
of a range. The source responds with `SAME`, with the range's content, or with `SPLIT` to be asked about smaller ranges.
The first phase finds the writers that differ in this way. The second finds their edges, which reveal deletions, and
fetches their new batches. `State.pull` merges the result. All responses are untrusted.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, pairwise
from typing import Any

from peercore._core import DotStore, StateBatch, digest_of_numbers
from peercore.mesh.spaces.part import Source
from peercore.mesh.spaces.state import snapshots
from peercore.mesh.spaces.state.encoding import NONCE_BYTES, WRITER_BYTES, check_batch, read_batch
from peercore.mesh.spaces.state.snapshots import SAME, SPLIT, Snapshot, digest_of_writers, edges_in
from peercore.signed import fields

Delta = tuple[bytes, int, list[int], list[StateBatch]]
"""A writer, how many of its dots the source has seen, the edges of the live ones, and the batches that are new."""

_FAN_OUT = 4  # the number of subranges after a `SPLIT`
# These limit the work and the memory that a malicious source can cause.
_MAX_SPLITS = 1 << 20
_MAX_WRITERS = 1 << 22


@dataclass(slots=True)
class _Writer:
    """What has been fetched about a writer that differs. The `own_` fields are local, and the rest the source's."""

    index: int  # identifies the writer in the source's snapshot
    id: bytes
    seen: int
    digest: int  # the digest that `edges` must have when it is complete
    own_seen: int
    own_edges: list[int] = field(default_factory=list)
    edges: list[int] = field(default_factory=list)
    batches: list[StateBatch] = field(default_factory=list)
    new_writes: int = 0  # the number of writes in `batches`

    def checked_delta(self) -> Delta:
        """Return the delta. Raises ValueError if it is incomplete, since a missing write would count as deleted."""
        edges = sorted(self.edges)
        # Count the live dots that this replica has not seen. Edges alternate between the starts and ends of ranges.
        new_edges = [max(edge, self.own_seen) for edge in edges]
        new_dots = sum(new_edges[1::2]) - sum(new_edges[::2])
        if len(edges) % 2 or digest_of_numbers(edges) != self.digest or new_dots != self.new_writes:
            raise ValueError("a writer's batches and live dots do not match their digest")
        return self.id, self.seen, edges, self.batches


class Pull:
    """One pull. It never changes the store, since half a delta could delete a value without bringing its successor."""

    def __init__(self, space_id: bytes, store: DotStore, source: Source) -> None:
        self._space_id = space_id
        self._source = source
        self._own = Snapshot(store)
        self._token = b""  # identifies the source's snapshot; an empty token asks for a new one
        self._queries: list[tuple[list[int], Callable[[Any], None]]] = []  # a stack of queries, each with its callback
        self._writers: dict[bytes, _Writer] = {}
        self._dots_ahead = 0  # how many more dots this copy has seen than the source
        self._splits = 0

    async def fetch(self) -> list[Delta]:
        """Return what `DotStore.merge` needs to join the source's state. Raises ValueError and ConnectionError."""
        self._compare_writers(0, snapshots.ALL_WRITERS)
        await self._run_queries()
        writers = self._writers.values()
        if self._dots_ahead > 0 and all(writer.seen <= writer.own_seen for writer in writers):
            return []  # the source only lags behind

        await self._source.learn_authors({writer.id[NONCE_BYTES:] for writer in writers})
        for own in self._own.writers:
            if own.writer in self._writers:
                self._writers[own.writer].own_edges = own.edges()
        for writer in writers:
            self._fetch_batches(writer, writer.own_seen)
            self._compare_edges(writer, 0, writer.seen + 1)
        await self._run_queries()
        return [writer.checked_delta() for writer in writers]

    async def release(self) -> None:
        """Let the source drop its snapshot."""
        with suppress(ConnectionError):
            await self._source.request([self._token, []])

    async def _run_queries(self) -> None:
        """Send queries until none is left. A response may cover only the first ones, and callbacks may add more."""
        # The newest queries go first. This makes the search depth-first, which keeps the stack small.
        while asked := self._queries[-snapshots.MAX_QUERIES :][::-1]:
            response = await self._source.request([self._token, [query for query, _ in asked]])
            if response is None:
                raise ConnectionError("the source has dropped the snapshot of this pull")
            self._token, results = fields(response, bytes, list)
            if not 0 < len(results) <= len(asked) or len(self._token) != snapshots.TOKEN_BYTES:
                raise ValueError(f"expected a token and 1 to {len(asked)} results")
            del self._queries[-len(results) :]
            for (_, on_result), result in zip(asked, results, strict=False):
                on_result(result)

    def _split(self, first: int, end: int, compare: Callable[[int, int], None]) -> None:
        """Queue a comparison for each subrange. As everywhere here, a range excludes its `end`."""
        self._splits += 1
        if end - first < _FAN_OUT or self._splits > _MAX_SPLITS:
            raise ValueError("the source splits ranges without end")
        bounds = (first + (end - first) * step // _FAN_OUT for step in range(_FAN_OUT + 1))
        for sub_first, sub_end in pairwise(bounds):
            compare(sub_first, sub_end)

    def _compare_writers(self, first: int, end: int) -> None:
        _, own_writers = self._own.writers_in(first, end)
        digest = digest_of_writers(own_writers)
        self._queries.append(([snapshots.WRITERS, first, end, digest], partial(self._on_writers, first, end)))

    def _on_writers(self, first: int, end: int, result: Any) -> None:
        """Record which of the source's writers in a range differ from this replica's."""
        if result is SPLIT:
            self._split(first, end, self._compare_writers)
        elif result is not SAME:
            _, own_writers = self._own.writers_in(first, end)
            own = {each.writer: (each.seen, each.digest) for each in own_writers}
            self._dots_ahead += sum(seen for seen, _ in own.values())
            for listed in fields([result], list)[0]:
                index, writer, seen, digest = fields(listed, int, bytes, int, int)
                if len(writer) != WRITER_BYTES or len(self._writers) == _MAX_WRITERS:
                    raise ValueError(f"expected at most {_MAX_WRITERS} writers, with ids of {WRITER_BYTES} bytes")
                self._dots_ahead -= seen
                own_seen, own_digest = own.get(writer, (0, 0))
                if own_seen != seen or own_digest != digest:
                    self._writers[writer] = _Writer(index, writer, seen, digest, own_seen)

    def _compare_edges(self, writer: _Writer, first: int, end: int) -> None:
        query = [snapshots.EDGES, writer.index, first, end, digest_of_numbers(edges_in(writer.own_edges, first, end))]
        self._queries.append((query, partial(self._on_edges, writer, first, end)))

    def _on_edges(self, writer: _Writer, first: int, end: int, result: Any) -> None:
        """Record the source's edges in a range. Each is sent as its distance from the previous one."""
        if result is SPLIT:
            self._split(first, end, partial(self._compare_edges, writer))
        elif result is SAME:
            writer.edges += edges_in(writer.own_edges, first, end)
        else:
            (steps,) = fields([result], [int])
            if len(steps) > snapshots.MAX_LISTED_EDGES or min(steps, default=0) < 0 or first + sum(steps) >= end:
                raise ValueError("the edges of live dots are too many, or outside their range")
            writer.edges += [first + offset for offset in accumulate(steps)]

    def _fetch_batches(self, writer: _Writer, seq: int) -> None:
        if seq < writer.seen:
            self._queries.append(([snapshots.BATCHES, writer.index, seq], partial(self._on_batches, writer, seq)))

    def _on_batches(self, writer: _Writer, seq: int, result: Any) -> None:
        """Verify a writer's batches from the dot `seq` on, and ask for the rest."""
        (records,) = fields([result], [bytes])
        if not records:
            raise ValueError("the source claims dots that their writer has not signed")
        for record in records:
            batch = read_batch(writer.id, record)
            if batch.first < seq or batch.end > writer.seen:
                raise ValueError("a writer's batches overlap, or are out of order")
            writer.new_writes += check_batch(batch, self._space_id)
            writer.batches.append(batch)
            seq = batch.end
        self._fetch_batches(writer, seq)
