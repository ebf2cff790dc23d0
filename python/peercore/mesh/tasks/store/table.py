"""Reads and writes the jobs of one mesh, with SQL that SQLite and PostgreSQL share.

`JobStore` and the command line both use `JobTable`, which caches nothing. Two rules make concurrent members safe. An
insert never overwrites a job with the same id, but returns it. An update applies only to rows that this member still
owns, and reports the others. `Backend` explains the names in braces, and ``%s`` is filled in here.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from peercore.base import randomness
from peercore.mesh.tasks.store.key_table import KeyTable
from peercore.mesh.tasks.store.schema import MAX_ROWS, Backend, Statement, batches, marks
from peercore.mesh.tasks.store.spec_files import SpecFiles
from peercore.mesh.tasks.store.sqlite import Sqlite

KEEP_S = 86400
"""How long a settled job is kept."""
SUMMARY = ("id", "kind", "status", "attempt", "worker", "progress", "request", "submitted_at")
REQUESTS = {"cancel": ("waiting", "running"), "repeat": ("done", "failed", "cancelled")}
"""What an owner can be asked to do, and to jobs of which status."""
TYPED = "+typed"
"""Ends the `kind` of a job with typed values."""
KEYED = "+keyed"
"""Follows the class name of a job with a key."""

# In the order of the fields of `Record`. A takeover makes `batch` negative (see takeover.py).
_COLUMNS = """id, kind, spec, status, state, outcome, attempt, worker, progress, settled_at IS NOT NULL,
    owner, request, submitted_at, batch < 0, {extra}"""
# The same without what never changes, for polls. An outcome that is about to be replaced is of no use to them either.
_CHANGING_COLUMNS = """id, kind, CAST('' AS {blob}), status, state,
    CASE WHEN request = 'repeat' THEN NULL ELSE outcome END, attempt, worker, progress, settled_at IS NOT NULL,
    owner, request, submitted_at, batch < 0, NULL"""
_INSERT = """INSERT INTO peercore_jobs (mesh, owner, batch, id, kind, spec, status, state, attempt, submitted_at
    %s) VALUES %%s ON CONFLICT (id, mesh) DO NOTHING"""
_INSERT_ROW = "(?, ?, ?, ?, ?, ?, 'waiting', ?, 0, {now}%s)"
_INSERT_INPUTS = "INSERT INTO peercore_job_inputs VALUES %s ON CONFLICT DO NOTHING"
# Both databases name the columns of VALUES column1, column2 and so on. `JobTable.update` sets their order.
# With `mesh = ?` and stale statistics, PostgreSQL would read the whole index for each batch.
_UPDATE = """UPDATE peercore_jobs SET status = column2, state = column3, outcome = column4, attempt = column5,
    worker = column6, progress = column7, settled_at = CASE WHEN column8 THEN {age} END
    FROM (VALUES %s) AS changes WHERE id = column1 AND mesh || owner = ?"""
_UPDATE_ROW = "(?, ?, CAST(? AS {blob}), CAST(? AS {blob}), CAST(? AS bigint), ?, CAST(? AS float8), CAST(? AS bool))"
_EXPIRED = "settled_at < ? AND request IS NULL"
_PRUNE_INPUTS = f"""DELETE FROM peercore_job_inputs AS inputs WHERE NOT EXISTS (
    SELECT 1 FROM peercore_jobs WHERE id = job AND mesh = inputs.mesh AND ({_EXPIRED}) IS NOT TRUE)"""
_PRUNABLE = f"""SELECT number FROM peercore_jobs AS jobs WHERE {_EXPIRED} AND NOT EXISTS (
    SELECT 1 FROM peercore_job_inputs WHERE input = id AND mesh = jobs.mesh) LIMIT {MAX_ROWS}"""


class Record(NamedTuple):
    """A job as it is stored. The store does not look into `spec`, `extra`, `state` and `outcome`.

    Attributes
    ----------
    id, kind, spec, extra
        They never change. `kind` is the name of the task's class, and may be followed by `KEYED` and `TYPED`.
    worker
        The name of the member that has the latest attempt.
    is_settled
        The outcome is final and its hook has run. The job is not loaded again, and is deleted after a day.
    owner, request, submitted_at
        The store sets these: a peer id, one of `REQUESTS`, and Unix time.
    is_taken
        The job has been taken over from the member that stored it.
    key
        The job's key, which an insert adds to the `KeyTable`. It is not read back, since `extra` has it too.
    """

    id: str
    kind: str
    spec: bytes
    status: str = "waiting"
    state: bytes = b""
    outcome: bytes | None = None
    attempt: int = 0
    worker: str | None = None
    progress: float | None = None
    is_settled: bool = False
    owner: str = ""
    request: str | None = None
    submitted_at: float = 0.0
    is_taken: bool = False
    extra: bytes | None = None
    key: str | None = None


def class_name(kind: str) -> str:
    """Return the name of the class in a stored `kind`."""
    return kind.removesuffix(TYPED).removesuffix(KEYED)


def backend_for(folder: Path | None, url: str | None) -> Backend:
    """Return PostgreSQL if there is a URL, else the folder's file. Raises TypeError or ValueError for a bad URL."""
    if url is None:
        return Sqlite(folder)
    from peercore.mesh.tasks.store.postgres import Postgres  # it needs an extra

    return Postgres(url)


class JobTable:
    """The jobs as the member `owner` sees them. Every call may raise OSError."""

    def __init__(self, backend: Backend, mesh_id: bytes, owner: str) -> None:
        self.backend = backend
        self.mesh = mesh_id[:8].hex()
        self.owner = owner
        self.keys = KeyTable(backend, self.mesh, owner)
        self.files = SpecFiles(backend, backend.folder) if isinstance(backend, Sqlite) and backend.folder else None

    async def insert(self, records: Sequence[Record], inputs: Mapping[str, Sequence[str]]) -> dict[str, Record]:
        """Store waiting jobs with the ids of their inputs. Return the stored jobs that had one of the ids already."""
        specs = [each.spec for each in records]
        if self.files is None or not self.files.are_needed(specs):
            found = await self._insert(records, specs, inputs)
            return await self._records_of(found) if found else {}
        async with self.files.put(specs) as specs:
            found = await self._insert(records, specs, inputs)
        # Outside the block, where an error would delete the files of the rows that are now stored.
        existing = await self._records_of(found)
        await self.files.delete([spec for job, spec in zip(records, specs, strict=True) if job.id in existing])
        return existing

    async def _insert(
        self, records: Sequence[Record], specs: list[bytes], inputs: Mapping[str, Sequence[str]]
    ) -> list[Any]:
        """Insert the jobs whose ids are new, and return the existing rows of the others."""
        # A random number marks this call's rows, so any row with another number existed before.
        batch = randomness.source.getrandbits(62)
        ids = [each.id for each in records]
        origin = self.mesh, self.owner, batch
        rows: list[tuple[Any, ...]]
        rows = [(*origin, job.id, job.kind, spec, job.state) for job, spec in zip(records, specs, strict=True)]
        column = ""
        placeholder = ""
        if self.backend.has_extra and any(job.extra for job in records):
            column = ", extra"
            placeholder = ", ?"
            rows = [(*row, job.extra) for row, job in zip(rows, records, strict=True)]
        edges = [(self.mesh, each, job) for job in inputs for each in inputs[job]]
        query = f"SELECT {_COLUMNS} FROM peercore_jobs WHERE id IN ({marks(ids)}) AND mesh = ? AND batch <> ?"
        select_existing = query, [*ids, self.mesh, batch]
        writes = [
            *_multi_row_statements(_INSERT_INPUTS, "(?, ?, ?)", edges),
            *_multi_row_statements(_INSERT % column, _INSERT_ROW % placeholder, rows),
        ]
        if keys := {job.id: job.key for job in records if job.key}:
            await self.keys.create()
            writes = self.keys.around_insert(writes, keys, batch)
        elif self.backend.has_returning:
            # Usually all ids are new, and the SELECT can be skipped.
            conflicts = len(ids) - len(await self._ids_changed_by(writes))
            found = await self.backend.run(select_existing) if conflicts else []
            if len(found) == conflicts:
                return found
            # A conflicting job was deleted in between, so insert again.
        return await self.backend.run(*writes, select_existing)

    async def _ids_changed_by(self, writes: list[Statement]) -> list[str]:
        """Run a transaction, and return the jobs that its last statement has written."""
        *first, (sql, values) = writes
        return [job_id for (job_id,) in await self.backend.run(*first, (f"{sql} RETURNING id", values))]

    async def update(self, records: Sequence[Record]) -> set[str]:
        """Store what can change of jobs. Return the ids of those that are not stored, or have another owner."""
        ids = [each.id for each in records]
        rows = [
            (job.id, job.status, job.state, job.outcome, job.attempt, job.worker, job.progress, job.is_settled)
            for job in records
        ]
        updates = list(_multi_row_statements(_UPDATE, _UPDATE_ROW, rows, self.mesh + self.owner))
        if self.backend.has_returning and len(updates) == 1:
            return set(ids).difference(await self._ids_changed_by(updates))
        own = f"SELECT id FROM peercore_jobs WHERE id IN ({marks(ids)}) AND mesh || owner = ?"
        values = [*ids, self.mesh + self.owner]
        # Usually all jobs are still this member's. Count them first, since sqlite3 reacquires the GIL for each row.
        if await self.backend.run(*updates, (f"SELECT count(*) FROM ({own}) AS own", values)) == [(len(ids),)]:
            return set()
        return set(ids).difference(row[0] for row in await self.backend.run(*updates, (own, values)))

    async def get(self, ids: Sequence[str], *, may_overtake: bool = False, with_spec: bool = True) -> dict[str, Record]:
        """Return those of the jobs that exist, whoever owns them.

        With `may_overtake`, do not wait for pending writes. Without `with_spec`, leave `spec` and `extra` empty, and
        also the `outcome` of a job that is to be repeated.
        """
        columns = _COLUMNS if with_spec else _CHANGING_COLUMNS
        rows = []
        for chunk in batches(ids):
            rows += await self._select(
                columns, f"id IN ({marks(chunk)}) ORDER BY number", *chunk, may_overtake=may_overtake
            )
        return await self._records_of(rows)

    async def owners_of(self, ids: Sequence[str]) -> dict[str, str]:
        """Return the owner of each of the jobs that exists."""
        rows = []
        for chunk in batches(ids):
            rows += await self._select("id, owner", f"id IN ({marks(chunk)})", *chunk)
        return dict(rows)

    async def status_of(self, job_id: str) -> str | None:
        """Return a job's status if it exists, without reading its spec and its outcome."""
        rows = await self._select("status", "id = ?", job_id)
        return str(rows[0][0]) if rows else None

    async def requested(self) -> set[str]:
        """Return the ids of the jobs that have a pending request, whoever owns them."""
        return {job_id for (job_id,) in await self._select("id", "request IS NOT NULL")}

    async def own_sizes(self, *, requested: bool) -> dict[str, int]:
        """Return the size in bytes of each of this member's unsettled jobs, by id and in order of submission.

        With `requested`, select its jobs that have a request instead.
        """
        condition = "request IS NOT NULL" if requested else "settled_at IS NULL"
        columns = "number, id, length(spec) + coalesce(length(outcome), 0)"
        rows = await self._select(columns, f"owner = ? AND {condition}", self.owner)
        return {job_id: size for _, job_id, size in sorted(rows)}  # ORDER BY would make SQLite read the whole table

    async def own_pending(self) -> dict[str, str]:
        """Return what each of this member's jobs has yet to do, in words, by id and in order of submission."""
        state = """CASE WHEN request = 'repeat' THEN 'to be repeated'
            WHEN status IN ('waiting', 'running') THEN status ELSE 'its hook is due' END"""
        condition = "owner = ? AND (settled_at IS NULL OR request = 'repeat')"
        rows = await self._select(f"number, id, {state}", condition, self.owner)
        return {job_id: state for _, job_id, state in sorted(rows)}

    async def summaries(self, statuses: Sequence[str], limit: int) -> list[dict[str, Any]]:
        """Return the small columns of jobs in the order of `statuses`, and the newest first within each.

        A job that is to be repeated will run, so it is among the waiting ones too.
        """
        ranks = " ".join(f"WHEN ? THEN {rank}" for rank in range(len(statuses)))
        chosen = f"status IN ({marks(statuses)})" + (" OR request = 'repeat'" if "waiting" in statuses else "")
        condition = f"({chosen}) ORDER BY CASE status {ranks} ELSE {len(statuses)} END, number DESC LIMIT ?"
        rows = await self._select(", ".join(SUMMARY), condition, *statuses, *statuses, limit)
        return [dict(zip(SUMMARY, row, strict=True), kind=class_name(row[1])) for row in rows]

    async def counts(self) -> dict[str, int]:
        """Return the number of jobs of each status that occurs."""
        return dict(await self._select("status, count(*)", "true GROUP BY status", may_overtake=True))

    async def has_any(self) -> bool:
        """Return whether there is a job, whoever owns it."""
        return bool(await self._select("1", "true LIMIT 1"))

    async def request(self, job_id: str, request: str, key: str | None = None, *, is_restored: bool = False) -> bool:
        """Leave one of `REQUESTS` for the job's owner. Return False unless the job has a status that suits it.

        A request to cancel also replaces a request to repeat, whether or not the owner has just acted on that.

        For "repeat", pass the job's `key`. The job then regains its place at once, whichever owner acts first.
        `is_restored` says that it comes from the archive, so that its number is not its original place.
        """
        # Any request counts, since the SELECT comes after the UPDATE and so finds "cancel" where "repeat" was.
        suits = f"status IN ({marks(REQUESTS[request])})" + (" OR request IS NOT NULL" if request == "cancel" else "")
        condition = f"WHERE id = ? AND mesh = ? AND ({suits})"
        values = job_id, self.mesh, *REQUESTS[request]
        update = f"UPDATE peercore_jobs SET request = ? {condition}", (request, *values)
        writes: list[Statement] = [update]
        if key:
            await self.keys.create()
            writes = self.keys.around_repeat(update, job_id, key, is_restored)
        return bool(await self.backend.run(*writes, (f"SELECT 1 FROM peercore_jobs {condition}", values)))

    async def clear_requests(self, records: Sequence[Record]) -> None:
        """Note that the owner has done what these jobs asked of it."""
        clear = "UPDATE peercore_jobs SET request = NULL WHERE id = ? AND request = ? AND mesh = ? AND owner = ?"
        await self.backend.run(*((clear, (each.id, each.request, self.mesh, self.owner)) for each in records))

    async def delete(self, ids: Sequence[str]) -> None:
        """Delete jobs, whatever their age."""
        delete = "DELETE FROM peercore_jobs WHERE id IN (%s) AND mesh = ?"
        await self.backend.run(*_multi_row_statements(delete, "?", [(each,) for each in ids], self.mesh))

    async def cutoff(self) -> float:
        """Return the stored time before which a settled job has expired."""
        [(cutoff,)] = await self.backend.run(("SELECT {cutoff}", [KEEP_S]))
        return float(cutoff)

    async def prune(self, cutoff: float) -> None:
        """Delete the jobs that were settled before `cutoff`, except for the inputs of younger ones."""
        await self.backend.run((_PRUNE_INPUTS, [cutoff]))
        delete = f"DELETE FROM peercore_jobs WHERE number IN ({_PRUNABLE}) AND {_EXPIRED}", [cutoff, cutoff]
        while await self.backend.run(delete, (f"SELECT 1 WHERE EXISTS ({_PRUNABLE})", [cutoff])):
            pass  # short transactions, so that other writes get their turn
        if self.files:
            await self.files.prune()
        await self.keys.prune()

    async def _records_of(self, rows: list[Any]) -> dict[str, Record]:
        records = [Record(*row) for row in rows]
        if self.files:
            records = [each._replace(spec=await self.files.get(each.spec)) for each in records]
        return {each.id: each for each in records}

    async def _select(self, columns: str, condition: str, *values: object, may_overtake: bool = False) -> list[Any]:
        query = f"SELECT {columns} FROM peercore_jobs WHERE mesh = ? AND {condition}"
        run = self.backend.read if may_overtake else self.backend.run
        return await run((query, (self.mesh, *values))) if self.backend.exists else []


def _multi_row_statements(
    sql: str, row_sql: str, rows: Sequence[tuple[Any, ...]], *last: object
) -> Iterator[Statement]:
    """Yield multi-row statements, since sqlite3 has to reacquire the GIL after every statement.

    The ``%s`` in `sql` becomes one `row_sql` for each row. `last` are the parameters that follow the rows.
    """
    for chunk in batches(rows):
        yield sql % ", ".join([row_sql] * len(chunk)), [*chain.from_iterable(chunk), *last]
