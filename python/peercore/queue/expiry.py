"""Makes dead letters of expired messages for one `DeliveryWorker`.

An expired message stays pending until a cleanup or a full queue deletes it. A worker with `dead_letter_expired`
prevents that by activating the queue object's `ExpiryWatch`. The engine then makes dead letters of the expired
messages, and reports the ids to the watch. It does so when the worker polls, before a cleanup, and when an enqueue
needs room.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from peercore.queue.messages import MessageStatus, QueuedMessage
from peercore.queue.options import EXPIRY_SLICE

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue


class WorkerExpiry:
    """Implements `peercore.outbox.store.Expiry`."""

    def __init__(self, queue: PersistentOfflineQueue) -> None:
        self._queue = queue
        self._taken: str | None = None  # the id of a dead letter that could not be read yet

    def open(self) -> None:
        self._queue._options.expiry_watch.add()

    def close(self) -> None:
        self._queue._options.expiry_watch.remove()

    async def scan(self) -> bool:
        queue = self._queue
        return await queue._write(lambda engine: engine.expire(EXPIRY_SLICE, queue._now_us()))

    async def take(self) -> QueuedMessage | None:
        while True:
            if self._taken is None:
                self._taken = self._queue._options.expiry_watch.take()
            if self._taken is None:
                return None
            message = None
            with contextlib.suppress(ValueError):  # an unreadable row, with `raise_on_corrupt`
                message = await self._queue.find(self._taken)
            self._taken = None
            if message is not None and message.status is MessageStatus.FAILED:  # else purged or replayed meanwhile
                return message
