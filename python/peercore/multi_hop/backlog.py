"""Mirrors the router's in-memory queue in a PersistentOfflineQueue, so that accepted messages survive a crash.

This implements the `queue` option. `store` writes a message before it is acknowledged or sent. `flush` later marks the
messages that have left the in-memory queue (`forwarding.gone()`), and `load` restores the unmarked ones at the start.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
from itertools import islice
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.types import restore
from peercore.queue.errors import MessageIdConflict, QueueFull
from peercore.queue.records import pages

logger = get_logger("services.multi_hop_router")

MESSAGE_TYPE = "multi_hop"
_BATCH = 500
_DELIVERED = "delivered"
_FAILED = "failed"
_CANCELLED = "cancelled"
_SECONDS_PER_HOUR = 3600
_RETRY_S = 1.0


class Backlog:
    """Keeps a copy of the router's messages. The queue's file shows it as messages of type "multi_hop"."""

    def __init__(self, queue: Any, forwarding: _core.HopForwarding, dispatcher: HopDispatcher) -> None:
        self._queue = queue
        self._forwarding = forwarding
        self._dispatcher = dispatcher
        self._finished: dict[str, str] = {}  # the final statuses that the queue does not have yet, by message id
        self._flushing: asyncio.Task[None] | None = None
        self._failing = False  # whether the last flush failed, so that the warning is logged once
        self._loading = False

    async def store(self, message_id: str) -> bool:
        """Store a message that was just queued: only then may it be sent.

        Returns False if it was forwarded before a restart, which only the queue remembers. The message is then
        dropped, as it is when the queue raises; that exception propagates.
        """
        try:
            is_stored = await self._enqueue(message_id)
        except BaseException as error:
            self._forwarding.withdraw(message_id)
            if isinstance(error, asyncio.CancelledError):
                self._finished[message_id] = _CANCELLED  # the message may have reached the disk anyway
            raise
        if is_stored:
            self._finished.pop(message_id, None)  # an earlier attempt to store this message may have been cancelled
            self._forwarding.copied(message_id)
        else:
            self._forwarding.withdraw(message_id)
        return is_stored

    async def store_incoming(self, message_id: str) -> str:
        """Store a relayed message before it is acknowledged. Return "queued", "duplicate" or "queue_full"."""
        try:
            if await self.store(message_id):
                return "queued"
            outcome = "duplicate"
        except Exception as error:
            outcome = "queue_full"
            if not isinstance(error, QueueFull):
                logger.exception(
                    "Message %s cannot be stored and is refused", message_id, extra={"message_id": message_id}
                )
        self._forwarding.count(outcome)
        return outcome

    async def _enqueue(self, message_id: str) -> bool:
        """Write a message to the queue. Return False if the queue shows that it was already forwarded."""
        stored = json.loads(self._forwarding.stored_message(message_id))
        try:
            await self._queue.enqueue(
                stored["original_sender"],
                stored["final_destination"],
                MESSAGE_TYPE,
                stored,
                ttl_hours=stored["ttl"] / _SECONDS_PER_HOUR,
                max_retries=1,
                message_id=message_id,
            )
        except MessageIdConflict:
            status = await self._status(message_id)
            if status is None:
                raise
            if status == _FAILED:  # an earlier attempt failed or was cancelled, and the sender tries again
                await self._queue.replay(message_ids=[message_id])
            return status != _DELIVERED
        return True

    async def _status(self, message_id: str) -> str | None:
        """Return the status of a stored message, or None if the id is not that of a router's message."""
        known = await self._queue.find(message_id)
        return known.status.value if known is not None and known.message_type == MESSAGE_TYPE else None

    async def load(self, max_retries: int) -> None:
        """Load the stored messages that were not forwarded yet."""
        self._loading = True
        try:
            async for rows in pages(self._queue, status="pending"):
                self._finished.update(self._forwarding.gone())
                for row in rows:
                    if row["message_type"] == MESSAGE_TYPE and row["message_id"] not in self._finished:
                        self._restore(row, max_retries)
        finally:
            self._loading = False

    def _restore(self, row: dict[str, Any], max_retries: int) -> None:
        if not restore(self._forwarding, row["payload"], max_retries):
            logger.error(
                "Message %s of the queue cannot be read and is left there",
                row["message_id"],
                extra={"message_id": row["message_id"]},
            )

    def flush_soon(self) -> None:
        """Run `flush` in the background, unless the router is stopped."""
        if self._dispatcher.running:
            self._finished.update(self._forwarding.gone())
            if self._finished and not self._dispatcher.owns(self._flushing):
                self._flushing = self._dispatcher.spawn(self._flush_with_retries())

    async def _flush_with_retries(self) -> None:
        while not await self.flush():  # noqa: ASYNC110  # a disk has no event
            await asyncio.sleep(_RETRY_S)

    async def flush(self) -> bool:
        """Mark the finished messages in the queue. Return False if that has to be tried again.

        Unmarked messages are sent again after a restart. The statuses are kept while `load` runs, since `load` may
        have read the rows before they were marked.
        """
        self._finished.update(self._forwarding.gone())
        try:
            while self._finished:
                batch = list(islice(self._finished.items(), _BATCH))
                await asyncio.gather(*(self._mark(*each) for each in batch))  # at the same time, for one commit
                if self._loading:
                    return False
                for message_id, status in batch:
                    if self._finished.get(message_id) == status:  # the message may have finished again meanwhile
                        del self._finished[message_id]
        except sqlite3.Error as error:
            if not self._failing:
                logger.warning("The queue cannot record which messages were forwarded (%s); trying again", error)
            self._failing = True
            return False
        self._failing = False
        return True

    async def _mark(self, message_id: str, status: str) -> None:
        if status == _DELIVERED:
            await self._queue.mark_delivered(message_id)
        elif status != _CANCELLED or await self._status(message_id) is not None:
            await self._queue.mark_failed(message_id, status)
