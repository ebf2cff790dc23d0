"""Keeps failed jobs for a month, so that an operator can still repeat them after a weekend.

A job's id becomes free a day after the job has ended, and programs rely on that. A failed job therefore cannot stay in
the table of jobs. Before that table is pruned, `Archive.update` copies the job and its inputs to a second table. To
repeat the job, the command line restores those rows, and leaves an ordinary "repeat" request.

The archive has one row for each id, so failed jobs share the copy of an input. A *live* row, which is one in the table
of jobs, hides the copy with its id. The two are the same job if their `submitted_at` is equal, and otherwise the id was
*reused*. A restored job keeps its copy, because other archived jobs may need its new result as their input.
That copy also shows that the job has been rerun, which its live row does not.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import chain
from typing import Any, NamedTuple

from peercore.base.atomic_file import DISK_FULL
from peercore.base.log_throttle import LogThrottle
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.store.schema import ARCHIVE, CREATE_ARCHIVE, Statement, batches, marks
from peercore.mesh.tasks.store.spec_files import IS_REFERENCE
from peercore.mesh.tasks.store.table import SUMMARY, JobTable, Record, class_name

KEEP_FAILED_S = 30 * 86400
MAX_JOBS = 10_000
MAX_BYTES = 256 * 2**20
_HEAD_START_S = 3600
"""How much later a role prunes if it may not archive, so that a member whose role may do so comes first."""
_MAX_COPIES = 32
_MAX_COPY_BYTES = 16 * 2**20

_VERBATIM = "kind, owner, batch, submitted_at, status, attempt, worker, progress, state, outcome"
"""The columns that are copied unchanged in both directions."""
_REPLACED = f"{_VERBATIM}, number, settled_at, extra, spec, size, is_restored, is_reused"
# In the order of the fields of `Record`.
_RECORD = """id, kind, spec, status, state, outcome, attempt, worker, progress, true,
    owner, NULL, submitted_at, batch < 0, extra"""

_SAME_ID = "live.id = kept.id AND live.mesh = kept.mesh"
_SAME_JOB = f"{_SAME_ID} AND live.submitted_at = kept.submitted_at"
_IS_HIDDEN = f"EXISTS (SELECT 1 FROM peercore_jobs AS live WHERE {_SAME_ID})"
_IS_LIVE = f"EXISTS (SELECT 1 FROM peercore_jobs AS live WHERE {_SAME_JOB})"
_IS_FAILURE = "status = 'failed' AND NOT is_restored"
_NEWEST_FAILURES = f"{_IS_FAILURE} AND NOT {_IS_HIDDEN} ORDER BY submitted_at DESC, number DESC LIMIT ?"
_ANY_FAILURE = "SELECT 1 FROM peercore_jobs WHERE status = 'failed' LIMIT 1"
_MARK_REUSED = f"UPDATE {ARCHIVE} AS kept SET is_reused = true WHERE NOT is_reused AND {_IS_HIDDEN} AND NOT {_IS_LIVE}"
_MARK_RESTORED = f"UPDATE {ARCHIVE} SET is_restored = true WHERE id = ? AND mesh = ?"
# The expired jobs that have failed or have a copy, unless that copy is complete and up to date.
_TO_COPY = f"""SELECT live.settled_at, live.number FROM peercore_jobs AS live LEFT JOIN {ARCHIVE} AS kept ON {_SAME_JOB}
    WHERE live.settled_at < ? AND (live.status = 'failed' OR kept.id IS NOT NULL)
    AND (kept.settled_at = live.settled_at AND kept.inputs IS NOT NULL AND NOT kept.is_restored) IS NOT TRUE"""
# No index leads from a job to its inputs. Unlike a join, the subquery makes both planners scan that table only once.
_INPUTS = """SELECT failed, number, id, submitted_at FROM (
        SELECT mesh, input, (SELECT number FROM peercore_jobs
            WHERE id = job AND mesh = edges.mesh AND status = 'failed' AND settled_at < ?) AS failed
        FROM peercore_job_inputs AS edges
    ) AS needed JOIN peercore_jobs AS live ON id = input AND live.mesh = needed.mesh WHERE failed IS NOT NULL"""
# column1 to column3 are the fields of `_Copy`, and column4 is the content of a spec file. A job's first list of inputs
# stays, since pruning deletes the rows from which it was made. Without a WHERE, SQLite would misread the ON.
_COPY = f"""INSERT INTO {ARCHIVE} AS kept (mesh, id, kept_from, inputs, {_REPLACED})
    SELECT mesh, id, column2, column3, {_VERBATIM}, number, settled_at, {{extra}}, coalesce(column4, spec),
        length(coalesce(column4, spec)) + length(state) + coalesce(length(outcome), 0), false, false
    FROM (VALUES %s) AS copies, peercore_jobs WHERE number = column1
    ON CONFLICT (id, mesh) DO UPDATE SET {", ".join(f"{each} = excluded.{each}" for each in _REPLACED.split(", "))},
        kept_from = CASE WHEN kept.kept_from > excluded.kept_from THEN kept.kept_from ELSE excluded.kept_from END,
        inputs = coalesce(CASE WHEN kept.submitted_at = excluded.submitted_at THEN kept.inputs END, excluded.inputs)"""
_COPY_ROW = "(CAST(? AS bigint), CAST(? AS float8), CAST(? AS text), CAST(? AS {blob}))"
_TOTAL_SIZE = "SELECT coalesce(sum(length(spec) + length(outcome)), 0) FROM peercore_jobs WHERE number IN (%s)"
# An input sorts before the jobs that need it, so it is never deleted before them.
_OVER_LIMIT = f"""SELECT id, mesh, is_failure FROM (
        SELECT id, mesh, {_IS_FAILURE} AS is_failure, sum(size) OVER newer AS bytes,
            count(*) FILTER (WHERE {_IS_FAILURE}) OVER newer AS failures
        FROM {ARCHIVE} WINDOW newer AS (PARTITION BY mesh ORDER BY kept_from DESC, submitted_at, number)
    ) AS totals WHERE failures > ? OR bytes > ?"""
_ADD_INPUTS = f"""INSERT INTO peercore_job_inputs SELECT mesh, id, CAST(? AS text) FROM {ARCHIVE}
    WHERE mesh = ? AND id IN (%s) ON CONFLICT DO NOTHING"""


class Failure(NamedTuple):
    """A failed job, either live or archived. `settled_at` is None until its hook has run."""

    submitted_at: float
    number: int
    id: str
    kind: str
    settled_at: float | None
    is_reused: bool


class FailureSummary(NamedTuple):
    """The columns of a failed job that the dashboard needs."""

    id: str
    kind: str
    owner: str
    worker: str | None
    progress: float | None
    submitted_at: float
    settled_at: float | None
    outcome: bytes | None


class _Input(NamedTuple):
    """A live job whose result a failed job needs."""

    number: int
    id: str
    submitted_at: float


class _Copy(NamedTuple):
    """A live job to copy. `inputs` is None if it is copied only as another job's input."""

    number: int
    kept_from: float
    inputs: str | None


class Archive:
    """The archive that belongs to a table of jobs. Every call may raise OSError."""

    def __init__(self, jobs: JobTable) -> None:
        self._jobs = jobs
        self._backend = jobs.backend
        self._mesh = jobs.mesh
        self._log_throttle = LogThrottle(1, 86400)

    # -- archiving

    async def update(self, cutoff: float) -> float:
        """Copy the failed jobs that were settled before `cutoff`, and delete old copies. Return the cutoff for pruning.

        Like pruning, it covers every mesh in the database.
        """
        try:
            # PostgreSQL requires the CREATE privilege even if IF NOT EXISTS would make the statement do nothing.
            if not await self._backend.has_table(ARCHIVE):
                # Any failure counts, so that a missing privilege is logged a day before it causes a loss.
                if not await self._backend.run((_ANY_FAILURE, ())):
                    return cutoff
                await self._create()
            expire = f"DELETE FROM {ARCHIVE} WHERE kept_from < {{cutoff}}", [KEEP_FAILED_S]
            if expired := await self._backend.run(expire, (_MARK_REUSED, ()), (_TO_COPY, [cutoff])):
                await self._add(sorted(expired), await self._read_inputs(cutoff))
        except OSError as error:
            # An outage postpones pruning. These two errors last, and without pruning the store would stay full or grow.
            if not isinstance(error, PermissionError) and error.errno not in DISK_FULL:
                raise
            self._warn("Failed jobs are deleted after about a day, because they cannot be archived: %s", error)
            if isinstance(error, PermissionError):
                return cutoff - _HEAD_START_S
        return cutoff

    async def note_rerun(self, job_id: str) -> None:
        """Copy a live job that has no inputs before it expires, so that `rerun_ids` finds it."""
        if not await self._backend.has_table(ARCHIVE):
            await self._create()
        query = "SELECT number, {age} FROM peercore_jobs WHERE id = ? AND mesh = ?"
        for number, now in await self._backend.run((query, (job_id, self._mesh))):
            await self._copy([_Copy(number, now, "{}")])
            await self._backend.run((_MARK_RESTORED, (job_id, self._mesh)))

    async def _create(self) -> None:
        await self._backend.create_table(ARCHIVE, CREATE_ARCHIVE, unless_published=True)

    async def _read_inputs(self, cutoff: float) -> dict[int, list[_Input]]:
        """Return the inputs of the expired failed jobs, by the numbers of those jobs."""
        inputs: dict[int, list[_Input]] = {}
        for number, *source in await self._backend.run((_INPUTS, [cutoff])):
            inputs.setdefault(number, []).append(_Input(*source))
        return inputs

    async def _add(self, expired: list[tuple[float, int]], inputs: dict[int, list[_Input]]) -> None:
        """Archive jobs with their inputs. `expired` has each job's `settled_at` and number, oldest first."""
        dropped = 0
        for chunk in batches(expired):
            jobs = []
            sources: dict[int, _Copy] = {}
            for settled_at, number in chunk:
                needed = inputs.get(number, [])
                jobs.append(_Copy(number, settled_at, json.dumps({each.id: each.submitted_at for each in needed})))
                sources |= {each.number: _Copy(each.number, settled_at, None) for each in needed}
            # Inputs go first, so that an interruption leaves no copy of a job without them.
            await self._copy(list(sources.values()))
            await self._copy(jobs)
            dropped += await self._trim()
        if dropped:
            logger.warning("The archive of failed jobs is full, so its %d oldest jobs were deleted", dropped)

    async def _copy(self, copies: list[_Copy]) -> None:
        """Copy jobs in short transactions, because other writes and the heartbeat wait meanwhile."""
        for chunk in batches(copies, _MAX_COPIES):
            numbers = [each.number for each in chunk]
            specs = await self._read_spec_files(numbers)
            [(size,)] = await self._backend.run((_TOTAL_SIZE % marks(numbers), numbers))
            for part in batches(chunk, 1 if size > _MAX_COPY_BYTES else _MAX_COPIES):
                values = chain.from_iterable((*each, specs.get(each.number)) for each in part)
                await self._backend.run((_COPY % ", ".join([_COPY_ROW] * len(part)), list(values)))

    async def _read_spec_files(self, numbers: list[int]) -> dict[int, bytes]:
        """Return the specs that are in files. A copy cannot refer to one, since it is deleted with the live row."""
        if (files := self._jobs.files) is None:
            return {}
        query = f"SELECT number, spec FROM peercore_jobs WHERE number IN ({marks(numbers)}) AND {IS_REFERENCE}"
        return {number: await files.get(reference) for number, reference in await self._backend.run((query, numbers))}

    async def _trim(self) -> int:
        """Delete the oldest rows beyond the limits, and return the number of failed jobs among them."""
        rows = await self._backend.run((_OVER_LIMIT, (MAX_JOBS, MAX_BYTES)))
        for chunk in batches(rows):
            delete = f"DELETE FROM {ARCHIVE} WHERE (id, mesh) IN (VALUES {', '.join(['(?, ?)'] * len(chunk))})"
            await self._backend.run((delete, [key for job_id, mesh, _ in chunk for key in (job_id, mesh)]))
        return sum(is_failure for _, _, is_failure in rows)

    # -- reading

    async def get(self, ids: Sequence[str]) -> dict[str, Record]:
        """Return those of the jobs that have ended and have a copy."""
        rows = await self._select_ids(_RECORD, "settled_at IS NOT NULL", ids)
        return {row[0]: Record(*row) for row in rows}

    async def status_of(self, job_id: str) -> str | None:
        """Return the status of a live job, or "failed" for an archived failure, or else None."""
        if status := await self._jobs.status_of(job_id):
            return status
        return "failed" if await self._select_ids("id", _IS_FAILURE, [job_id]) else None

    async def summaries(self, limit: int) -> list[dict[str, Any]]:
        """Return the failed jobs that no live row hides, as `JobTable.summaries` does."""
        columns = ", ".join("NULL" if each == "request" else each for each in SUMMARY)
        rows = await self._select(columns, _NEWEST_FAILURES, limit)
        return [dict(zip(SUMMARY, row, strict=True), kind=class_name(row[1])) for row in rows]

    async def count(self) -> int:
        """Return the number of failed jobs that no live row hides."""
        rows = await self._select("count(*)", f"{_IS_FAILURE} AND NOT {_IS_HIDDEN}")
        return int(rows[0][0]) if rows else 0

    async def has_any_job(self) -> bool:
        """Return whether there is a live job or an archived failure."""
        return await self._jobs.has_any() or bool(await self._select("1", f"{_IS_FAILURE} LIMIT 1"))

    async def totals(self) -> tuple[int, int]:
        """Return the number of all jobs and of the failed ones, both live and archived."""
        live = await self._jobs.counts()
        archived = await self.count()
        return sum(live.values()) + archived, live.get("failed", 0) + archived

    async def latest_failures(self, limit: int) -> list[FailureSummary]:
        """Return failed jobs, the live ones before the archived ones, and the newest first within each."""
        columns = ", ".join(FailureSummary._fields)
        live = f"SELECT {columns} FROM peercore_jobs WHERE mesh = ? AND status = 'failed' ORDER BY number DESC LIMIT ?"
        rows = await self._backend.read((live, (self._mesh, limit)))
        if len(rows) < limit:
            rows += await self._select(columns, _NEWEST_FAILURES, limit - len(rows))
        return [FailureSummary(*row) for row in rows]

    async def failures_within(self, seconds: float) -> list[Failure]:
        """Return the live and the archived jobs that have failed in the last `seconds`, in order of submission."""
        if not self._backend.exists:
            return []
        live = """SELECT submitted_at, number, id, kind, settled_at, false FROM peercore_jobs
            WHERE mesh = ? AND status = 'failed' AND (settled_at IS NULL OR settled_at >= {cutoff})"""
        rows = await self._backend.run((live, (self._mesh, seconds)))
        columns = f"submitted_at, number, id, kind, settled_at, is_reused OR {_IS_HIDDEN}"
        rows += await self._select(columns, f"{_IS_FAILURE} AND settled_at >= {{cutoff}} AND NOT {_IS_LIVE}", seconds)
        # A job that is archived between the two reads is in both.
        failures = {(job.submitted_at, job.number, job.id): job for job in map(Failure._make, rows)}
        return [failures[key] for key in sorted(failures)]

    async def rerun_ids(self) -> list[str]:
        """Return the ids of the failed jobs that have been restored, whatever has become of them since."""
        # Once such a job expires again, its copy has the new outcome. Only a job that has failed has a list of inputs.
        return [job_id for (job_id,) in await self._select("id", f"inputs IS NOT NULL AND NOT ({_IS_FAILURE})")]

    # -- restoring

    async def inputs_to_restore(self, job_id: str, submitted_at: float) -> list[str] | None:
        """Return the ids of an archived job's inputs, or None if the job has no copy.

        Raises LookupError if the id of the job or of an input now belongs to another job.
        """
        rows = await self._select("inputs", "id = ? AND submitted_at = ?", job_id, submitted_at)
        if not rows:
            return None
        inputs: dict[str, float] = json.loads(rows[0][0] or "{}")
        needed = {job_id: submitted_at} | inputs
        found = dict(await self._select_ids("id, submitted_at", f"({_IS_LIVE} OR NOT {_IS_HIDDEN})", list(needed)))
        if reused := [each for each in needed if found.get(each) != needed[each]]:
            raise LookupError(f"the id {reused[0]!r} was reused")
        return list(inputs)

    async def restore(self, job_id: str, submitted_at: float) -> bool:
        """Make a job and its inputs live again, so that the job can take a request. Return whether it has a copy.

        Raises LookupError as `inputs_to_restore` does.
        """
        inputs = await self.inputs_to_restore(job_id, submitted_at)
        if inputs is None:
            return False

        statements = []
        for chunk in batches(inputs):
            statements.append(self._insert_live(chunk, settled_at="settled_at"))
            statements.append((_ADD_INPUTS % marks(chunk), (job_id, self._mesh, *chunk)))
        # With its old time, the job could be pruned again before it gets its request.
        statements.append(self._insert_live([job_id], settled_at="{age}"))
        statements.append((_MARK_RESTORED, (job_id, self._mesh)))
        await self._backend.run(*statements)
        return True

    def _insert_live(self, ids: Sequence[str], settled_at: str) -> Statement:
        """Return the statement that restores rows unless they are live. `settled_at` is an SQL expression."""
        columns = f"mesh, id, {_VERBATIM}, spec" + (", extra" if self._backend.has_extra else "")
        insert = f"""INSERT INTO peercore_jobs ({columns}, settled_at) SELECT {columns}, {settled_at} FROM {ARCHIVE}
            WHERE mesh = ? AND id IN ({marks(ids)}) AND settled_at IS NOT NULL ON CONFLICT (id, mesh) DO NOTHING"""
        return insert, (self._mesh, *ids)

    async def _select_ids(self, columns: str, condition: str, ids: Sequence[str]) -> list[Any]:
        rows = []
        for chunk in batches(ids):
            rows += await self._select(columns, f"id IN ({marks(chunk)}) AND {condition}", *chunk)
        return rows

    async def _select(self, columns: str, condition: str, *values: object) -> list[Any]:
        """Return rows of this mesh. A table that is missing, or that this role may not read, has none."""
        if not self._backend.exists or not await self._backend.has_table(ARCHIVE):
            return []
        query = f"SELECT {columns} FROM {ARCHIVE} AS kept WHERE mesh = ? AND {condition}"
        try:
            return await self._backend.run((query, (self._mesh, *values)))
        except PermissionError as error:
            self._warn("Jobs that failed over a day ago cannot be read: %s", error)
            return []

    def _warn(self, message: str, error: OSError) -> None:
        if self._log_throttle.admit() is not None:
            logger.warning(message, error)
