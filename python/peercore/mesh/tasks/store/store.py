"""The submitter's interface to the database: it batches writes, and tracks which jobs this member owns.

One commit for each job would be slow. `add`, `save` and `get` therefore only queue their work, and a background task
for each of them handles everything that has accumulated.

The submitter's memory and the database can disagree: a commit that seemed to fail may have succeeded, a failover may
lose rows, and another member may take jobs over. After any sign of that, the store *reloads*. It compares the jobs that
the submitter has (`_held`) with the database, and corrects the difference through the `Owner` callbacks.
"""

from __future__ import annotations

import asyncio
import hashlib
import heapq
import math
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from peercore.base import clock
from peercore.base.age_clock import MAX_LAG_S
from peercore.base.atomic_file import DISK_FULL
from peercore.base.log_throttle import LogThrottle
from peercore.base.waiting import end_task
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.store.archive import Archive
from peercore.mesh.tasks.store.local_jobs import check_none_is_left
from peercore.mesh.tasks.store.schedule_table import ScheduleRow, ScheduleTable
from peercore.mesh.tasks.store.schema import MAX_ROWS
from peercore.mesh.tasks.store.sqlite import Sqlite
from peercore.mesh.tasks.store.table import KEEP_S, JobTable, Record, backend_for
from peercore.mesh.tasks.store.takeover import GONE_ROUNDS, MAX_MOVED, SILENT_ROUNDS, GivenUp, Takeover
from peercore.node.errors import NodeClosed

ROUND_S = 0.5
"""The interval between heartbeats, between polls for requests, and between retries of a failed write."""
_RELOAD_ROUNDS = (8, 32, 128, 512, 2048)
"""The rounds after a start or a failure in which the store reloads again.

A commit whose connection is gone can take effect much later, for example when it waits for a standby.
"""
_PRUNE_S = 600.0
_CLOSE_TIMEOUT_S = 5.0
_MAX_BATCH_BYTES = 4 * 2**20
_MAX_LOAD_BYTES = 2**20
"""The bytes of jobs to read between two heartbeats. At 1 Mbit/s they take a third of the silence that is allowed."""


class Owner(Protocol):
    """The callbacks through which the store informs the submitter, on its event loop. `Recovery` implements them."""

    def adopt(self, records: list[Record]) -> None:
        """Resume jobs, which come in order of submission: after a start or a takeover, or with a `request`.

        Only a job with a request may be settled, or known to the owner already. Its effect must be saved in this call.
        """

    def lose(self, ids: Collection[str]) -> None:
        """Stop running jobs that another member has taken over, or that are given up."""

    def recall(self, job_id: str) -> tuple[Record, Sequence[str]] | None:
        """Return what `add` would take for a job that the store has lost, or None if the owner has forgotten it."""

    def knows(self, kind: str) -> bool:
        """Return whether this member can take over the jobs of a class."""

    def is_living(self, peer_id: str) -> bool:
        """Return whether a peer is a living member. For this one that is false only while it is removed."""


class _Addition(NamedTuple):
    """A queued call of `JobStore.add`."""

    record: Record
    after: Sequence[str]
    future: asyncio.Future[Record | None]


class _Lookup(NamedTuple):
    """A queued call of `JobStore.get`."""

    ids: Sequence[str]
    with_spec: bool


class JobStore:
    """The jobs in PostgreSQL if there is a `url`, else in the member's `folder`, else in memory.

    Attributes
    ----------
    scope
        Names the set within which ids are unique: the member's peer id, or a secret of those who share the database.
    schedules, archive, keys
        The rows of periodic tasks, of old failed jobs, and of keys. Use them only while the store is open.
    """

    def __init__(self, folder: Path | None, url: str | None) -> None:
        self._backend = backend_for(folder, url)
        self.is_shared = url is not None
        self.folder = folder
        self._connections = 0  # the backend's count at the last reload; a reconnect calls for another reload
        self._too_large = math.inf  # the size of a change for which the disk has no room
        self.is_in_memory = folder is None and url is None
        self._unwanted: list[str] = []  # the ids that `forget` has queued for deletion
        self._additions: deque[_Addition] = deque()
        self._lookups: dict[asyncio.Future[dict[str, Record]], _Lookup] = {}
        self._changes: dict[str, tuple[Record, asyncio.Future[bool]]] = {}  # each job's latest unwritten `save`
        self._held: dict[str, None] = {}  # the unsettled jobs that the owner knows of, in order of submission
        self._tasks: dict[Callable[[], object], asyncio.Task[None]] = {}
        self._is_open = False
        self._needs_reload = False
        self._may_be_pruned = False  # this member's jobs were taken so long ago that finished ones may be deleted
        self._rounds_since_failure = 0
        self._beat_at = -math.inf  # when the last heartbeat began that has reached the database
        self._confirmed_at = -math.inf  # when `_held` was last known to be right
        self._log_throttle = LogThrottle(1, 60)

    async def open(self, mesh_id: bytes, peer_id: str, owner: Owner) -> None:
        """Hand the member's unsettled jobs to `owner`, now or as soon as they can be read.

        Raises only for PostgreSQL: OSError, or ValueError if the folder has jobs left. A full disk must not keep a
        member from starting.
        """
        if self.is_shared:
            await check_none_is_left(self.folder, mesh_id, peer_id)
        self._table = JobTable(self._backend, mesh_id, peer_id)
        self._owner = owner
        self.scope = peer_id
        self.schedules = ScheduleTable(self._table)
        self.archive = Archive(self._table)
        self.keys = self._table.keys
        self._takeover = Takeover(self._table, owner.is_living, owner.knows)
        self._is_open = True
        self._loop = asyncio.get_running_loop()
        self._adding = asyncio.Lock()  # keeps a reload from listing jobs during an insert
        self._serving = asyncio.Lock()  # held while requests are handed to the owner
        if isinstance(self._backend, Sqlite):
            self._backend.may_move_times = True
        try:
            if self.is_shared:
                [(self.scope,)] = await self._backend.run(("SELECT scope FROM peercore_job_store", ()))
                self._confirmed_at = clock.uptime()
                await self._beat()
            await self._try(self._reload())
        except BaseException:
            await self.close()
            raise
        if self._backend.exists:
            self._start_maintenance()

    async def close(self) -> None:
        """Finish the writes, unless the database fails. Safe to call at any time."""
        if self._changes:
            self._ensure_running(self._write_changes)  # the end of `asyncio.run` has cancelled all tasks
        self._is_open = False
        writers = [self._tasks[each] for each in (self._write_additions, self._write_changes) if each in self._tasks]
        for task in set(self._tasks.values()).difference(writers):
            task.cancel()
        try:
            if writers:
                await asyncio.wait(writers, timeout=_CLOSE_TIMEOUT_S)
        finally:
            await asyncio.gather(*map(end_task, self._tasks.values()))
            self._fail_additions(NodeClosed("the mesh stopped while the job was being stored"))
            _fail(self._lookups, NodeClosed("the mesh stopped while the job was being read"))
            self._drop([*self._held, *self._changes])
            self._tasks.clear()
            self._backend.save_clock(MAX_LAG_S)
            await self._backend.close()

    def add(self, record: Record, after: Sequence[str] = ()) -> asyncio.Future[Record | None]:
        """Store the `id`, `kind`, `spec` and `state` of a waiting job. The jobs in `after` are kept as long as it is.

        The future has None once it is on disk, or the job that had the id already, or an OSError. If the job is
        stored although the future failed or was cancelled, the owner adopts it.
        """
        self._check_open()
        addition = _Addition(record, after, self._loop.create_future())
        self._additions.append(addition)
        self._ensure_running(self._write_additions)
        return addition.future

    async def add_scheduled(self, record: Record, row: ScheduleRow) -> bool:
        """Store a waiting job together with its schedule's row. Return whether the job is new, and so this member's.

        Raises OSError. If the job was stored in spite of that error, the owner adopts it.
        """
        self._check_open()
        self._start_maintenance()
        try:
            async with self._adding:
                is_inserted = await self.schedules.write_with_job(row, record)
        except OSError:
            self._plan_reloads()
            raise
        if is_inserted:
            self._held[record.id] = None
        return is_inserted

    def save(self, record: Record) -> asyncio.Future[bool]:
        """Store what can change of a job, trying until it works. Calls for one job may share a future and a write.

        The future has True once it is on disk, and False if another member has the job or the store was closed.
        """
        future: asyncio.Future[bool]
        if not self._is_open:
            future = self._loop.create_future()
            future.set_result(False)
            return future
        # This change replaces an unwritten one, whose callers then wait for this write.
        earlier = self._changes.get(record.id)
        future = earlier[1] if earlier and not earlier[1].done() else self._loop.create_future()
        self._changes[record.id] = record, future
        self._ensure_running(self._write_changes)
        return future

    def secret_for(self, worker_id: str) -> str:
        """Return what proves to a worker that this member shares the store, or "" if the store is its own.

        Such members may adopt each other's attempts and read their output. The scope is hashed for each worker, because
        with the scope itself one worker could read and drop the results that others hold.
        """
        return hashlib.sha256((self.scope + worker_id).encode()).hexdigest() if self.is_shared else ""

    def may_have_lost_jobs(self, living_since: float) -> bool:
        """Return whether another member may have taken this member's jobs over without it having noticed yet.

        `living_since` is the uptime since which the mesh is known to have seen this member alive. A live member loses
        its jobs after `SILENT_ROUNDS` without a heartbeat, but one that seemed dead already after `GONE_ROUNDS`.
        """
        if not self._is_unconfirmed_for(GONE_ROUNDS * ROUND_S):
            return False
        # A heartbeat that has confirmed nothing may have revealed a takeover, whose jobs the reload has yet to drop.
        is_in_doubt = max(living_since, self._beat_at) > self._confirmed_at or self._takeover.is_cut_off()
        return is_in_doubt or self._is_unconfirmed_for(SILENT_ROUNDS * ROUND_S)

    def _is_unconfirmed_for(self, seconds: float) -> bool:
        return self.is_shared and clock.uptime() > self._confirmed_at + seconds

    def lacks_room_for(self, job_id: str) -> bool:
        """Return whether the last change of a job waits for room on the disk."""
        return job_id in self._changes and _size_of(self._changes[job_id][0]) >= self._too_large

    def forget(self, job_id: str) -> None:
        """Delete an ended job soon if it lies in memory. A later `save` of it succeeds, and stores nothing."""
        if self.is_in_memory and self._is_open:
            self._unwanted.append(job_id)
            self._ensure_running(self._delete_unwanted)

    async def get(self, ids: Sequence[str], *, with_spec: bool = True) -> dict[str, Record]:
        """Return those of the jobs that are on disk, whoever owns them. Raises OSError.

        A poll should turn `with_spec` off, as in `JobTable.get`, since a job's fields can be large.
        """
        self._check_open()
        if not ids:
            return {}
        future = self._loop.create_future()
        self._lookups[future] = _Lookup(ids, with_spec)
        self._ensure_running(self._look_up)
        try:
            found: dict[str, Record] = await future
        finally:
            del self._lookups[future]
        return {each: found[each] for each in ids if each in found}

    async def _look_up(self) -> None:
        """Let the calls that come during one read share the next, which saves round trips and copies of results."""
        while futures := [each for each in self._lookups if not each.done()]:
            # Both kinds of reads take turns here, so that no caller gets an older row than an earlier one has.
            with_spec = self._lookups[futures[0]].with_spec
            futures = [each for each in futures if self._lookups[each].with_spec == with_spec]
            ids = list(dict.fromkeys(job_id for each in futures for job_id in self._lookups[each].ids))
            try:
                found = await self._table.get(ids, may_overtake=True, with_spec=with_spec)
            except Exception as error:
                _fail(futures, error)
            else:
                for future in futures:
                    if not future.done():
                        future.set_result(found)

    async def request(self, job_id: str, request: str, key: str | None = None) -> bool:
        """Ask a job's owner to "cancel" or "repeat" it. Return whether its status allows that. Raises OSError."""
        self._check_open()
        return await self._table.request(job_id, request, key)

    def hurry(self) -> None:
        """Hand the stored requests to the owner now, and not in the next round."""
        self._ensure_running(self._serve_requests)

    def adopt_again(self, job_id: str) -> None:
        """Hand a job that the owner has forgotten to it in the next round, if it is this member's and unsettled."""
        self._drop([job_id])
        self._needs_reload = True

    # -- unowned jobs

    async def give_up(self, ids: Sequence[str]) -> bool:
        """Release waiting jobs for other members to take, and call `Owner.lose`. Return whether there were any.

        It keeps those with an unwritten change, and all during an outage. If the write fails, they are adopted again.
        """
        self._check_open()
        ids = [each for each in ids if each not in self._changes][:MAX_MOVED]
        if not ids or self._is_reload_due():
            return False
        self._lose(ids)
        await self._try(self._takeover.give_up(ids))
        return True

    @property
    def unowned_epoch(self) -> int | None:
        """A number that changes when jobs are released or taken again, or None if no job is unowned."""
        return self._takeover.unowned_epoch

    async def list_given_up(self) -> list[GivenUp]:
        """As `Takeover.list_given_up`. Raises OSError."""
        self._check_open()
        return await self._takeover.list_given_up()

    def take(self, ids: Iterable[str]) -> None:
        """Try in the next round to take jobs that were given up."""
        self._takeover.wanted |= dict.fromkeys(ids)

    # -- writing

    async def _write_additions(self) -> None:
        """Insert the queued jobs in batches. A failure is not retried, and fails all queued additions."""
        while batch := _first_batch((each.record, len(each.record.spec)) for each in self._additions):
            inputs = {each.record.id: each.after for each, _ in zip(self._additions, batch, strict=False) if each.after}
            try:
                async with self._adding:
                    existing = await self._table.insert(batch, inputs)
            except OSError as error:
                self._plan_reloads()
                self._fail_additions(error)
                return
            for _ in batch:
                record, _, future = self._additions.popleft()
                self._on_added(record, future, existing.get(record.id))
            self._start_maintenance()

    def _on_added(self, record: Record, future: asyncio.Future[Record | None], existing: Record | None) -> None:
        """Resolve the future of an `add`. If its caller was cancelled, the owner adopts the new job instead."""
        if existing is None:
            self._held[record.id] = None
        elif existing.owner == self._table.owner and not existing.is_settled and record.id not in self._held:
            self._needs_reload = True  # a commit that seemed to have failed can land after the reload for it
        if not future.cancelled():
            future.set_result(existing)
        elif existing is None:
            self._hand_over([record._replace(owner=self._table.owner)])

    def _fail_additions(self, error: Exception) -> None:
        _fail((each.future for each in self._additions), error)
        self._additions.clear()

    async def _write_changes(self) -> None:
        """Write the queued changes in batches, and retry until they are stored.

        After a failure, the batch size drops to 1 and then doubles with each success. Meanwhile the smallest changes go
        first, so that a result that is too large for the disk blocks no other.
        """
        batch_size = MAX_ROWS
        has_settled = False
        while self._changes:
            jobs: Iterable[Record] = (job for job, _ in self._changes.values())
            if batch_size < MAX_ROWS:
                jobs = heapq.nsmallest(batch_size, jobs, key=_size_of)
            batch = _first_batch((each, _size_of(each)) for each in jobs)
            try:
                absent = await self._table.update(batch)
                # In memory, only `forget` deletes a job.
                restored = await self._restore(absent) if absent and not self.is_in_memory else ()
            except OSError as error:
                self.log_failure(error)
                if batch_size == 1 and not self._is_open:
                    return
                if batch_size == 1:
                    self._too_large = _size_of(batch[0]) if error.errno in DISK_FULL else math.inf
                    await asyncio.sleep(ROUND_S)
                batch_size = 1
            else:
                batch_size = min(2 * batch_size, MAX_ROWS)
                for record in batch:
                    has_settled |= record.is_settled
                    if record.id not in restored:
                        self._on_saved(record)
        self._too_large = math.inf
        if has_settled:  # last, so that the clock takes no result's room on a full disk
            self._backend.save_clock(MAX_LAG_S)

    async def _restore(self, ids: Collection[str]) -> list[str]:
        """Handle jobs that are not this member's in the database. Return those that are now, and need their changes.

        Only another owner's row shows a takeover. A missing row was lost, as in a failover, and is stored again.
        """
        if self._is_unconfirmed_for(KEEP_S):
            raise OSError("it is not yet known whether another member has finished this member's jobs")
        owners = await self._table.owners_of(sorted(ids))
        restored = []
        for job_id in sorted(ids):
            job = None if job_id in owners else self._owner.recall(job_id)
            if job and not await self._table.insert([job[0]], {job_id: job[1]}):
                logger.warning("The store had lost the job %r, which is now stored again", job_id)
                owners[job_id] = self._table.owner
            if owners.get(job_id) == self._table.owner:
                restored.append(job_id)
                if job_id not in self._changes and (job := self._owner.recall(job_id)):
                    self.save(job[0])
        self._lose(sorted(set(ids).difference(restored)))
        return restored

    def _on_saved(self, record: Record) -> None:
        """Resolve the future of a `save`, unless a newer change was queued during the write."""
        if (change := self._changes.pop(record.id, None)) is None:
            return
        latest, future = change
        if latest is not record:
            self._changes[record.id] = change
            return
        if record.is_settled:
            self._held.pop(record.id, None)
        else:
            self._held[record.id] = None
        if not future.done():
            future.set_result(True)

    async def _delete_unwanted(self) -> None:
        while self._unwanted:
            ids = self._unwanted
            self._unwanted = []
            await self._try(self._table.delete(ids))

    # -- which jobs are this member's

    async def _watch(self) -> None:
        """Run a round every `ROUND_S`, until the store closes."""
        while True:
            await asyncio.sleep(ROUND_S)
            self._backend.save_clock()
            # A removed member stays silent, so that others take its jobs over. The removal may yet become void.
            if self._owner.is_living(self._table.owner):
                await self._try(self._round())

    async def _try(self, step: Awaitable[None]) -> None:
        """Await a database operation. If it fails, log the error and schedule reloads instead of raising."""
        try:
            await step
        except OSError as error:
            self._plan_reloads()
            self.log_failure(error)

    def _plan_reloads(self) -> None:
        """Look for what a failed write has done, because it may have been committed all the same."""
        self._needs_reload = True
        self._rounds_since_failure = 0

    async def _round(self) -> None:
        """Write a heartbeat, reload if necessary, take over the jobs of gone members, and handle requests."""
        self._rounds_since_failure += 1
        self._needs_reload |= self.is_shared and self._rounds_since_failure in _RELOAD_ROUNDS
        if self.is_shared:
            await self._beat()
        if self._is_reload_due():
            await self._reload()
        if self.is_shared and (taken := await self._takeover.take()):
            logger.info("This member takes over %d jobs", len(taken))
            self._lose([each for each in taken if each in self._held])  # they were elsewhere meanwhile
            await self._reload()
        await self._serve_requests()

    async def _beat(self) -> None:
        """Write a heartbeat. It confirms this member's jobs, unless a reload has to do that."""
        begun_at = clock.uptime()
        if await self._takeover.beat():
            self._needs_reload = True
            self._may_be_pruned |= self._is_unconfirmed_for(KEEP_S)
        self._beat_at = begun_at
        if not self._is_reload_due():
            self._confirmed_at = begun_at

    async def _may_continue_reload(self) -> bool:
        """Return whether a reload may take its next step, or has to begin again in the next round.

        It also writes a heartbeat if one is due. Otherwise another member would take the jobs over during a long load.
        """
        if self.is_shared and clock.uptime() > self._beat_at + ROUND_S and self._owner.is_living(self._table.owner):
            await self._beat()
        return not self._is_reload_due()

    def _is_reload_due(self) -> bool:
        return self._needs_reload or self._connections != self._backend.connections

    async def _serve_requests(self) -> None:
        async with self._serving:  # or a request might be handed over twice
            await self._try(self._hand_over_requests())

    async def _hand_over_requests(self) -> None:
        """Pass the stored requests to the owner, and clear them only once their effects are on disk."""
        ids = [*await self._table.own_sizes(requested=True)][:MAX_ROWS]
        held = [each for each in ids if each in self._held]
        if requested := await self._read_own(ids):
            # The row of a job that was settled during the read would make the owner take it on a second time.
            settled = {each for each in held if not self._owner.recall(each)}
            self._hand_over([each._replace(is_settled=True) if each.id in settled else each for each in requested])
            if saves := [self._changes[each.id][1] for each in requested if each.id in self._changes]:
                await asyncio.wait(saves)
            await self._table.clear_requests(requested)

    async def _reload(self) -> None:
        """Reconcile the owner's jobs with the database."""
        self._needs_reload = False
        self._connections = self._backend.connections
        held = list(self._held)
        async with self._adding:  # a job that is stored, but not yet held, would reach the owner twice
            own = await self._table.own_sizes(requested=False)

        # Drop the jobs that other members have taken over.
        absent = [each for each in held if each not in own]
        owners = await self._table.owners_of(absent)
        self._lose([each for each, owner in owners.items() if owner != self._table.owner])
        if self._may_be_pruned and (missing := [each for each in absent if each not in owners]):
            logger.warning(
                "%d jobs are assumed to have finished, because this member was offline for over a day", len(missing)
            )
            self._lose(missing)
        self._may_be_pruned = False
        self._confirmed_at = self._beat_at

        # Insert the jobs again that the database has lost. Their order matters if they have a key.
        for job_id in absent:
            # A job with a change on its way may just have been settled, and that write finds out what became of it.
            if job_id in self._held and job_id not in self._changes:
                await self._restore([job_id])
                if not await self._may_continue_reload():
                    return

        # Load the jobs that the owner does not have yet.
        for ids in split_by_size({each: size for each, size in own.items() if each not in self._held}):
            # Leave "repeat" to the next round, which hands every request over again. Only "cancel" is idempotent.
            records = await self._read_own(ids)
            self._hand_over([each._replace(request=None) if each.request == "repeat" else each for each in records])
            if not await self._may_continue_reload():
                return

    async def _read_own(self, ids: Sequence[str]) -> list[Record]:
        return [each for each in (await self._table.get(ids)).values() if each.owner == self._table.owner]

    def _hand_over(self, records: list[Record]) -> None:
        self._held.update((each.id, None) for each in records if not each.is_settled)
        if self._is_open:
            self._owner.adopt(records)

    def _lose(self, ids: Collection[str]) -> None:
        if ids:
            self._drop(ids)
            self._owner.lose(ids)

    def _drop(self, ids: Collection[str]) -> None:
        """Stop tracking jobs, and resolve their pending saves with False."""
        for job_id in ids:
            self._held.pop(job_id, None)
            if (change := self._changes.pop(job_id, None)) and not change[1].done():
                change[1].set_result(False)

    async def _prune_periodically(self) -> None:
        while True:
            await self._try(self._prune())
            await asyncio.sleep(_PRUNE_S)

    async def _prune(self) -> None:
        cutoff = await self._table.cutoff()  # read once, so that no job expires between the two steps
        if not self.is_in_memory:  # the command line could not reach that archive
            cutoff = await self.archive.update(cutoff)
        await self._table.prune(cutoff)

    def _start_maintenance(self) -> None:
        self._ensure_running(self._watch)
        self._ensure_running(self._prune_periodically)

    def _ensure_running(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a method as a background task, unless it is running already or the store is closed."""
        if self._is_open and (work not in self._tasks or self._tasks[work].done()):
            self._tasks[work] = asyncio.create_task(work())

    def _check_open(self) -> None:
        if not self._is_open:
            raise NodeClosed("the mesh is not running: use `async with Mesh(…)`, or await mesh.start()")

    def log_failure(self, error: OSError) -> None:
        """Log an error after which the operation is retried, at most once a minute."""
        if self._log_throttle.admit() is not None:
            logger.warning("The job store failed; retrying: %s", error)


def _fail(futures: Iterable[asyncio.Future[Any]], error: Exception) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(error)


def _size_of(change: Record) -> int:
    return len(change.state) + len(change.outcome or b"")


def split_by_size(sizes: dict[str, int]) -> Iterator[list[str]]:
    """Split jobs into the ids that one transaction reads."""
    ids: list[str] = []
    total = 0
    for job_id, size in sizes.items():
        if len(ids) == MAX_ROWS or (ids and total + size > _MAX_LOAD_BYTES):
            yield ids
            ids = []
            total = 0
        ids.append(job_id)
        total += size
    if ids:
        yield ids


def _first_batch(sized: Iterable[tuple[Record, int]]) -> list[Record]:
    """Return the first records that one transaction takes. It has no id twice."""
    batch: dict[str, Record] = {}
    total = 0
    for record, size in sized:
        if len(batch) == MAX_ROWS or total > _MAX_BATCH_BYTES or record.id in batch:
            break
        batch[record.id] = record
        total += size
    return list(batch.values())
