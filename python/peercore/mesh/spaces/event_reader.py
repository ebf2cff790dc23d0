"""The application's view of the log: `Event`, and the `EventReader` that iterates over events.

A log can be larger than memory, and may be pruned while it is read. A reader therefore loads one piece at a time, and
remembers only its place. A *consumer* is a named reader whose place is stored, and which is told once if it has lost
events. Its row in ``event_consumers`` has these columns:

- ``filter`` is its latest `Filter`, so that pruning knows which events it wanted.
- ``acked`` is the place of the last acknowledged event. An empty place sorts before all events.
- ``missed`` is the place of the last wanted event that was pruned unacknowledged. Reporting the loss clears it.
- ``gap`` is the serial number of the last gap that it knows of.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base.options import check_text
from peercore.mesh.errors import EventsPruned
from peercore.mesh.spaces.event_batch import Header, event_id
from peercore.mesh.spaces.event_log import EventLog
from peercore.mesh.spaces.event_store import PLACE, EventStore, Stored
from peercore.mesh.spaces.event_tail import Cursor, RecentBatch
from peercore.mesh.spaces.part import Frame

TABLES = ("event_consumers (space, name, filter, acked, missed, gap, PRIMARY KEY (space, name)) WITHOUT ROWID",)

# `EventStore.run` supplies the space as the first parameter.
_CONSUMER = "WHERE space = ?1 AND name = ?2"
_LAST_GAP = "(SELECT ifnull(max(gap), 0) FROM event_holes WHERE space = ?1)"


class Event:
    """A copy of a signed entry in a space's log. Two are equal if their ids are.

    Attributes
    ----------
    author
        The proven name of the member that has appended it.
    seq
        Its number among the author's events, from 1.
    kind, payload, to
        As given to `append`. `to` is a list of names, and empty if the event is addressed to nobody.
    """

    __slots__ = ("_batch_place", "_header", "_reader", "author", "kind", "payload", "seq", "to")

    kind: str
    payload: Any
    to: list[str]

    def __init__(self, header: Header, batch_place: bytes, author: str, seq: int, item: bytes) -> None:
        self._header = header
        self._batch_place = batch_place
        self.author = author
        self.seq = seq
        self._reader: EventReader | None = None
        self.kind, self.to, self.payload = cbor.decode(item)[:3]

    @property
    def id(self) -> str:
        """A hash in 64 hex digits, which is the same on all members."""
        return event_id(self._header.ref.id, self.seq)

    @property
    def parents(self) -> list[str]:
        """The ids of the latest events that the author had seen."""
        if self.seq > self._header.first:
            return [event_id(self._header.ref.id, self.seq - 1)]
        return [event_id(ref.id, ref.seq) for ref in self._header.parents]

    async def ack(self) -> None:
        """Record that the consumer is done with this event and all events before it.

        The call does nothing if the event was read without ``consumer=``.
        """
        if self._reader is not None:
            await self._reader._ack(place_of(self))

    def __eq__(self, other: object) -> bool:
        return self.id == other.id if isinstance(other, Event) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.id)

    def __repr__(self) -> str:
        return f"<Event {self.id[:8]} author={self.author!r} seq={self.seq} kind={self.kind!r}>"


def place_of(event: Event) -> bytes:
    """Return the place of an event that was read from the log. A batch's own place is that of its last event."""
    anchor, depth, position = PLACE.unpack(event._batch_place)
    return PLACE.pack(anchor, depth, position - event._header.ref.seq + event.seq)


def events_of(frame: Frame, header: Header, body: bytes, place: bytes = b"") -> list[Event]:
    """Return the events of a batch."""
    author = frame.name_of(header.key) or ""
    return [Event(header, place, author, seq, item) for seq, item in enumerate(cbor.decode(body), header.first)]


def events_after(frame: Frame, piece: list[Stored], after: bytes) -> list[Event]:
    """Return the events of a piece that follow a place, which may lie within its first batch."""
    events: list[Event] = []
    for place, record, body in piece:
        events += events_of(frame, Header.read(record), body, place)
    start = next((index for index, each in enumerate(events) if place_of(each) > after), len(events))
    return events[start:]


class Filter(NamedTuple):
    """Selects a reader's events. A field that is None matches every event."""

    kind: str | None = None
    author: str | None = None
    to: str | None = None

    def apply(self, events: Iterable[Event]) -> list[Event]:
        """Return the events that match."""
        kind, author, to = self
        return [
            each
            for each in events
            if kind in (None, each.kind) and author in (None, each.author) and (to is None or to in each.to)
        ]


class EventReader:
    """The async iterator that `Space.events`, `Space.inbox` and `Space.outbox` return.

    It holds only a part of the log in memory. You can go on using it after a cancelled wait or an error, and you need
    not close it. A removed member gets the stored events, and then `NotPermitted` in place of a wait for more.
    """

    def __init__(self, log: EventLog, consumer: str | None, wanted: Filter) -> None:
        log.frame.check_open()
        given = {"consumer": consumer, **wanted._asdict()}
        check_text(**{name: value for name, value in given.items() if value is not None})
        self._log = log
        self._consumer = consumer
        self._filter = wanted
        self._tail = log.follow()
        self._cursor = Cursor(wanted.kind, b"")
        self._must_register = consumer is not None
        self._ready: deque[Event] = deque()
        self._refilling = asyncio.Lock()
        self._is_closed = False
        # The last loss that was reported. On a full disk the row cannot be updated, and would report it for ever.
        self._reported_loss: tuple[bytes, int] | None = None

    def __aiter__(self) -> EventReader:
        return self

    async def __anext__(self) -> Event:
        self._log.frame.check_loop()
        while not self._is_closed:
            self._log.frame.check_open()
            if self._ready:
                event = self._ready.popleft()
                event._reader = None if self._consumer is None else self
                return event
            async with self._refilling:
                if not (self._ready or self._is_closed):
                    await self._refill()
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the iteration."""
        self._log.frame.check_loop()
        self._is_closed = True
        self._tail.wake(self._cursor)

    async def _refill(self) -> None:
        """Take one step towards more events: register, load a piece, or wait for a change. Raises EventsPruned."""
        self._log.frame.check_open()
        if self._must_register:
            self._cursor.place = await self._log.query(self._register)
            self._must_register = False
        elif self._cursor.version == self._tail.version:
            self._log.frame.check_member()
            await self._tail.wait(self._cursor)
        elif (recent := self._tail.after(self._cursor)) is not None:
            self._load_recent(recent)
        else:
            await self._load_stored()

    def _load_recent(self, batches: list[RecentBatch]) -> None:
        """Load the rest of the log from the tail, and decode only the events of the wanted kind."""
        for batch in batches:
            if items := batch.items_of(self._filter.kind):
                author = self._log.frame.name_of(batch.header.key) or ""
                events = (Event(batch.header, batch.place, author, seq, item) for seq, item in items)
                self._ready.extend(self._filter.apply(events))
            self._cursor.place = batch.place
        self._cursor.version = self._tail.version

    async def _load_stored(self) -> None:
        """Load the next piece from the database. Raises EventsPruned."""
        after = self._cursor.place
        version = self._tail.version  # read before the query, so that a change during the query is not missed

        def read(store: EventStore) -> tuple[list[tuple[bytes, int]], list[Stored], bool]:
            piece = store.after(after)
            has_more = bool(piece) and store.has_any_after(piece[-1].place)
            return self._find_loss(store, after), piece, has_more

        loss, piece, has_more = await self._log.query(read)
        if loss and loss[0] != self._reported_loss:
            self._reported_loss = loss[0]
            raise self._report_loss(*loss[0])
        if piece:
            self._ready.extend(self._filter.apply(events_after(self._log.frame, piece, after)))
            self._cursor.place = piece[-1].place
        if not has_more:
            self._cursor.version = version

    def _register(self, store: EventStore) -> bytes:
        """Create or update the consumer's row, and return its place. Earlier gaps are no loss to a new consumer."""
        values = self._consumer, cbor.encode(self._filter)
        store.run(f"INSERT OR IGNORE INTO event_consumers VALUES (?, ?, ?, x'', x'', {_LAST_GAP})", *values)
        store.run(f"UPDATE event_consumers SET filter = ?3 {_CONSUMER} AND filter != ?3", *values)
        return bytes(store.run(f"SELECT acked FROM event_consumers {_CONSUMER}", self._consumer)[0][0])

    def _find_loss(self, store: EventStore, after: bytes) -> list[tuple[bytes, int]]:
        """Return one row with the missed place and the latest gap if the consumer has lost events, and else none."""
        query = f"SELECT missed, {_LAST_GAP} FROM event_consumers {_CONSUMER} AND (missed > ?3 OR {_LAST_GAP} > gap)"
        return [] if self._consumer is None else store.run(query, self._consumer, after)

    def _report_loss(self, missed: bytes, gap: int) -> EventsPruned:
        """Record a loss as reported, and return the error to raise. A newer value of ``missed`` is kept."""
        # The write is not awaited, since a cancellation would swallow the error. If it fails, later readers raise it.
        query = f"UPDATE event_consumers SET missed = ifnull(nullif(missed, ?3), x''), gap = max(gap, ?4) {_CONSUMER}"
        noted = self._log.query(lambda store: store.run(query, self._consumer, missed, gap))
        noted.add_done_callback(lambda _: noted.cancelled() or noted.exception())  # or asyncio would log the failure
        return EventsPruned(
            f"the consumer {self._consumer!r} has missed pruned events: keep reading to get the remaining ones"
        )

    async def _ack(self, place: bytes) -> None:
        self._log.frame.check_loop()
        self._log.frame.check_open()
        query = f"UPDATE event_consumers SET acked = ?3 {_CONSUMER} AND acked < ?3"
        await self._log.query(lambda store: store.run(query, self._consumer, place))


def note_missed(store: EventStore, pruned: list[Event]) -> None:
    """Record for each consumer the last of these pruned events that it wanted and has not acknowledged."""
    for name, wanted in store.run("SELECT name, filter FROM event_consumers WHERE space = ?"):
        if events := Filter(*cbor.decode(wanted)).apply(pruned):
            query = f"UPDATE event_consumers SET missed = ?3 {_CONSUMER} AND max(acked, missed) < ?3"
            store.run(query, name, max(map(place_of, events)))
