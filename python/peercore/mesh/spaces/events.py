"""The signed event log of a space (docs/mesh/spaces.md).

The log has two users: `Space` appends and reads for the application, and `Exchange` replicates through the `Part`
interface. `Events` serves both by delegating to the event_*.py modules. It also implements the queries over the whole
log, and the background task that prunes old events.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from functools import partial
from graphlib import TopologicalSorter
from typing import Any

from peercore import _core, cbor
from peercore.base.age_clock import MAX_LAG_S
from peercore.base.logs import get_logger
from peercore.mesh.spaces import event_pull, event_reader, event_store
from peercore.mesh.spaces.event_batch import Header, encode_item
from peercore.mesh.spaces.event_intake import Appender, Receiver
from peercore.mesh.spaces.event_log import EventLog
from peercore.mesh.spaces.event_reader import Event, EventReader, Filter, events_after, events_of, note_missed, place_of
from peercore.mesh.spaces.event_store import PLACE, EventStore, Update
from peercore.mesh.spaces.part import Frame, Source
from peercore.signed import fields

__all__ = ["COUNTERS", "TABLES", "Event", "EventReader", "Events"]

logger = get_logger("peercore.mesh")

TABLES = event_store.TABLES + event_reader.TABLES
COUNTERS = ("events_appended", "events_stored", "events_pruned", "prune_errors")

_MIN_PRUNE_INTERVAL_S = 0.1
_MAX_PRUNE_INTERVAL_S = 20.0
# Selects the batches whose event numbers overlap with another batch of the same author. The first 16 bytes of a chain
# identify its author.
_OVERLAPPING = """
SELECT header, body FROM event_batches WHERE rowid IN (
    SELECT number FROM (
        SELECT rowid AS number, first, last, lead(first) OVER author AS next_first,
            max(last) OVER (author ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS reached
        FROM event_batches WHERE space = ? WINDOW author AS (PARTITION BY substr(chain, 1, 16) ORDER BY first, id)
    ) WHERE first <= reached OR next_first <= last
) ORDER BY id
"""


class Events:
    """The `Part` that holds the events."""

    def __init__(self, frame: Frame) -> None:
        self._frame = frame
        self._log = EventLog(frame)
        self._appender = Appender(self._log)
        self._receiver = Receiver(self._log)
        self._pruning: asyncio.Task[None] | None = None

    async def append(self, kind: str, payload: Any = None, *, to: str | Iterable[str] | None = None) -> Event:
        """As `Space.append`."""
        return await self._appender.append(encode_item(kind, payload, to))

    def events(self, *, consumer: str | None = None, kind: str | None = None, author: str | None = None) -> EventReader:
        """As `Space.events`."""
        return EventReader(self._log, consumer, Filter(kind, author))

    def inbox(self, *, consumer: str | None = None, kind: str | None = None, author: str | None = None) -> EventReader:
        """As `Space.inbox`."""
        return EventReader(self._log, consumer, Filter(kind, author, self._own_name()))

    def outbox(self, *, consumer: str | None = None, kind: str | None = None) -> EventReader:
        """As `Space.outbox`."""
        return EventReader(self._log, consumer, Filter(kind, self._own_name()))

    def history(self) -> list[Event]:
        """Return all events, parents first. Ties are sorted by reference, so all replicas get the same order."""
        stored = self._read("SELECT header, body FROM event_batches WHERE space = ?")
        batches = {header.ref: (header, events) for header, events in stored}
        graph = TopologicalSorter({ref: batches.keys() & header.needs for ref, (header, _) in batches.items()})
        graph.prepare()
        history: list[Event] = []
        while ready := graph.get_ready():
            history += [event for ref in sorted(ready) for event in batches[ref][1]]
            graph.done(*ready)
        return history

    def forks(self) -> list[list[Event]]:
        """Return the groups of different events that have the same author and number."""
        by_number: dict[tuple[bytes, int], list[Event]] = {}
        for header, events in self._read(_OVERLAPPING):
            for event in events:
                by_number.setdefault((header.key, event.seq), []).append(event)
        return [events for _, events in sorted(by_number.items()) if len(events) > 1]

    async def page(
        self, after: int, limit: int, kind: str | None = None, author: str | None = None
    ) -> tuple[list[Event], int]:
        """Return up to `limit` events, and the cursor to pass as `after` for more. Only the last page is empty.

        A cursor is a position in this replica's log, which is the third field of a place. The first cursor is 0.
        """
        self._frame.check_open()
        place = await self._log.query(lambda store: store.place_of(min(max(after, 0), 1 << 62)))
        while piece := await self._log.query(partial(EventStore.after, place=place)):
            if events := Filter(kind, author).apply(events_after(self._frame, piece, place))[:limit]:
                return events, PLACE.unpack(place_of(events[-1]))[2]
            place = piece[-1].place
        return [], PLACE.unpack(place)[2]

    def set_keep(self, keep: float | None) -> None:
        """Prune events from now on once they have been stored here for `keep` seconds. None turns pruning off."""
        if self._pruning is not None:
            self._pruning.cancel()
        self._pruning = None if keep is None else self._frame.spawn(self._keep_pruning(keep))

    @property
    def sought(self) -> int:
        """The number of skipped events to look for at other holders. It is 0 if this replica prunes events itself."""
        return 0 if self._pruning else self._log.missing

    def save_clock(self, *, is_last: bool = False) -> None:
        """Save the clock that ages events if the wall clock has jumped. With `is_last`, also save the elapsed time."""
        if self._log.tips:
            self._log.clock.save(MAX_LAG_S if is_last else math.inf)

    async def load(self) -> None:
        """As `Part.load`."""
        await self._log.load()

    def take(self, news: bytes) -> bool:
        """As `Part.take`."""
        return self._receiver.take(news)

    def summary(self) -> list[Any]:
        """Return a digest of the tips, and the number of events in gaps."""
        return [_core.sha256(cbor.encode(self._log.tips.digests))[:16], self._log.missing % (1 << 63)]

    def lacks(self, summary: Any) -> bool:
        """Return whether the tips differ, or this replica has gaps that the other one might fill."""
        digest, _ = fields(summary, bytes, int)
        return bool(self._log.missing or digest != self.summary()[0])

    async def pull(self, source: Source) -> None:
        """As `Part.pull`."""
        await event_pull.Pull(self._log, source).run()
        self._receiver.retry()

    async def respond(self, request: Any) -> Any:
        """As `Part.respond`."""
        return await event_pull.respond(self._log, request)

    async def flush(self) -> None:
        """As `Part.flush`."""
        await self._appender.flush()

    def close(self) -> None:
        """As `Part.close`."""
        self._appender.close()
        self._log.wake_readers()

    def wake_readers(self) -> None:
        """Wake the waiting readers, so that they notice if this member has lost access."""
        self._log.wake_readers()

    def _own_name(self) -> str:
        return self._frame.name_of(self._frame.identity.public_key) or ""

    def _read(self, query: str) -> list[tuple[Header, list[Event]]]:
        """Return the header and events of each batch that a query selects. This blocks the event loop."""
        self._frame.check_open()
        rows = [(Header.read(record), body) for record, body in self._frame.read_now(query, self._frame.number)]
        return [(header, events_of(self._frame, header, body)) for header, body in rows]

    async def _keep_pruning(self, keep: float) -> None:
        """Prune periodically. Only the first of consecutive failures is logged."""
        has_failed = False
        while True:
            try:
                while await self._prune_piece(keep):
                    has_failed = False
            except OSError as error:
                self._frame.count("prune_errors")
                if not has_failed:
                    logger.warning("Old events cannot be pruned. If the disk is full, free 3 MiB by hand: %s", error)
                has_failed = True
            await asyncio.sleep(min(max(keep / 4, _MIN_PRUNE_INTERVAL_S), _MAX_PRUNE_INTERVAL_S))

    async def _prune_piece(self, keep: float) -> bool:
        """Delete the oldest piece of expired batches, and return whether there was any."""
        piece = await self._log.query(lambda store: store.expired(self._log.clock.cutoff(keep)))
        events = events_after(self._frame, piece, b"")

        def prune(store: Update) -> None:
            note_missed(store, events)
            for stored in piece:
                store.prune(stored)

        if piece:
            try:
                await self._log.update(prune)
            except OSError:
                # The disk may be full, and even a deletion needs space in the write-ahead log.
                async with self._frame.use_reserve():
                    await self._log.update(prune)
            self._frame.count("events_pruned", len(events))
        return bool(piece)
