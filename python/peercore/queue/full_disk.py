"""Keeps a `DeliveryWorker` delivering while the queue's disk is full.

Claiming a message and recording its result are both writes, so a full disk would stop delivery. `FullDiskStore` wraps
the queue's store. When a write fails, it selects messages with reads alone, and keeps their state in memory. Each later
claim first tries the deferred writes again. If the process dies before they succeed, the messages are redelivered.

A deferred result carries the message's *generation* (its creation and expiry times), so that it is not applied to a new
message that has reused the id.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import sqlite3
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Collection, Iterable

from peercore._core import Lease
from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle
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
    to_epoch,
)
from peercore.queue.errors import is_disk_full, is_write_failure
from peercore.queue.handle import logger
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.queue.postponement import MAX_DELAY_S
from peercore.queue.stored_payload import stored_text

_MAX_BATCH = 1024


class FullDiskStore:
    """Implements `peercore.outbox.store.Store`, and defers the writes that fail for lack of space.

    A message that is claimed meanwhile has no lease in the file, so other workers may send it too. Its failed attempts
    do not count towards `max_retries`. `claimed` is a function that returns the messages that the worker holds.
    """

    def __init__(
        self, queue: PersistentOfflineQueue, name: str, counters: Counter[str], claimed: Callable[[], list[Message]]
    ) -> None:
        self._queue = queue
        self._name = name
        self._counters = counters
        self._claimed = claimed
        self._store = store = queue._outbox_store()
        self.now = store.now
        self.watch = store.watch
        self.unwatch = store.unwatch
        self.cleanup = store.cleanup
        self.is_failing = False
        self._throttle = LogThrottle(4, 60.0)  # a disk that is nearly full fails and recovers all the time
        self._unleased: dict[str, Generation] = {}  # the messages that were claimed in memory, by id
        self._deferred: dict[str, Callable[[], Awaitable[object]]] = {}  # by message id
        self._ended: set[str] = set()  # delivered or dead, though the file may not say so
        self._retries: dict[str, tuple[int, float]] = {}  # message id -> failures, and when it is due
        self._rows: dict[str, deque[int]] = {}  # the pending row ids of each recipient, in delivery order
        self._ids: dict[int, str] = {}  # the message ids of the rows that were read

    async def claim(self, owner: str, request: ClaimRequest) -> Claim:
        # Claim from the file only if it is up to date. `flush` returns the number of writes that are still deferred.
        if not (self._deferred and await self.flush()):
            try:
                claim = await self._store.claim(owner, request)
            except sqlite3.Error as error:
                self._defer_or_raise(error)
            else:
                if claim.messages and self.is_failing:  # a claim of nothing has written nothing
                    self._recover()
                if self._unleased:
                    self._forget_unleased(claim.messages)
                return claim
        return await self._claim_in_memory(request)

    async def renew(self, owner: str, messages: list[Message], lease_s: float, mark: LeaseMark = "") -> Collection[str]:
        unleased = [each.message_id for each in messages if each.message_id in self._unleased]
        try:
            return [*await self._store.renew(owner, messages, lease_s, mark), *unleased]
        except sqlite3.Error as error:
            self._defer_or_raise(error)
            return [each.message_id for each in messages]

    async def release(self, owner: str, messages: list[Message]) -> int:
        count = sum(each.message_id in self._unleased for each in messages)
        try:
            count += await self._store.release(owner, messages)
        except sqlite3.Error as error:
            self._defer_or_raise(error)
            count = len(messages)
            for message in messages:
                self._defer_release(owner, message)
        self._forget_unleased(messages)
        return count

    async def record(self, owner: str, message: Message, result: SendResult) -> Verdict:
        message_id = message.message_id
        try:
            if message_id in self._unleased:
                verdict = await self._store.record_unleased(message_id, self._unleased[message_id], result)
            else:
                verdict = await self._store.record(owner, message, result)
        except sqlite3.Error as error:
            self._defer_or_raise(error)
            sent_generation = self._unleased.get(message_id) or generation(message)
            verdict = "delivered" if result.error is None else "dead" if result.final else "retry"
            if verdict == "retry":
                failures, _ = self._retries.get(message_id, (message.retry_count, 0.0))
                if result.postpone_s is not None:
                    verdict = "postponed"
                    delay = result.postpone_s
                else:
                    delay = backoff_delay(failures, 1.0, MAX_DELAY_S)
                    failures += 1
                due = self.now() + delay
                self._retries[message_id] = failures, due
                self._deferred[message_id] = functools.partial(self._write_due, message_id, sent_generation, due)
            else:
                # A deferred write must not keep the payload alive, as the exception's traceback would.
                outcome = result._replace(exception=None)
                record = self._store.record_unleased
                self._deferred[message_id] = functools.partial(record, message_id, sent_generation, outcome)
        else:
            if verdict in ("retry", "postponed"):  # a deferred retry time would overwrite this later one
                self._deferred.pop(message_id, None)
                self._retries.pop(message_id, None)
        if self.is_failing and verdict in ("delivered", "dead"):
            self._ended.add(message_id)
        self._unleased.pop(message_id, None)
        return verdict

    async def record_deliveries(self, leases: list[Lease]) -> None:
        """Record deliveries together. While the disk is full, record or defer each by itself."""
        is_normal = not (self.is_failing or self._unleased)
        if is_normal:
            try:
                await self._store.record_deliveries(leases)
            except sqlite3.Error as error:
                self._defer_or_raise(error)
            else:
                if self.is_failing:  # since this call began
                    self._ended.update(lease.message.message_id for lease in leases)
                return
        await asyncio.gather(*(self.record(lease.owner, lease.message, DELIVERED) for lease in leases))

    async def flush(self) -> int:
        """Make the deferred writes until one fails, and return how many are left."""
        size = 1  # try a single write first, since the disk may still be full
        while batch := dict(itertools.islice(self._deferred.items(), size)):
            results = await asyncio.gather(*(write() for write in batch.values()), return_exceptions=True)
            for (message_id, write), result in zip(batch.items(), results, strict=True):
                if not isinstance(result, BaseException) and self._deferred.get(message_id) is write:
                    del self._deferred[message_id]
            if any(isinstance(result, BaseException) for result in results):
                break
            size = min(2 * size, _MAX_BATCH)
        return len(self._deferred)

    async def _write_due(self, message_id: str, sent: Generation, due: float) -> None:
        """Store a retry time that was kept in memory, and end the lease. All workers can then go by the file again."""
        result = SendResult("the queue could not be written", postpone_s=min(max(0.0, due - self.now()), MAX_DELAY_S))
        await self._store.record_unleased(message_id, sent, result)

    def _forget_unleased(self, messages: Iterable[Message]) -> None:
        for message in messages:
            self._unleased.pop(message.message_id, None)

    def _defer_or_raise(self, error: sqlite3.Error) -> None:
        """Raise `error` unless it means that the queue cannot be written. The caller then continues in memory."""
        if not (is_write_failure(error) or is_disk_full(error)):
            raise error
        self._counters["queue_errors"] += 1
        if not self.is_failing:
            self.is_failing = True
            # Only the error knows the cause, which may also be a lack of file descriptors.
            self._warn(f"the queue cannot be written ({error}); delivery continues, and is recorded later")

    def _defer_release(self, owner: str, message: Message) -> None:
        if message.message_id not in self._unleased:
            release = functools.partial(self._store.release_ids, owner, [message.message_id])
            self._deferred.setdefault(message.message_id, release)

    def _recover(self) -> None:
        """Return to normal operation, unless writes are still deferred."""
        if not self._deferred:
            self.is_failing = False
            self._ended = set()
            self._retries = {}
            self._rows = {}
            self._ids = {}
            self._warn("the queue can be written again")

    def _warn(self, text: str) -> None:
        if self._throttle.admit() is not None:
            logger.warning("%s: %s", self._name, text, extra={"worker": self._name})

    async def _claim_in_memory(self, request: ClaimRequest) -> Claim:
        """Claim as the file would, but without regard to its leases: none can be ended or renewed."""
        named = request.named
        after = request.after
        recipients = request.recipients
        peers = await self._queue._peers()
        cursor = ""
        waiting = named or sorted(each for each in (await self._queue.get_stats()).by_recipient if f">{each}" > after)
        claimed = {each.message_id: each.recipient_id for each in self._claimed()}
        busy = {*request.excluded, *(claimed.values() if request.in_order else ())}
        messages: list[Message] = []
        due_times: list[float] = []
        for recipient in waiting:
            if recipient in busy or (peers.get(recipient) == "offline" and not named.get(recipient)):
                continue
            found = await self._due_messages(recipient, request, claimed, due_times)
            messages += found
            recipients -= bool(found)
            if recipients <= 0 and not named:
                cursor = f">{recipient}"  # in the engine's format, so that the engine can continue the scan
                break
        self._unleased.update({each.message_id: generation(each) for each in messages})
        return Claim(messages, cursor, min(due_times, default=None))

    async def _due_messages(
        self, recipient: str, request: ClaimRequest, claimed: Collection[str], due_times: list[float]
    ) -> list[Message]:
        """Return a recipient's first due messages. Adds the times of those that are not due to `due_times`."""
        limit = request.per_recipient
        at_once = request.named.get(recipient, False)  # the recipient has come online, so its backoff is ignored
        rows = self._rows.setdefault(recipient, deque())
        while rows and self._ids.get(rows[0]) in self._ended:
            rows.popleft()
        if len(rows) < limit:  # listing the rows for each claim would take quadratic time
            listed = await self._store.all_pending_rows(recipient)
            rows = self._rows[recipient] = deque(row for row in listed if self._ids.get(row) not in self._ended)
        found: list[Message] = []
        size = 0
        gone: list[int] = []
        for row in rows:
            if (known := self._ids.get(row)) in self._ended or known in claimed:
                continue
            if not (fetched := await self._store.fetch_any(row)):
                gone.append(row)
                continue
            message_id = self._ids[row] = fetched[0].message_id
            if message_id in self._ended or message_id in claimed:
                continue
            due = max(to_epoch(fetched[0].next_retry_at) or 0.0, self._retries.get(message_id, (0, 0.0))[1])
            # A time beyond any back-off was set before the clock was set back.
            if at_once or not 0 < due - self.now() <= 2 * MAX_DELAY_S:
                found += fetched
                size += len(stored_text(fetched[0]))
            else:
                due_times.append(due)
                if request.in_order:
                    break
            if len(found) == limit or size >= request.bytes_per_recipient:
                break
        for row in gone:
            rows.remove(row)
        return found
