"""Records a worker's deliveries and makes its next claim, in one round trip and one commit.

An ordered claim must read the leases with a snapshot that is taken after its advisory lock, which a single statement
cannot do. The work is therefore done by an SQL function, whose text is in `claim_sql`.

The function makes only *plain* claims. If it meets a suspect, a locked row or a delayed message that is due, it leases
nothing. The claim is then *declined*, and the engine runs `leases.claim` instead. That one also serves recipients that
have just come online, and users who lack the function.
"""

from __future__ import annotations

import operator
import time
from typing import Any, NamedTuple

import asyncpg

from peercore import _core
from peercore.outbox.store import Claim, ClaimRequest
from peercore.queue.messages import MessageStatus, QueuedMessage
from peercore.queue.postgres import claim_sql, leases, rows
from peercore.queue.postgres.session import QueueSession
from peercore.queue.stored_payload import unparsed_message

DECLINED = object()
"""The result of a claim that has leased nothing, and that `leases.claim` has to make."""

_MAX_LEASE_S = 1e9  # the function does not keep a lease's end within the calendar


class Claiming(NamedTuple):
    """The arguments of a claim."""

    owner: str
    request: ClaimRequest
    at: int | None


def suits(db: QueueSession, claim: Claiming) -> bool:
    """Return whether the function should be tried for a claim."""
    request = claim.request
    is_ordinary = bool(claim.owner) and request.lease_s < _MAX_LEASE_S and not any(request.named.values())
    return is_ordinary and db.may_use_claim_function


async def complete_and_claim(db: QueueSession, batch: list[Any]) -> list[Any]:
    """Each call is one of `leases.complete`, but the last may be a `Claiming`."""
    *reports, claim = batch
    if not isinstance(claim, Claiming):
        return await leases.complete(db, batch)
    if not suits(db, claim):  # the session has reconnected since the call was made
        return [*(await leases.complete(db, reports) if reports else ()), DECLINED]
    values = leases.claim_values(db, claim.owner, claim.request) | leases.report_values(reports, claim.at)
    values |= db.positions.values(values["names"], claim.request.in_order, values["ids"])
    asked = time.monotonic()
    try:
        summary, *found = await claim_sql.CALL.fetch(db.connection, values)
    except asyncpg.UndefinedFunctionError, asyncpg.InsufficientPrivilegeError:
        db.has_claim_function = False  # the worker tries again
        raise
    db.note_time(summary["server_time"], asked)
    recorded = values["ids"] if summary["only_recorded"] is None else summary["only_recorded"]
    results = leases.count_deliveries(db, reports, recorded)
    if not summary["is_plain"]:
        return [*results, DECLINED]
    found.sort(key=operator.itemgetter("position_in_claim"))
    messages = [message for row in found if (message := _message(db, row)) is not None]
    if len(messages) < len(found):  # `leases.claim` makes dead letters of the unreadable ones
        await leases.release(db, [(claim.owner, [rows.text_of(row, "message_id") for row in found])])
        return [*results, DECLINED]
    if summary["lacks_index"]:
        db.lacks_due_index.set()
    next_due = summary["next_due"]
    passes_postponed = next_due is not None and not claim.request.in_order  # with order, a retry holds the others back
    if claim.at is None:  # a period is measured in real time, which a queue's `clock` need not follow
        db.positions.note_claim(found, claim.request, summary["snapshot"], passes_postponed)
    if passes_postponed:
        db.positions.end_period((next_due - summary["server_time"]).total_seconds())
    return [*results, Claim(messages, leases.cursor_after(summary["scan_end"]), next_due and next_due.timestamp())]


def _message(db: QueueSession, row: Any) -> QueuedMessage | None:
    """Return the unparsed message in a row of the function's result, or None if it is unreadable."""
    message_id, sender, recipient, kind, text, priority, created, expires, retries, limit, due, originals = row[:12]
    if originals is not None or db.options.text_timestamps:
        whole = {**dict.fromkeys(_core.RECORD_COLUMNS), **row, "status": "pending"}
        return db.messages([whole], parse=False)[0] if rows.is_readable(whole) else None
    if not _core.is_readable_payload(text):
        return None
    content = (message_id, sender, recipient, kind, text.encode(), rows.number(priority))
    return unparsed_message(*content, created, expires, MessageStatus.PENDING, retries, rows.number(limit), due)
