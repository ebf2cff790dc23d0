"""Operations that record results, mark peers and tidy up. Arguments and results are those of `Engine`.

An operation with a `batch` parameter gets one tuple of arguments for each call, and returns the results in that order.
The whole batch uses the time `at` of its last call. That is in microseconds since the epoch, or None for the server's
clock. A *generation* is a message's creation and expiry time, which distinguish it from a later message with its id.
"""

from __future__ import annotations

import operator
from datetime import datetime
from typing import Any

from peercore import _core
from peercore.outbox.store import ALONE, SUSPECT, Generation, Verdict
from peercore.queue.engine import Attempts, Filter, SliceResult
from peercore.queue.errors import MessageIdConflict
from peercore.queue.postgres import reads, rows, scheduled
from peercore.queue.postgres.schema import DELIVERED
from peercore.queue.postgres.session import QueueSession
from peercore.queue.records import SCHEDULED, with_escaped_payload

_MAX_LOOKED_AT = 10_000  # rows in one query of a purge
_UNLEASED = "lease_owner = NULL, lease_until = NULL"
_ADD_ATTEMPT = "INSERT INTO peercore_attempts (message, attempted_at, error_message) VALUES ($1, $2, $3)"
_FAILED = f"WITH noted AS ({_ADD_ATTEMPT}) UPDATE peercore_messages SET {{}}, {_UNLEASED} WHERE id = $1"
_HAS_LAST_ERROR = "status = 'pending' AND error_message <> ''"  # which `postpone` has stored
_RETRY = _FAILED.format(
    f"""retry_count = retry_count + 1, next_retry_at = $4,
    error_message = CASE WHEN $5 AND {_HAS_LAST_ERROR} THEN $3 ELSE error_message END"""
)
_GIVE_UP = _FAILED.format(
    f"""status = 'failed', failed_at = $2, error_message = CASE WHEN {_HAS_LAST_ERROR} AND error_message <> $3
    THEN $3 || '{_core.LAST_ERROR}'::bytea || error_message ELSE $3 END"""
)


async def check(db: QueueSession) -> None:
    """Check that the server responds."""
    await db.now(None)


async def mark_delivered(db: QueueSession, batch: list[tuple[str, int | None]]) -> list[None]:
    """Mark messages as delivered, whoever has leased them. Each call is ``(message_id, at)``."""
    sql = f"""UPDATE peercore_messages SET {DELIVERED}, delivered_at = coalesce($2, statement_timestamp())
        WHERE message_id = ANY($1) AND ($3 OR status <> 'delivered')"""
    ids = [rows.key(message_id) for message_id, _ in batch]
    db.counted["delivered"] += changed(
        await db.connection.execute(sql, ids, rows.instant(batch[-1][1]), db.options.v1_2)
    )
    return [None] * len(batch)


async def mark_generation_delivered(db: QueueSession, batch: list[tuple[str, int | None, Generation]]) -> list[None]:
    """Like `mark_delivered`, but only where the generation matches. Each call is ``(message_id, at, generation)``."""
    async with db.transaction():
        found = await _lock_messages(db, {message_id: generation for message_id, _, generation in batch})
        if found:
            await mark_delivered(db, [(message_id, at) for message_id, at, _ in batch if rows.key(message_id) in found])
    return [None] * len(batch)


async def mark_failed(
    db: QueueSession, batch: list[tuple[str, str, str, int | None, float, bool, bool, Generation | None]]
) -> list[Verdict]:
    """Record failed attempts.

    Each call is ``(message_id, error, owner, at, jitter, is_final, is_refusal, generation)``.
    """
    verdicts: list[Verdict] = []
    retries = []
    dead = []
    async with db.transaction():
        found = await _lock_messages(db, {call[0]: call[-1] for call in batch})
        now = await db.now(batch[-1][3])
        for message_id, error, owner, _, jitter, is_final, is_refusal, _ in batch:
            row = found.get(rows.key(message_id))
            if row is None or not (row["status"] == "pending" or db.options.v1_2) or not _may_report(row, owner, now):
                verdicts.append("lost")
            elif is_final or _core.is_last_attempt(row["retry_count"], row["max_retries"]):
                verdicts.append("dead")
                dead.append((row, error))
            else:
                verdicts.append("retry")
                delay_s = _core.queue_retry_delay(row["retry_count"], db.options.retry_jitter, jitter)
                retries.append((row, error, rows.shifted(now, delay_s), not is_refusal))
        await retry(db, retries, now)
        await give_up(db, dead, now)
    return verdicts


async def postpone(
    db: QueueSession, batch: list[tuple[str, str, float, int | None, str, bool, Generation | None]]
) -> list[bool]:
    """Delay messages without counting an attempt.

    Each call is ``(message_id, owner, delay_s, at, error, is_refusal, generation)``.
    """
    sql = f"""UPDATE peercore_messages SET next_retry_at = $2, {_UNLEASED}, error_message =
        CASE WHEN $3 = ''::bytea OR ($4 AND {_HAS_LAST_ERROR}) THEN error_message ELSE $3 END WHERE id = $1"""
    results = []
    updates = []
    async with db.transaction():
        found = await _lock_messages(db, {call[0]: call[-1] for call in batch})
        now = await db.now(batch[-1][3])
        for message_id, owner, delay_s, _, error, is_refusal, _ in batch:
            row = found.get(rows.key(message_id))
            if row is not None and row["status"] == "pending" and _may_report(row, owner, now):
                updates.append((row["id"], rows.shifted(now, delay_s), error.encode(), is_refusal))
                results.append(True)
            else:
                results.append(False)
        await db.connection.executemany(sql, updates)
    return results


async def _lock_messages(db: QueueSession, generations: dict[str, Generation | None]) -> dict[str, rows.Row]:
    """Lock the messages until the transaction ends, and return their state by the key of their id.

    `generations` is keyed by message id. A message of another generation is left out, and None matches any.
    """
    sql = """SELECT message_id, id, status, retry_count, max_retries, lease_owner, lease_until, created_at, expires_at
        FROM peercore_messages WHERE message_id = ANY($1) ORDER BY message_id FOR UPDATE"""
    by_key = {rows.key(message_id): generation for message_id, generation in generations.items()}
    locked = await db.connection.fetch(sql, list(by_key))
    return {row["message_id"]: row for row in locked if _has_generation(row, by_key[row["message_id"]])}


def _has_generation(row: rows.Row, generation: Generation | None) -> bool:
    if generation is None:
        return True
    times = [when if isinstance(when, datetime) else rows.time_of(when) for when in generation]
    return times == [row["created_at"], row["expires_at"]]


def _may_report(row: rows.Row, owner: str, now: datetime) -> bool:
    """Return whether `owner` may record a result: it holds the lease, or the lease has expired.

    An empty owner always may. If a worker finds no lease at all, it is repeating a call that was already committed.
    """
    if not owner or row["lease_owner"] is None:
        return not owner
    return bool(row["lease_owner"] in (owner, owner + SUSPECT, owner + ALONE) or row["lease_until"] <= now)


async def retry(db: QueueSession, failures: list[tuple[Any, str, datetime, bool]], now: datetime) -> None:
    """Count failed attempts, and end their leases.

    Each is the row, the error, the time of the next attempt, and whether the error replaces one that `postpone` stored.
    """
    if failures:
        values = [(row["id"], now, error.encode(), due, replaces) for row, error, due, replaces in failures]
        await db.connection.executemany(_RETRY, values)
        db.counted["retried"] += len(failures)


async def give_up(db: QueueSession, failures: list[tuple[Any, str]], now: datetime) -> None:
    """Make a dead letter of each (row, error)."""
    if failures:
        await db.connection.executemany(_GIVE_UP, [(row["id"], now, error.encode()) for row, error in failures])
        db.counted["dead"] += len(failures)


async def set_peer(db: QueueSession, peer: str, online: bool, at: int | None) -> None:
    sql = """INSERT INTO peercore_peers VALUES ($1, $2, coalesce($3, statement_timestamp()))
        ON CONFLICT (peer_id) DO UPDATE SET status = excluded.status, last_seen = excluded.last_seen"""
    await db.connection.execute(sql, rows.key(peer), "online" if online else "offline", rows.instant(at))


async def expire(db: QueueSession, limit: int, at: int | None) -> bool:
    if at is None and not await db.has_expired_messages():  # as at nearly every poll
        return False
    async with db.transaction():
        return len(await give_up_expired(db, limit, await db.now(at))) == limit


async def give_up_expired(db: QueueSession, limit: int, now: datetime) -> list[Any]:
    """Make dead letters of up to `limit` expired, unleased messages, if the watch is active. Return their rows."""
    sql = """SELECT id, message_id, originals, recipient_id, octet_length(payload) AS size FROM peercore_messages
        WHERE status = 'pending' AND expires_at <= $1 AND (lease_until IS NULL OR lease_until <= $1)
        ORDER BY expires_at LIMIT $2 FOR UPDATE SKIP LOCKED"""
    if not db.options.expiry_watch.is_active():
        return []
    found = await db.connection.fetch(sql, now, limit)
    await give_up(db, [(row, _core.MESSAGE_EXPIRED) for row in found], now)
    db.expired += [rows.text_of(row, "message_id") for row in found]
    return list(found)


async def cleanup(db: QueueSession, max_age_us: int, at: int | None, after_row: int, limit: int) -> SliceResult:
    """Delete up to `limit` expired or old messages. Indexes lead straight to them, so the cursor does not advance."""
    now = await db.now(at)
    cutoff = rows.shifted(now, -max_age_us / 1e6)
    is_old = "coalesce(delivered_at, failed_at, created_at) < $1"
    kinds: list[tuple[str, str, list[Any]]] = []
    if not db.options.expiry_watch.is_active():
        kinds.append(("cleaned_expired", "status = 'pending' AND expires_at < $1", [now]))
    is_delivered = "status IN ('delivered', 'failed') AND delivered_at IS NOT NULL"
    kinds.append(("cleaned_delivered", f"{is_delivered} AND {is_old}", [cutoff]))
    if not db.options.keep_failed:
        kinds.append(("cleaned_failed", f"status = 'failed' AND delivered_at IS NULL AND {is_old}", [cutoff]))
    async with db.transaction():
        for counter, condition, values in kinds:
            db.counted[counter] += await _delete(db, condition, values, limit - db.counted.total())
    count = db.counted.total()
    return count, db.counted["cleaned_expired"], None if count < limit else after_row


async def purge(db: QueueSession, filter_: Filter, after_row: int, limit: int) -> SliceResult:
    """Delete up to `limit` matching messages. Scheduled messages go first, if the filter has their status."""
    count = 0
    if filter_["status"] == SCHEDULED and await db.find_scheduled_table():
        condition, values = reads.where(filter_)
        sql = f"""DELETE FROM peercore_scheduled WHERE message_id = ANY(ARRAY(
            SELECT message_id FROM ({scheduled.ROWS}) each WHERE {condition} LIMIT ${len(values) + 1} FOR UPDATE))"""
        count = changed(await db.connection.execute(sql, *values, limit))
        if count == limit:
            return count, 0, after_row
    condition, values, cursor = await _next_slice(db, filter_, after_row, limit - count)
    count += await _delete(db, condition, values, limit - count)
    return count, count if filter_["status"] == "pending" else 0, cursor


async def _next_slice(
    db: QueueSession, filter_: Filter, after_row: int, limit: int
) -> tuple[str, list[Any], int | None]:
    """Return the condition and the parameters that select a slice's rows, and the next slice's `after_row` or None.

    Enqueues and claims use the same connection, so a slice looks at a bounded number of rows. If an index narrows the
    filter down to so few, it looks at those. Otherwise it continues a walk along the primary key.
    """
    condition, values = reads.where(filter_)
    if 0 < len(filter_["message_ids"]) <= limit:
        return condition, values, None
    after = f"${len(values) + 1}::bigint"
    sql = f"""SELECT count(*), max(id), (array_agg(id ORDER BY id) FILTER (WHERE is_wanted))[:${len(values) + 2}::int]
        FROM (SELECT id, {condition} AND id > {after} AS is_wanted
            FROM peercore_messages WHERE {{}} LIMIT {_MAX_LOOKED_AT}) looked_at"""
    for source in (_indexed_part(filter_, len(values)), f"id > {after} ORDER BY id"):
        looked_at, last_row, ids = await db.connection.fetchrow(sql.format(source), *values, after_row, limit)
        if looked_at < _MAX_LOOKED_AT:
            last_row = None
            break
    ids = ids or []
    cursor = ids[-1] if len(ids) == limit else last_row
    # A row may change before it is locked. IS TRUE rules out all indexes but the primary key.
    return f"id = ANY(${len(values) + 1}) AND ({condition}) IS TRUE", [*values, ids], cursor


def _indexed_part(filter_: Filter, parameters: int) -> str:
    """Return what one index can find of the condition of `reads.where`, which has so many `parameters`.

    The plan is made without their values, so the text has to show which partial index applies.
    """
    if filter_["message_ids"]:
        return f"message_id = ANY(${parameters})"
    if filter_["status"] == "pending":
        return "status = 'pending'" + ("" if filter_["recipient_id"] is None else " AND recipient_id = $2")
    return "true" if filter_["status"] is None else "status <> 'pending' AND status = $1"


async def sweep_orphans(db: QueueSession, limit: int) -> bool:
    """Do nothing, since the foreign keys leave no orphans."""
    return False


async def _delete(db: QueueSession, condition: str, values: list[Any], limit: int) -> int:
    """Delete up to `limit` rows, and return their number."""
    sql = f"""DELETE FROM peercore_messages WHERE id = ANY(ARRAY(
        SELECT id FROM peercore_messages WHERE {condition} LIMIT ${len(values) + 1} FOR UPDATE))"""
    return changed(await db.connection.execute(sql, *values, limit))


async def replay(db: QueueSession, filter_: Filter, expires_us: int, at: int | None) -> int:
    condition, values = reads.where(filter_)
    now = f"${len(values) + 1}"
    expiry = f"${len(values) + 2}"
    sql = f"""UPDATE peercore_messages SET status = 'pending', retry_count = 0, next_retry_at = {now}, failed_at = NULL,
        delivered_at = NULL, error_message = NULL,
        expires_at = CASE WHEN expires_at < {expiry} THEN {expiry} ELSE expires_at END
        WHERE {condition} AND status <> 'pending'"""
    db.last_free_id = 0  # messages become pending without new row ids, so `admission` has to check the limits again
    db.positions.end_period()
    async with db.transaction():
        await db.announce(None)
        return changed(await db.connection.execute(sql, *values, await db.now(at), rows.instant(expires_us)))


async def import_records(
    db: QueueSession, names: list[str], values: list[list[Any]], attempts: Attempts
) -> tuple[int, int]:
    """Insert all records or none. Return how many were added, and how many existed already."""
    records = (dict(zip(names, each, strict=True)) for each in values)
    new = [rows.to_row(record if db.is_utf8 else with_escaped_payload(record)) for record in records]
    types = {**{name: rows.COLUMNS[name][0] for name in names}, "priority_tie": "bytea", "originals": "text"}
    arrays = ", ".join(f"${number}::{kind}[]" for number, kind in enumerate(types.values(), 1))
    columns = ", ".join(types)
    sql = f"INSERT INTO peercore_messages ({columns}) SELECT * FROM unnest({arrays}) new({columns})"
    if await db.find_scheduled_table():
        sql += f" WHERE {scheduled.IS_ID_FREE}"
    async with db.transaction():
        added = await db.connection.fetch(
            f"{sql} ON CONFLICT (message_id) DO NOTHING RETURNING id, message_id, status, next_retry_at",
            *([row[name] for row in new] for name in types),
        )
        row_ids = {row["message_id"]: row["id"] for row in added}
        by_key = {rows.key(message_id): each for message_id, each in attempts.items()}
        await db.connection.executemany(
            _ADD_ATTEMPT,
            [
                (row_id, rows.time_of(at), error.encode())
                for key, row_id in row_ids.items()
                for at, error in by_key.get(key, ())
            ],
        )
        count = len(added)
        if delayed := {row["message_id"] for row in added if row["status"] == SCHEDULED and row["next_retry_at"]}:
            await scheduled.require_table(db)
            count -= len(await scheduled.schedule(db, delayed))
        if count < len(new):
            sql = f"SELECT * FROM {await scheduled.source(db)} WHERE message_id = ANY($1)"
            known = {row["message_id"]: row for row in await db.connection.fetch(sql, [r["message_id"] for r in new])}
            for row in new:
                there = known.get(row["message_id"], row)
                for name in ("sender_id", "recipient_id", "message_type", "payload"):
                    are_equal = _core.equal_payloads if name == "payload" else operator.eq
                    if not are_equal(rows.text_of(row, name), rows.text_of(there, name)):
                        taken = rows.text_of(row, "message_id")
                        raise MessageIdConflict(f"message id {taken} is taken by another message")
        await db.announce(None)
    return count, len(new) - count


async def compact(db: QueueSession) -> None:
    # VACUUM FULL does the same, but not in a transaction, and skips the tables of another owner without an error.
    tables = ["peercore_messages", "peercore_attempts"]
    is_owner = "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = 'peercore_scheduled'::regclass"
    if await db.find_scheduled_table() and await db.connection.fetchval(is_owner):  # another user may have added it
        tables.append("peercore_scheduled")
    for table in tables:
        await db.connection.execute(f"CLUSTER {table} USING {table}_pkey; ANALYZE {table}")


def changed(command_tag: str) -> int:
    """Return the number of rows in a tag such as "UPDATE 3"."""
    return int(command_tag.rpartition(" ")[2])
