"""What peercore's other packages may do with a queue beyond its public methods.

The mailbox, a node's spill and the metrics need a few operations that applications do not. They use them through
`QueueInternals`, so that only this package touches the queue's private attributes. Importing this module does not
import the queue.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peercore.queue.delivery import DeliveryWorker
    from peercore.queue.engine import Engine
    from peercore.queue.offline_queue import PersistentOfflineQueue
    from peercore.queue.options import QueueOptions


class QueueInternals:
    """A view of one queue. It has no state of its own, and its properties may be read on any thread."""

    def __init__(self, queue: PersistentOfflineQueue) -> None:
        self._queue = queue

    @property
    def name(self) -> str:
        """The file's path, or the URL without its credentials."""
        return self._queue._name

    @property
    def file(self) -> Path | None:
        """The SQLite file, or None for a queue on PostgreSQL."""
        return self._queue.db_path if self._queue._url is None else None

    @property
    def options(self) -> QueueOptions:
        """The options in effect, with `compat` applied."""
        return self._queue._options

    @property
    def engine(self) -> Engine | None:
        """The engine, or None before the first call and after a close. Reading this opens nothing."""
        return self._queue._engine

    @property
    def is_open(self) -> bool:
        """Whether a call has succeeded since the queue was created or closed."""
        return self._queue._initialized

    @property
    def is_closed(self) -> bool:
        """Whether the queue was closed, and no call has opened it again."""
        return self._queue._closed and self._queue._engine is None

    def now(self) -> float:
        """Return the time by which messages expire, in seconds since the epoch."""
        return self._queue._time()

    async def delete(self, message_id: str) -> None:
        """Delete one message. Unlike `purge`, this is a single small write, and recalls no claimed message."""
        await self._queue._delete(message_id)

    async def give_up(self, message_id: str, error: str) -> None:
        """Make a pending message a dead letter, however many attempts it has left."""
        await self._queue._give_up(message_id, error)

    def end_backoff(self, recipient_id: str) -> None:
        """Make this queue object's workers send to a recipient at once. Unlike `mark_peer_online`, it writes no row."""
        self._queue._notify(recipient_id, True)

    @staticmethod
    def is_deferring_writes(worker: DeliveryWorker) -> bool:
        """Return whether a running worker keeps its results in memory, because the queue's disk is full."""
        return worker._store.is_failing
