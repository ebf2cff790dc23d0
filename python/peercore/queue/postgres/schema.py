"""Finds or creates the queue's tables. docs/internals/formats/queue_postgres.md describes them.

`QueueSession` calls `open_tables` for each new connection. Several processes may start at once, so the tables are
created under an advisory lock. A database can hold one queue in each schema, and a user's search path can change.
`_choose` therefore refuses to create an empty queue where that could hide an existing one.
"""

from __future__ import annotations

import sqlite3
from typing import Any

from peercore.base.logs import get_logger
from peercore.postgres.session import Session
from peercore.queue.errors import NoQueue, SchemaVersionError

logger = get_logger("services.persistent_offline_queue")

VERSION = 1

CREATION_LOCK = 0x70656572636F7265  # "peercore"
# Logical replication rejects updates of a table without a replica identity. A primary key would serve only if every
# subscriber's table had it too.
_REPLICA_IDENTITY = "ALTER TABLE peercore_queue REPLICA IDENTITY FULL"
_SET_VERSION = f"INSERT INTO peercore_queue VALUES ({VERSION}, pg_postmaster_start_time())"
_TABLES = f"""
CREATE TABLE peercore_queue (version integer NOT NULL, server_started timestamptz NOT NULL);
{_REPLICA_IDENTITY};
{_SET_VERSION};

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
_FIND = """SELECT c.oid::int AS id, quote_ident(nspname) AS schema, nspname = current_schema() AS is_first,
        nspname = ANY(current_schemas(false)) AS is_on_path, nspname IN ('public', current_user) AS is_on_default_path,
        pg_get_userbyid(relowner) = current_user AS is_own, has_table_privilege(c.oid, 'SELECT') AS is_usable
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relname = 'peercore_queue'
    ORDER BY array_position(current_schemas(false), nspname), nspname"""
_LACKS_REPLICA_IDENTITY = """SELECT true FROM pg_class
    WHERE oid = 'peercore_queue'::regclass AND relreplident = 'd' AND pg_has_role(relowner, 'USAGE')"""

ORDER = "priority, priority_tie, created_at NULLS FIRST, id"
"""The order of delivery."""
AVAILABLE = "(expires_at IS NULL OR expires_at > {}) AND (lease_until IS NULL OR lease_until <= {})"
"""Neither expired nor leased, at the two times that are to be filled in."""
DELIVERED = """status = 'delivered', lease_owner = NULL, lease_until = NULL,
    error_message = CASE WHEN status <> 'pending' THEN error_message END"""
"""The changes that record a delivery, apart from its time."""
STILL_PENDING = "status || '' = 'pending'"
"""A status check for rows that are looked up by key. The concatenation hides it from the query planner.

With stale statistics, the planner would otherwise scan a partial index instead of using the key.
"""
IN_DUE_INDEX = "status || '.' = 'pending.'"
"""The condition of the index `peercore_due`, and of the queries that are meant for it.

With a spelling of its own, these queries cannot use another partial index, and no other query can use this one. The
planner would otherwise choose between them by statistics that are stale.
"""


async def open_tables(db: Session, was_open: bool) -> tuple[int, str]:
    """Make the tables unless they exist, and check their version.

    Returns a number that identifies the queue, and a search path on which no new schema can come before it.

    `was_open` says that this session has seen the tables before, so their absence is logged as an error.
    """
    connection = db.connection
    name = str(db.url)
    if (queue := _choose(db, await connection.fetch(_FIND))) is None:
        if db.read_only:
            raise NoQueue(f"there is no queue in {name}")
        path, current = await connection.fetchrow("SELECT current_setting('search_path'), current_schema()")
        if current is None:
            raise sqlite3.OperationalError(
                f"{name}: no schema on the search path {path} exists for this user; create one, or grant USAGE on it"
            )
        async with db.transaction():
            await connection.execute(f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock({CREATION_LOCK})")
            if (queue := _choose(db, others := await connection.fetch(_FIND))) is None:
                await connection.execute(_TABLES)
                queue = _choose(db, await connection.fetch(_FIND))
                if was_open:
                    logger.error("The tables of %s no longer exist. Created a new, empty queue.", name)
                own = ", ".join(other["schema"] for other in others if other["is_own"])
                if own and "search_path" not in db.url.parameters.settings:
                    text = (
                        "Created a new queue in the schema %s of %s. "
                        "Use ?search_path= to select one of this user's other queues: %.200s"
                    )
                    logger.warning(text, queue["schema"], name, own)
    versions = {row.get("version") for row in await connection.fetch("SELECT * FROM peercore_queue")}
    if not versions:
        raise SchemaVersionError(
            f"{name} shows no row in peercore_queue. If row-level security hides it, give this user a policy on "
            f"each of the queue's tables; if it was emptied, run: {_SET_VERSION}"
        )
    if versions != {VERSION}:
        found = ", ".join(map(str, versions))
        raise SchemaVersionError(f"{name} has schema version {found}, this library knows {VERSION}: upgrade peercore")
    return queue["id"], f"{queue['schema']}, {await connection.fetchval('SHOW search_path')}"


def _choose(db: Session, queues: list[Any]) -> Any:
    """Return the queue that the URL means; None if it means a new one. Raises if a new one might hide an old one."""
    if queues and queues[0]["is_first"]:
        return queues[0]
    is_named = "search_path" in db.url.parameters.settings
    for queue in queues:
        if queue["is_on_path"] and queue["is_own"] and not is_named:  # e.g. the user got a new schema later
            return queue
        if queue["is_usable"] and (queue["is_on_path"] or (queue["is_on_default_path"] and not is_named)):
            raise sqlite3.OperationalError(
                f"{db.url} has a queue in the schema {queue['schema']}, but the search path begins with another: "
                f"write ?search_path={queue['schema']} to use it, or name one other schema for a new queue"
            )
    return None


async def add_replica_identity(db: Session) -> None:
    """Migrate the tables of release 0.6.0, if this user may."""
    if await db.connection.fetchval(_LACKS_REPLICA_IDENTITY):
        # Others would queue behind us while we wait for a backup to end.
        async with db.transaction():
            await db.connection.execute(f"SET LOCAL lock_timeout = '1s'; {_REPLICA_IDENTITY}")
