"""Writes new events to the log: this member's through `Appender`, and pushed ones through `Receiver`.

Events can arrive much faster than the disk commits. `Appender` therefore groups concurrent appends into one batch.
`Receiver` decides from memory whether pushed news can be accepted, so that it is forwarded without waiting for the
commit. `Events` owns one of each.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress

from peercore import cbor
from peercore.base import randomness
from peercore.mesh.spaces.event_batch import MAX_EVENTS_PER_BATCH, PIECE_BYTES, Batch, Ref, Writer
from peercore.mesh.spaces.event_log import EventLog
from peercore.mesh.spaces.event_reader import Event, events_of
from peercore.mesh.spaces.part import Behind
from peercore.node.errors import NodeClosed

_MAX_UNSTORED_BYTES = 8 << 20  # the limit of accepted news that waits for its commit
_MAX_EARLY_BYTES = 1 << 20  # the limit of news that is buffered because it cannot be accepted yet


class Appender:
    """Writes one batch at a time. The appends that wait meanwhile share the next signature and commit."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._frame = log.frame
        self._writer = Writer(log.frame.space_id, log.frame.identity, randomness.token(8))
        # An append stays here until its write has ended, so `_run` is running whenever this is not empty.
        self._waiting: deque[tuple[bytes, asyncio.Future[Event]]] = deque()
        self._waiting_bytes = 0

    def append(self, item: bytes) -> asyncio.Future[Event]:
        """Return a future of the stored event. Cancelling it does not stop the write."""
        self._frame.check_write(self._waiting_bytes + len(item))
        if not self._waiting:
            self._frame.spawn(self._run())
        stored: asyncio.Future[Event] = asyncio.get_running_loop().create_future()
        self._waiting.append((item, stored))
        self._waiting_bytes += len(item)
        return stored

    async def flush(self) -> None:
        """Return when the earlier appends have ended, each of which reports its own error."""
        last = self._waiting[-1] if self._waiting else None
        while last in self._waiting:
            await self._log.query(lambda _: None)  # an empty transaction waits for those before it

    def close(self) -> None:
        """Fail the appends that still wait."""
        self._settle([NodeClosed("the mesh has stopped")] * len(self._waiting))

    async def _run(self) -> None:
        while self._waiting:
            await self._write(self._next_items())

    def _next_items(self) -> list[bytes]:
        """Return the encoded events of the next batch."""
        items = []
        size = 0
        for item, _ in self._waiting:
            items.append(item)
            size += len(item)
            if size >= PIECE_BYTES or len(items) == MAX_EVENTS_PER_BATCH:
                break
        return items

    async def _write(self, items: list[bytes]) -> None:
        try:
            header, body = await self._log.update(lambda store: store.append(self._writer, items))
        except Exception as error:
            self._settle([error] * len(items))
        else:
            assert self._log.tips.last_seq(header.ref.chain) >= header.ref.seq, "an event is stored before it is sent"
            self._frame.publish(cbor.encode([header.record, body]))
            self._frame.count("events_appended", len(items))
            self._settle([*events_of(self._frame, header, body)])

    def _settle(self, outcomes: list[Event | Exception]) -> None:
        """Complete the oldest appends, one for each outcome. `close` may have completed them already."""
        for outcome in outcomes[: len(self._waiting)]:
            item, stored = self._waiting.popleft()
            self._waiting_bytes -= len(item)
            if stored.cancelled():
                continue
            if isinstance(outcome, Event):
                stored.set_result(outcome)
            else:
                stored.set_exception(outcome)


class Receiver:
    """Accepts pushed batches whose predecessors are stored, or about to be.

    It compares only event numbers. The store also checks the batch ids, and a pull follows if it rejects a batch.
    """

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._frame = log.frame
        self._unstored: dict[bytes, int] = {}  # by chain, the highest number on its way to the disk
        self._forwarded: dict[bytes, int] = {}  # by chain, the highest number that has been forwarded
        self._unstored_bytes = self._early_bytes = 0
        self._early: deque[Batch] = deque()  # rejected news, for `retry`

    def take(self, news: bytes) -> bool:
        """Accept a pushed batch, and return whether to forward it. Raises Behind if a pull is needed first."""
        batch = Batch.open(self._frame.space_id, cbor.decode(news))
        ref = batch.header.ref
        if not self._has(ref) and not self._accept_or_buffer(batch):
            raise Behind
        if is_first := ref.seq > self._forwarded.get(ref.chain, 0):
            self._forwarded[ref.chain] = ref.seq
        return is_first

    def retry(self) -> None:
        """Try the buffered news again after a pull. Otherwise a member would never catch up with steady appends."""
        early = self._early
        self._early = deque()
        self._early_bytes = 0
        for batch in early:
            if not self._has(batch.header.ref):
                self._accept_or_buffer(batch)

    def _has(self, ref: Ref) -> bool:
        return ref.seq <= max(self._log.tips.last_seq(ref.chain), self._unstored.get(ref.chain, 0))

    def _accept_or_buffer(self, batch: Batch) -> bool:
        """Start storing a batch and return True, or else buffer it. A full buffer drops its oldest batches."""
        header = batch.header
        has_room = self._unstored_bytes < _MAX_UNSTORED_BYTES
        if has_room and all(map(self._has, header.needs)) and self._frame.name_of(header.key) is not None:
            assert header.ref.seq > self._unstored.get(header.ref.chain, 0), "news goes to the disk once, in order"
            self._unstored[header.ref.chain] = header.ref.seq
            self._unstored_bytes += batch.size
            self._frame.spawn(self._store(batch))
            return True

        self._early.append(batch)
        self._early_bytes += batch.size
        while self._early_bytes > _MAX_EARLY_BYTES:
            self._early_bytes -= self._early.popleft().size
        return False

    async def _store(self, batch: Batch) -> None:
        is_stored = False
        ref = batch.header.ref
        with suppress(OSError):  # the pull reports it
            is_stored = await self._log.update(lambda store: store.add(batch))
        self._unstored_bytes -= batch.size
        if self._unstored.get(ref.chain) == ref.seq:
            del self._unstored[ref.chain]
        if not is_stored:
            self._frame.fall_behind()
