"""`PersistentOfflineQueue` with v1.2's methods, and `QueueStore`, which adapts the queue for a delivery worker.

Each method validates its arguments with `codec`, and passes an engine operation to `_read` or `_write`. These helpers
come from the base class `QueueHandle`, as do `_now_us` and `_notify(recipient, online)`, which wakes the workers. The
other base class, `QueueInspection`, adds the methods that v1.2 does not have.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import random
import sqlite3
from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any, cast

from peercore._core import Lease
from peercore.base.monitored import monitored
from peercore.compat import v1_2_defaults
from peercore.outbox.store import (
    DELIVERED,
    Claim,
    ClaimRequest,
    Generation,
    LeaseMark,
    Message,
    SendResult,
    Verdict,
    generation,
)
from peercore.queue import codec
from peercore.queue.engine import Call, Engine, Messages, NewMessage
from peercore.queue.errors import is_disk_full, is_write_failure
from peercore.queue.file_engine import FileEngine
from peercore.queue.handle import call_watchers, logger
from peercore.queue.inspection import QueueInspection
from peercore.queue.location import DEFAULT_PATH
from peercore.queue.messages import QueuedMessage, QueueStats
from peercore.queue.options import (
    DEFAULT_MAX_MESSAGES,
    DEFAULT_MAX_PAYLOAD_BYTES,
    DEFAULT_MAX_PER_RECIPIENT,
    EXPIRY_SLICE,
    RETRY_LIMIT,
    V1_2_OPTIONS,
    QueueOptions,
    new_owner,
)
from peercore.queue.postponement import stored_error, was_rejected_by_pool

_CANNOT_PROMOTE = "%s: delayed messages are due, but cannot be moved into the queue: %s"
_MAX_PROMOTED_SINGLY = 100  # each takes a commit, for which the caller waits


def _with_v1_2_retry_defaults[Method: Callable[..., Coroutine[Any, Any, Any]]](method: Method) -> Method:
    """Do for `get_messages_for_retry` what `v1_2_defaults` does for the constructor."""

    @inspect.markcoroutinefunction
    @functools.wraps(method)
    def call_with_defaults(self: PersistentOfflineQueue, **given: Any) -> Any:
        defaults = {"limit": None, "include_offline": True} if self._options.v1_2 else {}
        return method(self, **defaults | given)

    return cast(Method, call_with_defaults)


@monitored
class PersistentOfflineQueue(QueueInspection):
    """Keeps messages for absent agents, in an SQLite file that v1.2 processes can share, or on PostgreSQL.

    When `enqueue` returns, the message is on disk. Delivery is at least once, and a receiver recognizes a duplicate by
    its ``message_id``. Several event loops and threads may use the queue. Calls raise sqlite3's exceptions, as in v1.2,
    and the queue's exceptions in `peercore.errors`.

    Parameters
    ----------
    db_path
        The SQLite file, or a ``postgresql://`` URL. The file's folder is created at once, and the file by the first
        call. The variable ``PEERCORE_QUEUE_URL`` replaces the default path with a URL.
    max_payload_bytes, max_messages, max_bytes, max_messages_per_recipient, max_bytes_per_recipient
        The limits on pending and scheduled messages. None sets no limit.
    on_full
        What `enqueue` does at a limit. ``"error"`` raises `QueueFull`, ``"drop_oldest"`` deletes the oldest message,
        and ``"block"`` waits for room.
    lease_seconds
        How long the messages that `mark_peer_online` and `get_messages_for_retry` return are kept from other callers.
    online_batch
        How many messages `mark_peer_online` returns at most.
    respect_backoff
        Let `mark_peer_online` leave out the messages whose retry is not due.
    retry_jitter
        The fraction, from 0 to 1, by which retry delays are lengthened at random.
    return_expired
        Include expired messages in the lists that methods return.
    raise_on_corrupt
        Let an unreadable row fail the call that lists it.
    keep_failed
        Let `cleanup_expired` keep failed messages.
    precise_created_at
        Store ``created_at`` with microseconds.
    text_timestamps
        Return times as the text that is stored.
    compact_json
        Store payloads without spaces.
    journal_mode
        SQLite's journal mode, ``"delete"`` or ``"wal"``. None keeps the file's mode.
    busy_timeout
        The seconds to wait for the locks of other processes.
    read_only
        Create nothing and change nothing.
    strict_close
        Raise ``sqlite3.ProgrammingError`` for calls after `close`.
    clock
        A function that returns the seconds since the epoch.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass.

    Raises
    ------
    TypeError, ValueError
        An option has the wrong type or is out of range, or the URL has another scheme. Or ``PEERCORE_QUEUE_URL`` is
        set, and `db_path` is another spelling of the default path.
    ModuleNotFoundError
        `db_path` is a URL, and the extra ``postgres`` is not installed.

    Examples
    --------
    .. code-block:: python

        import asyncio

        from peercore.services.persistent_offline_queue import PersistentOfflineQueue

        async def main() -> None:
            async with PersistentOfflineQueue("data/queue.db") as queue:
                await queue.enqueue("alice", "bob", "note", {"text": "hello"})
                for message in await queue.mark_peer_online("bob"):
                    print(message.payload)  # {'text': 'hello'}
                    await queue.mark_delivered(message.message_id)

        asyncio.run(main())
    """

    @v1_2_defaults(**V1_2_OPTIONS)
    def __init__(
        self,
        db_path: str = DEFAULT_PATH,
        *,
        precise_created_at: bool = False,
        text_timestamps: bool = False,
        return_expired: bool = False,
        respect_backoff: bool = False,
        lease_seconds: float | None = None,
        online_batch: int = 100,
        keep_failed: bool = False,
        journal_mode: str | None = None,
        busy_timeout: float = 5.0,
        retry_jitter: float = 0.1,
        strict_close: bool = False,
        raise_on_corrupt: bool = False,
        compact_json: bool = False,
        max_payload_bytes: int | None = DEFAULT_MAX_PAYLOAD_BYTES,
        max_messages_per_recipient: int | None = DEFAULT_MAX_PER_RECIPIENT,
        max_bytes_per_recipient: int | None = None,
        max_messages: int | None = DEFAULT_MAX_MESSAGES,
        max_bytes: int | None = None,
        on_full: str = "error",
        read_only: bool = False,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        options = QueueOptions(
            precise_created_at=precise_created_at,
            text_timestamps=text_timestamps,
            return_expired=return_expired,
            respect_backoff=respect_backoff,
            lease_seconds=lease_seconds,
            online_batch=online_batch,
            keep_failed=keep_failed,
            journal_mode=journal_mode,
            busy_timeout=busy_timeout,
            retry_jitter=retry_jitter,
            strict_close=strict_close,
            raise_on_corrupt=raise_on_corrupt,
            compact_json=compact_json,
            max_payload_bytes=max_payload_bytes,
            max_messages_per_recipient=max_messages_per_recipient,
            max_bytes_per_recipient=max_bytes_per_recipient,
            max_messages=max_messages,
            max_bytes=max_bytes,
            on_full=on_full,
            read_only=read_only,
            clock=clock,
            compat=compat,
        )
        super().__init__(db_path, options)
        self._lease_s = float(self._options.lease_seconds or 0.0)
        # With an empty owner, the engine leases nothing.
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
        delay: float | timedelta | None = None,
    ) -> str:
        """Store a message and return its id.

        A cancelled call stores either the whole message or nothing. If you passed `message_id`, `find` tells you which
        happened.

        Parameters
        ----------
        payload
            Any JSON value.
        priority
            A message with a lower number is delivered first. Any number is accepted, also as text.
        ttl_hours
            The hours after which the message expires. The value must be positive, and may be a float.
        max_retries
            The number of failed attempts after which the message becomes a dead letter. The value 0 acts as 1. Infinity
            sets no limit.
        message_id
            An id of 1 to 255 characters. The default is a new UUID4. A repeated call with the same id and content
            succeeds, and stores nothing.
        delay
            How long to hold the message back, in seconds or as a `timedelta`, up to a year. Until then it is
            *scheduled*, and does not block the recipient's other messages. It then joins the queue as if it had just
            been enqueued, and `ttl_hours` starts to count. A repeated call does not change the delay.

        Raises
        ------
        TypeError, ValueError, OverflowError
            The payload is not JSON, contains NaN, or is nested more than 500 levels deep. These errors are also raised
            if `ttl_hours` is not positive, or reaches past the year 9999, or if `delay` is out of range.
        PayloadTooLarge
            The payload's JSON text has more than ``max_payload_bytes`` in UTF-8.
        QueueFull
            The queue has reached one of its limits.
        MessageIdConflict
            The queue has a message with the same id and other content.
        sqlite3.IntegrityError
            An argument that must be text is None.
        sqlite3.OperationalError
            The queue cannot be written, and nothing was stored. Only if a PostgreSQL server fails during the commit may
            the message be stored anyway. Repeat the call with the same `message_id` in that case.
        """
        if self._initialize_is_overridden():
            await self.initialize()
        if message_id is not None:
            message_id = codec.message_id(message_id)
        now = self._now_us()
        engine = self._engine
        call: Call[str] | None = None
        if delay is None and isinstance(engine, FileEngine):
            call = engine.enqueue_plain(
                now, message_id, sender_id, recipient_id, message_type, payload, priority, ttl_hours, max_retries
            )
        if call is None:
            message = NewMessage(
                codec.ttl_us(ttl_hours, self._options.v1_2),
                None if message_id is None else codec.text(message_id, "messages.message_id"),
                codec.text(sender_id, "messages.sender_id"),
                codec.text(recipient_id, "messages.recipient_id"),
                codec.text(message_type, "messages.message_type"),
                codec.payload_text(payload, self._options.compact_json, ensure_ascii=self._options.v1_2),
                codec.priority(priority),
                codec.max_retries(max_retries),
                0 if delay is None else codec.delay_us(delay),
            )
            engine = self._ensure_engine()
            call = engine.enqueue(message, now)
            recipient_id = message.recipient
        assert engine is not None
        future, ticket = call
        try:
            stored = await future
        except asyncio.CancelledError:
            if not self._withdraw(engine, ticket):
                self._notify(recipient_id, False)  # the message may have been stored
            raise
        finally:
            del call, future, ticket  # an error's traceback holds this frame, so they would keep the payload in a cycle
        self._initialized = True
        if self._watchers:
            call_watchers(self._watchers, recipient_id)
        return stored

    async def mark_peer_online(self, peer_id: str) -> list[QueuedMessage]:
        """Mark the peer online, and return its first pending messages, by priority and then by age.

        The list has at most `online_batch` messages. Use `iter_pending` to get all of them. The messages stay pending.
        If the queue has `lease_seconds`, they are also leased to the caller. Delayed messages are included once due.
        """
        peer = codec.text(peer_id, "peers.peer_id")
        batch = self._options.online_batch
        leasing = (self._lease_owner, self._lease_s)
        messages = await self._promote_and_take(
            lambda engine, promotes: engine.peer_online(peer, batch, *leasing, self._now_us(), promotes)
        )
        self._log_unreadable()
        if self._watchers:
            self._notify(peer, True)
        return messages

    async def mark_peer_offline(self, peer_id: str) -> None:
        """Mark the peer offline. A `DeliveryWorker` sends nothing to the peer until you call `mark_peer_online`.

        Workers of this queue object release the peer's messages that they have claimed but not started to send. Running
        sends continue, and workers of other queue objects finish the messages that they have claimed.

        Only the status and ``last_seen`` change in the peer's row.
        """
        await self._set_offline(codec.text(peer_id, "peers.peer_id"))

    async def mark_delivered(self, message_id: str) -> None:
        """Mark a message as delivered, even if it is a dead letter. An unknown id is ignored."""
        message_id = codec.known_id(message_id)
        await self._write(lambda engine: engine.mark_delivered(message_id, self._now_us()))

    async def mark_failed(self, message_id: str, error: str) -> bool:
        """Record a failed attempt to deliver a message, and schedule the retry.

        The first retry is due after 1 s. The delay doubles with each failure, up to 300 s, and ``retry_jitter``
        lengthens it at random. The text `error` is stored, and `attempts` returns it.

        Returns
        -------
        bool
            True if the message will be retried. False if this was its last attempt, or if it is not pending.
        """
        message_id = codec.known_id(message_id)
        error = codec.reason(error)
        jitter = random.random()
        verdict = await self._write(lambda engine: engine.mark_failed(message_id, error, self._now_us(), jitter=jitter))
        return verdict == "retry"

    @_with_v1_2_retry_defaults
    async def get_messages_for_retry(
        self, *, limit: int | None = RETRY_LIMIT, include_offline: bool = False
    ) -> list[QueuedMessage]:
        """Return the pending messages whose retry is due, by priority.

        A message that was never attempted has no retry time, so it is not included. A `DeliveryWorker` delivers such
        messages too. If the queue has `lease_seconds`, the messages are leased to the caller. With
        ``compat="v1.2"``, the default is all due messages of all recipients.

        The call also moves delayed messages that are due into the queue. Like other new messages, they are not
        included.

        Parameters
        ----------
        limit
            How many messages to return at most. None sets no limit.
        include_offline
            Include the messages for peers that are marked offline.
        """
        if self._lease_owner:
            leasing = (self._lease_owner, self._lease_s)
            messages = await self._promote_and_take(
                lambda engine, promotes: engine.take_due(limit, include_offline, *leasing, self._now_us(), promotes)
            )
        else:
            messages, can_promote = await self._read(lambda engine: engine.due(limit, include_offline, self._now_us()))
            if can_promote and not self._options.read_only:
                await self._promote()
        self._log_unreadable()
        return messages

    async def _promote(self) -> None:
        """Move due messages into the queue. A full disk is no error, so that the caller's retries go on."""
        try:
            await self._write(lambda engine: engine.promote(self._now_us()))
        except sqlite3.Error as error:
            if not (is_write_failure(error) or is_disk_full(error)):
                raise
            if not await self._promote_singly():
                logger.warning(_CANNOT_PROMOTE, self._name, error)
        self._log_displaced()

    async def _promote_singly(self) -> int:
        """Move some due messages of a file on a full disk, each in its own transaction, and return their number.

        Deleting messages makes room inside the file, but not for a journal as large as that of a whole slice.
        """
        if not isinstance(self._engine, FileEngine):
            return 0
        count = 0
        try:
            _, is_due = await self._read(lambda engine: engine.due(1, True, self._now_us()))
            while is_due and count < _MAX_PROMOTED_SINGLY:
                is_due = await self._write(lambda engine: cast(FileEngine, engine).promote_next(self._now_us()))
                count += is_due
        except sqlite3.Error as error:
            if not is_write_failure(error):
                raise
        if count:
            self._notify(None, False)
        return count

    async def _promote_and_take(self, take: Callable[[Engine, bool], Call[Messages]]) -> Messages:
        """Run `take(engine, promotes)`. On a full disk, repeat it without promoting, so that the backlog can drain."""
        try:
            messages = await self._write(lambda engine: take(engine, True))
        except sqlite3.Error as error:
            if not (is_write_failure(error) or is_disk_full(error)) or not await self._count_scheduled():
                raise
            if not await self._promote_singly():
                logger.warning(_CANNOT_PROMOTE, self._name, error)
            messages = await self._write(lambda engine: take(engine, False))
        self._log_displaced()
        return messages

    async def cleanup_expired(self, max_age_days: int = 7) -> int:
        """Delete the expired messages, and the delivered and failed messages that are older than `max_age_days`.

        The call returns the number of deleted messages, and `counters` has the numbers by kind. The age of a failed
        message counts from its failure, if that time is known. A queue with `keep_failed` keeps all failed messages.
        The call works in batches, so the file is never locked for long. It logs a warning with the number of
        messages that expired undelivered.

        It does not delete the expired messages that a running `DeliveryWorker` of this queue object keeps as dead
        letters. See that class's `dead_letter_expired`.
        """
        max_age = codec.days_us(max_age_days)
        now = self._now_us()
        if self._options.expiry_watch.is_active():
            now = round(self._time() * 1e6)  # one time for both steps, so that no new dead letter counts as old
            await self._dead_letter_expired(now)
        expired: list[int] = []
        try:
            return await self._delete_in_slices(
                lambda engine, after_row, limit: engine.cleanup(max_age, now, after_row, limit),
                on_pending=expired.append,
            )
        finally:  # the slices before an error are gone too
            if count := sum(expired):
                logger.warning("%s: %d undelivered messages have expired and were deleted", self._name, count)

    async def _dead_letter_expired(self, now_us: int) -> None:
        """Make dead letters of the expired messages, and have the workers report them."""
        try:
            while await self._write(lambda engine: engine.expire(EXPIRY_SLICE, now_us)):
                pass
        except sqlite3.Error as error:
            # A cleanup has to work on a full disk. It spares these messages, and a worker's next poll tries again.
            if not (is_write_failure(error) or is_disk_full(error)):
                raise
        self._notify(None, False)

    async def get_stats(self) -> QueueStats:
        """Return the numbers of messages by status and by recipient. All numbers describe the same moment.

        Delayed messages are not counted until they have joined the queue.
        """
        return await self._read(lambda engine: engine.stats())

    def _outbox_store(self) -> QueueStore:
        """Return what a DeliveryWorker delivers from."""
        return QueueStore(self)

    async def _get_pending_messages_for_test(self, recipient_id: str, limit: int) -> list[QueuedMessage]:
        """Return what `mark_peer_online` would, without marking the peer."""
        recipient = codec.text(recipient_id, "messages.recipient_id")
        count = limit if limit >= 0 else 2**62  # a negative limit is none, as in SQLite
        messages = await self._read(lambda engine: engine.pending(recipient, count, self._now_us()))
        self._log_unreadable()
        return messages


async def create_offline_queue(db_path: str = DEFAULT_PATH) -> PersistentOfflineQueue:
    """Create a `PersistentOfflineQueue`, open it, and return it."""
    queue = PersistentOfflineQueue(db_path)
    await queue.initialize()
    return queue


class QueueStore:
    """Implements `peercore.outbox.store.Store` on the queue's engine."""

    def __init__(self, queue: PersistentOfflineQueue) -> None:
        self._queue = queue
        self._write = queue._write
        self._read = queue._read
        self._now_us = queue._now_us
        self.now = queue._time
        self.watch = queue._watch
        self.unwatch = queue._unwatch

    async def claim(self, owner: str, request: ClaimRequest) -> Claim:
        began = self.now()
        try:
            claim = Claim(*await self._write(lambda engine: engine.claim(owner, request, self._now_us())))
        except sqlite3.Error as error:
            if is_write_failure(error):  # `FullDiskStore` goes on with reads, which see no scheduled messages
                await self._queue._promote_singly()
            raise
        if claim.corrupt:
            self._queue._log_unreadable()
        self._queue._log_displaced()
        if claim.next_due is not None and claim.next_due <= began:  # it has promoted messages, for any recipients
            self._queue._notify(None, False)
        return claim

    async def renew(self, owner: str, messages: list[Message], lease_s: float, mark: LeaseMark = "") -> list[str]:
        return await self._write(lambda engine: engine.renew(owner, _ids(messages), lease_s, self._now_us(), mark))

    async def release(self, owner: str, messages: list[Message]) -> int:
        return await self.release_ids(owner, _ids(messages))

    async def record(self, owner: str, message: Message, result: SendResult) -> Verdict:
        if result.error is not None:
            return await self._record_failure(message.message_id, result, owner, None)
        await self.record_deliveries([Lease(owner, message)])
        return "delivered"

    async def record_deliveries(self, leases: list[Lease]) -> None:
        """Do what `record` does for each of these delivered messages, in one call of the engine."""
        now = self._now_us()
        if unleased := set(await self._write(lambda engine: engine.complete(leases, now))):
            # These messages have arrived, so their deliveries count even though their leases were lost.
            for message in (lease.message for lease in leases):
                if message.message_id in unleased:
                    await self.record_unleased(message.message_id, generation(message), DELIVERED)

    async def record_unleased(self, message_id: str, sent: Generation, result: SendResult) -> Verdict:
        """Record an attempt without a lease, unless the message was purged. Its id may belong to another by now."""
        if result.error is not None:
            return await self._record_failure(message_id, result, "", sent)
        await self._write(lambda engine: engine.mark_delivered(message_id, self._now_us(), sent))
        return "delivered"

    async def _record_failure(
        self, message_id: str, result: SendResult, owner: str, sent: Generation | None
    ) -> Verdict:
        """Postpone a message or count a failed attempt. Without a lease, `owner` is empty and `sent` is given."""
        now = self._now_us()
        is_refusal = result.exception is not None and was_rejected_by_pool(result.exception)
        if (delay_s := result.postpone_s) is not None:
            cause = codec.reason(stored_error(result))
            was_postponed = await self._write(
                lambda engine: engine.postpone(message_id, owner, delay_s, now, sent, cause, is_refusal)
            )
            return "postponed" if was_postponed else "lost"
        error = codec.reason(result.error)
        jitter = random.random()
        return await self._write(
            lambda engine: engine.mark_failed(
                message_id,
                error,
                now,
                owner=owner,
                jitter=jitter,
                final=result.final,
                generation=sent,
                is_refusal=is_refusal,
            )
        )

    async def cleanup(self) -> int:
        return await self._queue.cleanup_expired()

    # -- for FullDiskStore

    async def release_ids(self, owner: str, ids: list[str]) -> int:
        return await self._write(lambda engine: engine.release(owner, ids))

    async def all_pending_rows(self, recipient: str) -> list[int]:
        return await self._read(lambda engine: engine.all_pending_rows(recipient, self._now_us()))

    async def fetch_any(self, row: int) -> list[QueuedMessage]:
        return await self._read(lambda engine: engine.fetch_any(row, self._now_us()))


def _ids(messages: list[Message]) -> list[str]:
    return [message.message_id for message in messages]
