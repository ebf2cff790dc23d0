"""Operations that lease messages. Their arguments and results are those of `Engine`.

Workers on several hosts claim at once, but each recipient's messages may have to stay in order. `claim` therefore first
takes an advisory lock on each recipient. It then locks their first messages, and leases those that can be sent. The
locks end with the transaction, and from then on the leases keep other workers away.

`claim_sql` has the statements, and `plain_claim` runs most claims in a single call. A *suspect* is a message with an
expired lease, which may have crashed its worker.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Collection
from datetime import datetime
from typing import Any

from peercore import _core
from peercore.outbox.store import ALONE, SUSPECT, Claim, ClaimRequest, LeaseMark
from peercore.queue.engine import Messages
from peercore.queue.postgres import claim_sql, promotion, reads, rows, writes
from peercore.queue.postgres.claim_sql import CONTENDED_S
from peercore.queue.postgres.session import QueueSession

type Report = tuple[dict[str, str], int | None]
"""The arguments of `complete`: the owner of each delivered message's lease by its id, and the time `at`."""

_MAX_WORKER_DEATHS = 5  # a message that has crashed this many workers becomes a dead letter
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


def claim_values(db: QueueSession, owner: str, request: ClaimRequest) -> dict[str, Any]:
    """Return the values of `claim_sql` that describe a claim."""
    return {
        "queue": db.queue_id,
        "with_expired": db.options.return_expired,
        "owner": owner,
        "lease_s": request.lease_s,
        "in_order": request.in_order,
        "names": [*map(rows.key, request.named)],
        "after": request.after[1:],
        "recipients": request.recipients,
        "excluded": [*map(rows.key, request.excluded)],
        "per_recipient": request.per_recipient,
        "max_bytes": request.bytes_per_recipient,
        "due_names": [*map(rows.key, request.due_by)],
        "due_by": [rows.shifted(rows.EPOCH, seconds) for seconds in request.due_by.values()],
    }


def cursor_after(recipient: str | None) -> str:
    """Return a scan's cursor, in the format of the SQLite engine and `full_disk`. None stands for the end."""
    return "" if recipient is None else ">" + recipient


async def claim(db: QueueSession, owner: str, request: ClaimRequest, at: int | None) -> Claim:
    lease_s = request.lease_s
    now, first_scheduled = await db.now_and_first_scheduled(at)
    can_promote = first_scheduled is not None and first_scheduled <= now
    if can_promote and not await promotion.promote_slice(db, at, waits=False):
        first_scheduled = rows.shifted(now, CONTENDED_S)
    values = claim_values(db, owner, request)
    values["live_after"], values["now"] = reads.available(db, now)
    values["just_online"] = [rows.key(name) for name, at_once in request.named.items() if at_once]
    passes_postponed = not request.in_order and not values["just_online"]
    values["by_due_time"] = passes_postponed and await _has_due_index(db, now)
    first_messages = claim_sql.FIRST_MESSAGES_BY_DUE_TIME if values["by_due_time"] else claim_sql.FIRST_MESSAGES
    await db.extend_leases_after_outage()
    if not request.named and not request.after:
        await _reset_distant_retries(db, now)
    async with db.transaction():
        values["names"], is_contended, scan_end = await _lock_recipients(db, values)
        found = await first_messages.fetch(db.connection, values) if values["names"] else []
        sendable, corrupt, suspects = await _select_sendable(db, found, request.in_order, now)
        await _lease(db, sendable, owner, lease_s, now)
        # A repeat suspect keeps a mark, in case another message crashes the worker before this one is sent.
        suspect_ids = {rows.key(message_id) for message_id, _ in suspects}
        marked = [row for row in sendable if row["message_id"] in suspect_ids and _has_mark(row)]
        await _lease(db, marked, owner + SUSPECT, lease_s, now)
        retries = await claim_sql.NEXT_RETRY.fetch(db.connection, values)
    next_due = retries[0][0] if retries else None
    if first_scheduled is not None:
        next_due = min(next_due or rows.LATEST, first_scheduled)
    # The transaction that held a lock may claim nothing, and then sends no notification. Look again soon.
    if is_contended or any(row["id"] is None for row in found):
        next_due = min(next_due or rows.LATEST, rows.shifted(now, CONTENDED_S))
    repeat_suspects = [rows.text_of(row, "message_id") for row in marked]
    messages = db.messages(sendable, parse=False)
    return Claim(
        messages, cursor_after(scan_end), next_due and next_due.timestamp(), corrupt, suspects, repeat_suspects
    )


async def _has_due_index(db: QueueSession, now: datetime) -> bool:
    """Return whether the index of `due_index` can be used, and ask for it if it would pay."""
    ((has_index, lacks_index),) = await claim_sql.DUE_INDEX_STATE.fetch(db.connection, {"now": now})
    if lacks_index:
        db.lacks_due_index.set()
    return bool(has_index)


async def _lock_recipients(db: QueueSession, values: dict[str, Any]) -> tuple[list[str], bool, str | None]:
    """Return the recipients that are now locked, whether another worker has one, and where a scan has paused."""
    if values["names"]:
        tried = dict(await claim_sql.LOCK_NAMED.fetch(db.connection, values))
        return [name for name, is_locked in tried.items() if is_locked], not all(tried.values()), None
    ((names, is_contended, scan_end),) = await claim_sql.SCAN.fetch(db.connection, values)
    return names or [], bool(is_contended), scan_end


def _has_mark(row: rows.Row) -> bool:
    return row["lease_owner"] is not None and row["lease_owner"].endswith((SUSPECT, ALONE))


async def _reset_distant_retries(db: QueueSession, now: datetime) -> None:
    """Make retries due that lie beyond any back-off. They were scheduled before the clock was set back."""
    sql = "UPDATE peercore_messages SET next_retry_at = $1 WHERE status = 'pending' AND next_retry_at > $2"
    if await claim_sql.DISTANT_RETRY.fetch(db.connection, {"now": now}):  # the update's plan may read every pending row
        await db.connection.execute(sql, now, rows.shifted(now, claim_sql.DISTANT_S))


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
            if not row["may_go"]:  # it is locked, or has changed since it was chosen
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
    values = report_values([(dict.fromkeys(ids, owner), None) for owner, ids in batch], None)
    async with db.transaction():
        recipients = dict(await claim_sql.RELEASE.fetch(db.connection, values))
        await db.announce(set(recipients.values()))
    return [len(recipients.keys() & map(rows.key, ids)) for _, ids in batch]


async def complete(db: QueueSession, batch: list[Report]) -> list[list[str]]:
    """Mark messages as delivered if the caller holds their lease. The batch uses the time of its last call."""
    recorded = await claim_sql.COMPLETE.fetch(db.connection, report_values(batch, batch[-1][1]))
    return count_deliveries(db, batch, [key for (key,) in recorded])


def report_values(reports: list[Report], at: int | None) -> dict[str, Any]:
    """Return the values of `claim_sql` that describe the reported messages."""
    owners = {rows.key(message_id): owner for each, _ in reports for message_id, owner in each.items()}
    return {"ids": list(owners), "owners": json.dumps(owners), "at": rows.instant(at)}


def count_deliveries(db: QueueSession, reports: list[Report], recorded: Collection[str]) -> list[list[str]]:
    """Count the deliveries that were `recorded`, given as keys. Return the other ids of each report."""
    db.counted["delivered"] += len(recorded)
    db.positions.note_deliveries(recorded)
    keys = set(recorded)
    return [[each for each in owners if each not in keys and rows.key(each) not in keys] for owners, _ in reports]
