"""Promotes scheduled messages: moves them into the queue once they are due, as if they had just been enqueued.

A writer that does not see the scheduled messages may have reused an id. An identical message is then dropped, and
any other becomes a dead letter under a new id. An application's transaction may also hold the id uncommitted, for
any length of time. Such a message stays scheduled meanwhile, and the others go ahead.

Promotions take turns under an advisory lock. All idle workers wake at a due time, and if each took a share of the due
messages, a recipient's later ones could commit first.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

import asyncpg

from peercore.queue.postgres import rows, scheduled, writes
from peercore.queue.postgres.session import QueueSession

_MAX_PROMOTED = 1000
_ID_LOCK_TIMEOUT = "10ms"

# Each of these returns the time at which it got the lock, so that a later turn stamps a later `created_at`.
_TAKE_TURN = "SELECT clock_timestamp() WHERE pg_advisory_xact_lock($1::bigint) IS NOT NULL"
_TRY_TURN = "SELECT clock_timestamp() WHERE pg_try_advisory_xact_lock($1::bigint)"
_LOCK_DUE = f"""SELECT message_id, recipient_id FROM peercore_scheduled WHERE due_at <= $1 {{}}
    ORDER BY due_at, id LIMIT {_MAX_PROMOTED} FOR UPDATE SKIP LOCKED"""
# $2 is the time, and $3 the precision of `created_at`. $4 and $5 give a single message a new id and new `originals`.
# The time to live starts now, so that a message does not expire while no worker runs.
_COPY = f"""INSERT INTO peercore_messages (message_id, originals, {scheduled.CONTENT}, created_at, expires_at)
    SELECT coalesce($4, message_id), CASE WHEN $4 IS NULL THEN originals ELSE $5 END, {scheduled.CONTENT},
        date_trunc($3, $2::timestamptz),
        CASE WHEN expires_at IS NOT NULL THEN least(expires_at + ($2 - due_at), '{rows.LATEST}') END
    FROM (SELECT * FROM peercore_scheduled WHERE message_id = ANY($1) OFFSET 0) due ORDER BY due_at, id
    ON CONFLICT (message_id) DO NOTHING RETURNING id, message_id"""
_SET_LOCK_TIMEOUT = "SELECT set_config('lock_timeout', $1, true)"


async def promote(db: QueueSession, at: int | None, recipient: str | None = None) -> datetime:
    """Promote a slice of the due messages, and another of `recipient`'s. Return the time."""
    now, first_due = await db.now_and_first_scheduled(at)
    if first_due is not None and first_due <= now:
        await promote_slice(db, at, waits=True)
        if recipient is not None:
            await promote_slice(db, at, recipient, waits=True)
    return now


async def promote_slice(db: QueueSession, at: int | None, recipient: str | None = None, *, waits: bool) -> int:
    """Promote the messages that have been due for longest, and return their number. Locked ones are skipped.

    If another promotion is under way, this `waits` for it, or else does nothing.
    """
    connection = db.connection
    condition, values = ("", []) if recipient is None else ("AND recipient_id = $2", [rows.key(recipient)])
    async with db.transaction():
        # Wait for the table with the usual timeout, so that the short one applies only to ids.
        await connection.execute("LOCK peercore_messages IN ROW EXCLUSIVE MODE")
        if (turn_began := await connection.fetchval(_TAKE_TURN if waits else _TRY_TURN, -db.queue_id)) is None:
            return 0
        now = rows.instant(at) or turn_began
        if not (due := await connection.fetch(_LOCK_DUE.format(condition), now, *values)):
            return 0
        usual_timeout = await connection.fetchval("SHOW lock_timeout")
        await connection.execute(_SET_LOCK_TIMEOUT, _ID_LOCK_TIMEOUT)
        count = await _move_unless_locked(db, [row["message_id"] for row in due], now)
        await connection.execute(_SET_LOCK_TIMEOUT, usual_timeout)
        if count:
            await db.announce({row["recipient_id"] for row in due})
    return count


async def _move_unless_locked(db: QueueSession, keys: list[str], now: datetime) -> int:
    """Move the messages whose ids no other transaction is writing, and return their number."""
    counted = db.counted.copy()
    await db.connection.execute("SAVEPOINT promotion")
    try:
        await _move(db, keys, now)
    except asyncpg.LockNotAvailableError:
        await db.connection.execute("ROLLBACK TO promotion; RELEASE promotion")
        db.counted = counted
        if len(keys) == 1:
            return 0
        half = len(keys) // 2
        return await _move_unless_locked(db, keys[:half], now) + await _move_unless_locked(db, keys[half:], now)
    await db.connection.execute("RELEASE promotion")
    return len(keys)


async def _move(db: QueueSession, keys: list[str], now: datetime) -> None:
    copied = {row["message_id"] for row in await _copy(db, keys, now)}
    for key in keys:
        if key not in copied:
            await _resolve_reused_id(db, key, now)
    await db.connection.execute("DELETE FROM peercore_scheduled WHERE message_id = ANY($1)", keys)


async def _copy(
    db: QueueSession, keys: list[str], now: datetime, new_key: str | None = None, originals: str | None = None
) -> list[Any]:
    return list(await db.connection.fetch(_COPY, keys, now, db.created_at_unit, new_key, originals))


async def _resolve_reused_id(db: QueueSession, key: str, now: datetime) -> None:
    record = rows.to_record(await db.connection.fetchrow(f"{scheduled.ROWS} WHERE message_id = $1", key))
    other = await db.connection.fetchrow("SELECT * FROM peercore_messages WHERE message_id = $1", key)
    if other is not None and rows.has_content(other, record):
        db.counted["duplicates"] += 1
        return
    content = {name: record[name] for name in rows.CONTENT_FIELDS}
    copies: list[Any] = []
    while not copies:  # the new id may be taken too
        content["message_id"] = f"{content['message_id']}~{record['id']}"
        renamed = rows.to_row(content)
        copies = await _copy(db, [key], now, renamed["message_id"], renamed["originals"])
    await writes.give_up(db, [(copies[0], f"message id {record['message_id']} is taken by another message")], now)
    db.counted["displaced"] += 1
