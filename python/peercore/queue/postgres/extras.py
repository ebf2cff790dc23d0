"""Creates the parts of the schema that a queue can do without.

A queue that an older release created lacks them, and its users may have no right to add them, or to use the table.
Everything but the features of `peercore_scheduled` and `peercore_enqueue` must then keep working. Their statements are
in the SQL files of the same names. The function of `claim_sql` only saves time, and is never replaced.

The `peercore_enqueue` of an earlier release is replaced, unless another user owns it or somebody has modified it. The
last release may share the queue. It overwrites a function without its search path, and adds an overload to one with
another signature, so both must stay.
"""

from __future__ import annotations

from importlib import resources
from typing import Any

from peercore.postgres.grants import copy_grants
from peercore.postgres.session import Session, logger
from peercore.queue.postgres import claim_sql
from peercore.queue.postgres.schema import CREATION_LOCK

REMEDY = (
    "open the queue once as a user who may create tables in its schema, and grant this user the same rights on "
    "peercore_scheduled as on peercore_messages"
)

# The SHA-256 of each released body of the function, except the current one.
_EARLIER_BODIES = [
    "bc381d30b93f03ba9889425f608290bff028bf05dac1481db29f33d6a1986b49",  # 0.11.0
    "48b27353b872120ff6d956715680fbe4eccd6cb99642724914f6f1d5a9dfeaf4",  # 0.12.0 to 0.14.0
]
_ARGUMENTS = (
    "sender_id text, recipient_id text, message_type text, payload json, priority double precision DEFAULT 5, "
    "ttl_hours double precision DEFAULT 72, max_retries double precision DEFAULT 5, "
    "message_id text DEFAULT NULL::text, delay double precision DEFAULT NULL::double precision"
)
# A function with another search path counts as missing, because its schema has been renamed.
_STATE = """SELECT quote_ident(nspname) AS schema, has_schema_privilege(n.oid, 'CREATE') AS may_create,
        EXISTS (SELECT FROM pg_class WHERE relname = 'peercore_scheduled' AND relnamespace = n.oid) AS has_table,
        EXISTS (SELECT FROM pg_proc WHERE proname = 'peercore_enqueue' AND pronamespace = n.oid
            AND format('search_path=%I, pg_temp', nspname) = ANY(proconfig)) AS has_function,
        EXISTS (SELECT FROM pg_proc WHERE proname = 'peercore_enqueue' AND pronamespace = n.oid
            AND encode(sha256(convert_to(prosrc, getdatabaseencoding())), 'hex') = ANY($1)
            AND pg_get_function_arguments(oid) = $2 AND pg_get_userbyid(proowner) = current_user
            AND cardinality(proconfig) = 2 AND 'enable_seqscan=off' = ANY(proconfig)
            AND NOT (prosecdef OR proisstrict) AND provolatile = 'v' AND proparallel = 'u') AS is_outdated
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = 'peercore_queue'::regclass"""
# Whoever owns a function can replace it, and so run code as its callers. The tables' owner can do that with a trigger
# anyway, so the function must belong to a user with that owner's rights.
_CLAIM_STATE = """SELECT quote_ident(nspname) AS schema,
        p.oid IS NULL AND has_schema_privilege(n.oid, 'CREATE') AND pg_has_role(relowner, 'USAGE') AS is_to_create,
        prosrc = $2 AND pg_has_role(proowner, relowner, 'USAGE') AND has_function_privilege(p.oid, 'EXECUTE')
            AND oidvectortypes(proargtypes) = array_to_string($3::text[]::regtype[], ', ')
            AND NOT (prosecdef OR proisstrict) AND provolatile = 'v' AND proconfig IS NULL AS is_usable
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    LEFT JOIN pg_proc p ON proname = $1 AND pronamespace = n.oid WHERE c.oid = 'peercore_queue'::regclass"""
_TAKE_CREATION_LOCK = f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock({CREATION_LOCK})"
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
    """Create the parts that are missing and update the function, if this user may."""
    connection = db.connection
    state = await connection.fetchrow(_STATE, _EARLIER_BODIES, _ARGUMENTS)
    if not state["may_create"] or (state["has_table"] and state["has_function"] and not state["is_outdated"]):
        return
    async with db.transaction():
        await connection.execute(_TAKE_CREATION_LOCK)
        state = await connection.fetchrow(_STATE, _EARLIER_BODIES, _ARGUMENTS)
        await connection.execute(f"SET LOCAL search_path = {state['schema']}, pg_temp")  # the function keeps this path
        if not state["has_table"]:
            await _create_table(db)
        if not state["has_function"] or state["is_outdated"]:
            await connection.execute(statements("peercore_enqueue"))


async def _claim_state(db: Session) -> Any:
    function = (claim_sql.FUNCTION_NAME, claim_sql.BODY, claim_sql.ARGUMENT_TYPES)
    return await db.connection.fetchrow(_CLAIM_STATE, *function)


async def has_claim_function(db: Session) -> bool:
    """Return whether the queue's schema has the function of `claim_sql` unmodified, and this user may call it."""
    return bool((await _claim_state(db))["is_usable"])


async def create_claim_function(db: Session) -> None:
    """Create the function of `claim_sql`, if it is missing and this user may."""
    if not (await _claim_state(db))["is_to_create"]:
        return
    async with db.transaction():
        await db.connection.execute(_TAKE_CREATION_LOCK)
        if (state := await _claim_state(db))["is_to_create"]:
            await db.connection.execute(f"SET LOCAL search_path = {state['schema']}, pg_temp; {claim_sql.FUNCTION}")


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
