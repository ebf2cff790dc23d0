"""Makes dead letters of expired messages for one `DeliveryWorker`.

By default, an expired message stays pending until a cleanup or a full queue deletes it. A worker prevents that by
adding recipients to the queue object's `ExpiryWatch`. The engine then makes dead letters of their expired messages, and
reports the ids to the watch. It does so when the worker polls, before a cleanup, and when an enqueue needs room.

With `dead_letter_expired`, a worker watches all recipients. Otherwise it watches those that it has postponed by its own
decision, because their messages would have failed and reached `on_dead` without that delay.
"""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peercore.queue.messages import MessageStatus, QueuedMessage
from peercore.queue.options import EXPIRY_SLICE

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue


class _State(enum.Enum):
    """Why a single recipient is watched."""

    POSTPONED = enum.auto()
    DELIVERED = enum.auto()  # it is back, but messages may have expired since the last scan
    LAST_SCAN = enum.auto()  # it is forgotten when the scan in progress ends


class WorkerExpiry:
    """Implements `peercore.outbox.store.Expiry`. It remembers the postponed recipients while the worker is stopped."""

    def __init__(self, queue: PersistentOfflineQueue, watches_all: bool) -> None:
        self._queue = queue
        self._watches_all = watches_all
        self._recipients: dict[str, _State] = {}
        self._is_scanning = False
        self._taken: str | None = None  # the id of a dead letter that could not be read yet

    @property
    def is_active(self) -> bool:
        return bool(self._recipients or self._watched()) or self._taken is not None

    def open(self) -> None:
        for recipient_id in self._watched():
            self._queue._options.expiry_watch.add(recipient_id)

    def close(self) -> None:
        for recipient_id in self._watched():
            self._queue._options.expiry_watch.remove(recipient_id)

    def postponed(self, recipient_id: str) -> None:
        """Watch a recipient until its next delivery."""
        options = self._queue._options
        if self._watches_all or options.return_expired:
            return
        if recipient_id not in self._recipients:
            options.expiry_watch.add(recipient_id)
        self._recipients[recipient_id] = _State.POSTPONED

    def delivered(self, recipient_ids: Iterable[str]) -> bool:
        """Note deliveries. Returns True if one of these recipients is watched, which the next scan will end."""
        if not self._recipients:
            return False
        back = [each for each in recipient_ids if self._recipients.get(each) is _State.POSTPONED]
        self._recipients |= dict.fromkeys(back, _State.DELIVERED)
        return bool(back)

    async def scan(self) -> bool:
        if not self._is_scanning:
            self._recipients |= dict.fromkeys(self._in_state(_State.DELIVERED), _State.LAST_SCAN)
        queue = self._queue
        self._is_scanning = await queue._write(lambda engine: engine.expire(EXPIRY_SLICE, queue._now_us()))
        if not self._is_scanning:
            for recipient_id in self._in_state(_State.LAST_SCAN):
                del self._recipients[recipient_id]
                queue._options.expiry_watch.remove(recipient_id)
        return self._is_scanning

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

    def _watched(self) -> list[str | None]:
        """Return this worker's entries in the watch. None stands for all recipients."""
        if self._watches_all:
            return [] if self._queue._options.return_expired else [None]
        return [*self._recipients]

    def _in_state(self, state: _State) -> list[str]:
        return [recipient_id for recipient_id, each in self._recipients.items() if each is state]
