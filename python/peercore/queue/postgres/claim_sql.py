"""The SQL of a claim. `leases.claim` sends its statements one by one, and the function of `plain_claim` contains them.

A value is written as ``$name``. `Statement` turns that into a numbered parameter, and `FUNCTION` into the variable
``_name``. The function is a stored format: if a change here alters the body of a released one, give it a new name.

In the SQL, ``name`` is a recipient's id. A *suspect* is a message with an expired lease, which may have crashed its
worker. The checks are scalar subqueries, because the planner may answer an EXISTS by hashing a whole table.
"""

from __future__ import annotations

import textwrap
from collections.abc import Mapping
from string import Template
from typing import Any

from peercore.outbox.store import ALONE, SUSPECT
from peercore.queue.postgres.schema import AVAILABLE, DELIVERED, IN_DUE_INDEX, ORDER, STILL_PENDING
from peercore.queue.postponement import MAX_DELAY_S

FUNCTION_NAME = "peercore_claim_2"
MAX_LOOKED_AT = 1024  # the most recipients that one claim examines
CONTENDED_S = 0.05  # the delay before the next claim, if this one skipped a locked recipient or row
DISTANT_S = 2 * MAX_DELAY_S  # no backoff is that long
MANY_POSTPONED = 100  # so many are worth the index of `due_index`

_ARGUMENTS = {
    "at": "timestamptz",  # the time of the queue's `clock`, if it has one
    "ids": "text[]",  # the messages that a worker reports
    "owners": "jsonb",  # the owner of each one's lease, by id
    "queue": "integer",
    "with_expired": "boolean",
    "owner": "text",
    "lease_s": "float8",
    "in_order": "boolean",
    "names": "text[]",  # the recipients to claim for
    "after": "text",  # the recipient after which a scan begins
    "recipients": "bigint",  # this and the following are those of `ClaimRequest`
    "excluded": "text[]",
    "per_recipient": "bigint",
    "max_bytes": "bigint",
    "due_names": "text[]",  # the keys of `ClaimRequest.due_by`
    "due_by": "timestamptz[]",
    "resumed": "text[]",  # the recipients whose batch may follow their last one, as `positions` explains
    "last_ids": "bigint[]",  # for each, the row id of that one's last message
    "period_snapshot": "pg_snapshot",  # which transactions had ended when the period began
}
_TYPES = _ARGUMENTS | {
    "now": "timestamptz",
    "live_after": "timestamptz",  # a message that expires by this time is not sent
    "just_online": "text[]",  # the recipients whose backoff and offline status are ignored
    "by_due_time": "boolean",  # whether to choose the messages in the index of `due_index`
}


class Statement:
    """SQL with named values."""

    def __init__(self, sql: str) -> None:
        template = Template(sql)
        self._names = template.get_identifiers()
        parameters = {name: f"(${number}::{_TYPES[name]})" for number, name in enumerate(self._names, 1)}
        self._sql = template.substitute(parameters)

    async def fetch(self, connection: Any, values: Mapping[str, Any]) -> list[Any]:
        """Return the rows. `values` may have more than the statement needs."""
        found: list[Any] = await connection.fetch(self._sql, *[values[name] for name in self._names])
        return found


def _nested(sql: str, levels: int = 1) -> str:
    """Indent all lines but the first, so that the function's text stays readable."""
    return textwrap.indent(sql, "    " * levels).lstrip()


# -- reporting

# A join with the batch would let the planner scan the table. A JSON object gives each row its owner instead.
_IS_OWNED = f"""message_id = ANY($ids) AND (lease_owner = $owners ->> message_id
    OR lease_owner IN (($owners ->> message_id) || '{SUSPECT}', ($owners ->> message_id) || '{ALONE}'))"""
_COMPLETE = f"""UPDATE peercore_messages SET {DELIVERED},
    delivered_at = coalesce($at, statement_timestamp())
WHERE {_IS_OWNED}
RETURNING message_id"""
COMPLETE = Statement(_COMPLETE)
RELEASE = Statement(f"""UPDATE peercore_messages SET lease_owner = NULL, lease_until = NULL WHERE {_IS_OWNED}
RETURNING message_id, recipient_id""")

# -- getting past postponed messages

_IS_AVAILABLE = AVAILABLE.format("$live_after", "$now")
_IS_DUE = "(next_retry_at IS NULL OR next_retry_at <= $now)"
_DUE_BY = "least($now, $due_by[array_position($due_names, name)])"
_HAS_DUE_INDEX = """(SELECT indisvalid FROM pg_index
    WHERE indexrelid = to_regclass('peercore_due') AND indrelid = 'peercore_messages'::regclass) IS TRUE"""
_HAS_MANY_POSTPONED = f"""(SELECT true FROM peercore_messages WHERE status = 'pending' AND next_retry_at > $now
    ORDER BY next_retry_at OFFSET {MANY_POSTPONED - 1} LIMIT 1) IS TRUE"""
DUE_INDEX_STATE = Statement(f"""SELECT has_index, CASE WHEN NOT has_index THEN {_HAS_MANY_POSTPONED} END AS lacks_index
FROM (SELECT {_HAS_DUE_INDEX} OFFSET 0) found(has_index)""")


def _first_by_due_time(columns: str, limit: str, locking: str = "") -> str:
    """Return the query for the first due messages of a recipient, whose `columns` include `created_at` and `id`.

    Within a priority, the index has the messages by due time, so the postponed ones come last and are never reached.
    The query steps from one priority to the next. In each, it takes the oldest among the first messages that were never
    tried and the retries that have been due for longest.
    """
    of_recipient = f"FROM peercore_messages WHERE {IN_DUE_INDEX} AND recipient_id = name"
    first_entry = "ORDER BY priority, priority_tie, next_retry_at NULLS FIRST LIMIT 1"

    def first(condition: str) -> str:
        return f"""SELECT * FROM (
    SELECT {_nested(columns)}
    {of_recipient}
    AND priority = level AND priority_tie = tie
    AND next_retry_at {condition}
    AND {_IS_AVAILABLE}
    ORDER BY next_retry_at NULLS FIRST, created_at NULLS FIRST, id LIMIT {limit}
{locking}) kind"""

    return f"""WITH RECURSIVE levels(level, tie, first_due) AS (
    (SELECT priority, priority_tie, next_retry_at
        {of_recipient}
        {first_entry})
    UNION ALL
    SELECT following.* FROM levels, LATERAL (SELECT priority, priority_tie, next_retry_at
        {of_recipient}
        AND (priority, priority_tie) > (level, tie)
        {first_entry}) following)
SELECT oldest.* FROM levels, LATERAL (
    {_nested(first("IS NULL"))}
    UNION ALL {_nested(first(f"<= {_DUE_BY}"))}
    ORDER BY created_at NULLS FIRST, id LIMIT {limit}) oldest
WHERE first_due IS NULL OR first_due <= $now LIMIT {limit}"""


# -- choosing recipients

_IS_ONLINE = "(SELECT true FROM peercore_peers WHERE peer_id = name AND status = 'offline') IS NULL"
_IS_FREE = """(NOT $in_order OR (SELECT true FROM peercore_messages
    WHERE recipient_id = name AND lease_until > $now LIMIT 1) IS NULL)"""
_WAITING = f"""FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
AND {_IS_AVAILABLE}"""
# A row lock cannot keep a recipient to one worker: another could take a more urgent message that has just come.
# Claims without order only have to keep ordered ones away.
_TRY_LOCK = """CASE WHEN $in_order THEN pg_try_advisory_xact_lock($queue, hashtext(name))
    ELSE pg_try_advisory_xact_lock_shared($queue, hashtext(name)) END"""
# We wait for the lock of a recipient that has just come online, since no other worker would ignore its backoff.
LOCK_NAMED = Statement(f"""SELECT name, CASE WHEN name = ANY($just_online)
    THEN pg_advisory_xact_lock($queue, hashtext(name)) IS NOT NULL ELSE {_TRY_LOCK} END AS is_locked
FROM unnest($names) name ORDER BY name <> ALL($just_online), hashtext(name)""")
# Walks through the recipients until it has locked enough that have a due message. The step to the next recipient also
# finds its first message, which usually decides. `is_locked` is NULL if a recipient has nothing to claim, and false if
# another worker holds its lock.
_SCAN = f"""WITH RECURSIVE scan(recipient, looked_at, served, is_locked) AS (
    SELECT $after COLLATE "C", 0, 0, NULL::bool
    UNION ALL
    SELECT name, looked_at + 1, served + (got IS TRUE)::int, got
    FROM scan, LATERAL (
        SELECT recipient_id, {_IS_DUE},
            {_IS_AVAILABLE}
        FROM peercore_messages WHERE status = 'pending' AND recipient_id > recipient
        ORDER BY recipient_id, {ORDER} LIMIT 1
    ) head(name, is_due, is_available), LATERAL (SELECT CASE
        WHEN $in_order AND is_available AND NOT is_due OR name = ANY($excluded) THEN NULL
        WHEN {_IS_ONLINE}
            AND {_nested(_IS_FREE, 3)}
            AND (is_available AND is_due OR CASE WHEN $by_due_time THEN EXISTS (
                {_nested(_first_by_due_time("created_at, id", "1"), 4)}
            ) ELSE (SELECT {_IS_DUE}
                {_nested(_WAITING, 4)}
                AND ($in_order OR {_IS_DUE})
                ORDER BY {ORDER} LIMIT 1) END)
        THEN {_nested(_TRY_LOCK, 2)}
    END OFFSET 0) tried(got)
    WHERE looked_at < {MAX_LOOKED_AT} AND served < $recipients)"""
_SCAN_END = f"CASE WHEN max(served) >= $recipients OR max(looked_at) >= {MAX_LOOKED_AT} THEN max(recipient) END"
_LOCKED = "array_agg(recipient) FILTER (WHERE is_locked), bool_or(NOT is_locked)"
# The locked recipients or NULL, whether another worker has one, and the recipient after which the scan has to go on.
_SCAN_RESULT = f"{_SCAN}\nSELECT {_LOCKED},\n    {_SCAN_END}\nFROM scan"
SCAN = Statement(_SCAN_RESULT)

# -- choosing messages

_MAY_GO = f"{_IS_DUE} OR name = ANY($just_online)"
_IS_WANTED = f"""({_IS_ONLINE}
    OR name = ANY($just_online))
AND {_IS_FREE}"""


_CANDIDATE = f"""created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
    {_MAY_GO} AS may_go"""


def _first_in_order(locking: str = "", condition: str = "") -> str:
    """Return the query for the `_CANDIDATE` columns of a recipient's first messages."""
    return f"""SELECT {_CANDIDATE}
{_WAITING}{condition}
AND ($in_order OR next_retry_at IS NULL OR name = ANY($just_online)
    OR next_retry_at <= {_DUE_BY})
ORDER BY {ORDER} LIMIT $per_recipient{locking}"""


def _batch(first: str) -> str:
    """Return the query for the messages that a recipient gets, among those of the query `first`.

    It stops at a message that is not due, and after `$max_bytes` of payload. Finding a length does not read a payload.
    """
    return f"""SELECT * FROM (
    SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
        {_nested(first, 2)}
    ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
) summed WHERE bytes_before < $max_bytes AND all_may_go"""


def _at_head(item: str, locking: str = "", *, by_due_time: bool = False) -> str:
    """Return an array with an `item` for each message of the batch at a recipient's head."""
    first = _first_by_due_time(_CANDIDATE, "$per_recipient", locking) if by_due_time else _first_in_order(locking)
    return f"""ARRAY(SELECT {item} FROM (
    {_nested(_batch(first))}) batch)"""


# The oldest transaction that has ended since the period began, or a lower bound of it. `positions` explains its use.
_HORIZON = """coalesce((SELECT running FROM pg_snapshot_xip($period_snapshot) running
    WHERE pg_visible_in_snapshot(running, pg_current_snapshot()) ORDER BY running LIMIT 1
), pg_snapshot_xmax($period_snapshot))::xid"""


def _resumed_or_at_head(item: str, locking: str = "", *, by_due_time: bool = False) -> str:
    """Like `_at_head`, but for the batch behind the last one if `positions` allows that."""
    is_behind = "\nAND priority = last.priority AND priority_tie = '' AND (created_at, id) > (last.created_at, last.id)"
    return f"""coalesce((
    SELECT (SELECT CASE WHEN count(*) = $per_recipient AND min(age(writer)) > age({_nested(_HORIZON, 2)})
        THEN array_agg({item}) END FROM (
        {_nested(_batch(_first_in_order(locking, is_behind)), 2)}) batch)
    FROM peercore_messages last WHERE id = $last_ids[array_position($resumed, name)] AND priority_tie = ''
    AND (SELECT true FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
        AND priority < last.priority ORDER BY priority LIMIT 1) IS NULL
), {_at_head(item, locking, by_due_time=by_due_time)})"""


def _items(array: str) -> str:
    """Return a FROM clause with each `item` in each recipient's array, to be sorted by `place` and `rank`.

    Run it once the recipients are locked, so that it sees the leases of whoever had them before.
    """
    return f"""FROM unnest($names) WITH ORDINALITY wanted(name, place)
CROSS JOIN LATERAL (SELECT {_nested(array)}
    WHERE {_nested(_IS_WANTED)}) chosen(items)
CROSS JOIN unnest(items) WITH ORDINALITY each(item, rank)"""


def _locked_messages(columns: str, row_ids: str) -> str:
    """Like `_items`, with these columns of each message, which it locks.

    A row that another transaction is changing comes as NULLs: it is not waited for, and not overtaken either.
    """
    return f"""{_items(row_ids)}
LEFT JOIN LATERAL (
    SELECT {columns}, {_MAY_GO} AS may_go
    FROM peercore_messages WHERE id = item AND {STILL_PENDING}
    AND {_IS_AVAILABLE}
    FOR UPDATE SKIP LOCKED) locked ON true"""


def _first_messages(row_ids: str) -> Statement:
    return Statement(f"SELECT name, locked.* {_locked_messages('*', row_ids)} ORDER BY place, rank")


FIRST_MESSAGES = _first_messages(_at_head("id"))
FIRST_MESSAGES_BY_DUE_TIME = _first_messages(_at_head("id", by_due_time=True))


def _first_retry_after(time: str) -> str:
    # Not min(): if the statistics show no retries, its plan can read every pending row.
    return f"""SELECT next_retry_at FROM peercore_messages
    WHERE status = 'pending' AND next_retry_at > {time} ORDER BY next_retry_at LIMIT 1"""


_NEXT_RETRY = _first_retry_after("$now")
_DISTANT_RETRY = _first_retry_after(f"$now + interval '{DISTANT_S:g} s'")
NEXT_RETRY = Statement(_NEXT_RETRY)
DISTANT_RETRY = Statement(_DISTANT_RETRY)

# -- the function

_SKIP_LOCKED = " FOR UPDATE SKIP LOCKED"
_PLAIN_SPOT = "CASE WHEN lease_owner IS NULL THEN spot END"
_BODY = f"""
#variable_conflict use_column
DECLARE
    $now CONSTANT timestamptz := coalesce($at, clock_timestamp());
    $live_after CONSTANT timestamptz := CASE WHEN $with_expired THEN '-infinity' ELSE $now END;
    $just_online CONSTANT text[] := '{{}}';
    $by_due_time boolean := false;
    _first_scheduled timestamptz;
    _is_contended boolean;
    _spots tid[];
BEGIN
    server_time := clock_timestamp();
    IF $ids <> '{{}}' THEN
        WITH recorded AS (
            {_nested(_COMPLETE, 3)})
        SELECT CASE WHEN count(*) < cardinality($ids) THEN coalesce(array_agg(message_id), '{{}}') END
        FROM recorded INTO only_recorded;
        IF only_recorded IS NOT NULL THEN
            $resumed := '{{}}';
        END IF;
    END IF;

    SELECT (SELECT due_at FROM peercore_scheduled ORDER BY due_at LIMIT 1), (
        {_nested(_NEXT_RETRY, 2)})
    INTO _first_scheduled, next_due;
    is_plain := (_first_scheduled <= $now) IS NOT TRUE AND current_setting('transaction_read_only') = 'off';
    IF is_plain AND next_due IS NOT NULL AND $names = '{{}}' AND $after = '' THEN
        is_plain := ({_nested(_DISTANT_RETRY, 2)}) IS NULL;
    END IF;
    IF NOT is_plain THEN
        RETURN NEXT;
        RETURN;
    END IF;

    IF NOT $in_order AND (next_due IS NOT NULL OR $due_names <> '{{}}') THEN
        $by_due_time := {_nested(_HAS_DUE_INDEX, 2)};
        IF NOT $by_due_time THEN
            lacks_index := {_nested(_HAS_MANY_POSTPONED, 3)};
        END IF;
    END IF;

    IF $names <> '{{}}' THEN
        SELECT {_LOCKED} FROM (
            SELECT name, {_nested(_TRY_LOCK, 3)}
            FROM unnest($names) name) tried(recipient, is_locked)
        INTO $names, _is_contended;
    ELSE
        {_nested(_SCAN_RESULT, 2)} INTO $names, _is_contended, scan_end;
    END IF;
    next_due := least(next_due, _first_scheduled, CASE WHEN _is_contended THEN $now + interval '{CONTENDED_S} s' END);

    IF $names IS NOT NULL AND $period_snapshot IS NULL THEN
        snapshot := pg_current_snapshot();
    END IF;

    -- Each statement has a new snapshot, so these see the leases of whoever had the recipients before.
    IF $names IS NOT NULL AND $in_order THEN
        SELECT array_agg(ctid ORDER BY place, rank), bool_and(may_go IS TRUE AND lease_owner IS NULL) IS NOT FALSE
        {_nested(_locked_messages("ctid, lease_owner", _resumed_or_at_head("id")), 2)}
        INTO _spots, is_plain;
    ELSIF $names IS NOT NULL AND $by_due_time THEN
        SELECT array_agg(item ORDER BY place, rank), count(item) = count(*)
        {_nested(_items(_resumed_or_at_head(_PLAIN_SPOT, _SKIP_LOCKED, by_due_time=True)), 2)}
        INTO _spots, is_plain;
    ELSIF $names IS NOT NULL THEN
        SELECT array_agg(item ORDER BY place, rank), count(item) = count(*)
        {_nested(_items(_resumed_or_at_head(_PLAIN_SPOT, _SKIP_LOCKED)), 2)}
        INTO _spots, is_plain;
    END IF;

    RETURN NEXT;
    IF is_plain AND _spots IS NOT NULL THEN
        RETURN QUERY UPDATE peercore_messages
        SET lease_owner = $owner, lease_until = $now + make_interval(secs => $lease_s)
        FROM unnest(_spots) WITH ORDINALITY each(spot, rank) WHERE ctid = spot
        RETURNING message_id COLLATE "default", sender_id, recipient_id COLLATE "default", message_type, payload,
            priority, created_at, expires_at, retry_count, max_retries, next_retry_at, originals, id, rank,
            NULL::timestamptz, NULL::text[], NULL::boolean, NULL::timestamptz, NULL::text, NULL::pg_snapshot,
            NULL::boolean;
    END IF;
END
"""
BODY = Template(_BODY).substitute({name: f"_{name}" for name in _TYPES})
ARGUMENT_TYPES = list(_ARGUMENTS.values())
_SIGNATURE = ",\n".join(f"    _{name} {kind}" for name, kind in _ARGUMENTS.items())
FUNCTION = f"""CREATE OR REPLACE FUNCTION {FUNCTION_NAME}(
{_SIGNATURE}
) RETURNS TABLE (
    -- The rows after the first are the leased messages.
    message_id text, sender_id text, recipient_id text, message_type text, payload text, priority float8,
    created_at timestamptz, expires_at timestamptz, retry_count bigint, max_retries float8, next_retry_at timestamptz,
    originals text, id bigint, position_in_claim bigint,
    -- The first row has these. only_recorded is NULL if all were recorded, and snapshot is NULL if one was given.
    server_time timestamptz, only_recorded text[], is_plain boolean, next_due timestamptz, scan_end text,
    snapshot pg_snapshot, lacks_index boolean
) LANGUAGE plpgsql SECURITY INVOKER AS $function${BODY}$function$;
"""
CALL = Statement(f"SELECT * FROM {FUNCTION_NAME}({', '.join(f'${name}' for name in _ARGUMENTS)})")
