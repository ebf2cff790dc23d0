"""PersistentOfflineQueue: v1.2's queue on the native engine (contract part A)."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from peercore.queue import codec
from peercore.queue.inspection import QueueInspection
from peercore.queue.leases import QueueLeases
from peercore.queue.messages import QueuedMessage, QueueStats
from peercore.queue.options import RETRY_LIMIT, new_owner


class PersistentOfflineQueue(QueueInspection, QueueLeases):
    """Messages for agents that are not there, in an SQLite file that v1.2 processes can use at the same time.

    `await enqueue()` returning means the message is on disk. Delivery is at least once; `message_id` is the key by
    which a receiver knows a message it has seen. May be used from several event loops and threads.

    db_path: the file; its folder is made at once, the file by the first call. Options (contract part E):
    precise_created_at: `created_at` with microseconds. text_timestamps: times of messages as the stored str.
    return_expired: lists hold messages past their expiry. respect_backoff: `mark_peer_online` leaves out messages
    whose retry is not due. lease_seconds: what `mark_peer_online` and `get_messages_for_retry` return is nobody else's
    for so long. online_batch: most messages that `mark_peer_online` returns. keep_failed: cleanup leaves failed
    messages. journal_mode: "delete", "wal" or None, as found. busy_timeout: seconds to wait for other processes' locks.
    retry_jitter: share (0 to 1) by which delays are lengthened at random. strict_close: calls after `close()` raise
    sqlite3.ProgrammingError. raise_on_corrupt: an unreadable row fails the list it is in. compact_json: payload text
    without spaces. max_payload_bytes, max_messages_per_recipient, max_bytes_per_recipient, max_messages, max_bytes:
    bounds on what is pending (int, or None). on_full: "error" raises QueueFull, "drop_oldest" deletes the oldest,
    "block" waits for room. read_only: nothing is created or changed. clock: callable returning epoch seconds. compat:
    "v1.2" selects v1.2's side of all of these.

    Raises ValueError and TypeError for options out of range; calls raise sqlite3's classes, as v1.2's did, and those of
    peercore.queue.errors. Source: contract parts A, D, E.
    """

    def __init__(self, db_path: str = "data/offline_queue.db", **options: Any) -> None:
        super().__init__(db_path, **options)
        self._lease_s = float(self._options.lease_seconds or 0.0)
        self._lease_owner = new_owner() if self._options.lease_seconds is not None else ""

    async def enqueue(
        self,
        sender_id: str,
        recipient_id: str,
        message_type: str,
        payload: dict[Any, Any],
        priority: int = 5,
        ttl_hours: int = 72,
        max_retries: int = 5,
        *,
        message_id: str | None = None,
    ) -> str:
        """Store a message; its id. When it returns, the message is on disk.

        payload: any JSON value. priority: lower comes first; any number, also as text. ttl_hours: positive, may be a
        float. max_retries: number of failures until it is given up for good; 0 counts as 1, infinity has no limit.
        message_id: the caller's own (1 to 255 characters; default: a new UUID4). The same id with the same content
        again stores nothing and succeeds, so a call whose outcome is not known can be repeated. A cancelled call leaves
        the message wholly in or wholly out: `find` tells.

        Raises TypeError for a payload that is no JSON, ValueError for NaN or more than 500 levels in it and for
        ttl_hours <= 0, PayloadTooLarge, QueueFull, MessageIdConflict, OverflowError for a time beyond the year 9999,
        sqlite3.IntegrityError for None where text is required, sqlite3.OperationalError when the file cannot be
        written: then nothing was stored. Source: contract A2.
        """
        if self._initialize_is_overridden():
            await self.initialize()
        future, ticket = self._start_enqueue(
            message_id, sender_id, recipient_id, message_type, payload, priority, ttl_hours, max_retries
        )
        try:
            stored: str = await future
        except asyncio.CancelledError:
            if not self._try_cancel(ticket):
                self._notify(recipient_id, False)  # it may be stored
            raise
        self._initialized = True
        if self._watchers:
            self._notify(recipient_id, False)
        return stored

    async def mark_peer_online(self, peer_id: str) -> list[QueuedMessage]:
        """Note that the peer is online; its first pending messages, by priority, time and order of arrival.

        At most `online_batch`; `iter_pending` gives all. They stay pending; with `lease_seconds` nobody else gets them
        until then.
        """
        peer = codec.text(peer_id, "peers.peer_id")
        batch = self._options.online_batch
        messages: list[QueuedMessage] = await self._change(
            "peer_online", self._factory, peer, batch, self._lease_owner, self._lease_s, self._now()
        )
        self._tell_unreadable()
        if self._watchers:
            self._notify(peer, True)
        return messages

    async def mark_peer_offline(self, peer_id: str) -> None:
        """Note that the peer is offline. Only status and last_seen of its row change (fault P13)."""
        await self._change("set_peer", codec.text(peer_id, "peers.peer_id"), False, self._now())

    async def mark_delivered(self, message_id: str) -> None:
        """Note that a message was delivered; also one that was given up. An unknown id is ignored."""
        await self._change("mark_delivered", codec.known_id(message_id), self._now())

    async def mark_failed(self, message_id: str, error: str) -> bool:
        """Note a failed attempt: True if it will be retried, False if it was the last, or the message is not pending.

        The delay is min(300, 2 ** failures) seconds and up to `retry_jitter` of that. The error is kept for each
        attempt (`attempts`). Source: contract A3.
        """
        name, reason, chance = codec.known_id(message_id), codec.reason(error), random.random()
        retried: bool = await self._change("mark_failed", name, reason, "", self._now(), chance, False, False)
        return retried

    async def get_messages_for_retry(
        self, *, limit: int | None = RETRY_LIMIT, include_offline: bool = False
    ) -> list[QueuedMessage]:
        """Pending messages whose scheduled retry is due, by priority; those of peers marked offline are left out.

        limit: most of them (int >= 1; None: all). With `compat="v1.2"` all, of all recipients. Messages that were never
        attempted have no schedule and are not among them (contract, fault P8): DeliveryWorker delivers both.
        """
        if self._options.v1_2:
            limit, include_offline = None, True
        if self._lease_owner:
            leasing = (self._lease_owner, self._lease_s)
            messages = await self._change("take_due", self._factory, limit, include_offline, *leasing, self._now())
        else:
            messages = await self._look("due", self._factory, limit, include_offline, self._now())
        self._tell_unreadable()
        found: list[QueuedMessage] = messages
        return found

    async def cleanup_expired(self, max_age_days: int = 7) -> int:
        """Delete pending messages past their expiry, and delivered and failed ones older than that; how many.

        Failed ones by the time of failure, or of creation where that is not known; `keep_failed` leaves them.
        `counters` has the numbers by kind. Deletes in slices, so that others get at the file in between.
        """
        return await self._change_in_slices("cleanup", codec.days_us(max_age_days), self._now())

    async def get_stats(self) -> QueueStats:
        """Numbers of messages, all of one moment."""
        stats: QueueStats = await self._look("stats", self._factory)
        return stats

    async def _get_pending_messages_for_test(self, recipient_id: str, limit: int) -> list[QueuedMessage]:
        """The list of `mark_peer_online` without its note."""
        recipient = codec.text(recipient_id, "messages.recipient_id")
        most = limit if limit >= 0 else 2**62  # as SQLite takes a negative one
        messages: list[QueuedMessage] = await self._look("pending", self._factory, recipient, most, self._now())
        self._tell_unreadable()
        return messages


async def create_offline_queue(db_path: str = "data/offline_queue.db") -> PersistentOfflineQueue:
    """Make a queue and open its file."""
    queue = PersistentOfflineQueue(db_path)
    await queue.initialize()
    return queue
