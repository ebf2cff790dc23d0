"""A stand-in for the persistent queue and its store, which fails on request."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
from dataclasses import dataclass, field
from datetime import UTC, datetime
from types import SimpleNamespace

from queue_files import WallClock

from peercore.outbox.store import Claim

FOREVER = datetime(2999, 1, 1, tzinfo=UTC)


@dataclass
class FakeMessage:
    """As the queue returns it, as far as a worker looks."""

    message_id: str
    recipient_id: str
    priority: int = 5
    payload: object = None
    expires_at: object = FOREVER


@dataclass
class Row:
    """What the file says of a message."""

    number: int
    message: FakeMessage
    max_retries: int
    status: str = "pending"
    retry_count: int = 0
    due: float = 0.0
    owner: str | None = None
    until: float = 0.0
    errors: list[str] = field(default_factory=list)


class FakeDeliveryQueue:
    """Leases, order, back-off and dead letters as the real one has them; every change takes two turns of the loop, with
    the change between them, so that cancellations come both before and after it.

    fail: operation -> errors that its next calls raise. calls: names of the operations, in order. leased_by: every
    (message id, owner) a lease was given to, in order. claimed_for: what each claim named, {} when it looked at all.
    """

    def __init__(self, clock=None, retry_s=1.0):
        self._clock = clock or WallClock()
        self._options = SimpleNamespace(return_expired=True)  # so that no worker scans it for expired messages
        self.retry_s = retry_s
        self.rows: dict[str, Row] = {}
        self.offline: set[str] = set()
        self.unreadable: set[str] = set()
        self.fail: dict[str, list[BaseException]] = {}
        self.calls: list[str] = []
        self.leased_by: list[tuple[str, str]] = []
        self.claimed_for: list[dict[str, bool]] = []
        self.gate: asyncio.Event | None = None
        self.cleaned = 0
        self._watchers: list = []
        self._numbers = itertools.count(1)

    # -- what tests do with it

    def put(self, recipient_id, *, priority=5, max_retries=5, expires_at=FOREVER, payload=None, quiet=False):
        number = next(self._numbers)
        message = FakeMessage(f"m{number}", recipient_id, priority, payload, expires_at)
        self.rows[message.message_id] = Row(number, message, max_retries)
        if not quiet:
            self.tell(recipient_id, False)
        return message.message_id

    def mark_online(self, recipient_id):
        self.offline.discard(recipient_id)
        self.tell(recipient_id, True)

    def tell(self, recipient_id, online):
        for callback in list(self._watchers):
            callback(recipient_id, online)

    def leases(self):
        """Message ids with a live lease."""
        return [key for key, row in self.rows.items() if row.owner is not None and row.until > self._clock()]

    def statuses(self):
        return {key: row.status for key, row in self.rows.items()}

    @property
    def watchers(self):
        return len(self._watchers)

    # -- what a worker does with it

    async def initialize(self):
        await self._turn("initialize")

    def _outbox_store(self):
        return self

    async def cleanup(self):
        await self._turn("cleanup")
        self.cleaned += 1
        return 1

    async def claim(self, owner, request):
        lease_s, recipients, per_recipient, after, named, in_order, *_ = request
        await self._turn("claim")
        claim = Claim([], "", None, [])
        served = 0
        self.claimed_for.append(named)
        names = list(named) or self._pending_recipients(after)
        for position, name in enumerate(names):
            if served == recipients:
                claim = claim._replace(cursor=names[position - 1])
                break
            at_once = named.get(name, False)
            served += self._claim_recipient(owner, name, lease_s, per_recipient, at_once, in_order, claim)
        now = self._clock()
        later = [row.due for row in self.rows.values() if row.status == "pending" and row.due > now]
        claim = claim._replace(next_due=min(later, default=None))
        await asyncio.sleep(0)
        return claim

    async def renew(self, owner, messages, lease_s, mark=""):
        await self._turn("renew")
        kept = []
        for key in (message.message_id for message in messages):
            row = self.rows.get(key)
            if row is not None and row.owner == owner and row.status == "pending":
                row.until = self._clock() + lease_s
                kept.append(key)
        await asyncio.sleep(0)
        return kept

    async def release(self, owner, messages):
        await self._turn("release")
        released = 0
        for key in (message.message_id for message in messages):
            row = self.rows.get(key)
            if row is not None and row.owner == owner:
                row.owner = None
                released += 1
        await asyncio.sleep(0)
        return released

    async def record(self, owner, message, result):
        await self._turn("complete" if result.error is None else "fail")
        if result.error is None:
            row = self.rows[message.message_id]
            verdict, row.status, row.owner = "delivered", "delivered", None
        else:
            verdict = self._failed(message.message_id, result.error, owner)
        await asyncio.sleep(0)
        return verdict

    async def record_deliveries(self, leases):
        await self._turn("complete")
        for lease in leases:
            row = self.rows[lease.message.message_id]
            row.status, row.owner = "delivered", None
        await asyncio.sleep(0)

    def now(self):
        return self._clock()

    def watch(self, callback):
        self._watchers.append(callback)

    def unwatch(self, callback):
        self._watchers.remove(callback)

    # -- inside

    async def _turn(self, operation):
        self.calls.append(operation)
        if self.gate is not None:
            await self.gate.wait()
        await asyncio.sleep(0)
        errors = self.fail.get(operation)
        if errors:
            raise errors.pop(0)

    def _pending_recipients(self, after):
        names = {row.message.recipient_id for row in self.rows.values() if row.status == "pending"}
        return sorted(name for name in names if name > after)

    def _claim_recipient(self, owner, name, lease_s, limit, at_once, in_order, claim):
        now = self._clock()
        rows = [row for row in self.rows.values() if row.message.recipient_id == name and row.status == "pending"]
        rows.sort(key=lambda row: (row.message.priority, row.number))
        leased = [row for row in rows if row.owner is not None and row.until > now]
        if (name in self.offline and not at_once) or (leased and in_order):
            return 0
        taken = 0
        for row in rows:
            if row in leased:
                continue
            if row.message.message_id in self.unreadable:
                row.status = "failed"
                claim.corrupt.append(row.message.message_id)
            elif row.due > now and not at_once:
                if in_order:
                    break
            elif taken < limit and self._not_expired(row, now):
                row.owner, row.until = owner, now + lease_s
                self.leased_by.append((row.message.message_id, owner))
                claim.messages.append(row.message)
                taken += 1
        return min(1, taken)

    @staticmethod
    def _not_expired(row, now):
        expires = row.message.expires_at
        return expires.timestamp() > now if isinstance(expires, datetime) else True

    def _failed(self, message_id, error, owner):
        row = self.rows[message_id]
        now = self._clock()
        if row.status != "pending" or (row.owner not in (None, owner) and row.until > now):
            return "lost"
        row.errors.append(error)
        row.owner = None
        if row.retry_count >= row.max_retries - 1:
            row.status = "failed"
            return "dead"
        row.retry_count += 1
        row.due = now + self.retry_s
        return "retry"


def locked(times=1):
    """Errors of a file that another process holds locked."""
    return [sqlite3.OperationalError("database is locked: queue.db") for _ in range(times)]
