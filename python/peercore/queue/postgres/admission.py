"""Inserts a batch of new messages, and enforces the queue's size limits.

Counting the pending messages under a lock is too slow for every batch, so `enqueue` has two paths. Each new message
uses up a row id, which lets `_insert_far_from_limits` work out the highest id at which no limit can have been reached
(`last_free_id`). Up to that id, it inserts without a lock. All remaining messages go to `_admit`, which takes the lock,
checks for duplicates, counts, and applies the ``on_full`` policy.
"""

from __future__ import annotations

import math
import re
import time
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from peercore.queue.engine import NewMessage
from peercore.queue.errors import MessageIdConflict, PayloadTooLarge, QueueFull
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import rows, writes
from peercore.queue.postgres.rows import MAX_EXACT, MAX_KEY
from peercore.queue.postgres.session import QueueSession

_EXACT_LIMIT = 100_000
"""Limits up to this many messages are enforced exactly. Concurrent batches may overshoot a larger limit."""
_RECOUNT_S = 10.0  # the pause between full counts, or one full recipient would cause a count for every batch
_MAX_EXPIRED = 1000  # how many expired messages one statement deletes to make room
_FIELDS = ("message_id", "sender_id", "recipient_id", "message_type", "payload", "priority", "max_retries")
# Positions in `_FIELDS` and in `StoredValues`.
_ID = 0
_RECIPIENT = 2
_PAYLOAD = 4
_STRING_OR_SPACE = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|\s+')

StoredValues = tuple[Any, ...]
"""The stored values of `_FIELDS`, then `priority_tie`, `originals`, and the microseconds to live."""

# $1 is the time, $2 the precision of `created_at`, and $3 the highest row id at which to insert. $4 and $5 are the
# notification. The remaining parameters are one array for each item of `StoredValues`.
_INSERT = f"""
WITH room AS (SELECT coalesce((SELECT max(id) FROM peercore_messages), 0) <= $3::bigint AS is_left),
stored AS (
    INSERT INTO peercore_messages ({", ".join(_FIELDS)}, priority_tie, originals, created_at, expires_at)
    SELECT {", ".join(_FIELDS)}, priority_tie, originals, date_trunc($2, now),
        now + ttl / 1000000 * interval '1 s' + ttl % 1000000 * interval '1 us'
    FROM coalesce($1, statement_timestamp()) now, unnest(
        $6::text[], $7::text[], $8::text[], $9::text[], $10::text[], $11::float8[], $12::float8[], $13::bytea[],
        $14::text[], $15::bigint[]) new({", ".join(_FIELDS)}, priority_tie, originals, ttl)
    WHERE (SELECT is_left FROM room)
    ON CONFLICT (message_id) DO NOTHING RETURNING message_id)
SELECT is_left, ARRAY(SELECT message_id FROM stored), pg_notify($4, $5) FROM room"""
_ID_SPAN = "SELECT coalesce(min(id), 1), coalesce(max(id), 0) FROM peercore_messages"
_DELETE = """DELETE FROM peercore_messages WHERE id = ANY(ARRAY(
    SELECT id FROM peercore_messages WHERE status = 'pending' AND {} FOR UPDATE SKIP LOCKED))
    RETURNING recipient_id, octet_length(payload)"""


def to_stored(options: QueueOptions, now_s: float, message_id: str, new: NewMessage) -> StoredValues:
    """Return the values that are stored for a new message. Raises OverflowError and PayloadTooLarge."""
    ttl_us, _, sender, recipient, kind, payload, priority, retries = new
    if not -62135510400 < now_s + ttl_us / 1e6 < 253402300799:  # the years 1 to 9999
        raise OverflowError("date value out of range")
    if len(payload) > (options.max_payload_bytes or math.inf):
        limit = options.max_payload_bytes
        raise PayloadTooLarge(f"payload of {len(payload)} bytes is larger than the {limit} that the queue accepts")
    values = (message_id, sender, recipient, kind, payload, priority, retries)
    if (
        type(priority) is int
        and type(retries) is int
        and abs(priority) + abs(retries) < MAX_EXACT
        and 0 < len(recipient) <= MAX_KEY
        and "\0" not in f"{message_id}{sender}{recipient}{kind}"
    ):
        return (*values, b"", None, ttl_us)  # what the next line gives, in a tenth of the time
    return (*rows.to_row(dict(zip(_FIELDS, values, strict=True))).values(), ttl_us)


async def enqueue(db: QueueSession, batch: list[tuple[StoredValues, int | None]]) -> list[Exception | None]:
    """Store messages with different ids, and return the error of each one that is refused."""
    messages = [message for message, _ in batch]
    at = batch[-1][1]
    stored = await _insert_far_from_limits(db, messages, at)
    refused: dict[str, Exception] = {}
    if len(stored) < len(messages):
        async with db.transaction():
            refused = await _admit(db, [message for message in messages if message[_ID] not in stored], at)
    return [refused.get(message[_ID]) for message in messages]


async def _insert(
    db: QueueSession, messages: list[StoredValues], at: int | None, max_id: int = 2**62
) -> set[str] | None:
    """Return the ids of the messages that were new; None, with nothing stored, if row ids have passed `max_id`."""
    columns = list(zip(*messages, strict=True))
    unit = "microseconds" if db.options.precise_created_at else "second"
    announcement = db.announcement(set(columns[_RECIPIENT]))
    has_room, stored, _ = await db.connection.fetchrow(_INSERT, rows.instant(at), unit, max_id, *announcement, *columns)
    db.counted["enqueued"] += len(stored)
    return set(stored) if has_room else None


async def _insert_far_from_limits(db: QueueSession, messages: list[StoredValues], at: int | None) -> set[str]:
    """Insert without a lock while no limit can be reached: each message, from whichever host, uses up a row id."""
    options = db.options
    # 2**61 stands for no limit, and leaves room to add a row id within a bigint.
    in_all, for_one = (
        min(limit or 2**61, 2**61) for limit in (options.max_messages, options.max_messages_per_recipient)
    )
    if options.max_bytes or options.max_bytes_per_recipient or min(in_all, for_one) <= _EXACT_LIMIT:
        return set()
    if db.last_free_id and (stored := await _insert(db, messages, at, db.last_free_id - len(messages))) is not None:
        return stored
    first, last = await db.connection.fetchrow(_ID_SPAN)
    room = min(in_all, for_one) - (last - first + 1)
    if room < _EXACT_LIMIT and time.monotonic() >= db.recount_at:
        total, largest = await db.connection.fetchrow(
            """SELECT coalesce(sum(count), 0)::bigint, coalesce(max(count), 0)
            FROM (SELECT count(*) FROM peercore_messages WHERE status = 'pending' GROUP BY recipient_id) each"""
        )
        room = min(in_all - total, for_one - largest)
        if room < _EXACT_LIMIT:
            db.recount_at = time.monotonic() + _RECOUNT_S
    db.last_free_id = last + room
    return await _insert(db, messages, at, db.last_free_id - len(messages)) or set()


async def _admit(db: QueueSession, messages: list[StoredValues], at: int | None) -> dict[str, Exception]:
    """Store the messages that are new and have room, one writer at a time. Return the errors by message id."""
    await db.connection.execute("SELECT pg_advisory_xact_lock($1::bigint)", db.queue_id)
    refused: dict[str, Exception] = {}
    if not (new := await _without_known(db, messages, refused)):
        return refused
    quota = _Quota(db, await db.now(at))
    await quota.count({message[_RECIPIENT] for message in new})
    admitted: list[StoredValues] = []

    async def flush() -> None:
        if admitted:
            stored = await _insert(db, admitted, at) or set()
            # A writer with other limits takes no lock, and may have come between.
            await _without_known(db, [message for message in admitted if message[_ID] not in stored], refused)
            admitted.clear()

    for message in new:
        recipient = message[_RECIPIENT]
        size = len(message[_PAYLOAD])
        if size > min(db.options.max_bytes or math.inf, db.options.max_bytes_per_recipient or math.inf):
            refused[message[_ID]] = QueueFull(f"payload of {size} bytes is larger than all that the queue may hold")
            db.counted["refused_full"] += 1
            continue
        if db.options.on_full == "drop_oldest" and quota.exceeded(recipient, size):
            await flush()  # the admitted messages may be the oldest
        if full := await quota.make_room(recipient, size):
            name = f" for recipient {_record(message)['recipient_id']}" if full == "recipient" else ""
            refused[message[_ID]] = (NoRoomYet if db.options.on_full == "block" else QueueFull)(f"queue is full{name}")
            db.counted["refused_full"] += db.options.on_full != "block"
        else:
            quota.add(recipient, 1, size)
            admitted.append(message)
    await flush()
    return refused


class NoRoomYet(QueueFull):
    """The queue is full, and ``on_full`` is "block". The engine retries the call, and the caller never sees this."""


async def _without_known(
    db: QueueSession, messages: list[StoredValues], refused: dict[str, Exception]
) -> list[StoredValues]:
    """Return the messages whose ids are new. Of the others, those with other content are added to `refused`."""
    if not messages:
        return []
    sql = "SELECT * FROM peercore_messages WHERE message_id = ANY($1)"
    known = {row["message_id"]: row for row in await db.connection.fetch(sql, [each[_ID] for each in messages])}
    for message in messages:
        if (row := known.get(message[_ID])) is None:
            continue
        here = _record(message)
        there = rows.to_record(row)
        if all(here[name] == there[name] for name in _FIELDS if name != "payload") and _is_same_json(
            here["payload"], rows.text_of(row, "payload")
        ):
            db.counted["duplicates"] += 1
        else:
            refused[message[_ID]] = MessageIdConflict(f"message id {here['message_id']} is taken by another message")
    return [message for message in messages if message[_ID] not in known]


def _record(message: StoredValues) -> dict[str, Any]:
    """Return a message's fields by name, with the values from its `originals` restored."""
    return {**dict(zip(_FIELDS, message, strict=False)), **rows.originals_in(message[-2])}


def _is_same_json(new: str, stored: str) -> bool:
    """Whether they differ only in the white space between their tokens."""
    return new == stored or _STRING_OR_SPACE.sub(r"\1", new) == _STRING_OR_SPACE.sub(r"\1", stored)


@dataclass
class _Usage:
    messages: int = 0
    size: int = 0

    def is_full(self, max_messages: int | None, max_bytes: int | None, size: int) -> bool:
        return self.messages >= (max_messages or math.inf) or self.size + size > (max_bytes or math.inf)


class _Quota:
    """Counts the pending messages against the limits, in all and for some recipients, during one transaction."""

    def __init__(self, db: QueueSession, now: datetime) -> None:
        self._db = db
        self._now = now
        self._total = _Usage()
        self._recipients: dict[str, _Usage] = {}
        self._leased: _Quota | None = None
        self._may_have_expired = not db.options.return_expired

    async def count(self, recipients: set[str]) -> None:
        """Load the usage of `recipients`, and that of the whole queue if it may be near a limit."""
        options = self._db.options
        connection = self._db.connection
        sql = "SELECT count(*), {} FROM peercore_messages WHERE status = 'pending'"
        with_bytes = sql.format("coalesce(sum(octet_length(payload)), 0)")
        without = sql.format("0")
        first, last = await connection.fetchrow(_ID_SPAN)
        if options.max_bytes or last - first + _EXACT_LIMIT >= (options.max_messages or math.inf):
            self._total = _Usage(*await connection.fetchrow(with_bytes if options.max_bytes else without))
        each = with_bytes if options.max_bytes_per_recipient else without
        sql = f"SELECT name, used.* FROM unnest($1::text[]) name, LATERAL ({each} AND recipient_id = name) used"
        self._recipients = {name: _Usage(*used) for name, *used in await connection.fetch(sql, recipients)}

    def add(self, recipient: str, messages: int, size: int) -> None:
        for usage in (self._total, self._recipients.get(recipient, _Usage())):
            usage.messages += messages
            usage.size += size

    def exceeded(self, recipient: str, size: int) -> str:
        """Return whose limit is in the way: "recipient", "queue" or ""."""
        limits = self._db.options
        if self._recipients[recipient].is_full(limits.max_messages_per_recipient, limits.max_bytes_per_recipient, size):
            return "recipient"
        return "queue" if self._total.is_full(limits.max_messages, limits.max_bytes, size) else ""

    async def make_room(self, recipient: str, size: int) -> str:
        """Remove expired messages, and the oldest if that is the policy. Return the limit still `exceeded`, or ""."""
        unleased = "(lease_until IS NULL OR lease_until <= $1)"
        while full := self.exceeded(recipient, size):
            if self._may_have_expired:
                self._may_have_expired = await self._remove_expired()
                continue
            condition, values = (
                (f"{unleased} AND recipient_id = $2", [recipient]) if full == "recipient" else (unleased, [])
            )
            if self._db.options.on_full != "drop_oldest":
                break
            self._leased = self._leased or await self._count_leased()
            if still_full := self._leased.exceeded(recipient, size):
                return still_full  # drop nothing for a message that is refused anyway
            if not await self._delete("dropped_oldest", f"{condition} ORDER BY id LIMIT 1", *values):
                break
        return full

    async def _remove_expired(self) -> bool:
        """Delete some expired messages, or make dead letters of the watched ones. Return whether more may be left."""
        dead = await writes.give_up_expired(self._db, _MAX_EXPIRED, self._now)
        for row in dead:
            self.add(row["recipient_id"], -1, -row["size"])
        is_expired, watched = writes.deletable_expired(self._db)
        deleted = await self._delete("cleaned_expired", f"{is_expired} LIMIT {_MAX_EXPIRED}", watched)
        return _MAX_EXPIRED in (len(dead), deleted)

    async def _count_leased(self) -> _Quota:
        """Return what would be pending if all messages without a lease were dropped."""
        sql = """SELECT recipient_id, count(*), sum(octet_length(payload)) FROM peercore_messages
            WHERE lease_until > $1 GROUP BY recipient_id"""
        leased = _Quota(self._db, self._now)
        leased._recipients = {name: _Usage() for name in self._recipients}
        for row in await self._db.connection.fetch(sql, self._now):
            leased.add(*row)
        return leased

    async def _delete(self, counter: str, condition: str, *values: Any) -> int:
        deleted = await self._db.connection.fetch(_DELETE.format(condition), self._now, *values)
        for recipient, size in deleted:
            self.add(recipient, -1, -size)
        self._db.counted[counter] += len(deleted)
        return len(deleted)
