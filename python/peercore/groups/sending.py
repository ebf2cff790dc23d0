"""The log of this member's outgoing messages to a group, and the receipts that report their delivery.

Encrypting and storing each message for each recipient would be expensive. Messages are instead numbered and collected
in batches, each encrypted and signed once. A recipient has only a cursor into the log, and a batch is freed when all
cursors have passed it. `Session` appends messages, and `Replica` advances the cursors.

Each run uses a new stream id, so a directory restored from a backup never reuses a number within a stream.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import itertools
import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter

from peercore import _core, cbor
from peercore.base import randomness
from peercore.base.options import check_seconds
from peercore.groups import records
from peercore.groups.streams import new_stream_id
from peercore.identity import Identity

PIECE_BYTES = 1 << 20
MAX_MESSAGE_BYTES = 256 << 20
BATCH_OVERHEAD = 1000
"""The bytes charged to each batch in addition to its messages, for its header and bookkeeping."""
_FIRST = attrgetter("first")
_LAST = attrgetter("last")


@dataclass(eq=False, slots=True)
class Batch:
    """Messages `first` to `last`, all of one epoch. `header` is empty while more can join."""

    first: int
    last: int
    key: bytes = field(repr=False)
    size: int = BATCH_OVERHEAD
    header: bytes = b""
    piece_count: int = 0
    stream: bytes = b""
    depth: int = 0  # this and `epoch` are from the header; `Copies` sets them, to find the recipients
    epoch: bytes = b""
    pieces: list[bytes] | None = field(default=None, repr=False)  # None: they are only on disk
    waiting: int = 0  # the number of recipients whose cursor has not passed it
    failed: dict[str, int] = field(default_factory=dict)  # recipient -> the first message that it does not get
    done: asyncio.Event | None = None  # created by `Receipt.wait`, and set when `waiting` reaches zero


def first_pieces(batches: Iterable[Batch], next_piece: int) -> list[tuple[Batch, int]]:
    """Choose about PIECE_BYTES of one stream for a request, as (batch, piece index). Resume at `next_piece`."""
    chosen: list[tuple[Batch, int]] = []
    room = PIECE_BYTES
    for batch in batches:
        room -= batch.size
        if not chosen:
            chosen.append((batch, next_piece if next_piece < batch.piece_count else 0))
        elif room >= 0 and batch.stream == chosen[0][0].stream:
            chosen.append((batch, 0))
        else:
            break
    return chosen


class SendLog:
    """The undelivered batches of one sender in one group.

    The message numbers ``released <= stored <= last`` divide the log. A batch passes through four states:

    1. Open: it has no header, and more messages can join. Only the newest batch can be open.
    2. Closed (``stored < batch.last``): it is encrypted and signed, and `discard` can still take it back.
    3. Stored (``released < batch.last <= stored``): it is on disk, and waits so that later ones can share its requests.
    4. Released (``batch.last <= released``): it goes to the recipients, and is freed when all cursors have passed it.

    `Saver` advances `stored` after each write. `Session.release` advances `released`, and also `stored` if there is no
    directory to write to.

    Nothing leaves before it is stored, so no recipient has a message whose `send` has failed.
    """

    def __init__(self, identity: Identity, group: bytes, last: int = 0, *, started_at: float) -> None:
        self.stream = new_stream_id(last, started_at)
        self.last = self.stored = self.released = last
        self.batches: list[Batch] = []
        self.cursors: dict[str, int] = {}  # recipient -> the last message that was delivered to it or has failed
        self.recipients: tuple[str, ...] = ()
        self.size = 0
        self.sent = 0
        self.delivered = self.failed = 0  # each message counts once per recipient
        self.on_wait: Callable[[], object] = lambda: None  # called when `Receipt.wait` starts to wait
        self.on_wait_failed: Callable[[], object] = lambda: None  # called if the wait ends while pending; may raise
        self._identity = identity
        self._group = group
        self._epoch = self._key = b""
        self._depth = 0
        self._open: list[bytes] = []  # the plaintext messages of the open batch
        self._admitted: dict[str, int] = {}  # recipient -> its first cursor in this run
        self._stream_ends: dict[bytes, int] = {}  # an earlier run's stream -> its last message number
        self._progress: tuple[object, bytes] = None, b""  # the last report and its signed record

    @property
    def pending(self) -> int:
        """The number of messages that are neither delivered nor failed, counted once per recipient."""
        totals = [0, *itertools.accumulate(batch.last - batch.first + 1 for batch in self.batches)]
        count = 0
        for cursor in self.cursors.values():
            if (at := bisect.bisect(self.batches, cursor, key=_LAST)) < len(self.batches):
                count += totals[-1] - totals[at] - max(cursor + 1 - self.batches[at].first, 0)
        return count

    def begin_epoch(self, epoch: bytes, depth: int, recipients: Iterable[str]) -> None:
        """Use a new key from now on. New recipients get only what is later, and former ones nothing more."""
        self.close_batch()
        self._epoch = epoch
        self._depth = depth
        self._key = randomness.token(32)
        self.recipients = tuple(recipients)
        for peer in self.cursors.keys() - self.recipients:
            self.drop(peer)
        for peer in self.recipients:
            if peer not in self.cursors:
                self.cursors[peer] = self._admitted[peer] = self.last
        assert len(self.cursors) == len(self.recipients), "a batch waits for as many cursors as there are recipients"

    def drop(self, peer: str) -> None:
        """Fail a recipient's pending messages, and remove its cursor."""
        self.advance(peer, self.last, failed=True)
        del self.cursors[peer]
        self._admitted.pop(peer, None)

    def restore(self, batches: list[Batch], cursors: dict[str, int]) -> None:
        """Load the batches and cursors that an earlier run stored."""
        self.batches = batches
        self.cursors = cursors
        self._admitted = dict(cursors)
        ordered = sorted(cursors.values())
        for batch in batches:
            batch.waiting = bisect.bisect_left(ordered, batch.last)
            self.size += batch.size
            self._stream_ends[batch.stream] = batch.last
        self._prune()

    def append(self, message: bytes) -> Receipt:
        """Add an encoded payload to the open batch."""
        if len(message) > PIECE_BYTES // 2:
            self.close_batch()
        self.last += 1
        self.sent += 1
        if not self._open:
            overhead = max(BATCH_OVERHEAD, len(self._epoch))  # a large group has long headers
            self.batches.append(
                Batch(self.last, self.last, self._key, overhead, stream=self.stream, waiting=len(self.recipients))
            )
            self.size += overhead
        self._open.append(message)
        batch = self.batches[-1]
        batch.last = self.last
        batch.size += len(message)
        self.size += len(message)
        if batch.size > PIECE_BYTES // 2:
            self.close_batch()
        return Receipt(self, batch)

    def close_batch(self) -> None:
        """Encrypt and sign the open batch, if any."""
        if not self._open:
            return
        batch = self.batches[-1]
        messages = self._open
        self._open = []
        assert len(messages) == batch.last - batch.first + 1, "the open batch is the newest"
        # These are the fields of `records.Header` from `group` to `key_digest`. The encryption authenticates them too.
        context = [self._group, self._epoch, self.stream, batch.first, batch.last, records.digest(batch.key)]
        data = _core.aead_encrypt(batch.key, cbor.encode([self._identity.peer_id, *context]), cbor.encode(messages))

        # These are the `Header` fields from `depth` to `newcomers`. They let the receiver of a copy detect a gap.
        oldest = self.batches[0].first
        previous_stream = b""
        previous_last = 0
        newcomers: list[str] = []  # the recipients for whom this batch is the first
        if len(self.batches) > 1:
            previous = self.batches[-2]
            previous_stream = previous.stream
            previous_last = previous.last
            newcomers = [peer for peer, cursor in self._admitted.items() if cursor >= previous.last]
        order: list[object] = [self._depth, oldest, previous_stream, previous_last, newcomers]

        batch.header = records.BATCH.sign(self._identity, *context, len(data), records.digest(data), *order)
        batch.pieces = [data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES)]
        batch.piece_count = len(batch.pieces)
        self._prune()

    def between(self, after: int, last: int) -> Iterator[Batch]:
        """Yield the batches with messages after one number and up to another. The log must not change meanwhile."""
        start = bisect.bisect(self.batches, after, key=_LAST)
        end = bisect.bisect(self.batches, last, key=_FIRST)
        return map(self.batches.__getitem__, range(start, end))

    def due(self, peer: str) -> Iterator[Batch]:
        """Yield the released batches that a peer is owed, in order."""
        return self.between(self.cursor_of(peer), self.released)

    def cursor_of(self, peer: str) -> int:
        """Return a peer's cursor; nothing is owed to one that has none."""
        return self.cursors.get(peer, self.last)

    def next_stream(self, peer: str) -> bytes:
        """Return the stream of the next message that a peer is owed."""
        batch = next(self.due(peer), None) if self._stream_ends else None
        return self.stream if batch is None else batch.stream

    def confirm(self, peer: str, stream: bytes, position: int) -> None:
        """Record that a recipient has handled a stream up to a number."""
        # Do not trust an acknowledgement beyond what the peer can have received.
        self.advance(peer, min(position, self._stream_ends.get(stream, self.released)))

    def progress(self) -> bytes:
        """Return a signed `Progress` report, or empty bytes if this run has sent nothing."""
        report = [self.released, [[peer, cursor] for peer, cursor in self.cursors.items() if cursor < self.released]]
        if self.sent and report != self._progress[0]:
            self._progress = report, records.PROGRESS.sign(self._identity, self._group, self.stream, *report)
        return self._progress[1]

    def advance(self, peer: str, number: int, *, failed: bool = False) -> None:
        """Record that a recipient has the messages up to `number`, or will never get them."""
        if number <= (cursor := self.cursor_of(peer)):
            return
        # Count batch by batch, because `discard` leaves gaps in the numbers.
        count = 0
        for batch in self.between(cursor, number):
            # Add the batch's messages after the old cursor.
            count += batch.last - (cursor if cursor >= batch.first else batch.first - 1)
            if failed:
                batch.failed[peer] = cursor + 1
            if batch.last > number:  # the cursor stops inside this batch, so the rest is still pending
                count -= batch.last - number
            else:
                batch.waiting -= 1
                assert batch.waiting >= 0, "each cursor passes a batch once"
                if not batch.waiting and batch.done is not None:
                    batch.done.set()
        if failed:
            self.failed += count
        else:
            self.delivered += count
        self.cursors[peer] = number
        self._prune()

    def discard(self) -> None:
        """Roll back the messages that are not stored, after a failed write.

        `Saver` calls this and makes their `send` calls fail, so the counters treat them as never sent.
        """
        self.close_batch()
        while self.batches and self.batches[-1].last > self.stored:
            batch = self.batches.pop()
            self.size -= batch.size
            # It was never released, but it may have been counted as failed for recipients that were dropped.
            self.failed -= len(batch.failed) * (batch.last - batch.first + 1)
        self.sent -= self.last - self.stored
        self.stored = self.last  # the numbers are not used again, because receipts and cursors may hold them

    def end_waits(self) -> None:
        """Wake all who wait for a receipt."""
        for batch in self.batches:
            if batch.done is not None:
                batch.done.set()
                batch.done = None

    def _prune(self) -> None:
        """Free the closed batches at the front of the log that no recipient needs."""
        ended = list(itertools.takewhile(lambda batch: batch.header and not batch.waiting, self.batches))
        del self.batches[: len(ended)]
        for batch in ended:
            self.size -= batch.size
            batch.pieces = None  # a receipt may keep the batch for long
        assert bool(self.size) == bool(self.batches), "the size is that of the batches"


class Receipt:
    """The delivery state of one message, which `Group.send` returns."""

    __slots__ = ("_batch", "_log", "_number", "_recipients")

    def __init__(self, log: SendLog, batch: Batch) -> None:
        self._log = log
        self._batch = batch
        self._number = log.last
        self._recipients = log.recipients

    @property
    def status(self) -> dict[str, str]:
        """A dict from each recipient's peer id to ``"delivered"``, ``"pending"`` or ``"failed"``.

        The recipients are the other members at the time of sending. ``"delivered"`` means that the recipient's handler
        has run. ``"failed"`` means that the recipient left or was removed first, refused the message, or stayed away
        until the backlog was full.
        """
        number = self._number
        batch = self._batch
        status = dict.fromkeys(self._recipients, "delivered")
        if batch.waiting:
            status |= {peer: "pending" for peer in status if self._log.cursor_of(peer) < number}
        return status | {peer: "failed" for peer, first in batch.failed.items() if first <= number}

    async def wait(self, timeout: float | None = None) -> dict[str, str]:
        """Return `status` when nothing is pending, or after `timeout` seconds, or when the protocol has stopped.

        A timeout raises no error, and delivery continues. Messages are sent in batches, and the wait lasts until this
        message's whole batch is delivered or has failed.

        Raises
        ------
        NotPermitted
            The message is pending, and this member was removed from its mesh. The message stays stored.
        """
        if timeout is not None:  # what is left until a deadline may be negative
            timeout = check_seconds("timeout", max(timeout, 0), allow_zero=True, allow_infinite=True)
        if (batch := self._batch).waiting:
            done = batch.done = batch.done or asyncio.Event()  # shared by all receipts of the batch
            self._log.on_wait()  # `Session` skips the batching delay, or sets `done` if nothing can be delivered
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(done.wait(), None if timeout == math.inf else timeout)
            if batch.waiting and "pending" in self.status.values():
                self._log.on_wait_failed()  # `Session` raises NotPermitted here if this member was removed
        return self.status

    def __repr__(self) -> str:
        return f"<Receipt for {len(self._recipients)} members, {self._batch.waiting} pending>"
