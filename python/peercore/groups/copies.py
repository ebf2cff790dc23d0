"""Copies of other members' batches, kept for the members that have yet to get them."""

from __future__ import annotations

import bisect
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

from peercore.groups import records
from peercore.groups.records import Header
from peercore.groups.sending import Batch

_LAST = attrgetter("last")


@dataclass(eq=False, slots=True)
class Stream:
    """The copies of what one author has sent in one run."""

    id: bytes  # in the store
    author: str
    newest: bytes = b""  # the last header
    batches: list[Batch] = field(default_factory=list)
    cursors: dict[str, int] = field(default_factory=dict)  # a member that is left out may lack everything
    quiet_ticks: int = 0  # since the author's last word about it

    def confirm(self, peer: str, number: int) -> None:
        """Record that a member needs nothing up to this number."""
        self.cursors[peer] = max(self.cursors.get(peer, 0), number)


class Copies:
    """The copies of one group."""

    def __init__(self) -> None:
        self.streams: dict[tuple[str, bytes], Stream] = {}  # oldest first
        self.members: dict[str, int] = {}  # each other member -> the depth at which it was admitted
        self.size = 0
        self.size_in_memory = 0

    def add(self, header: Header, batch: Batch) -> None:
        """Keep a batch, if there is a third member."""
        if len(self.members) <= (header.author in self.members):
            return
        if (stream := self.streams.get((header.author, header.stream))) is None:
            name = records.digest(header.group + header.author.encode() + header.stream)
            stream = self.streams[header.author, header.stream] = Stream(name, header.author)
        if not stream.batches or stream.batches[-1].last < batch.first:
            stream.batches.append(batch)
            stream.newest, stream.quiet_ticks = batch.header, 0
            self.size += batch.size
            self.size_in_memory += 0 if batch.pieces is None else batch.size
            self._drop(stream, bisect.bisect_left(stream.batches, header.oldest, key=_LAST))

    def on_progress(self, author: str, name: bytes, last: int, behind: list[Any]) -> None:
        """Take an author's word for who has a stream up to `last`."""
        if (stream := self.streams.get((author, name))) is not None:
            cursors, stream.quiet_ticks = dict(behind), 0
            for peer in self.members:
                stream.confirm(peer, cursors.get(peer, last))

    def on_stored(self, batch: Batch) -> None:
        """Free the memory of a batch that is on disk."""
        if batch.pieces is not None:
            batch.pieces = None
            self.size_in_memory -= batch.size

    def due(self, stream: Stream, peer: str) -> Iterator[Batch]:
        """Yield the batches that a peer may lack, in order. It gets none from before its admission."""
        if peer != stream.author and (since := self.members.get(peer)) is not None:
            admitted = bisect.bisect_left(stream.batches, since, key=attrgetter("depth"))
            start = max(admitted, bisect.bisect(stream.batches, stream.cursors.get(peer, 0), key=_LAST))
            yield from map(stream.batches.__getitem__, range(start, len(stream.batches)))

    def prune(self, is_accepted: Callable[[str, Batch], bool]) -> None:
        """Drop what every member has, and the streams whose next batch nobody would accept."""
        for stream in list(self.streams.values()):
            needed = [batch for peer in self.members if (batch := next(self.due(stream, peer), None))]
            self._drop(stream, stream.batches.index(min(needed, key=_LAST)) if needed else len(stream.batches))
            while stream.batches and not is_accepted(stream.author, stream.batches[0]):
                self._drop(stream, 1)

    def drop_oldest(self) -> None:
        """Make room: drop an eighth of the oldest stream."""
        stream = next(iter(self.streams.values()))
        self._drop(stream, len(stream.batches) // 8 + 1)

    def _drop(self, stream: Stream, count: int) -> None:
        dropped, stream.batches[:count] = stream.batches[:count], []
        for batch in dropped:
            self.size -= batch.size
            self.on_stored(batch)
        if dropped and not stream.batches:
            del self.streams[stream.author, dropped[0].stream]
