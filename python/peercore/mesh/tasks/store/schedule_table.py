"""Reads and writes the schedules of one mesh, with SQL that SQLite and PostgreSQL share.

Members race to update a schedule's row, so each write is a compare-and-swap on the row's random `revision`. The table
is created at first use. Releases without schedules ignore it, so it does not change the store's version.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from peercore.base import randomness
from peercore.mesh.tasks.store.schema import Statement, marks
from peercore.mesh.tasks.store.table import JobTable, Record

_TABLE = "peercore_schedules"
_CREATE = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (mesh text, id text, kind text NOT NULL, timing text NOT NULL, "
    "due_ms bigint NOT NULL, next_ms bigint NOT NULL, job text, job_ms bigint, job_digest text, "
    "revision bigint NOT NULL, PRIMARY KEY (mesh, id))"
)
_COLUMNS = "id, kind, timing, due_ms, next_ms, job, job_ms, job_digest, revision"
_SWAP = f"""INSERT INTO {_TABLE} (mesh, {_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
    ON CONFLICT (mesh, id) DO UPDATE SET kind = excluded.kind, timing = excluded.timing, due_ms = excluded.due_ms,
        next_ms = excluded.next_ms, job = excluded.job, job_ms = excluded.job_ms, job_digest = excluded.job_digest,
        revision = excluded.revision
    WHERE {_TABLE}.revision = ?"""
_AT_REVISION = f"FROM {_TABLE} WHERE mesh = ? AND id = ? AND revision = ?"
_IS_INSERTED = "SELECT 1 FROM peercore_jobs WHERE id = ? AND mesh = ? AND batch = ?"


class ScheduleRow(NamedTuple):
    """A schedule as it is stored. Times are Unix time in milliseconds.

    Attributes
    ----------
    kind, timing, next_ms
        The task's class name, the timing's description and the next due time, according to the last writer.
    due_ms
        The last due time that was run or skipped. For a new or changed timing, it is the time of the declaration.
    job, job_ms, job_digest
        The last job's id, its due time, and the hash of its task and options.
    revision
        The revision that the row had when it was read. A write fails if the row has changed since.
    """

    id: str
    kind: str
    timing: str
    due_ms: int
    next_ms: int
    job: str | None = None
    job_ms: int | None = None
    job_digest: str | None = None
    revision: int | None = None


class ScheduleTable:
    """The schedules that belong to a table of jobs. Every call may raise OSError."""

    def __init__(self, jobs: JobTable) -> None:
        self._backend = jobs.backend
        self._mesh = jobs.mesh
        self._owner = jobs.owner
        self._keys = jobs.keys
        self._is_created = False

    async def get(self, schedule_id: str) -> ScheduleRow | None:
        """Return a schedule's row, if it has one. Create the table if necessary."""
        if not self._is_created:
            await self._create()
        try:
            rows = await self._select("id = ?", schedule_id)
        except OSError:
            self._is_created = False  # a failover or a restored backup may have lost the table
            raise
        return rows[0] if rows else None

    async def all(self) -> list[ScheduleRow]:
        """Return all rows, sorted by id."""
        return sorted(await self._select("true")) if await self._exists() else []

    async def overdue(self, seconds: float) -> list[ScheduleRow]:
        """Return the rows whose next due time passed more than `seconds` ago, by the store's clock."""
        return await self._select("next_ms / 1000 < {cutoff}", seconds) if await self._exists() else []

    async def write(self, row: ScheduleRow) -> bool:
        """Store a row. Return False if another member has written it since it was read."""
        revision = randomness.source.getrandbits(62)
        is_written = (f"SELECT 1 {_AT_REVISION}", (self._mesh, row.id, revision))
        return bool(await self._backend.run(self._swap(row, revision), is_written))

    async def write_with_job(self, row: ScheduleRow, job: Record) -> bool:
        """Store a row and a waiting job in one transaction. Return whether the job was inserted.

        If another member has written the row since it was read, nothing is stored. If the job's id exists already,
        only the row is. If the job has a key, the table of keys must exist.
        """
        revision = randomness.source.getrandbits(62)
        values: dict[str, Any] = {
            "owner": self._owner,
            "id": job.id,
            "kind": job.kind,
            "spec": job.spec,
            "state": job.state,
        }
        if self._backend.has_extra:
            values["extra"] = job.extra
        # The SELECT finds the new revision only if the swap has succeeded.
        insert = f"""INSERT INTO peercore_jobs (mesh, batch, status, attempt, submitted_at, {", ".join(values)})
            SELECT mesh, revision, 'waiting', 0, {{now}}, {marks(list(values))} {_AT_REVISION}
            ON CONFLICT (id, mesh) DO NOTHING"""
        writes = [self._swap(row, revision), (insert, (*values.values(), self._mesh, row.id, revision))]
        if job.key:
            writes = self._keys.around_insert(writes, {job.id: job.key}, revision)
        return bool(await self._backend.run(*writes, (_IS_INSERTED, (job.id, self._mesh, revision))))

    async def delete(self, row: ScheduleRow) -> None:
        """Delete a row, unless it has changed since it was read."""
        await self._backend.run((f"DELETE {_AT_REVISION}", (self._mesh, row.id, row.revision)))

    def _swap(self, row: ScheduleRow, new_revision: int) -> Statement:
        return _SWAP, (self._mesh, *row._replace(revision=new_revision), row.revision)

    async def _select(self, condition: str, *values: object) -> list[ScheduleRow]:
        query = f"SELECT {_COLUMNS} FROM {_TABLE} WHERE mesh = ? AND {condition}"
        return [ScheduleRow(*row) for row in await self._backend.run((query, (self._mesh, *values)))]

    async def _exists(self) -> bool:
        return self._backend.exists and await self._backend.has_table(_TABLE)

    async def _create(self) -> None:
        # PostgreSQL requires the CREATE privilege even if IF NOT EXISTS would make the statement do nothing.
        if not await self._exists():
            await self._backend.create_table(_TABLE, _CREATE)
        self._is_created = True
