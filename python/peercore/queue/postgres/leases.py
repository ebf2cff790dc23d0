"""Operations that lease messages. Their arguments and results are those of `Engine`.

Workers on several hosts claim at once, but each recipient's messages may have to stay in order. `claim` therefore first
takes an advisory lock on each recipient. It then locks their first messages, and leases those that can be sent. The
locks end with the transaction, and from then on the leases keep other workers away.

In the SQL, ``name`` is a recipient's id. ``at_once`` means that the recipient has just come online, so its backoff is
ignored. A *suspect* is a message with an expired lease, which may have crashed its worker.
"""

from __future__ import annotations

import itertools
import json
from datetime import datetime
from typing import Any

from peercore import _core
from peercore.outbox.store import ALONE, SUSPECT, Claim, ClaimRequest, LeaseMark
from peercore.queue.engine import Messages
from peercore.queue.postgres import promotion, reads, rows, writes
from peercore.queue.postgres.reads import AVAILABLE
from peercore.queue.postgres.schema import ORDER, STILL_PENDING
from peercore.queue.postgres.session import QueueSession
from peercore.queue.postponement import MAX_DELAY_S

_MAX_LOOKED_AT = 1024  # the most recipients that one claim examines
_MAX_WORKER_DEATHS = 5  # a message that has crashed this many workers becomes a dead letter
_CONTENDED_S = 0.05  # the delay before the next claim, if this one skipped a locked recipient or row

# In the statements of a claim $1 and $2 are those of AVAILABLE, $3 is the time, and $4 whether order is kept.
_IS_DUE = "(next_retry_at IS NULL OR next_retry_at <= $3)"
_IS_ONLINE = "NOT EXISTS (SELECT FROM peercore_peers WHERE peer_id = name AND status = 'offline')"
_IS_FREE = "NOT ($4 AND EXISTS (SELECT FROM peercore_messages WHERE recipient_id = name AND lease_until > $2))"
_WAITING = f"FROM peercore_messages WHERE status = 'pending' AND recipient_id = name AND {AVAILABLE}"
# A row lock cannot keep a recipient to one worker: another could take a more urgent message that has just come.
# We wait for the lock of a recipient that has just come online, since no other worker would ignore its backoff.
_LOCK_NAMED = """SELECT name, CASE WHEN at_once THEN pg_advisory_xact_lock($3, hashtext(name)) IS NOT NULL
    ELSE pg_try_advisory_xact_lock($3, hashtext(name)) END AS is_locked
    FROM unnest($1::text[], $2::bool[]) each(name, at_once) ORDER BY NOT at_once, hashtext(name)"""
# Walks through the recipients after the cursor $6, until it has locked $7 that have a due message. $5 is the queue's
# id, and $8 the excluded recipients. `is_locked` is NULL if a recipient has nothing to claim, and false if another
# worker holds its lock.
_SCAN = f"""
WITH RECURSIVE scan(recipient, looked_at, served, is_locked) AS (
    SELECT $6::text COLLATE "C", 0, 0, NULL::bool
    UNION ALL
    SELECT name, looked_at + 1, served + (got IS TRUE)::int, got
    FROM scan, LATERAL (SELECT recipient_id FROM peercore_messages
        WHERE status = 'pending' AND recipient_id > recipient ORDER BY recipient_id LIMIT 1) next(name),
    LATERAL (SELECT CASE WHEN name <> ALL($8::text[]) AND {_IS_ONLINE} AND {_IS_FREE}
        AND (SELECT {_IS_DUE} {_WAITING} AND ($4 OR {_IS_DUE}) ORDER BY {ORDER} LIMIT 1)
        THEN pg_try_advisory_xact_lock($5, hashtext(name)) END) tried(got)
    WHERE looked_at < {_MAX_LOOKED_AT} AND served < $7)
SELECT * FROM scan"""
# The ids of a recipient's first $7 messages, without those that follow $9 bytes of payload. Finding a payload's length
# does not read it.
_FIRST_IDS = f"""SELECT id FROM (
    SELECT id, sum(size) OVER (ROWS UNBOUNDED PRECEDING) - size AS bytes_before FROM (
        SELECT id, octet_length(payload) AS size {_WAITING}
        AND ($4 OR at_once OR next_retry_at IS NULL OR next_retry_at <= least($3, due_by)) ORDER BY {ORDER} LIMIT $7
    ) counted) summed WHERE bytes_before < $9"""
# Run once the recipients are locked, so that it sees the leases of whoever had them before. A row that another
# transaction is changing comes as NULLs: it is not waited for, and not overtaken either.
_FIRST_MESSAGES = f"""
SELECT name, at_once, locked.*
FROM unnest($5::text[], $6::bool[], $8::timestamptz[]) WITH ORDINALITY wanted(name, at_once, due_by, place)
CROSS JOIN LATERAL (SELECT ARRAY({_FIRST_IDS}) WHERE (at_once OR {_IS_ONLINE}) AND {_IS_FREE}) first(ids)
CROSS JOIN unnest(ids) WITH ORDINALITY each(row_id, rank)
LEFT JOIN LATERAL (SELECT * FROM peercore_messages
    WHERE id = row_id AND {STILL_PENDING} AND {AVAILABLE} FOR UPDATE SKIP LOCKED) locked ON true
ORDER BY place, rank"""
# Not min(): if the statistics show no retries, its plan can read every pending row.
_NEXT_RETRY = """SELECT next_retry_at FROM peercore_messages WHERE status = 'pending' AND next_retry_at > $1
    ORDER BY next_retry_at LIMIT 1"""
_OWNED = f"message_id = ANY($1) AND lease_owner IN ($2, $2 || '{SUSPECT}', $2 || '{ALONE}')"


async def _lease(db: QueueSession, found: list[Any], owner: str, lease_s: float, now: datetime) -> None:
    if owner and found:
        sql = "UPDATE peercore_messages SET lease_owner = $2, lease_until = $3 WHERE id = ANY($1)"
        await db.connection.execute(sql, [row["id"] for row in found], owner, rows.shifted(now, lease_s))


async def peer_online(
    db: QueueSession, peer: str, limit: int, owner: str, lease_s: float, at: int | None, promotes: bool
) -> Messages:
    now = await promotion.promote(db, at, peer) if promotes else await db.now(at)
    async with db.transaction():
        await writes.set_peer(db, peer, True, at)
        found = await reads.select_pending(db, peer, limit, now, only_due=db.options.respect_backoff, lock=bool(owner))
        await _lease(db, found, owner, lease_s, now)
        await db.announce([rows.key(peer)])
    return db.messages(found)


async def take_due(
    db: QueueSession,
    limit: int | None,
    include_offline: bool,
    owner: str,
    lease_s: float,
    at: int | None,
    promotes: bool,
) -> Messages:
    now = await promotion.promote(db, at) if promotes else await db.now(at)
    async with db.transaction():
        found = await reads.select_due(db, limit, include_offline, now, lock=True)
        await _lease(db, found, owner, lease_s, now)
    return db.messages(found)


async def claim(db: QueueSession, owner: str, request: ClaimRequest, at: int | None) -> Claim:
    lease_s, recipients, per_recipient, after, named, in_order, excluded, due_by_s, max_bytes = request
    due_by = {rows.key(name): rows.shifted(rows.EPOCH, seconds) for name, seconds in due_by_s.items()}
    now, first_scheduled = await db.now_and_first_scheduled(at)
    can_promote = first_scheduled is not None and first_scheduled <= now
    if can_promote and not await promotion.promote_slice(db, at, waits=False):
        first_scheduled = rows.shifted(now, _CONTENDED_S)
    cursor = ""
    common = (*reads.available(db, now), now, in_order)
    await db.extend_leases_after_outage()
    if not named and not after:
        await _reset_distant_retries(db, now)
    async with db.transaction():
        if named:
            named = {rows.key(name): at_once for name, at_once in named.items()}
            steps = await db.connection.fetch(_LOCK_NAMED, list(named), list(named.values()), db.queue_id)
        else:
            skipped = [*map(rows.key, excluded)]
            steps = await db.connection.fetch(_SCAN, *common, db.queue_id, after[1:], recipients, skipped)
            if steps[-1]["served"] >= recipients or steps[-1]["looked_at"] >= _MAX_LOOKED_AT:
                cursor = ">" + steps[-1]["recipient"]  # the format of the SQLite engine and `full_disk`
        wanted = {step[0]: named.get(step[0], False) for step in steps if step["is_locked"]}
        arguments = (*common, list(wanted), list(wanted.values()), per_recipient, [*map(due_by.get, wanted)], max_bytes)
        found = await db.connection.fetch(_FIRST_MESSAGES, *arguments) if wanted else []
        sendable, corrupt, suspects = await _select_sendable(db, found, in_order, now)
        await _lease(db, sendable, owner, lease_s, now)
        # A repeat suspect keeps a mark, in case another message crashes the worker before this one is sent.
        suspect_ids = {rows.key(message_id) for message_id, _ in suspects}
        marked = [row for row in sendable if row["message_id"] in suspect_ids and _has_mark(row)]
        await _lease(db, marked, owner + SUSPECT, lease_s, now)
        next_due = await db.connection.fetchval(_NEXT_RETRY, now)
    if first_scheduled is not None:
        next_due = min(next_due or rows.LATEST, first_scheduled)
    # The transaction that held a lock may claim nothing, and then sends no notification. Look again soon.
    if any(step["is_locked"] is False for step in steps) or any(row["id"] is None for row in found):
        next_due = min(next_due or rows.LATEST, rows.shifted(now, _CONTENDED_S))
    repeat_suspects = [rows.text_of(row, "message_id") for row in marked]
    messages = db.messages(sendable, parse=False)
    return Claim(messages, cursor, next_due and next_due.timestamp(), corrupt, suspects, repeat_suspects)


def _has_mark(row: rows.Row) -> bool:
    return row["lease_owner"] is not None and row["lease_owner"].endswith((SUSPECT, ALONE))


async def _reset_distant_retries(db: QueueSession, now: datetime) -> None:
    """Make retries due that lie beyond any back-off. They were scheduled before the clock was set back."""
    sql = "UPDATE peercore_messages SET next_retry_at = $1 WHERE status = 'pending' AND next_retry_at > $2"
    too_late = rows.shifted(now, 2 * MAX_DELAY_S)
    if await db.connection.fetchval(_NEXT_RETRY, too_late):  # the update's plan may read every pending row
        await db.connection.execute(sql, now, too_late)


async def _select_sendable(
    db: QueueSession, found: list[Any], in_order: bool, now: datetime
) -> tuple[list[Any], list[str], list[tuple[str, bool]]]:
    """Return the rows that may be sent, the ids of those that were unreadable, and the suspects."""
    sendable = []
    corrupt = []
    suspects = []
    for _, group in itertools.groupby(found, lambda row: row["name"]):
        has_suspect = False
        for row in group:
            if row["id"] is not None and not db.is_readable(row):
                await writes.give_up(db, [(row, "unreadable row")], now)
                corrupt.append(rows.text_of(row, "message_id"))
                continue
            if row["id"] is None or not (row["at_once"] or (row["next_retry_at"] or now) <= now):
                if in_order:
                    break
                continue
            # With ordering, only a recipient's first such message is a suspect. The later ones are recorded one by one,
            # so a poison message among them comes first after the next crash.
            if row["lease_owner"] is not None and not (in_order and has_suspect):
                has_suspect = True
                give_up = False
                if row["lease_owner"].endswith(ALONE):
                    row, give_up = await _count_death(db, row, now)
                suspects.append((rows.text_of(row, "message_id"), give_up))
            sendable.append(row)
    return sendable, corrupt, suspects


async def _count_death(db: QueueSession, row: Any, now: datetime) -> tuple[Any, bool]:
    """A worker died while it sent only this message. Return the row as it is then, and whether to give it up."""
    sql = "SELECT count(*) + 1 FROM peercore_attempts WHERE message = $1 AND error_message = $2"
    deaths = await db.connection.fetchval(sql, row["id"], _core.WORKER_DIED.encode())
    if deaths >= _MAX_WORKER_DEATHS or _core.is_last_attempt(row["retry_count"], row["max_retries"]):
        return row, True
    await writes.retry(db, [(row, _core.WORKER_DIED, now, False)], now)
    return {**row, "retry_count": row["retry_count"] + 1, "next_retry_at": now}, False


async def renew(
    db: QueueSession, owner: str, ids: list[str], lease_s: float, at: int | None, mark: LeaseMark
) -> list[str]:
    sql = f"""UPDATE peercore_messages SET lease_until = $3, lease_owner = coalesce($4, lease_owner)
        WHERE {_OWNED} RETURNING message_id"""
    by_key = {rows.key(each): each for each in ids}
    until = rows.shifted(await db.now(at), lease_s)
    kept = await db.connection.fetch(sql, list(by_key), owner, until, owner + mark if mark else None)
    return [by_key[key] for (key,) in kept]


async def release(db: QueueSession, batch: list[tuple[str, list[str]]]) -> list[int]:
    """End leases, and return how many each call has ended. Each call is ``(owner, ids)``."""
    sql = f"""UPDATE peercore_messages SET lease_owner = NULL, lease_until = NULL
        WHERE {writes.OWNED_BY_EACH} RETURNING message_id, recipient_id"""
    owners = {rows.key(message_id): owner for owner, ids in batch for message_id in ids}
    async with db.transaction():
        recipients = dict(await db.connection.fetch(sql, list(owners), json.dumps(owners)))
        await db.announce(set(recipients.values()))
    return [len(recipients.keys() & map(rows.key, ids)) for _, ids in batch]
