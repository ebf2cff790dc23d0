"""Connects the `DotStore` of a space to the application, the disk and the other replicas.

Writes are synchronous and should be cheap, but each batch costs a signature. `State` therefore keeps local writes
pending until the loop's next iteration, and reads see them there. To *commit* them means to sign them, apply them to
the dot store and publish them. Saving to disk follows later.

Pending writes are always committed before remote changes are merged, because a write must replace only the values that
its writer had seen.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from peercore import cbor
from peercore._core import DotStore, StateBatch
from peercore.base import clock, randomness
from peercore.mesh.spaces.channel import Gone
from peercore.mesh.spaces.part import Behind, Frame, Source
from peercore.mesh.spaces.state import encoding
from peercore.mesh.spaces.state.changes import Change, EncodedChange, Subscription, logger
from peercore.mesh.spaces.state.encoding import COUNTER, NONCE_BYTES, TYPE_NAMES, WRITER_BYTES, checked_size, now_ms
from peercore.mesh.spaces.state.pull import Pull
from peercore.mesh.spaces.state.shared_types import SharedCounter, SharedMap, SharedSet
from peercore.mesh.spaces.state.snapshots import Snapshots
from peercore.mesh.spaces.state.storage import Storage
from peercore.mesh.spaces.state.unheard import Budget, Unheard

COUNTERS = ("changes_skipped", "change_handler_errors", "saves_failed")

_MAX_PENDING_KEYS = 8 * 255  # a collection with this many is committed at once; a batch holds 255 writes
_MAX_EARLY_BYTES = 4 << 20  # the limit of news that is buffered because it cannot be applied yet
_ENTRY_BYTES = DotStore.ENTRY_OVERHEAD_BYTES


class State:
    """The `Part` that holds the maps, sets and counters. `Space`, the three views and `Exchange` call it."""

    def __init__(self, frame: Frame, budget: Budget | None = None) -> None:
        nonce = randomness.token(NONCE_BYTES)  # so that a member restored from a backup reuses no dot
        self.counter_key = nonce.hex()
        self._frame = frame
        self._writer = nonce + frame.identity.public_key
        self._store = DotStore(frame.space_id, self._writer, frame.identity.sign)
        self._storage = Storage(frame, self._store)
        self._snapshots = Snapshots(self._store)
        self._was_behind_at_stop = False  # the handlers have had a backlog during the shutdown
        self._subscriptions: list[Subscription] = []
        self.unheard = Unheard(budget or Budget())
        self._pending: dict[str, dict[str, bytes | None]] = {}  # by collection and key; None is a delete
        self._written_at = 0.0  # the wall time of the latest pending write
        self._is_commit_due = False
        self._bytes = 0  # the size for the quota, including the pending writes
        self._early: deque[StateBatch] = deque()  # news to try again after the next pull
        self._early_bytes = 0
        # By writer, the dot up to which news has been forwarded. This writer's own news is never forwarded.
        self._forwarded = {self._writer: sys.maxsize}

    # -- for users

    def map(self, name: str) -> SharedMap:
        """As `Space.map`."""
        return SharedMap(self, self._collection(encoding.MAP, name))

    def set(self, name: str) -> SharedSet:
        """As `Space.set`."""
        return SharedSet(self, self._collection(encoding.SET, name))

    def counter(self, name: str) -> SharedCounter:
        """As `Space.counter`."""
        return SharedCounter(self, self._collection(COUNTER, name))

    def names(self) -> dict[str, str]:
        """As `Space.names`."""
        self._frame.check_open()
        self._commit()
        known = (each for each in self._store.collections() if each[0] in TYPE_NAMES)
        return dict(sorted((each[1:], TYPE_NAMES[each[0]]) for each in known))

    def on_change[Function: Callable[[Change], object]](self, handler: Function) -> Function:
        """As `Space.on_change`."""
        self._frame.check_open()
        if not callable(handler):
            raise TypeError(f"a handler must be callable, not {type(handler).__name__}")
        if all(each.handler != handler for each in self._subscriptions):
            subscription = Subscription(self._frame, handler)
            self._subscriptions.append(subscription)
            if self.unheard.is_offered:
                subscription.post(self._unheard_changes(), self._frame.start_context)
        return handler

    def off_change(self, handler: Callable[[Change], object]) -> None:
        """As `Space.off_change`."""
        for subscription in [each for each in self._subscriptions if each.handler == handler]:
            self._subscriptions.remove(subscription)
            subscription.cancel()

    def is_handler_due(self) -> bool:
        """Return whether a handler is about to be called."""
        return any(each.is_due for each in self._subscriptions)

    def count_unhandled(self) -> int:
        """Return how many changes the handlers have yet to get."""
        return sum(each.count_unhandled() for each in self._subscriptions)

    def _unheard_changes(self) -> list[EncodedChange]:
        """Return the current value of each key that has changed before the application could add a handler."""
        if skipped := self.unheard.skipped:
            self._frame.count("changes_skipped", skipped)
            logger.warning("An on_change handler missed %d changes from before its space was opened", skipped)

        changes: list[EncodedChange] = []
        for (collection, key), author in self.unheard.authors.items():
            value = cbor.encode(self.total(collection)) if key is None else self.read(collection, key)
            changes.append((collection, key, value, author))
        return changes

    def _collection(self, letter: str, name: str) -> str:
        """Validate a name, and return the id of its collection."""
        self._frame.check_open()
        checked_size("name", name, encoding.MAX_NAME_BYTES)
        self._check_type(letter + name)
        return letter + name

    def _check_type(self, collection: str) -> None:
        """Refuse a second type for a name. Where concurrent writes have made two, both stay usable."""
        if collection in self._pending or self._store.size(collection):
            return
        name = collection[1:]
        for letter, type_name in TYPE_NAMES.items():
            if letter + name in self._pending:
                self._commit()
            if self._store.size(letter + name):
                raise ValueError(f"{name!r} is a {type_name}, and cannot be a {TYPE_NAMES[collection[0]]} too")

    # -- for the three types

    def read(self, collection: str, key: object) -> bytes | None:
        """Return an encoded value, if there is one."""
        self._frame.check_open()
        if not isinstance(key, str):
            return None
        if key in (pending := self._pending.get(collection, {})):
            return pending[key]
        return self._store.get(collection, key.encode(errors="surrogatepass"))

    def keys(self, collection: str, limit: int = sys.maxsize) -> list[str]:
        """Return the first keys, in order."""
        return self._store.keys(collection, min(limit, self.size(collection)))

    def size(self, collection: str) -> int:
        """Return the number of keys."""
        self._frame.check_open()
        if collection in self._pending:
            self._commit()
        return self._store.size(collection)

    def total(self, collection: str) -> int:
        """Return the sum of the writers' subtotals in a counter."""
        keys = {self.counter_key, *self._store.keys(collection, sys.maxsize)}
        return sum(cbor.decode(subtotal) for key in keys if (subtotal := self.read(collection, key)))

    def write(self, collection: str, key: str, value: bytes | None) -> None:
        """Write an encoded value, or delete with None. Nothing changes if it raises."""
        overhead = checked_size("key", key, encoding.MAX_KEY_BYTES) + len(collection) + _ENTRY_BYTES
        pending = self._pending.get(collection)
        old_value = pending[key] if pending and key in pending else self._store.get(collection, key)
        new_size = overhead + len(value) if value else 0
        old_size = overhead + len(old_value) if old_value else 0
        growth = new_size - old_size
        self._frame.check_write(growth)

        pending = pending or self._begin_pending(collection)
        self._written_at = clock.wall()
        pending[key] = value
        self._bytes += growth
        self._frame.set_size(self._bytes)

        if self._subscriptions or (self.unheard.is_collecting and not self.unheard.is_offered):
            self._notify_handlers([(collection, key, value, self._writer)], is_own=True)
        if self.unheard.is_offered:  # the program knows of its own write, which replaces the merged one
            self.unheard.authors.pop((collection, key), None)
        if len(pending) == _MAX_PENDING_KEYS:
            self._commit()

    def _begin_pending(self, collection: str) -> dict[str, bytes | None]:
        """Schedule a commit, and return the dict for a collection's pending writes."""
        self._check_type(collection)
        if not self._is_commit_due:
            asyncio.get_running_loop().call_soon(self._commit_when_due)
            self._is_commit_due = True
        return self._pending.setdefault(collection, {})

    def _commit_when_due(self) -> None:
        self._is_commit_due = False
        self._commit()

    def _commit(self) -> None:
        if self._pending:
            for collection, values in self._pending.items():
                for batch in self._store.write(collection, values, int(self._written_at * 1000)):
                    self._frame.publish(self._writer + batch.record)
            self._pending.clear()
            self._on_changed(None)

    # -- for replication

    async def load(self) -> None:
        """As `Part.load`."""
        await self._storage.load()
        self._update_size()

    def take(self, news: bytes) -> bool:
        """Verify and apply a pushed batch, and return whether to forward it. Raises Behind if a pull is needed."""
        batch = encoding.read_batch(news[:WRITER_BYTES], news[WRITER_BYTES:])
        is_duplicate = batch.first < self._forwarded.get(batch.writer, 0)
        if is_duplicate or self._must_defer_merge(is_for_sync=False):
            return False
        encoding.check_batch(batch, self._frame.space_id)
        if batch.first >= self._store.seen(batch.writer) and not self._apply(batch):
            raise Behind
        self._forwarded[batch.writer] = batch.end
        for subscription in list(self._subscriptions):
            subscription.deliver_early()
        return True

    def summary(self) -> int:
        """As `Part.summary`."""
        self._commit()
        return self._store.fingerprint()

    def lacks(self, summary: Any) -> bool:
        """Return whether another replica differs from this one, and is not empty. An empty one has the summary 0."""
        return summary not in (0, self.summary())

    async def pull(self, source: Source) -> None:
        """As `Part.pull`."""
        pull = Pull(self._frame.space_id, self._store, source)
        if deltas := await pull.fetch():
            if self._must_defer_merge(source.is_for_sync):
                raise Gone("this member is stopping")
            changes = self._prepare_merge()
            self._store.merge(deltas, now_ms(), changes)
            self._on_changed(changes)
        self._apply_early()
        await pull.release()

    async def respond(self, request: Any) -> Any:
        """As `Part.respond`."""
        self._commit()
        return self._snapshots.respond(request)

    async def flush(self) -> None:
        """As `Part.flush`."""
        self._commit()
        await self._storage.save()

    def close(self) -> None:
        """As `Part.close`."""
        self._pending.clear()
        self._snapshots.close()
        self.unheard.end()
        while self._subscriptions:
            self._subscriptions.pop().cancel()

    def _must_defer_merge(self, is_for_sync: bool) -> bool:
        """Return whether to reject remote changes, because the member is stopping and its handlers might miss them.

        Rejected changes are pulled after the next start, and reach the handlers then. During the grace period, merging
        continues until the handlers first fall behind, and after that only for a `sync`.
        """
        if (gate := self._frame.gate).accepts_work or not self._subscriptions:
            return False
        self._was_behind_at_stop |= self.count_unhandled() > 0
        return gate.is_closed or (self._was_behind_at_stop and not is_for_sync)

    def _apply(self, batch: StateBatch) -> bool:
        """Apply verified news and return True, or buffer it if its author or its predecessors are unknown.

        Without the buffer, the news that arrives during a pull would be lost, and steady writes would need pulls for
        ever.
        """
        changes = self._prepare_merge()
        if self._frame.name_of(batch.writer[NONCE_BYTES:]) and self._store.apply(batch, now_ms(), changes):
            self._on_changed(changes)
            return True
        self._early.append(batch)
        self._early_bytes += len(batch.record)
        while self._early_bytes > _MAX_EARLY_BYTES:
            self._early_bytes -= len(self._early.popleft().record)
        return False

    def _apply_early(self) -> None:
        """Try the buffered news again, now that a pull may have brought its predecessors."""
        early = self._early
        self._early = deque()
        self._early_bytes = 0
        for batch in early:
            if batch.first >= self._store.seen(batch.writer):
                try:
                    self._apply(batch)
                except ValueError:  # not the fault of this pull's source
                    self._frame.count("invalid")

    def _prepare_merge(self) -> list[Any] | None:
        """Commit pending writes. Return a list for the store to fill with its changes, or None if nobody needs them."""
        self._commit()
        return [] if self._subscriptions or self.unheard.is_collecting else None

    def _on_changed(self, changes: list[Any] | None) -> None:
        assert not self._pending, "own writes are committed before anything is merged"
        if changes:
            self._notify_handlers(changes)
        self._update_size()
        self._storage.save_soon()

    def _update_size(self) -> None:
        self._bytes = self._store.used_bytes()
        self._frame.set_size(self._bytes)

    def _notify_handlers(self, changes: list[tuple[str, str, bytes | None, bytes]], *, is_own: bool = False) -> None:
        """Pass changes, each as collection, key, value and writer, to the handlers and to `unheard`.

        A counter is reported once, with its new total instead of the writers' subtotals.
        """
        writers = {writer for _, _, _, writer in changes}
        # A delete that a pull has revealed has no writer.
        authors = {writer: self._frame.name_of(writer[NONCE_BYTES:]) for writer in writers if writer}
        reported: list[EncodedChange] = []
        counters = {}
        for collection, key, value, writer in changes:
            if collection[0] == COUNTER:
                counters[collection] = authors.get(writer)
            elif collection[0] in TYPE_NAMES:
                reported.append((collection, key, value, authors.get(writer)))
        reported += [(each, None, cbor.encode(self.total(each)), author) for each, author in counters.items()]

        if self.unheard.is_collecting and not (is_own and self.unheard.is_offered):
            self.unheard.add(reported)
        context = copy_context() if is_own else self._frame.start_context
        for subscription in self._subscriptions:
            subscription.post(reported, context)
