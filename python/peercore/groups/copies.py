"""Keeps copies of other members' batches, so that a message arrives even while its author is offline.

`Inbox` adds each batch that it receives, and `Session` offers the copies to members that may lack them. A copy is
dropped once every member has it, as shown by the author's progress reports and the responses to offers. This module
only does the bookkeeping; `Saver` writes and deletes the data on disk.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

from peercore.groups import records
from peercore.groups.records import Header, Progress
from peercore.groups.sending import Batch

_LAST = attrgetter("last")
_REFUSED_S = 60.0  # enough for a member to get the list, and the earlier messages from whoever has them


class _Refusals(NamedTuple):
    """One member's consecutive refusals of the copies after `cursor` and up to `through`."""

    cursor: int
    through: int
    since: float  # the time of the first refusal
    latest: float  # the time of the last refusal


@dataclass(eq=False, slots=True)
class Stream:
    """The copies of what one author has sent in one run."""

    id: bytes  # the key of its batches in the store
    author: str
    newest: bytes = b""  # the last header
    progress: bytes = b""  # the author's last signed `Progress` report
    batches: list[Batch] = field(default_factory=list)
    cursors: dict[str, int] = field(default_factory=dict)  # a member that is left out may lack everything
    quiet_ticks: int = 0  # ticks since the last batch or progress report
    refused: dict[str, _Refusals] = field(default_factory=dict)

    def confirm(self, peer: str, number: int) -> None:
        """Record that a member needs nothing up to this number."""
        self.cursors[peer] = max(self.cursors.get(peer, 0), number)

    def on_refused(self, peer: str, now: float, *, is_author_present: bool) -> None:
        """Give up on a member that keeps refusing copies, although their author could bring it whatever it is owed.

        A member that has forgotten its position, as after a restore, sees a gap before them that nobody will fill.
        """
        cursor = self.cursors.get(peer, 0)
        run = self.refused.pop(peer, None)
        if not (is_author_present and self.batches):
            return
        if run is None or run.cursor != cursor or now - run.latest > _REFUSED_S / 2:
            run = _Refusals(cursor, self.batches[-1].last, now, now)
        if now - run.since > _REFUSED_S:
            self.confirm(peer, run.through)
        else:
            self.refused[peer] = run._replace(latest=now)


class Copies:
    """The copies of one group."""

    def __init__(self) -> None:
        self.dropped: list[tuple[bytes, int]] = []  # stream and last number of the batches to delete from the disk
        self.streams: dict[tuple[str, bytes], Stream] = {}  # oldest first
        self.members: dict[str, int] = {}  # each other member -> the depth at which it was admitted
        self.size = 0  # bytes of all copies
        self.size_in_memory = 0  # bytes that are not written to disk yet

    def add(self, header: Header, batch: Batch) -> bool:
        """Keep a batch that is new, if there is a third member. Returns whether it is kept."""
        # Nobody needs a copy if the author is the only other member. The boolean counts as 0 or 1.
        if len(self.members) <= (header.author in self.members):
            return False
        if (stream := self.streams.get((header.author, header.stream))) is None:
            name = records.digest(header.group + header.author.encode() + header.stream)
            stream = self.streams[header.author, header.stream] = Stream(name, header.author)
        if stream.batches and batch.first <= stream.batches[-1].last:
            return False
        batch.depth = header.depth or 0
        batch.epoch = header.epoch
        if stream.batches and stream.batches[-1].epoch == batch.epoch:
            batch.epoch = stream.batches[-1].epoch  # share the bytes, which grow with the group
        stream.batches.append(batch)
        stream.newest = batch.header
        stream.quiet_ticks = 0
        self.size += batch.size
        self.size_in_memory += 0 if batch.pieces is None else batch.size

        # The author owes nobody a message before `header.oldest`.
        self._drop(stream, slice(bisect.bisect_left(stream.batches, header.oldest, key=_LAST)))
        return True

    def on_progress(self, report: Progress, record: bytes) -> None:
        """Advance the members' cursors according to the author's progress report."""
        if (stream := self.streams.get((report.author, report.stream))) is not None:
            stream.progress = record
            stream.quiet_ticks = 0
            for peer in self.members:
                stream.confirm(peer, report.cursor_of(peer))

    def free(self, name: bytes, batch: Batch) -> None:
        """Release a batch of the stream `name`. This is called when it is written, and when it is dropped.

        The first call frees its memory. The second, in either order, schedules its deletion from disk.
        """
        if batch.pieces is None:
            self.dropped.append((name, batch.last))
        else:
            batch.pieces = None
            self.size_in_memory -= batch.size

    def due(self, stream: Stream, peer: str) -> Iterator[Batch]:
        """Yield the batches that a peer may lack, in order. It gets none from before its admission."""
        if peer != stream.author and (since := self.members.get(peer)) is not None:
            admitted = bisect.bisect_left(stream.batches, since, key=attrgetter("depth"))
            start = max(admitted, bisect.bisect(stream.batches, stream.cursors.get(peer, 0), key=_LAST))
            candidates = map(stream.batches.__getitem__, range(start, len(stream.batches)))

            # The depth is not enough: an admin with an outdated list can admit a member later, at a lower depth.
            for epoch, batches in itertools.groupby(candidates, attrgetter("epoch")):
                if not records.epoch_excludes(epoch, peer):
                    yield from batches

    def prune(self, is_accepted: Callable[[str, Batch], bool]) -> None:
        """Drop what every member has, and the streams whose next batch nobody would accept."""
        for stream in list(self.streams.values()):
            needed = [batch for peer in self.members if (batch := next(self.due(stream, peer), None))]
            self._drop(stream, slice(stream.batches.index(min(needed, key=_LAST)) if needed else None))
            while stream.batches and not is_accepted(stream.author, stream.batches[0]):
                self._drop(stream, slice(1))

    def drop_newest(self) -> None:
        """Make room: drop an eighth of the last stream. A member takes no copy after a gap, so the oldest stay."""
        stream = next(reversed(self.streams.values()))
        self._drop(stream, slice(len(stream.batches) * 7 // 8, None))

    def _drop(self, stream: Stream, part: slice) -> None:
        dropped = stream.batches[part]
        stream.batches[part] = []
        for batch in dropped:
            self.size -= batch.size
            self.free(stream.id, batch)
        assert 0 <= self.size_in_memory <= self.size, "each batch is counted once, and freed once"
        if dropped and not stream.batches:
            del self.streams[stream.author, dropped[0].stream]
