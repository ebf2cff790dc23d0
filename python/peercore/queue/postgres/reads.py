"""Operations that only read. Their arguments and results are those of `Engine`.

`PostgresEngine` runs them on its reading connection. `leases` reuses `select_pending` and `select_due` with
``lock=True``, inside its own transactions. `at` is the time in microseconds since the epoch, or None for the server's
clock. An id must pass through `rows.key` before it is compared with a column.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from peercore.queue.engine import Filter, Messages
from peercore.queue.messages import QueuedMessage, QueueStats
from peercore.queue.postgres import rows, scheduled, schema
from peercore.queue.postgres.schema import ORDER, STILL_PENDING
from peercore.queue.postgres.session import QueueSession
from peercore.queue.records import SCHEDULED, Record

NO_LIMIT = 2**62
NOT_OFFLINE = "NOT EXISTS (SELECT FROM peercore_peers WHERE peer_id = recipient_id AND status = 'offline')"
AVAILABLE = schema.AVAILABLE.format("$1", "$2")
"""Neither expired nor leased. Its parameters are what `available` returns."""


def available(db: QueueSession, now: datetime, also_leased: bool = False) -> tuple[datetime, datetime]:
    """Return the parameters $1 and $2 of `AVAILABLE`. An extreme time switches the respective check off."""
    return rows.EARLIEST if db.options.return_expired else now, rows.LATEST if also_leased else now


def where(filter_: Filter) -> tuple[str, list[Any]]:
    """Return the condition of a filter, and its parameters."""
    status = filter_["status"]
    recipient = filter_["recipient_id"]
    conditions = {
        "status = ${}": None if status is None else rows.key(status),
        "recipient_id = ${}": None if recipient is None else rows.key(recipient),
        "created_at < ${}": rows.instant(filter_["created_before"]),
        "message_id = ANY(${})": [*map(rows.key, filter_["message_ids"])] or None,
    }
    given = {sql: value for sql, value in conditions.items() if value is not None}
    return " AND ".join(sql.format(number) for number, sql in enumerate(given, 1)) or "true", [*given.values()]


async def _select(db: QueueSession, condition: str, values: Sequence[Any], limit: int, lock: bool = False) -> list[Any]:
    """Return up to `limit` rows. Those that cannot be read are left out, and do not count."""
    locking = "FOR UPDATE SKIP LOCKED" if lock else ""
    sql = f"SELECT * FROM peercore_messages WHERE {condition} LIMIT ${len(values) + 1} {locking}"
    asked = min(_count(limit), NO_LIMIT)
    while True:
        found = await db.connection.fetch(sql, *values, asked)
        kept = [row for row in found if db.is_readable(row) or db.options.raise_on_corrupt]
        if len(kept) >= limit or len(found) < asked:
            return kept[:limit]
        asked *= 2  # unreadable rows have used up part of the limit


def _count(limit: Any) -> int:
    if not hasattr(limit, "__index__") or limit < 0:
        raise TypeError(f"limit must be an int, 0 or more, got {limit!r}")
    return int(limit)


async def select_pending(
    db: QueueSession, recipient: str, limit: int, now: datetime, *, only_due: bool = False, lock: bool = False
) -> list[Any]:
    """Return the first rows that wait for a recipient."""
    condition = f"""status = 'pending' AND recipient_id = $3 AND {AVAILABLE}
        AND (next_retry_at IS NULL OR next_retry_at <= $4) ORDER BY {ORDER}"""
    values = (*available(db, now), rows.key(recipient), now if only_due else rows.LATEST)
    return await _select(db, condition, values, limit, lock)


async def select_due(
    db: QueueSession, limit: Any, include_offline: bool, now: datetime, *, lock: bool = False
) -> list[Any]:
    """Return the first rows whose retry is due."""
    if limit is not None and not isinstance(limit, int):
        raise TypeError(f"limit must be an int or None, not {type(limit).__name__}")
    if limit is not None and limit < 1:
        raise ValueError(f"limit must be at least 1, got {limit}")
    condition = f"""status = 'pending' AND next_retry_at <= $3 AND {AVAILABLE}
        AND ($4 OR {NOT_OFFLINE}) ORDER BY {ORDER}"""
    return await _select(db, condition, (*available(db, now), now, bool(include_offline)), limit or NO_LIMIT, lock)


async def pending(db: QueueSession, recipient: str, limit: int, at: int | None) -> Messages:
    return db.messages(await select_pending(db, recipient, limit, await db.now(at)))


async def due(db: QueueSession, limit: int | None, include_offline: bool, at: int | None) -> tuple[Messages, bool]:
    now, first_scheduled = await db.now_and_first_scheduled(at)
    can_promote = first_scheduled is not None and first_scheduled <= now
    return db.messages(await select_due(db, limit, include_offline, now)), can_promote


async def pending_rows(db: QueueSession, recipient: str, at: int | None, also_leased: bool = False) -> list[int]:
    sql = f"""SELECT ARRAY(SELECT id FROM peercore_messages
        WHERE status = 'pending' AND recipient_id = $3 AND {AVAILABLE} ORDER BY {ORDER})"""
    return list(await db.connection.fetchval(sql, *available(db, await db.now(at), also_leased), _key(recipient)))


async def _fetch_rows(db: QueueSession, ids: list[int], at: int | None, also_leased: bool) -> list[Any]:
    sql = f"SELECT * FROM peercore_messages WHERE id = ANY($3) AND {STILL_PENDING} AND {AVAILABLE} ORDER BY {ORDER}"
    found = await db.connection.fetch(sql, *available(db, await db.now(at), also_leased), ids)
    return [row for row in found if db.is_readable(row)]


async def fetch(db: QueueSession, ids: list[int], at: int | None) -> Messages:
    return db.messages(await _fetch_rows(db, ids, at, also_leased=False))


async def all_pending_rows(db: QueueSession, recipient: str, at: int | None) -> list[int]:
    return await pending_rows(db, recipient, at, also_leased=True)


async def fetch_any(db: QueueSession, row: int, at: int | None) -> Messages:
    return db.messages(await _fetch_rows(db, [row], at, also_leased=True), parse=False)


async def find(db: QueueSession, message_id: str) -> QueuedMessage | None:
    # A query of both tables takes much longer to plan, so it is made only if the second one is in use.
    is_unused = scheduled.IS_UNUSED if db.has_scheduled_table else "false"
    sql = f"""SELECT *, id IS NULL AND NOT {is_unused} AS may_be_scheduled
        FROM (SELECT) one LEFT JOIN peercore_messages ON message_id = $1"""
    row = await db.connection.fetchrow(sql, _key(message_id))
    if row["id"] is None:
        return await _find_scheduled(db, message_id) if row["may_be_scheduled"] else None
    return db.messages([row])[0] if db.is_readable(row) or db.options.raise_on_corrupt else None


async def _find_scheduled(db: QueueSession, message_id: str) -> QueuedMessage | None:
    """Find a message even if it has just been promoted. An unreadable one is reported once it is in the queue."""
    if not await db.find_scheduled_table():
        return None
    row = await db.connection.fetchrow(f"SELECT * FROM {scheduled.BOTH_TABLES} WHERE message_id = $1", _key(message_id))
    if row is None or not (rows.is_readable(row) or db.options.raise_on_corrupt):
        return None
    status = "pending" if row["status"] == SCHEDULED else row["status"]  # `MessageStatus` keeps to v1.2's values
    return rows.to_message({**row, "status": status}, db.options.text_timestamps)


async def dead(db: QueueSession, recipient: str | None, limit: int) -> Messages:
    condition = "status = 'failed' AND ($1::text IS NULL OR recipient_id = $1) ORDER BY id"
    found = await _select(db, condition, [None if recipient is None else _key(recipient)], limit)
    return db.messages(row for row in found if rows.is_readable(row))


async def attempts(db: QueueSession, message_id: str) -> list[dict[str, Any]]:
    sql = """SELECT attempted_at, error_message FROM peercore_attempts
        WHERE message = (SELECT id FROM peercore_messages WHERE message_id = $1) ORDER BY id"""
    return [
        {"attempted_at": time.isoformat(" "), "success": False, "error_message": error.decode()}
        for time, error in await db.connection.fetch(sql, _key(message_id))
    ]


async def records(db: QueueSession, filter_: Filter, after_id: int, limit: int) -> list[Record]:
    condition, values = where(filter_)
    source = await scheduled.source(db, filter_["status"])
    sql = f"SELECT * FROM {source} WHERE {condition} AND id > ${len(values) + 1} ORDER BY id"
    found = await db.connection.fetch(
        f"{sql} LIMIT ${len(values) + 2}", *values, after_id, min(_count(limit), NO_LIMIT)
    )
    return [*map(rows.to_record, found)]


async def attempt_records(db: QueueSession, after_id: int, limit: int) -> list[Record]:
    sql = """SELECT a.id, message_id, originals, attempted_at, a.error_message FROM peercore_attempts a
        JOIN peercore_messages m ON m.id = a.message WHERE a.id > $1 ORDER BY a.id LIMIT $2"""
    return [
        {**row, "message_id": rows.text_of(row, "message_id"), "error_message": row["error_message"].decode()}
        for row in await db.connection.fetch(sql, after_id, limit)
    ]


async def peer_records(db: QueueSession) -> list[Record]:
    """Return each peer's id and status. An id that is stored as a hash is recovered from one of its messages."""
    sql = f"""SELECT peer_id, status, (SELECT originals FROM peercore_messages
        WHERE length(peer_id) > {rows.MAX_KEY} AND recipient_id = peer_id LIMIT 1) FROM peercore_peers"""
    return [
        {"id": rows.originals_in(originals).get("recipient_id", peer), "status": status}
        for peer, status, originals in await db.connection.fetch(sql)
    ]


async def count(db: QueueSession, filter_: Filter, after_row: int) -> tuple[dict[str, int], None]:
    """Count all in the first slice, since no write waits for a read."""
    return await _count_by_status(db, filter_), None


async def _count_by_status(db: QueueSession, filter_: Filter) -> dict[str, int]:
    condition, values = where(filter_)
    source = await scheduled.source(db, filter_["status"])
    sql = f"SELECT status, count(*) FROM {source} WHERE {condition} GROUP BY status ORDER BY status"
    return dict(await db.connection.fetch(sql, *values))


async def totals(db: QueueSession) -> dict[str, int]:
    counts = await _count_by_status(db, Filter(status=None, recipient_id=None, created_before=None, message_ids=[]))
    return {status: counts.get(status, 0) for status in ("pending", "delivered", "failed", SCHEDULED)}


async def stats(db: QueueSession) -> QueueStats:
    sql = f"""SELECT status, recipient_id, count(*), min(originals) FILTER (WHERE length(recipient_id) > {rows.MAX_KEY})
        FROM peercore_messages GROUP BY status, recipient_id ORDER BY recipient_id"""
    totals = dict.fromkeys(("pending", "delivered", "failed", "other"), 0)
    by_recipient = {}
    for status, recipient, number, originals in await db.connection.fetch(sql):
        totals[status if status in totals else "other"] += number
        if status == "pending":
            by_recipient[rows.text_of({"recipient_id": recipient, "originals": originals}, "recipient_id")] = number
    return QueueStats(sum(totals.values()), totals["pending"], totals["delivered"], totals["failed"], by_recipient)


async def size(db: QueueSession) -> int:
    """Return the bytes of the tables with their indexes."""
    tables = ["peercore_messages", "peercore_attempts", "peercore_peers"]
    if await db.find_scheduled_table():
        tables.append("peercore_scheduled")
    sql = "SELECT sum(pg_total_relation_size(name::regclass))::bigint FROM unnest($1::text[]) name"
    return int(await db.connection.fetchval(sql, tables))


def _key(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"an id must be a str, not {type(value).__name__}")
    return rows.key(value)
