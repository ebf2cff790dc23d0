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
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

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

_EVICTABLE_DAYS = 30


class Quota(NamedTuple):
    """What may wait for one recipient. With `evicts`, a full box deletes old messages to make room for a new one."""

    max_messages: int
    max_bytes: int
    evicts: bool

    def allows(self, count: int, size: int) -> bool:
        """Whether this many messages, of this total size, are within the quota."""
        return count <= self.max_messages and size <= self.max_bytes


class Box:
    """The messages of one recipient.

    Each message is added to `counts` twice: as ``stored`` or ``found`` when it enters, and under its `End`.
    """

    def __init__(self, queue: PersistentOfflineQueue, recipient: str, quota: Quota, counts: Counter[str]) -> None:
        self.backlog = Backlog()
        self.sending: Mail | None = None  # the message in delivery, which must not expire or be purged meanwhile
        self._queue = queue
        self._internals = QueueInternals(queue)
        self._recipient = recipient
        self._quota = quota
        self._counts = counts
        self._dead: dict[str, Mail] = {}  # dead letters, which still count towards the quota
        self._to_delete: dict[str, None] = {}  # an ordered set of the ids of rows to delete
        self._to_give_up: dict[str, str] = {}  # rows to mark as dead letters: id -> reason
        self._lock = asyncio.Lock()  # held while rows change, so that a count of them is exact
        self._throttle = LogThrottle(1, 60.0)
        self._expiry_throttle = LogThrottle(1, 60.0)

    async def put(self, sender: str, sealed: bytes, ttl: float) -> None:
        """Store a message. Raises MailboxFull, MessageTooLarge and sqlite3.Error."""
        now = clock.uptime()
        mail = Mail(randomness.uuid4(), sender, len(sealed), now + ttl, stored=now)
        async with self._lock:
            if not self._fits(mail):
                await self._make_room(mail)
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
                if len(self._to_delete) < self._quota.max_messages:  # a commit that has failed may have happened
                    self._to_delete[mail.id] = None
                raise
            self.backlog.add(mail)
            self._counts["stored"] += 1

    def _fits(self, mail: Mail) -> bool:
        size = self.backlog.bytes + sum(each.size for each in self._dead.values())
        if self._quota.allows(len(self.backlog.mails) + len(self._dead) + 1, size + mail.size):
            return True
        charged = self._charged_to(mail.sender)
        return self._quota.allows(len(charged) + 1, sum(each.size for each in charged) + mail.size)

    def _charged_to(self, sender: str) -> list[Mail]:
        """Return the messages and dead letters that take a sender's room: all but other senders' failing mail."""
        failing = {each.sender for each in self.backlog.mails.values() if each.failing_since < math.inf}
        mails = (*self.backlog.mails.values(), *self._dead.values())
        return [each for each in mails if each.sender == sender or not (each.is_stuck or each.sender in failing)]

    async def _make_room(self, mail: Mail) -> None:
        """Find room for a message in a box that seems full, or raise MailboxFull."""
        await self._reconcile()
        if self._fits(mail):
            return
        if not (evicted := self._choose_evicted(mail)):
            raise MailboxFull(
                f"{len(self.backlog.mails)} messages ({self.backlog.bytes} bytes) are queued for {self._recipient}, "
                f"and its quota is {self._quota.max_messages} messages or {self._quota.max_bytes} bytes: "
                "retry after it has received some"
            )
        for each in evicted:
            if self._dead.pop(each.id, None) is None:  # a dead letter has been counted already
                self.backlog.remove(each)
                self._counts["expired"] += 1
            self._to_delete[each.id] = None
        text = "The box of %s is full, so %d undelivered messages older than %d days are deleted to make room"
        logger.warning(text, self._recipient, len(evicted), _EVICTABLE_DAYS)
        await self._flush()

    def _choose_evicted(self, mail: Mail) -> list[Mail]:
        """Return the oldest messages whose deletion makes room for `mail`, or none if too few are old enough."""
        if not self._quota.evicts:
            return []
        charged = self._charged_to(mail.sender)
        count = len(charged) + 1
        size = sum(each.size for each in charged) + mail.size
        latest = clock.uptime() - _EVICTABLE_DAYS * 86_400
        old = [each for each in charged if each.stored <= latest and each is not self.sending]
        old.sort(key=lambda each: each.stored)
        for number, each in enumerate(old, 1):
            size -= each.size
            if self._quota.allows(count - number, size):
                return old[:number]
        return []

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
            if end == "expired":
                self._log_expiry(mail)

    def _log_expiry(self, mail: Mail) -> None:
        if mail.is_stuck:
            logger.warning("Message %r for %s has expired: no handler took it", mail.id, self._recipient)
        elif self._expiry_throttle.admit() is not None:
            text = "Message %r for %s has expired undelivered; for the next minute, further ones are only counted"
            logger.warning(text, mail.id, self._recipient)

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
        to_uptime = clock.uptime() - self._internals.now()  # once, so that rows with equal times keep their order
        async for page in pages(self._queue, status=status, recipient_id=self._recipient):
            mails |= {row["message_id"]: _mail_of(row, to_uptime) for row in page}
        return mails


def _mail_of(row: Record, to_uptime: float) -> Mail:
    """Return a row's message. Adding `to_uptime` converts the queue's times to those of `clock.uptime`."""
    expires = (to_epoch(row["expires_at"]) or math.inf) + to_uptime
    stored = (to_epoch(row["created_at"]) or math.inf) + to_uptime
    size = len(row["payload"]) * 3 // 4  # the approximate size before base64
    return Mail(row["message_id"], row["sender_id"], size, expires, is_stuck=row["status"] == "failed", stored=stored)
