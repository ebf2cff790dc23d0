"""The table of delayed messages, which are *scheduled* until `promotion` moves them into the queue.

A new one is first inserted into `peercore_messages`, and `schedule` takes it out within the transaction. That gives it
a row id from the same sequence, for which the user needs no further right, and makes concurrent writers of one message
id wait for each other.
"""

from __future__ import annotations

import sqlite3

from peercore.queue.postgres import extras
from peercore.queue.postgres.session import QueueSession
from peercore.queue.records import SCHEDULED

CONTENT = "sender_id, recipient_id, message_type, payload, priority, priority_tie, max_retries"
"""The columns that a promotion copies as they are."""
_COMMON = f"id, message_id, {CONTENT}, originals, created_at, expires_at"
ROWS = f"""SELECT {_COMMON}, '{SCHEDULED}'::text COLLATE "C" AS status, 0::bigint AS retry_count,
    due_at AS next_retry_at, NULL::timestamptz AS delivered_at, NULL::bytea AS error_message,
    NULL::timestamptz AS failed_at, NULL::text AS lease_owner, NULL::timestamptz AS lease_until
    FROM peercore_scheduled"""
"""Selects the scheduled messages with the columns of `peercore_messages`."""
BOTH_TABLES = f"""(SELECT {_COMMON}, status, retry_count, next_retry_at, delivered_at, error_message, failed_at,
    lease_owner, lease_until FROM peercore_messages UNION ALL {ROWS}) stored"""
"""Stands in for `peercore_messages`. Two separate queries could both miss a message that is being promoted."""
IS_UNUSED = "pg_relation_size('peercore_scheduled', 'main') = 0"
"""True only if the table is empty, as in a queue that never delays. This is much cheaper to plan than a subquery."""
IS_ID_FREE = """(NOT EXISTS (SELECT FROM peercore_scheduled)
    OR NOT EXISTS (SELECT FROM peercore_scheduled WHERE message_id = new.message_id OFFSET 0))"""
"""Whether no scheduled message has the id of the row ``new``. OFFSET keeps the planner from hashing the whole table."""

_SCHEDULE = f"""WITH moved AS (DELETE FROM peercore_messages WHERE message_id = ANY($1) RETURNING *)
    INSERT INTO peercore_scheduled ({_COMMON}, due_at) SELECT {_COMMON}, next_retry_at FROM moved
    ON CONFLICT (message_id) DO NOTHING RETURNING message_id"""


async def source(db: QueueSession, status: str | None = None) -> str:
    """Return the FROM item that has all messages of a status, or of any."""
    return BOTH_TABLES if status in (None, SCHEDULED) and await db.find_scheduled_table() else "peercore_messages"


async def require_table(db: QueueSession) -> None:
    """Raise OperationalError unless this user can schedule messages."""
    if not await db.find_scheduled_table():
        raise sqlite3.OperationalError(f"{db.url}: a delay needs the table peercore_scheduled; {extras.REMEDY}")


async def schedule(db: QueueSession, keys: set[str]) -> set[str]:
    """Take messages that this transaction has inserted out of the queue, until their `next_retry_at`.

    Returns the keys of those that were dropped instead, because another writer has just scheduled that id.
    """
    return keys - {key for (key,) in await db.connection.fetch(_SCHEDULE, keys)}
