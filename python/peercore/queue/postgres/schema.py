"""The queue's tables on PostgreSQL, as docs/formats/queue_postgres.md describes them."""

from __future__ import annotations

from typing import Any

from peercore.queue.errors import NoQueue, SchemaVersionError

VERSION = 1

_CREATION_LOCK = 0x70656572636F7265  # "peercore"
_TABLES = f"""
CREATE TABLE peercore_queue (version integer NOT NULL, server_started timestamptz NOT NULL);
INSERT INTO peercore_queue VALUES ({VERSION}, pg_postmaster_start_time());

CREATE TABLE peercore_messages (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id text COLLATE "C" NOT NULL UNIQUE,
    sender_id text NOT NULL,
    recipient_id text COLLATE "C" NOT NULL,
    message_type text NOT NULL,
    payload text NOT NULL,
    priority float8 NOT NULL,
    priority_tie bytea NOT NULL,
    created_at timestamptz,
    expires_at timestamptz,
    status text COLLATE "C" NOT NULL DEFAULT 'pending',
    retry_count bigint NOT NULL DEFAULT 0,
    max_retries float8 NOT NULL,
    next_retry_at timestamptz,
    delivered_at timestamptz,
    error_message bytea,
    failed_at timestamptz,
    lease_owner text,
    lease_until timestamptz,
    originals text
) WITH (autovacuum_vacuum_scale_factor = 0.02);
CREATE INDEX peercore_pending ON peercore_messages (recipient_id, priority, priority_tie, created_at NULLS FIRST, id)
    WHERE status = 'pending';
CREATE INDEX peercore_leased ON peercore_messages (recipient_id) WHERE lease_until IS NOT NULL;
CREATE INDEX peercore_retries ON peercore_messages (next_retry_at)
    WHERE status = 'pending' AND next_retry_at IS NOT NULL;
CREATE INDEX peercore_expiry ON peercore_messages (expires_at) WHERE status = 'pending' AND expires_at IS NOT NULL;
CREATE INDEX peercore_ended ON peercore_messages (status, coalesce(delivered_at, failed_at, created_at))
    WHERE status <> 'pending';

CREATE TABLE peercore_attempts (
    message bigint REFERENCES peercore_messages ON DELETE CASCADE,
    id bigint GENERATED ALWAYS AS IDENTITY,
    attempted_at timestamptz NOT NULL,
    error_message bytea NOT NULL,
    PRIMARY KEY (message, id)
);

CREATE TABLE peercore_peers (
    peer_id text COLLATE "C" PRIMARY KEY,
    status text NOT NULL,
    last_seen timestamptz NOT NULL
);
"""
# Not to_regclass(), whose cache may not know yet what another session has just made.
_FIND = """SELECT c.oid::int FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relname = 'peercore_queue' AND n.nspname = current_schema()"""

ORDER = "priority, priority_tie, created_at NULLS FIRST, id"
"""The order of delivery."""
STILL_PENDING = "status || '' = 'pending'"
"""For rows that are found by their key. With stale statistics the planner would scan a partial index instead."""


async def open_tables(connection: Any, name: str, read_only: bool) -> int:
    """Make the tables unless they exist, check their version, and return a number that identifies the queue."""
    if (queue_id := await connection.fetchval(_FIND)) is None:
        if read_only:
            raise NoQueue(f"there is no queue in {name}")
        async with connection.transaction():
            await connection.execute(f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock({_CREATION_LOCK})")
            if await connection.fetchval(_FIND) is None:
                await connection.execute(_TABLES)
            queue_id = await connection.fetchval(_FIND)
    versions = [row.get("version") for row in await connection.fetch("SELECT * FROM peercore_queue")]
    if versions != [VERSION]:
        found = ", ".join(map(str, versions)) or "none"
        raise SchemaVersionError(f"{name} has schema version {found}, this library knows {VERSION}: upgrade peercore")
    return int(queue_id)
