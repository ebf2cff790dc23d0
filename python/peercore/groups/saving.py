"""Decides when a group's replica is written to the `Store`, and which parts are new.

`Session.send` returns only when its message is on disk, but one disk sync per message would be slow. A single task
therefore writes everything that has accumulated, and concurrent sends share its transaction (group commit).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from peercore.groups.errors import GroupError
from peercore.groups.history import History
from peercore.groups.replica import Replica
from peercore.groups.sending import Batch
from peercore.groups.store import Saved, Store

Spawn = Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"]
"""Runs a task until the protocol stops, as `Protocol.spawn` does."""

_CACHED_BYTES = 16 << 20  # the newest stored batches stay in memory up to this size


class Saver:
    """Saves one group, and calls `on_stored` when new batches are on disk. Without a store it does nothing.

    ==============  ==========================  ==========================================================
    State           Holds when                  A call of `save`
    ==============  ==========================  ==========================================================
    idle            there is no task            starts the task
    due             `_next_save` is set         shares that write
    writing         the task holds `lock`       makes another write due, since this one may lack its data
    ==============  ==========================  ==========================================================

    A failed write rolls back every message that is not stored, and fails the write that is due too.
    """

    def __init__(
        self, replica: Replica, added_by: str, store: Store | None, spawn: Spawn, on_stored: Callable[[], None]
    ) -> None:
        self.lock = asyncio.Lock()  # held for a write, and to change the history
        self.is_dirty = False  # asks the session's next tick to save
        self._replica = replica
        self._added_by = added_by
        self._store = store
        self._spawn = spawn
        self._on_stored = on_stored
        self._lineage: object = None  # this and the next three fields describe what is on disk
        self._record_count = 0
        self._heads: list[bytes] = []
        self._cursors: dict[str, int] | None = None
        self._next_save: asyncio.Future[GroupError | None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._cached: deque[Batch] = deque()
        self._cached_bytes = 0

    @property
    def has_new_history(self) -> bool:
        """Whether the member list differs from that on disk."""
        history = self._replica.history
        return history.lineage is not self._lineage or history.heads != self._heads

    @property
    def has_new_cursors(self) -> bool:
        """Whether the cursors differ from those on disk. The next write then deletes delivered batches."""
        return self._replica.log.cursors != self._cursors

    @property
    def has_new_copies(self) -> bool:
        """Whether the copies differ from those on disk."""
        return bool(self._replica.copies.size_in_memory or self._replica.copies.dropped)

    def on_restored(self) -> None:
        """Note that the replica was read from the store."""
        history = self._replica.history
        self._lineage = history.lineage
        self._record_count = len(history.records())
        self._heads = history.heads

    async def save(self) -> None:
        """Wait until the current state, except for copies, is on disk. Raises GroupError."""
        if (saving := self.save_soon()) is not None and (error := await asyncio.shield(saving)):
            raise GroupError(*error.args)

    def save_soon(self) -> asyncio.Future[GroupError | None] | None:
        """Schedule a write. Return a future whose result is the error, if any. Without a store, return None."""
        if self._next_save is None and self._store is not None:
            if self._task is None:
                self._task = self._spawn(self._keep_saving())
                self._task.add_done_callback(self._task_ended)
            self._next_save = asyncio.get_running_loop().create_future()
        return self._next_save

    async def write(self, history: History, batches: list[Batch]) -> None:
        """Write the replica with this history in one transaction. The caller holds `lock`. Raises GroupError."""
        assert self.lock.locked(), "or the history could change between what is written and what is noted below"
        log = self._replica.log
        store = self._store
        if store is None or self._replica.is_forgotten:  # a write after the deletion would leave a part on disk
            return

        # Within one lineage, records are only appended. Otherwise, as after a checkpoint, all are rewritten.
        start = self._record_count if history.lineage is self._lineage else 0
        changes = [] if start and history.heads == self._heads else list(enumerate(history.records()))[start:]
        cursors = dict(log.cursors)
        new_cursors = None if cursors == self._cursors else cursors
        await store.write(Saved(history.id, self._added_by, log.last, new_cursors, changes, batches))
        self._lineage = history.lineage
        self._record_count = start + len(changes)
        self._heads = history.heads
        self._cursors = cursors

    async def save_copies(self) -> None:
        """Write the copies that are new, and delete those that were dropped. Raises GroupError."""
        copies = self._replica.copies
        store = self._store
        async with self.lock:
            if store is None:
                return
            if dropped := list(copies.dropped):
                await store.drop_copies(dropped)  # a separate transaction, since it makes room on a full disk
                del copies.dropped[: len(dropped)]
            if copies.size_in_memory:
                new = {each.id: [b for b in each.batches if b.pieces is not None] for each in copies.streams.values()}
                await store.write_copies(self._replica.history.id, new)
                for name, batches in new.items():
                    for batch in batches:
                        copies.free(name, batch)

    async def _keep_saving(self) -> None:
        while self._next_save is not None:
            async with self.lock:
                done = self._next_save
                self._next_save = None
                result: GroupError | None = GroupError("Groups has stopped while it was writing")
                try:
                    await self._write_log()
                    result = None
                except GroupError as error:
                    # The messages that came meanwhile name the lost ones as their predecessors, so they fail too.
                    result = error
                    self.is_dirty = True
                    self._replica.log.discard()
                    self._fail_next(error)
                finally:
                    done.set_result(result)
        self._task = None

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if self._task is task:  # it was cancelled
            self._task = None
            self._replica.log.discard()
            self._fail_next(GroupError("Groups has stopped before it could write"))

    def _fail_next(self, error: GroupError) -> None:
        if self._next_save is not None:
            self._next_save.set_result(error)
            self._next_save = None

    async def _write_log(self) -> None:
        """Write the batches that are not stored yet, then evict old ones from memory."""
        log = self._replica.log
        self.is_dirty = False
        log.close_batch()
        last = log.last
        batches = list(log.between(log.stored, log.last))
        await self.write(self._replica.history, batches)
        assert log.stored <= last <= log.last, "only this task stores or discards messages"
        log.stored = last
        self._cached += batches
        self._cached_bytes += sum(batch.size for batch in batches)
        while self._cached and (self._cached_bytes > _CACHED_BYTES or self._cached[0].pieces is None):  # or delivered
            oldest = self._cached.popleft()
            oldest.pieces = None
            self._cached_bytes -= oldest.size
        if batches:
            self._on_stored()
