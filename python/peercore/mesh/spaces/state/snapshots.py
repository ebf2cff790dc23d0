"""Serves the queries of another replica's pull. pull.py is the other side.

A pull takes several requests, whose results must describe one state even under steady writes. The first request
therefore takes a snapshot, and the later ones name it by a token. `State.respond` passes the requests here.

- ``[WRITERS, first, end, digest]`` compares the writers in a range of positions.
- ``[EDGES, index, first, end, digest]`` compares a range of the edges of the writer with this index in the snapshot.
- ``[BATCHES, index, seq]`` fetches that writer's batches from the dot `seq` on.

A range excludes its `end`, and `digest` covers what the pulling replica has in it.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from itertools import pairwise
from typing import Any

from peercore import cbor
from peercore._core import DotStore, WriterSnapshot, digest_of_numbers
from peercore.base import randomness
from peercore.signed import fields

WRITERS, EDGES, BATCHES = range(3)
"""The kinds of query."""
SAME = False
"""The result for a range that is equal on both sides."""
SPLIT = True
"""The result for a range that differs and is too full to list."""
MAX_LISTED_WRITERS = 16
MAX_LISTED_EDGES = 64
MAX_QUERIES = 256
TOKEN_BYTES = 8
ALL_WRITERS = 1 << 56
"""The end of the range of writers. A writer's position is the number in the first 7 bytes of its id."""

_FIELD_COUNTS = {WRITERS: 4, EDGES: 5, BATCHES: 3}
_RESPONSE_BYTES = 256 << 10
_SIGNATURE_COST_BYTES = 1024  # a batch counts as at least this large, which limits the signatures to verify at once
_MAX_SNAPSHOTS = 64
_IDLE_S = 60.0  # a snapshot that is unused for this long is dropped


class Snapshot:
    """A copy's state at one moment. It shares the batches with the store."""

    def __init__(self, store: DotStore) -> None:
        self.writers = store.snapshot()  # sorted by id
        self._edges: dict[int, list[int]] = {}  # a cache, by the writer's index

    def writers_in(self, first: int, end: int) -> tuple[int, list[WriterSnapshot]]:
        """Return the index of the first writer in a range of positions, and all of them."""
        start = bisect_left(self.writers, first, key=_position_of)
        stop = bisect_left(self.writers, end, key=_position_of)
        return start, self.writers[start:stop]

    def results_of(self, queries: list[list[Any]]) -> list[Any]:
        """Return the results of as many queries as fit in a response, and at least of one."""
        results = []
        bytes_left = _RESPONSE_BYTES
        for query in queries[:MAX_QUERIES]:
            result = self._result_of(query, bytes_left)
            results.append(result)
            bytes_left -= sum(map(_cost_of, result)) if query[0] == BATCHES else len(cbor.encode(result))
            if bytes_left <= 0:
                break
        return results

    def _result_of(self, query: list[Any], bytes_left: int) -> Any:
        if (count := _FIELD_COUNTS.get(fields(query, int)[0])) is None:
            return None  # a kind of query from a later release
        match fields(query, *[int] * count):
            case [kind, first, end, digest] if kind == WRITERS:
                return self._compare_writers(first, end, digest)
            case [kind, index, first, end, digest] if kind == EDGES and index < len(self.writers):
                return self._compare_edges(index, first, end, digest)
            case [kind, index, seq] if kind == BATCHES and index < len(self.writers):
                return self._records(index, seq, bytes_left)
        raise ValueError("expected a query for writers, edges or batches")

    def _compare_writers(self, first: int, end: int, digest: int) -> Any:
        start, writers = self.writers_in(first, end)
        if digest_of_writers(writers) == digest:
            return SAME
        if len(writers) > MAX_LISTED_WRITERS and end - first > 1:
            return SPLIT
        return [[index, each.writer, each.seen, each.digest] for index, each in enumerate(writers, start)]

    def _compare_edges(self, index: int, first: int, end: int, digest: int) -> Any:
        """Return `SAME`, `SPLIT`, or the edges in the range, each as its distance from the previous one."""
        if index not in self._edges:
            self._edges[index] = self.writers[index].edges()
        edges = edges_in(self._edges[index], first, end)
        if digest_of_numbers(edges) == digest:
            return SAME
        if len(edges) > MAX_LISTED_EDGES:
            return SPLIT
        return [edge - previous for previous, edge in pairwise([first, *edges])]

    def _records(self, index: int, seq: int, bytes_left: int) -> list[bytes]:
        """Return a writer's encoded batches from the dot `seq` on, until they fill the response."""
        records = []
        while bytes_left > 0 and (batch := self.writers[index].batch_after(seq)):
            records.append(batch.record)
            seq = batch.end
            bytes_left -= _cost_of(records[-1])
        return records


class Snapshots:
    """The snapshots from which others pull, by a random token."""

    def __init__(self, store: DotStore) -> None:
        self._store = store
        self._open: dict[bytes, tuple[Snapshot, asyncio.TimerHandle]] = {}  # the least recently used comes first

    def respond(self, request: Any) -> Any:
        """Return ``[token, results]``, or None if the snapshot is gone.

        An empty token takes a new snapshot, and a request without queries releases one.
        """
        token, queries = fields(request, bytes, [list])
        # Removing and reinserting a snapshot restarts its timer, and makes it the most recently used.
        snapshot = self._remove(token) if token else Snapshot(self._store)
        if snapshot is None or not queries:
            return None
        token = token or randomness.token(TOKEN_BYTES)
        results = snapshot.results_of(queries)
        expiry = asyncio.get_running_loop().call_later(_IDLE_S, self._remove, token)
        self._open[token] = snapshot, expiry
        if len(self._open) > _MAX_SNAPSHOTS:
            self._remove(next(iter(self._open)))
        return [token, results]

    def close(self) -> None:
        """Drop all snapshots."""
        for token in list(self._open):
            self._remove(token)

    def _remove(self, token: bytes) -> Snapshot | None:
        if token not in self._open:
            return None
        snapshot, expiry = self._open.pop(token)
        expiry.cancel()
        return snapshot


def digest_of_writers(writers: list[WriterSnapshot]) -> int:
    """Return a hash of what is known of some writers."""
    return digest_of_numbers([each.fingerprint for each in writers])


def edges_in(edges: list[int], first: int, end: int) -> list[int]:
    """Return the edges in a range."""
    return edges[bisect_left(edges, first) : bisect_left(edges, end)]


def _position_of(snapshot: WriterSnapshot) -> int:
    return int.from_bytes(snapshot.writer[:7], "big")


def _cost_of(record: bytes) -> int:
    return max(len(record), _SIGNATURE_COST_BYTES)
