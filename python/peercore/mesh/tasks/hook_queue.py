"""Holds the hooks that wait to run again: after an exception, a `RetryLater`, a restart or a takeover.

A broken hook fails for every job, so there may be very many of them. Beyond `MAX_BYTES`, a waiting hook's job is
therefore *unloaded*: it leaves the submitter's memory, and is read from the store when its delay is over. Hooks that
are ready start in small batches, so that they neither fill the memory again nor crowd out the hooks of new jobs.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.store import JobStore, Record
from peercore.mesh.tasks.store.schema import MAX_ROWS
from peercore.mesh.tasks.store.store import ROUND_S, split_by_size

MAX_BYTES = 32 * 2**20
_JOB_OVERHEAD_BYTES = 2000
_START_BYTES_PER_S = 4 * 2**20
"""How fast further hooks start while those of the last batch are still running."""


@dataclass(slots=True)
class Tries:
    """What this run of the member knows of a hook's earlier calls."""

    is_adopted: bool = False  # the job came from the store, so its hook may have begun in another run
    has_waited: bool = False
    failures: int = 0  # which `RetryLater` does not count towards


@dataclass(slots=True)
class _Waiting:
    """A waiting hook. `job` is None if that is unloaded, and the fields after it then complete its stored row."""

    tries: Tries
    size: int
    job: JobState | None
    generation: int
    cls: type[BaseTask] | None
    foreign_author: str | None
    hook_restarts: int  # a read may overtake the write of this count
    timer: asyncio.TimerHandle | None = None


class HookQueue:
    """The waiting hooks of one run of a member. Create it while the member starts.

    Parameters
    ----------
    jobs
        `Submitter.jobs`, which lacks a job while that is unloaded.
    run
        Starts a hook whose wait is over, and returns its task.
    is_too_late
        Returns whether a shutdown leaves further hooks to the next run.
    """

    def __init__(
        self,
        host: Host,
        store: JobStore,
        jobs: dict[str, JobState],
        run: Callable[[JobState, Tries], asyncio.Task[None]],
        is_too_late: Callable[[], bool],
    ) -> None:
        self._gate = host.node._gate
        self._peer_id = host.node.peer_id
        self._store = store
        self._jobs = jobs
        self._run = run
        self._is_too_late = is_too_late
        self._waiting: dict[str, _Waiting] = {}
        self._ready: dict[str, _Waiting] = {}  # those of them whose delay is over
        self._loaded_bytes = 0
        self._starter: asyncio.Task[None] | None = None
        self._turn = asyncio.Lock()
        self._context = contextvars.copy_context()  # that of a hook refers to its job

    def __len__(self) -> int:
        return len(self._waiting)

    def has_room_for(self, job: JobState) -> bool:
        """Return whether a job can wait in memory without exceeding the limit."""
        return self._loaded_bytes + _size_of(job) <= MAX_BYTES

    def is_busy(self) -> bool:
        """Return whether hooks are about to start."""
        return self._starter is not None and not self._starter.done()

    def add(self, job: JobState, tries: Tries, delay: float) -> None:
        """Let the hook of one of `jobs` wait for `delay` seconds, and then for its turn."""
        assert job.id not in self._waiting, "a job has one hook"
        tries.has_waited = True
        hook = _Waiting(tries, _size_of(job), job, job.generation, job.cls, job.foreign_author, job.hook_restarts)
        # A store in memory would save nothing, and deletes the jobs of `Tasks.map` at once.
        if self.has_room_for(job) or self._store.is_in_memory:
            self._loaded_bytes += hook.size
        else:
            hook.job = None
            del self._jobs[job.id]
        self._waiting[job.id] = hook
        self._delay(job.id, delay)

    def discard(self, job_id: str) -> None:
        """Forget a job's hook, if it waits here."""
        if hook := self._waiting.pop(job_id, None):
            self._ready.pop(job_id, None)
            if hook.job:
                self._loaded_bytes -= hook.size
            if hook.timer:
                hook.timer.cancel()

    def stop(self) -> None:
        """Forget all hooks. They stay due in the store."""
        for job_id in list(self._waiting):
            self.discard(job_id)
        if self._starter:
            self._starter.cancel()

    async def take_turn(self) -> None:
        """Let one caller pass at a time, with a turn of the event loop in between, which a synchronous hook blocks."""
        async with self._turn:
            await asyncio.sleep(0)

    def _delay(self, job_id: str, delay: float) -> None:
        if delay:
            loop = asyncio.get_running_loop()
            self._waiting[job_id].timer = loop.call_later(delay, self._on_ready, job_id, context=self._context)
        else:
            self._on_ready(job_id)

    def _on_ready(self, job_id: str) -> None:
        if self._is_too_late():
            return
        self._ready[job_id] = self._waiting[job_id]
        if not self.is_busy():
            self._starter = asyncio.create_task(self._start_ready(), context=self._context.copy())

    async def _start_ready(self) -> None:
        await self._gate.until_started()
        while self._ready and not self._gate.is_closed:
            sizes = {job_id: hook.size for job_id, hook in islice(self._ready.items(), MAX_ROWS)}
            batch = {job_id: self._ready.pop(job_id) for job_id in next(split_by_size(sizes))}
            if tasks := await self._start_batch(batch):
                await asyncio.wait(tasks, timeout=sum(each.size for each in batch.values()) / _START_BYTES_PER_S)
                await self.take_turn()  # behind the hooks that have yet to be called

    async def _start_batch(self, batch: dict[str, _Waiting]) -> list[asyncio.Task[None]]:
        records: dict[str, Record] = {}
        is_unreadable = False
        try:
            records = await self._store.get([job_id for job_id, hook in batch.items() if hook.job is None])
        except OSError as error:
            self._store.log_failure(error)
            is_unreadable = True

        tasks = []
        for job_id, hook in batch.items():
            if self._waiting.get(job_id) is not hook:  # it was repeated or taken over during the read
                continue
            if hook.job is None and is_unreadable:
                self._delay(job_id, ROUND_S)
                continue
            self.discard(job_id)
            if job := hook.job or self._load(job_id, hook, records.get(job_id)):
                tasks.append(self._run(job, hook.tries))
        return tasks

    def _load(self, job_id: str, hook: _Waiting, record: Record | None) -> JobState | None:
        """Return an unloaded job to `jobs`, unless a takeover or a failover has changed its row."""
        if record and record.owner == self._peer_id and not record.is_settled:
            job = JobState.read(record)
            if job.is_final and job.generation == hook.generation and job.spec.has_hooks:
                job.cls = hook.cls
                job.foreign_author = hook.foreign_author
                job.hook_restarts = hook.hook_restarts
                self._jobs[job_id] = job
                return job
        self._store.adopt_again(job_id)
        return None


def _size_of(job: JobState) -> int:
    return len(job.spec.fields) + len(job.outcome or b"") + _JOB_OVERHEAD_BYTES
