"""Records which job holds each key, with SQL that SQLite and PostgreSQL share.

Each unfinished job with a key has one row. At most one row of a key is not waiting, and its job is the *holder*. Every
write ends by granting a free key to the row with the lowest place. In PostgreSQL it begins by locking the key, so
that there is only one holder, and places are in commit order. ../keys.py decides when a holder lets go.

The table is created at first use. It does not change the store's version. Releases before 0.11.0 have ended or repeated
jobs without updating it, so a row can be left over or missing.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from peercore.mesh.tasks.store.schema import ADD_EXTRA, MAX_ROWS, Backend, Statement, batches, marks

_TABLE = "peercore_job_keys"
_CREATE = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (mesh text, key text, is_waiting bool, place float8, job text, "
    "PRIMARY KEY (key, mesh, is_waiting, place, job), UNIQUE (job, mesh))"
)
_LOCK_CLASS = int.from_bytes(b"pkey", "big")
_LOCKS = 64
"""Keys share this many advisory locks, which is what PostgreSQL reserves for a transaction by default."""
_STEP = 2**-10
"""How far a job moves behind another. New jobs have whole numbers as their places, and stay behind both."""
_RESTORED_LEAD = 2**40
"""How far ahead of its new number a job from the archive is placed, since it is older than the live jobs."""

# With `mesh = ?` and stale statistics, PostgreSQL would read a whole index.
_IN_MESH = "mesh || '' = ?"
_IS_UNFINISHED = "(status IN ('waiting', 'running') OR coalesce(request, '') = 'repeat')"
_ITS_JOB = f"SELECT 1 FROM peercore_jobs AS jobs WHERE id = job AND jobs.mesh = {_TABLE}.mesh"
_INSERT = f"""INSERT INTO {_TABLE} SELECT mesh, column2, true, number, id FROM (VALUES %s) AS keyed, peercore_jobs
    WHERE id = column1 AND {_IN_MESH}"""
# A row may be left over from an earlier job with the same id.
_INSERT_NEW = f"""{_INSERT} AND batch = ?
    ON CONFLICT (job, mesh) DO UPDATE SET key = excluded.key, is_waiting = true, place = excluded.place"""
_INSERT_MISSING = f"{_INSERT} AND {_IS_UNFINISHED} ON CONFLICT DO NOTHING"
_MOVE_AHEAD = f"UPDATE {_TABLE} SET place = place - {_RESTORED_LEAD} WHERE job = ? AND mesh = ? AND place > 0"
_DELETE = f"DELETE FROM {_TABLE} WHERE job IN (%s) AND {_IN_MESH} AND NOT EXISTS ({_ITS_JOB} AND {_IS_UNFINISHED})"
_YIELD = f"""UPDATE {_TABLE} SET is_waiting = true, place = coalesce((
        SELECT max(place) + {_STEP} FROM {_TABLE} AS inputs
        WHERE job IN (%s) AND inputs.mesh = {_TABLE}.mesh AND inputs.place >= {_TABLE}.place), place)
    WHERE job = ? AND mesh = ? AND EXISTS ({_ITS_JOB} AND owner = ?)"""
_FIRST_JOBS = f"""SELECT (SELECT job FROM {_TABLE} WHERE key = column1 AND mesh = ?
    ORDER BY is_waiting, place, job LIMIT 1) FROM (VALUES %s) AS wanted"""
_GRANT = f"UPDATE {_TABLE} SET is_waiting = false WHERE job IN ({_FIRST_JOBS}) AND {_IN_MESH} AND is_waiting"
_LINE = f"SELECT job FROM {_TABLE} WHERE key = ? AND mesh = ? ORDER BY is_waiting, place, job LIMIT {MAX_ROWS}"
_HOLDERS = f"""SELECT key, job,
        NOT EXISTS ({_ITS_JOB} AND {_IS_UNFINISHED}),
        EXISTS ({_ITS_JOB} AND status <> 'done' AND attempt > 0),
        EXISTS (SELECT 1 FROM {_TABLE} AS other WHERE other.key = {_TABLE}.key AND other.mesh = {_TABLE}.mesh
            AND other.is_waiting = true AND other.place < {_TABLE}.place)
    FROM {_TABLE} WHERE job IN ({_FIRST_JOBS}) AND {_IN_MESH} AND NOT is_waiting"""


class Holder(NamedTuple):
    """The job that holds a key."""

    job_id: str
    has_ended: bool  # or it no longer exists
    may_be_running: bool  # it has had an attempt, and is not done
    is_overtaken: bool  # an earlier job waits for the key, because it was repeated


@dataclass
class KeyChanges:
    """The writes of one transaction. Each is safe to repeat."""

    entering: dict[str, str] = field(default_factory=dict)  # the key of each job that may have no row, by job id
    leaving: list[str] = field(default_factory=list)  # jobs that have ended
    yielding: dict[str, list[str]] = field(default_factory=dict)  # holders, with the jobs that they must follow


class KeyTable:
    """The keys of one mesh, as the member `owner` sees them. Every call may raise OSError."""

    def __init__(self, backend: Backend, mesh: str, owner: str) -> None:
        self._backend = backend
        self._mesh = mesh
        self._owner = owner
        self._checked_connection: int | None = None  # a failover may lose the table
        self._creating = asyncio.Lock()
        self._failure: OSError | None = None  # the latest of `create`

    async def create(self) -> None:
        """Create the table if necessary, and check that it is accessible. Concurrent calls return in order.

        They also share a failure. During an outage, each would otherwise wait for the timeouts of all before it.
        """
        earlier_failure = self._failure
        async with self._creating:
            if self._checked_connection == self._backend.connections:
                return
            if self._failure and self._failure is not earlier_failure:
                raise self._failure
            try:
                await self._create()
            except OSError as error:
                self._failure = error
                raise
            self._checked_connection = self._backend.connections

    async def create_unless_published(self) -> None:
        """As `create`, but raise PermissionError instead of adding a table to a logical replication."""
        if self._checked_connection != self._backend.connections and not await self._backend.has_table(_TABLE):
            await self._backend.create_table(_TABLE, _CREATE, unless_published=True)
        await self.create()

    def check_again(self) -> None:
        """Make the next `create` check the table. Call this after a failure, since a privilege may be revoked."""
        self._checked_connection = None

    async def _create(self) -> None:
        # PostgreSQL requires the CREATE privilege even if IF NOT EXISTS would make the statement do nothing.
        if not await self._backend.has_table(_TABLE):
            await self._backend.create_table(_TABLE, _CREATE)
        # Without this check, a missing privilege would also fail the jobs that share a transaction with a key.
        await self._backend.run(
            (f"INSERT INTO {_TABLE} SELECT * FROM {_TABLE} WHERE false", ()),
            (f"UPDATE {_TABLE} SET place = 0 WHERE false", ()),
            (f"DELETE FROM {_TABLE} WHERE false", ()),
        )
        if not self._backend.has_extra:
            add_column = ADD_EXTRA.format(blob="bytea")
            raise PermissionError(f"a job cannot have a key until the table's owner has run `{add_column}`")

    def around_insert(self, inserts: list[Statement], keys: Mapping[str, str], batch: int) -> list[Statement]:
        """Extend the transaction that inserts a `batch` of jobs, so that the new ones get rows. `keys` is by job id."""
        distinct = sorted(set(keys.values()))
        rows = self._insert(_INSERT_NEW, list(keys.items()), batch)
        return [*self._lock(distinct), *inserts, rows, self._for_keys(_GRANT, distinct)]

    def around_repeat(self, request: Statement, job_id: str, key: str, is_restored: bool) -> list[Statement]:
        """Extend the transaction that asks for a job to be repeated, so that the job gets its row back."""
        writes = [request, self._insert(_INSERT_MISSING, [(job_id, key)])]
        if is_restored:
            writes.append((_MOVE_AHEAD, (job_id, self._mesh)))
        return [*self._lock([key]), *writes, self._for_keys(_GRANT, [key])]

    async def update(self, keys: Sequence[str], changes: KeyChanges) -> dict[str, Holder]:
        """Apply changes to at most `MAX_ROWS` keys, and return the holder of each key that has one."""
        await self.create()
        writes = [self._insert(_INSERT_MISSING, chunk) for chunk in batches(list(changes.entering.items()))]
        writes += [(_DELETE % marks(chunk), (*chunk, self._mesh)) for chunk in batches(changes.leaving)]
        for job_id, inputs in changes.yielding.items():
            writes.append((_YIELD % (marks(inputs) or "NULL"), (*inputs, job_id, self._mesh, self._owner)))
        select = self._for_keys(_HOLDERS, keys)
        if writes:
            rows = await self._backend.run(*self._lock(keys), *writes, self._for_keys(_GRANT, keys), select)
        else:
            rows = await self._backend.read(select)
        return {key: Holder(*holder) for key, *holder in rows}

    async def first_jobs(self, key: str) -> list[str]:
        """Return the ids of the first `MAX_ROWS` jobs that hold a key or wait for it."""
        return [job_id for (job_id,) in await self._backend.run((_LINE, (key, self._mesh)))]

    async def prune(self) -> None:
        """Delete the rows of pruned jobs. A crash can leave one behind, for a key that is never used again."""
        if await self._backend.has_table(_TABLE):
            with suppress(PermissionError):  # this role does not use keys
                await self._backend.run((f"DELETE FROM {_TABLE} WHERE NOT EXISTS ({_ITS_JOB})", ()))

    def _insert(self, sql: str, rows: Sequence[tuple[str, str]], *last: object) -> Statement:
        values = [value for row in rows for value in row]
        return sql % ", ".join(["(?, ?)"] * len(rows)), (*values, self._mesh, *last)

    def _for_keys(self, sql: str, keys: Sequence[str]) -> Statement:
        return sql % ", ".join(["(?)"] * len(keys)), (self._mesh, *keys, self._mesh)

    def _lock(self, keys: Sequence[str]) -> list[Statement]:
        """Return what locks the keys until the commit. SQLite has only one writer anyway."""
        if not self._backend.has_advisory_locks:
            return []
        numbers = sorted({zlib.crc32(key.encode()) % _LOCKS for key in keys})  # one order for all prevents deadlocks
        lock = f"SELECT pg_advisory_xact_lock({_LOCK_CLASS}, number) FROM unnest(CAST(? AS int[])) AS number"
        return [(lock, [numbers])]
