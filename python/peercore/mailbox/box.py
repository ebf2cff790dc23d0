"""Stores one recipient's messages for the `Mailbox` server, and enforces the recipient's quota.

The envelopes are rows in the offline queue, and an in-memory `Backlog` mirrors them for scheduling. Delivery must work
on a full disk, so a finished message leaves the backlog at once, and `flush` updates its row when it can. An operator
may also purge or replay rows directly; `reconcile` detects that by comparing counts.
"""

from __future__ import annotations

import asyncio
import base64
import json
import math
import sqlite3
from collections import Counter
from typing import TYPE_CHECKING, Any, Literal

from peercore.base import clock, randomness
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.backlog import Backlog, Mail
from peercore.mailbox.envelope import REQUEST_TYPE
from peercore.mailbox.errors import MailboxFull
from peercore.node.errors import MessageTooLarge
from peercore.outbox.store import to_epoch
from peercore.queue.errors import PayloadTooLarge, QueueFull, is_disk_full
from peercore.queue.internals import QueueInternals
from peercore.queue.records import Record, pages

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue

logger = get_logger("peercore.mailbox")

End = Literal["delivered", "dead", "expired", "purged"]


class Box:
    """The messages of one recipient.

    Each message is added to `counts` twice: as ``stored`` or ``found`` when it enters, and under its `End`.
    """

    def __init__(self, queue: PersistentOfflineQueue, recipient: str, counts: Counter[str]) -> None:
        self.backlog = Backlog()
        self.sending: Mail | None = None  # the message in delivery, which must not expire or be purged meanwhile
        self._queue = queue
        self._internals = QueueInternals(queue)
        self._recipient = recipient
        self._counts = counts
        self._dead: dict[str, Mail] = {}  # dead letters, which still count towards the quota
        self._to_delete: dict[str, None] = {}  # an ordered set of the ids of rows to delete
        self._to_give_up: dict[str, str] = {}  # rows to mark as dead letters: id -> reason
        self._lock = asyncio.Lock()  # held while rows change, so that a count of them is exact
        self._throttle = LogThrottle(1, 60.0)

    async def put(self, sender: str, sealed: bytes, ttl: float, max_messages: int, max_bytes: int) -> None:
        """Store a message. Raises MailboxFull, MessageTooLarge and sqlite3.Error."""
        mail = Mail(randomness.uuid4(), sender, len(sealed), clock.uptime() + ttl)

        def fits() -> bool:
            count = len(self.backlog.mails) + len(self._dead)
            size = self.backlog.bytes
            size += sum(each.size for each in self._dead.values())
            if count >= max_messages or size + mail.size > max_bytes:  # recount without other senders' failing mail
                failing = {each.sender for each in self.backlog.mails.values() if each.failing_since < math.inf}
                for each in (*self.backlog.mails.values(), *self._dead.values()):
                    if (each.is_stuck or each.sender in failing) and each.sender != sender:
                        count -= 1
                        size -= each.size
            return count < max_messages and size + mail.size <= max_bytes

        async with self._lock:
            if not fits():
                await self._reconcile()
                if not fits():
                    raise MailboxFull(
                        f"{len(self.backlog.mails)} messages ({self.backlog.bytes} bytes) are queued for "
                        f"{self._recipient}, and its quota is {max_messages} messages or {max_bytes} bytes: "
                        "retry after it has received some"
                    )
            row = sender, self._recipient, REQUEST_TYPE, {"sealed": base64.b64encode(sealed).decode()}
            options: dict[str, Any] = {"ttl_hours": ttl / 3600, "max_retries": math.inf, "message_id": mail.id}
            try:
                await self._queue.enqueue(*row, **options)
            except PayloadTooLarge as error:
                raise MessageTooLarge(f"the mailbox cannot store the message: {error}") from error
            except sqlite3.Error as error:
                if isinstance(error, QueueFull) or is_disk_full(error):
                    place = "queue" if isinstance(error, QueueFull) else "disk"
                    raise MailboxFull(f"the mailbox cannot store the message: its {place} is full") from error
                if len(self._to_delete) < max_messages:  # a commit that has failed may have happened
                    self._to_delete[mail.id] = None
                raise
            self.backlog.add(mail)
            self._counts["stored"] += 1

    async def read(self, mail: Mail) -> bytes | None:
        """Return a message's envelope, or end it and return None if it is undeliverable. Raises sqlite3.Error."""
        if mail.expires <= clock.uptime():
            self.end(mail, "expired")
        elif not (rows := await self._queue.records(status="pending", message_ids=[mail.id])):
            self.end(mail, "purged")
        else:
            try:
                return base64.b64decode(json.loads(rows[0]["payload"])["sealed"])
            except KeyError, TypeError, ValueError, RecursionError:
                self.end(mail, "dead", "it is not a message of a mailbox")
        return None

    def end(self, mail: Mail, end: End, reason: str = "") -> None:
        """Take a message out of the backlog, if it is there. Its row follows with the next `flush` that succeeds."""
        if self.backlog.mails.get(mail.id) is not mail:
            return
        self.backlog.remove(mail)
        self._counts[end] += 1
        if end == "dead":
            logger.warning("Message %r for %s is a dead letter: %.300r", mail.id, self._recipient, reason)
            mail.is_stuck = True
            self._dead[mail.id] = mail
            self._to_give_up[mail.id] = reason
        elif end != "purged":
            self._to_delete[mail.id] = None
            if end == "expired" and mail.is_stuck:
                logger.warning("Message %r for %s has expired: no handler took it", mail.id, self._recipient)

    async def flush(self) -> None:
        """Update the rows of ended messages. Writes that fail are retried by the next call."""
        async with self._lock:
            await self._flush()

    async def maintain(self, pending_rows: int) -> None:
        """Expire and flush messages. `pending_rows` is a recent row count, which reveals an operator's changes."""
        self._expire()
        if self._to_delete or self._to_give_up or pending_rows != len(self.backlog.mails):
            await self.reconcile()

    async def reconcile(self) -> None:
        """Make backlog and rows agree. Raises sqlite3.Error if the queue cannot be read."""
        async with self._lock:
            await self._reconcile()

    def _expire(self) -> None:
        for mail in self.backlog.expired(clock.uptime()):
            if mail is not self.sending:
                self.end(mail, "expired")

    async def _flush(self) -> bool:
        try:
            # Deletions first, and one at a time: they make room, and each needs only a small journal.
            while self._to_delete:
                await self._internals.delete(message_id := next(iter(self._to_delete)))
                del self._to_delete[message_id]
            while self._to_give_up:
                message_id = next(iter(self._to_give_up))
                await self._internals.give_up(message_id, self._to_give_up[message_id])
                del self._to_give_up[message_id]
        except sqlite3.Error as error:
            if self._throttle.admit() is not None:
                logger.warning(
                    "The queue cannot record deliveries to %s (%s); delivery continues", self._recipient, error
                )
            return False
        return True

    async def _reconcile(self) -> None:
        self._expire()
        if not await self._flush():
            return
        counts = await self._queue.purge(recipient_id=self._recipient, dry_run=True)  # only counts the rows by status
        if counts.get("pending", 0) != len(self.backlog.mails) + len(self._to_delete) + len(self._to_give_up):
            pending = await self._list("pending")
            for mail in [each for each in self.backlog.mails.values() if each.id not in pending]:
                if mail is not self.sending:
                    self.end(mail, "purged")
            for mail in pending.values():
                if not any(mail.id in known for known in (self.backlog.mails, self._to_delete, self._to_give_up)):
                    self.backlog.add(mail)
                    self._counts["found"] += 1
        if counts.get("failed", 0) != len(self._dead):
            self._dead = await self._list("failed")

    async def _list(self, status: str) -> dict[str, Mail]:
        """Return the messages with a status in row id order, which clock changes cannot affect."""
        mails: dict[str, Mail] = {}
        async for page in pages(self._queue, status=status, recipient_id=self._recipient):
            mails |= {row["message_id"]: self._mail_of(row) for row in page}
        return mails

    def _mail_of(self, row: Record) -> Mail:
        expires = clock.uptime() + (to_epoch(row["expires_at"]) or math.inf) - self._internals.now()
        size = len(row["payload"]) * 3 // 4  # the approximate size before base64
        return Mail(row["message_id"], row["sender_id"], size, expires, is_stuck=row["status"] == "failed")
