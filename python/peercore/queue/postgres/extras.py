"""Creates the parts of the schema that a queue can do without: `peercore_scheduled` and `peercore_enqueue`.

A queue that an older release created lacks them, and its users may have no right to add them, or to use the table.
Everything but these two features must then keep working. The statements are in the SQL files of the same names.
"""

from __future__ import annotations

from importlib import resources

from peercore.postgres.grants import copy_grants
from peercore.postgres.session import Session, logger
from peercore.queue.postgres.schema import CREATION_LOCK

REMEDY = (
    "open the queue once as a user who may create tables in its schema, and grant this user the same rights on "
    "peercore_scheduled as on peercore_messages"
)

# A function with another search path counts as missing, because its schema has been renamed.
_STATE = """SELECT quote_ident(nspname) AS schema, has_schema_privilege(n.oid, 'CREATE') AS may_create,
        EXISTS (SELECT FROM pg_class WHERE relname = 'peercore_scheduled' AND relnamespace = n.oid) AS has_table,
        EXISTS (SELECT FROM pg_proc WHERE proname = 'peercore_enqueue' AND pronamespace = n.oid
            AND format('search_path=%I, pg_temp', nspname) = ANY(proconfig)) AS has_function
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = 'peercore_queue'::regclass"""
_PUBLICATIONS = """SELECT string_agg(quote_ident(pubname), ', ') FROM pg_publication_tables
    WHERE schemaname = current_schema() AND tablename = 'peercore_messages'"""
_IS_SEQUENCE_BEHIND = """SELECT CASE
    WHEN has_sequence_privilege(name, 'UPDATE') AND has_sequence_privilege(name, 'SELECT')
    THEN (SELECT max(id) FROM peercore_scheduled) > coalesce(pg_sequence_last_value(name::regclass), 0) END
    FROM pg_get_serial_sequence('peercore_messages', 'id') name"""
_ADVANCE_SEQUENCE = """LOCK peercore_messages IN EXCLUSIVE MODE;
    SELECT setval(name, greatest(nextval(name), (SELECT max(id) FROM peercore_scheduled)))
    FROM pg_get_serial_sequence('peercore_messages', 'id') name"""


def statements(name: str) -> str:
    """Return the SQL that creates one of the two parts."""
    return resources.files(__package__).joinpath(f"{name}.sql").read_text(encoding="utf-8")


def may_use_table(read_only: bool) -> str:
    """Return a query that says whether this user may use `peercore_scheduled`. It has no row if there is no table."""
    rights = ["SELECT"] if read_only else ["SELECT", "INSERT", "UPDATE", "DELETE"]
    has_rights = " AND ".join(f"has_table_privilege(oid, '{right}')" for right in rights)
    return f"""SELECT {has_rights} FROM pg_class WHERE relname = 'peercore_scheduled'
        AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'peercore_queue'::regclass)"""


async def create(db: Session) -> None:
    """Create the parts that are missing, if this user may."""
    connection = db.connection
    state = await connection.fetchrow(_STATE)
    if not state["may_create"] or (state["has_table"] and state["has_function"]):
        return
    async with db.transaction():
        await connection.execute(f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock({CREATION_LOCK})")
        state = await connection.fetchrow(_STATE)
        await connection.execute(f"SET LOCAL search_path = {state['schema']}, pg_temp")  # the function keeps this path
        if not state["has_table"]:
            await _create_table(db)
        if not state["has_function"]:
            await connection.execute(statements("peercore_enqueue"))


async def _create_table(db: Session) -> None:
    connection = db.connection
    await connection.execute(statements("peercore_scheduled"))
    await copy_grants(connection, source="peercore_messages", target="peercore_scheduled")
    if publications := await connection.fetchval(_PUBLICATIONS):
        logger.warning(
            "%s: adding the table peercore_scheduled to a queue that is published in %s. Before you delay a message, "
            "create the table on each subscriber, make sure that it is published, and refresh the subscriptions.",
            db.url,
            publications,
        )


async def advance_sequence(db: Session) -> None:
    """Move the sequence of row ids past those of the scheduled messages. Logical replication copies no sequences."""
    if await db.connection.fetchval(_IS_SEQUENCE_BEHIND):
        async with db.transaction():
            await db.connection.execute(_ADVANCE_SEQUENCE)
