"""Builds the index `peercore_due`, by which a claim without order gets past postponed messages without reading them.

Every write has to maintain the index, so a queue gets it only once such a claim has met many postponed messages. The
build is concurrent, and has a connection of its own, so that no enqueue or delivery waits for it. Claims find out by
themselves whether they can use the index, and work without it.
"""

from __future__ import annotations

import asyncio
import sqlite3

from peercore.postgres.server import Server
from peercore.postgres.session import Session, logger
from peercore.queue.postgres.schema import IN_DUE_INDEX
from peercore.queue.postgres.session import QueueSession

CREATE = f"""CREATE INDEX CONCURRENTLY peercore_due ON {{table}}
    (recipient_id, priority, priority_tie, next_retry_at NULLS FIRST, created_at NULLS FIRST, id)
    WHERE {IN_DUE_INDEX}"""

_RETRY_S = 180.0
_LOCK_OFFSET = 2**40  # added to the queue's id, it gives the advisory lock that a builder holds
_STATE = """SELECT quote_ident(nspname) AS schema,
        pg_has_role(relowner, 'USAGE') AND has_schema_privilege(n.oid, 'CREATE') AS may_build,
        (SELECT indisvalid FROM pg_index JOIN pg_class i ON i.oid = indexrelid
            WHERE indrelid = c.oid AND i.relname = 'peercore_due') AS is_valid
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = 'peercore_messages'
    AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = $1::int::oid)"""


async def keep_building(server: Server, writer: QueueSession) -> None:
    """Build the index whenever the claims of `writer` lack it. Runs until it is cancelled."""
    reported = ""
    while True:
        await writer.lacks_due_index.wait()
        try:
            obstacle = await _build(server, writer.queue_id)
        except sqlite3.Error as error:
            obstacle = str(error)
        if obstacle and obstacle != reported:
            text = "%s: postponed messages slow down the claims, and the queue cannot add its index for them: %s"
            logger.warning(text, server.url, obstacle)
        reported = obstacle
        await asyncio.sleep(_RETRY_S)
        writer.lacks_due_index.clear()


async def _build(server: Server, queue_id: int) -> str:
    """Build the index, unless it exists or another queue is building it. Return what prevents that, or ""."""
    db = Session(server, {"statement_timeout": "0"}, lock_timeout_s=_RETRY_S)
    try:
        await db.open()
        connection = db.connection
        # A pooler's other clients would inherit the lock. Elsewhere it ends with the connection.
        is_shared = db.backend.is_shared
        lock = "SELECT pg_try_advisory_lock($1::bigint)"
        if not is_shared and not await db.run(connection.fetchval(lock, queue_id + _LOCK_OFFSET)):
            return ""
        state = await db.run(connection.fetchrow(_STATE, queue_id))
        if state is None or state["is_valid"]:  # without a state, the tables were dropped
            return ""
        statements = [CREATE.format(table=f"{state['schema']}.peercore_messages")]
        if state["is_valid"] is not None:  # an interrupted build has left it behind
            statements.insert(0, f"DROP INDEX CONCURRENTLY {state['schema']}.peercore_due")
        if is_shared or not state["may_build"]:
            cause = "it connects through a pooler" if is_shared else "its user lacks the rights"
            script = " ".join("; ".join(statements).split())
            return f"{cause}. As the tables' owner, and one statement at a time, run: {script}"
        for statement in statements:
            await db.run(connection.execute(statement))
        return ""
    finally:
        db.abort()
