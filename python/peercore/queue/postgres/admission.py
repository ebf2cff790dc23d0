"""Inserts a batch of new messages, and enforces the queue's size limits.

Counting the pending messages under a lock is too slow for every batch, so `enqueue` has two paths. Each new message
uses up a row id, which lets `_insert_far_from_limits` work out the highest id at which no limit can have been reached
(`last_free_id`). Up to that id, it inserts without a lock. All remaining messages go to `_admit`, which takes the lock,
checks for duplicates, counts, and applies the ``on_full`` policy. Scheduled messages count like pending ones.
"""

from __future__ import annotations

import functools
import math
import time
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from peercore.queue import codec
from peercore.queue.engine import NewMessage
from peercore.queue.errors import MessageIdConflict, PayloadTooLarge, QueueFull
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import rows, scheduled, writes
from peercore.queue.postgres.rows import MAX_EXACT, MAX_KEY
from peercore.queue.postgres.session import QueueSession

_EXACT_LIMIT = 100_000
"""Limits up to this many messages are enforced exactly. Concurrent batches may overshoot a larger limit."""
_RECOUNT_S = 10.0  # the pause between full counts, or one full recipient would cause a count for every batch
_MAX_EXPIRED = 1000  # how many expired messages one statement deletes to make room
_FIELDS = rows.CONTENT_FIELDS
# Positions in `_FIELDS` and in `StoredValues`.
_ID = 0
_RECIPIENT = 2
_PAYLOAD = 4
_ORIGINALS = 8
_DELAY = 10

StoredValues = tuple[Any, ...]
"""The stored values of `_FIELDS`, then `priority_tie`, `originals`, and the microseconds to expiry and of delay."""
_TYPES = ("text", "text", "text", "text", "text", "float8", "float8", "bytea", "text", "bigint", "bigint")

_PENDING = "peercore_messages WHERE status = 'pending'"
_UNLEASED = "(lease_until IS NULL OR lease_until <= $1)"
_DELETE = """DELETE FROM peercore_messages WHERE id = ANY(ARRAY(
    SELECT id FROM peercore_messages WHERE status = 'pending' AND {} FOR UPDATE SKIP LOCKED))
    RETURNING recipient_id, octet_length(payload)"""
# Deletes the oldest scheduled message, unless a pending one without a lease is older.
_DROP_SCHEDULED = f"""DELETE FROM peercore_scheduled WHERE message_id = (
        SELECT message_id FROM peercore_scheduled WHERE {{0}} ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    AND id < ALL(SELECT id FROM {_PENDING} AND {_UNLEASED} AND {{0}} ORDER BY id LIMIT 1)
    RETURNING recipient_id, octet_length(payload)"""


def _id_bounds(with_scheduled: bool) -> tuple[str, str]:
    """Return the expressions for the lowest and the highest row id."""
    tables = ["peercore_messages", "peercore_scheduled"] if with_scheduled else ["peercore_messages"]
    # min() and max() take longer to plan, which a pooler makes the server do for each insert.
    lowest = ", ".join(f"(SELECT id FROM {table} ORDER BY id LIMIT 1)" for table in tables)
    highest = ", ".join(f"(SELECT id FROM {table} ORDER BY id DESC LIMIT 1)" for table in tables)
    return f"coalesce(least({lowest}), 1)", f"coalesce(greatest({highest}), 0)"


async def _id_span(db: QueueSession) -> tuple[int, int]:
    lowest, highest = _id_bounds(db.has_scheduled_table)
    first, last = await db.connection.fetchrow(f"SELECT {lowest}, {highest}")
    return first, last


def _select_counted(db: QueueSession, columns: str, clauses: str = "") -> str:
    """Return a FROM item that runs a query on the pending messages, and again on the scheduled ones."""
    sources = [_PENDING, "peercore_scheduled WHERE true"] if db.has_scheduled_table else [_PENDING]
    return "(" + " UNION ALL ".join(f"SELECT {columns} FROM {source} {clauses}" for source in sources) + ") counted"


@functools.cache
def _insert_sql(has_scheduled_table: bool, if_unused: bool, is_single: bool) -> str:
    """Return the statement that inserts a batch.

    $1 is the time, $2 the precision of `created_at`, and $3 the highest row id at which to insert. $4 and $5 are the
    notification. The remaining parameters are one array for each item of `StoredValues`. That of the delays
    may be empty. With `is_single` they are the values of one message, which cost less than arrays.
    """
    columns = ", ".join([*_FIELDS, "priority_tie", "originals"])
    with_scheduled = has_scheduled_table and not if_unused
    condition = scheduled.IS_UNUSED if if_unused else "true"
    _, highest_id = _id_bounds(with_scheduled)
    values = ", ".join(f"${number}::{kind}{'' if is_single else '[]'}" for number, kind in enumerate(_TYPES, 6))
    source = f"(SELECT {values})" if is_single else f"unnest({values})"
    return f"""WITH room AS (SELECT {highest_id} <= $3::bigint AND {condition} AS is_left),
    stored AS (
        INSERT INTO peercore_messages ({columns}, created_at, expires_at, next_retry_at)
        SELECT {columns}, date_trunc($2, now), now + ttl / 1000000 * interval '1 s' + ttl % 1000000 * interval '1 us',
            now + nullif(delay, 0) * interval '1 us'
        FROM (SELECT coalesce($1, statement_timestamp())) clock(now), {source} new({columns}, ttl, delay)
        WHERE (SELECT is_left FROM room) AND {scheduled.IS_ID_FREE if with_scheduled else "true"}
        ON CONFLICT (message_id) DO NOTHING RETURNING message_id)
    SELECT is_left, ARRAY(SELECT message_id FROM stored), pg_notify($4, $5) FROM room"""


def to_stored(options: QueueOptions, now_s: float, message_id: str, new: NewMessage) -> StoredValues:
    """Return the values that are stored for a new message. Raises OverflowError and PayloadTooLarge."""
    ttl_us, _, sender, recipient, kind, payload, priority, retries, delay_us = new
    ttl_us += delay_us
    if not -62135510400 < now_s + ttl_us / 1e6 < 253402300799:  # the years 1 to 9999
        raise OverflowError("date value out of range")
    limit = options.max_payload_bytes or math.inf
    if 4 * len(payload) > limit and (size := codec.utf8_size(payload)) > limit:  # a character has up to 4 bytes
        raise PayloadTooLarge(f"payload of {size} bytes is larger than the {limit} that the queue accepts")
    values = (message_id, sender, recipient, kind, payload, priority, retries)
    if (
        type(priority) is int
        and type(retries) is int
        and abs(priority) + abs(retries) < MAX_EXACT
        and 0 < len(recipient) <= MAX_KEY
        and "\0" not in f"{message_id}{sender}{recipient}{kind}"
    ):
        return (*values, b"", None, ttl_us, delay_us)  # what the next line gives, in a tenth of the time
    return (*rows.to_row(dict(zip(_FIELDS, values, strict=True))).values(), ttl_us, delay_us)


async def enqueue(db: QueueSession, batch: list[tuple[StoredValues, int | None]]) -> list[Exception | None]:
    """Store messages with different ids, and return the error of each one that is refused."""
    messages = [message for message, _ in batch]
    if not db.is_utf8:
        messages = [(*each[:_PAYLOAD], codec.escaped(each[_PAYLOAD]), *each[_PAYLOAD + 1 :]) for each in messages]
    at = batch[-1][1]
    if any(message[_DELAY] for message in messages):
        await scheduled.require_table(db)
        async with db.transaction():
            stored = await _insert_far_from_limits(db, messages, at)
    else:
        stored = await _insert_far_from_limits(db, messages, at)
    refused: dict[str, Exception] = {}
    if len(stored) < len(messages):
        async with db.transaction():
            refused = await _admit(db, [message for message in messages if message[_ID] not in stored], at)
    return [refused.get(message[_ID]) for message in messages]


async def _insert(
    db: QueueSession, messages: list[StoredValues], at: int | None, max_id: int = 2**62, if_unused: bool = False
) -> set[str] | None:
    """Return the ids of the messages that were new; None, with nothing stored, if row ids have passed `max_id`.

    `if_unused` selects a cheaper statement, which also gives None if the table of scheduled messages is in use.
    If any message has a delay, a transaction must be open.
    """
    columns = list(zip(*messages, strict=True))
    if not any(columns[_DELAY]):
        columns[_DELAY] = ()  # saves sending and reading a zero for each message
    announcement = db.announcement(set(columns[_RECIPIENT]))
    is_single = len(messages) == 1
    sql = _insert_sql(db.has_scheduled_table, if_unused, is_single)
    has_room, inserted, _ = await db.connection.fetchrow(
        sql, rows.instant(at), db.created_at_unit, max_id, *announcement, *(messages[0] if is_single else columns)
    )
    stored = set(inserted)
    if columns[_DELAY]:
        stored -= await scheduled.schedule(db, stored & {message[_ID] for message in messages if message[_DELAY]})
    db.counted["enqueued"] += len(stored)
    return stored if has_room else None


async def _insert_far_from_limits(db: QueueSession, messages: list[StoredValues], at: int | None) -> set[str]:
    """Insert without a lock while no limit can be reached: each message, from whichever host, uses up a row id."""
    options = db.options
    # 2**61 stands for no limit, and leaves room to add a row id within a bigint.
    in_all, for_one = (
        min(limit or 2**61, 2**61) for limit in (options.max_messages, options.max_messages_per_recipient)
    )
    if options.max_bytes or options.max_bytes_per_recipient or min(in_all, for_one) <= _EXACT_LIMIT:
        return set()
    if db.last_free_id:
        stored = await _insert(db, messages, at, db.last_free_id - len(messages), db.is_scheduled_unused)
        if stored is not None:
            return stored
    db.is_scheduled_unused = db.has_scheduled_table and await db.connection.fetchval(f"SELECT {scheduled.IS_UNUSED}")
    first, last = await _id_span(db)
    room = min(in_all, for_one) - (last - first + 1)
    if room < _EXACT_LIMIT and time.monotonic() >= db.recount_at:
        counts = _select_counted(db, "recipient_id, count(*)", "GROUP BY recipient_id")
        total, largest = await db.connection.fetchrow(
            f"""SELECT coalesce(sum(count), 0)::bigint, coalesce(max(count), 0)::bigint
            FROM (SELECT sum(count) AS count FROM {counts} GROUP BY recipient_id) each"""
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
    now, first_due = await db.now_and_first_scheduled(at)
    quota = _Quota(db, now, has_scheduled=first_due is not None or any(message[_DELAY] for message in new))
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
        size = codec.utf8_size(message[_PAYLOAD])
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
    sql = f"SELECT * FROM {await scheduled.source(db)} WHERE message_id = ANY($1)"
    known = {row["message_id"]: row for row in await db.connection.fetch(sql, [each[_ID] for each in messages])}
    for message in messages:
        if (row := known.get(message[_ID])) is None:
            continue
        here = _record(message)
        if rows.has_content(row, here):
            db.counted["duplicates"] += 1
        else:
            refused[message[_ID]] = MessageIdConflict(f"message id {here['message_id']} is taken by another message")
    return [message for message in messages if message[_ID] not in known]


def _record(message: StoredValues) -> dict[str, Any]:
    """Return a message's fields by name, with the values from its `originals` restored."""
    return {**dict(zip(_FIELDS, message, strict=False)), **rows.originals_in(message[_ORIGINALS])}


@dataclass
class _Usage:
    messages: int = 0
    size: int = 0

    def is_full(self, max_messages: int | None, max_bytes: int | None, size: int) -> bool:
        return self.messages >= (max_messages or math.inf) or self.size + size > (max_bytes or math.inf)


class _Quota:
    """Counts the pending messages against the limits, in all and for some recipients, during one transaction."""

    def __init__(self, db: QueueSession, now: datetime, has_scheduled: bool = False) -> None:
        self._db = db
        self._has_scheduled = has_scheduled
        self._now = now
        self._total = _Usage()
        self._recipients: dict[str, _Usage] = {}
        self._leased: _Quota | None = None
        self._may_have_expired = not db.options.return_expired

    async def count(self, recipients: set[str]) -> None:
        """Load the usage of `recipients`, and that of the whole queue if it may be near a limit."""
        options = self._db.options
        connection = self._db.connection
        first, last = await _id_span(self._db)
        if options.max_bytes or last - first + _EXACT_LIMIT >= (options.max_messages or math.inf):
            self._total = _Usage(*await connection.fetchrow(self._usage_sql(bool(options.max_bytes))))
        each = self._usage_sql(bool(options.max_bytes_per_recipient), "AND recipient_id = name")
        sql = f"SELECT name, used.* FROM unnest($1::text[]) name, LATERAL ({each}) used"
        self._recipients = {name: _Usage(*used) for name, *used in await connection.fetch(sql, recipients)}

    def _usage_sql(self, with_bytes: bool, condition: str = "") -> str:
        size = "coalesce(sum(octet_length(payload)), 0)" if with_bytes else "0"
        counts = _select_counted(self._db, f"count(*), {size} AS size", condition)
        return f"SELECT sum(count)::bigint, sum(size)::bigint FROM {counts}"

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
        while full := self.exceeded(recipient, size):
            if self._may_have_expired:
                self._may_have_expired = await self._remove_expired()
                continue
            if self._db.options.on_full != "drop_oldest":
                break
            self._leased = self._leased or await self._count_leased()
            if still_full := self._leased.exceeded(recipient, size):
                return still_full  # drop nothing for a message that is refused anyway
            if not await self._drop_oldest(recipient if full == "recipient" else None):
                break
        return full

    async def _drop_oldest(self, recipient: str | None) -> bool:
        """Delete the oldest message without a lease, of one recipient or of all. Return whether there was one."""
        condition, values = ("true", []) if recipient is None else ("recipient_id = $2", [recipient])
        if self._has_scheduled and await self._delete("dropped_oldest", _DROP_SCHEDULED.format(condition), *values):
            return True
        sql = _DELETE.format(f"{_UNLEASED} AND {condition} ORDER BY id LIMIT 1")
        return await self._delete("dropped_oldest", sql, *values) > 0

    async def _remove_expired(self) -> bool:
        """Delete some expired messages, or make dead letters of them. Return whether more may be left."""
        if not self._db.options.expiry_watch.is_active():
            sql = _DELETE.format(f"expires_at < $1 LIMIT {_MAX_EXPIRED}")
            return await self._delete("cleaned_expired", sql) == _MAX_EXPIRED
        dead = await writes.give_up_expired(self._db, _MAX_EXPIRED, self._now)
        for row in dead:
            self.add(row["recipient_id"], -1, -row["size"])
        return len(dead) == _MAX_EXPIRED

    async def _count_leased(self) -> _Quota:
        """Return what would be pending if all messages without a lease were dropped."""
        sql = """SELECT recipient_id, count(*), sum(octet_length(payload)) FROM peercore_messages
            WHERE lease_until > $1 GROUP BY recipient_id"""
        leased = _Quota(self._db, self._now)
        leased._recipients = {name: _Usage() for name in self._recipients}
        for row in await self._db.connection.fetch(sql, self._now):
            leased.add(*row)
        return leased

    async def _delete(self, counter: str, sql: str, *values: Any) -> int:
        deleted = await self._db.connection.fetch(sql, self._now, *values)
        for recipient, size in deleted:
            self.add(recipient, -1, -size)
        self._db.counted[counter] += len(deleted)
        return len(deleted)
