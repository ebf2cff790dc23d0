"""The public API of the task queue: `Tasks`, which is ``mesh.tasks``, and the `Job` handle.

These classes validate arguments and delegate to the `Submitter`, the `Worker` and the `Scheduler`. Those three are
created anew at each start of the mesh. Served classes, schedules and `Job` handles survive a restart, so a handle looks
its job up again when it finds a new submitter.

Only a job's owner may change it. To cancel or repeat another member's job, a handle writes a *request* to the shared
store, and waits for its effect.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, nullcontext, suppress
from datetime import timedelta, tzinfo
from itertools import chain, count, islice
from typing import Any, Generic, TypedDict, TypeVar, Unpack, overload

from peercore.base.backoff import backoff_delay
from peercore.base.eager_task import start_eagerly
from peercore.base.options import check_int, check_seconds, check_text, read_duration, read_flag
from peercore.base.platform import require_linux
from peercore.groups.errors import NotPermitted
from peercore.mesh.member_list import REMOVED, logger
from peercore.mesh.tasks import classes
from peercore.mesh.tasks.base_task import BaseTask, has_hooks, route_of
from peercore.mesh.tasks.class_options import warn_of_class_options
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import DEFAULT_RETRY_DELAY_S, FINAL, JobState, Spec, StoredState, key_of
from peercore.mesh.tasks.job_waits import report_job_wait
from peercore.mesh.tasks.orphaned_jobs import OrphanedJobs
from peercore.mesh.tasks.output.channel import Channel
from peercore.mesh.tasks.output.client import OutputClient
from peercore.mesh.tasks.output.reader import Reader
from peercore.mesh.tasks.output.server import serve_no_output
from peercore.mesh.tasks.recovery import Recovery
from peercore.mesh.tasks.room import read_names, read_needs
from peercore.mesh.tasks.schedules.reruns import record_reruns
from peercore.mesh.tasks.schedules.schedule import Schedule
from peercore.mesh.tasks.schedules.scheduler import Scheduler
from peercore.mesh.tasks.schedules.timing import read_timing
from peercore.mesh.tasks.spans import job_span
from peercore.mesh.tasks.store import JobStore, Record
from peercore.mesh.tasks.store.table import class_name
from peercore.mesh.tasks.store_summary import StoreSummary
from peercore.mesh.tasks.submitter import Submitter
from peercore.mesh.tasks.typed import AsyncTaskOf, TaskOf
from peercore.mesh.tasks.values import encode_fields
from peercore.mesh.tasks.wire import Wire
from peercore.mesh.tasks.worker import Service, Worker
from peercore.node.errors import NodeClosed
from peercore.node.gate import HandlerKind
lazy from peercore.mesh.tasks.child import locate_class

_COUNTERS = ("submitted", "done", "failed", "cancelled", "attempts", "wait_ms", "run_ms")
_MAX_CONCURRENCY = 100_000
_FIRST_POLL_S = 0.002
_OWNER_POLL_S = 0.1
_OWNER_TIMEOUT_S = 30.0
_CANCEL_AGAIN_S = 1.0
"""How often `Job.cancel` tries again. A failover may lose its request, and a takeover its local cancellation."""


class JobOptions(TypedDict, total=False):
    """The keyword arguments that `Tasks.submit`, `Tasks.map` and `Tasks.schedule` share."""

    priority: int
    retries: int
    retry_delay: float | timedelta
    timeout: float | timedelta | None
    needs: Mapping[str, float] | None
    where: Iterable[str] | None


class _MapOptions(JobOptions, total=False):
    delay: float | timedelta
    after: Iterable[Job]
    key: str | None


# Not a type parameter, which `typing.get_type_hints` would not find for the string annotations of a method.
Result = TypeVar("Result", covariant=True, default=Any)


class Job(Generic[Result]):
    """The handle of a submitted task, which `Tasks.submit` returns. The job goes on even if you drop the handle."""

    def __init__(self, tasks: Tasks, submitter: Submitter, state: JobState) -> None:
        self._tasks = tasks
        self._submitter = submitter
        self._state = state

    @property
    def id(self) -> str:
        """The job's id, by which `Tasks.get` finds it again."""
        return self._state.id

    @property
    def status(self) -> str:
        """``"waiting"``, ``"running"``, ``"done"``, ``"failed"`` or ``"cancelled"``.

        A job shows one of the last three only once that outcome is on disk.
        """
        if self._state.status in FINAL and not self._state.is_final:
            return "running" if self._state.attempt else "waiting"
        return self._state.status

    @property
    def progress(self) -> float:
        """What the current attempt has last reported, from 0 to 1. It is 1 when the job is done."""
        return 1.0 if self.status == "done" else self._state.progress or 0.0

    async def result(self, timeout: float | timedelta | None = None) -> Result:
        """Wait for the job's result, and return it. Cancelling the wait does not cancel the job.

        Raises
        ------
        TaskFailed, TaskCancelled
            The job has failed permanently, or was cancelled.
        TimeoutError
            The job has not ended within `timeout` seconds. It goes on.
        NodeClosed
            The mesh has stopped. The job goes on after the next start.
        NotPermitted
            This member was removed from the mesh before the job ended. The job stays in the store.
        TypeError
            The result is a typed value that does not fit this member's annotation of ``process``.
        """
        self._tasks._check_loop()
        if not self._state.is_final:
            report_job_wait()
        if timeout is not None:
            await self._wait_at_most(read_duration("timeout", timeout, allow_zero=True, allow_infinite=True))
        elif not self._state.is_final:
            await self._wait()
        if self._state.status != "done":
            raise self._state.error()
        result: Result = self._state.result()
        return result

    def events(self, after: str | None = None) -> Reader:
        """Yield a `JobEvent` for each item that the task emits, once and in order, until the job ends in any way.

        A retry or a repetition starts again at index 0. The worker keeps an attempt's items in memory, until five
        minutes after its end. You can cancel a wait for the next event, as with a timeout, and then read on.

        Parameters
        ----------
        after
            The cursor of the last event that was received. With None, or with the cursor of an earlier attempt, the
            iteration begins with the current attempt's first item.

        Raises
        ------
        ValueError
            The cursor is malformed. This call raises that, and the iteration raises the other errors.
        EventsPruned
            The worker has dropped unread items, or the job has ended and they are gone. The job may still be running,
            and `result` still works.
        ConnectionError
            The job has ended, and the worker that has those items is unreachable.
        NotPermitted
            The worker's ``allow`` does not admit this member, or this member was removed from the mesh.
        NodeClosed
            The mesh has stopped.
        """
        return Reader(self._tasks._output, self._current_for_reader, after)

    async def cancel(self) -> bool:
        """Cancel the job and its running attempt. Return whether the job ended as cancelled, once that is on disk.

        Raises
        ------
        NodeClosed, NotPermitted
            As in `result`.
        OSError
            The job is another member's, and the request could not be stored.
        """
        self._tasks._check_loop()
        cancelled_here = None  # the state that this member has cancelled as the job's owner
        was_running = False
        has_asked = False
        while not (state := await self._current()).is_final:
            self._tasks._check_not_removed()
            was_running |= state.status == "running"
            if self._submitter.jobs.get(self.id) is not state:
                # Another member owns the job. Once one request is stored, a failure to repeat it is not an error.
                with suppress(OSError) if has_asked else nullcontext():
                    await self._submitter.store.request(self.id, "cancel")
                cancelled_here = None
                has_asked = True
            elif cancelled_here is not state or state.status not in FINAL:
                cancelled_here = state
                self._submitter.cancel(state)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wait(), _CANCEL_AGAIN_S)
        if was_running and not cancelled_here:
            self._submitter.dispatcher.call_roll()  # if its owner is gone, nobody else stops the attempt
        return self.status == "cancelled"

    async def repeat(self) -> None:
        """Start a job that has ended again, under the same id. From then on, this object follows the new run.

        Other objects for the job keep their old outcome. Waiting and later jobs with this one in ``after=`` get the new
        result. But another member's waiting job may get either result, so cancel and repeat that job too.

        Raises
        ------
        ValueError
            The job has not ended.
        KeyError
            The job is no longer stored.
        TimeoutError
            The request is stored, but nobody has started the job within 30 s. It may still start.
        OSError, NodeClosed, NotPermitted
            As in `Tasks.submit`.
        """
        again = await self._tasks._repeat(self.id)
        self._submitter = again._submitter
        self._state = again._state

    async def _current(self) -> JobState:
        """Return the job's state, which is a new object after each start of the mesh."""
        if not self._state.is_final and self._tasks._running() is not self._submitter:
            again = await self._tasks.get(self.id)
            self._submitter = again._submitter
            self._state = again._state
        return self._state

    async def _current_for_reader(self) -> JobState:
        self._tasks._running()
        self._tasks._check_not_removed()
        if not (state := await self._current()).is_final:
            report_job_wait()
        return state

    async def _wait(self) -> None:
        while not (state := await self._current()).is_final:
            self._tasks._check_not_removed()
            await state.changed()

    async def _wait_at_most(self, timeout: float) -> None:
        if self._state.is_final:
            return
        try:
            await asyncio.wait_for(self._wait(), timeout)
        except TimeoutError:
            raise TimeoutError(f"the job {self.id} is still {self.status} after {timeout:g} s") from None

    def __repr__(self) -> str:
        return f"<Job {self.id} of {self._state.kind}, {self.status}>"


class Tasks:
    """Submits tasks to the mesh, and works on the tasks of other members.

    Use it as ``mesh.tasks``, on the mesh's event loop. docs/mesh/tasks.md shows how.
    """

    _recovery: Recovery  # set by `start`, together with `_submitter`

    def __init__(self, mesh: Host, store: JobStore) -> None:
        self._host = mesh
        self._store = store
        self._check_loop = mesh.node._runtime.check_loop
        self._wire = Wire(mesh.node, mesh.members)
        self._channel = Channel(self._wire)
        serve_no_output(self._channel)
        self._output = OutputClient(mesh, self._channel, store)
        self._services: dict[str, Service] = {}
        self._counters = Counter(dict.fromkeys(_COUNTERS, 0))
        self._submitter: Submitter | None = None
        self._worker: Worker | None = None
        self._schedules: dict[str, Schedule] = {}
        self._scheduler: Scheduler | None = None
        self._summary: StoreSummary | None = None
        self._repeating: set[str] = set()
        self._has_warned_of_keys = False
        self._exit = AsyncExitStack()
        self._is_stopping = False

    async def start(self) -> None:
        """Load the stored jobs. The mesh calls this.

        :meta private:
        """
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._wire)
            self._channel.start()
            stack.callback(self._output.stop)
            submitter = Submitter(self._host, self._wire, self._store, self._counters)
            recovery = Recovery(submitter, self._host, self._wire)
            stack.push_async_callback(submitter.stop)
            await self._store.open(self._host.members.mesh_id, self._host.node.peer_id, recovery)
            submitter.dispatcher.start()
            if self._store.is_shared:
                self._wire.spawn(OrphanedJobs(submitter, self._host, recovery.knows).run())
            self._summary = StoreSummary(self._host, self._wire, self._store)
            stack.push_async_callback(self._stop_summary)
            if await self._summary.may_have_jobs():
                submitter.dispatcher.announce_stored_jobs(self._summary.store_id)
            stack.push_async_callback(self._stop_worker)
            stack.push_async_callback(self._stop_scheduler)
            self._scheduler = Scheduler(submitter, recovery, self._host, self._wire)
            self._scheduler.start(self._schedules.values())
            self._is_stopping = False
            self._submitter = submitter
            self._recovery = recovery
            self._worker = None
            # The start has succeeded, so leave the cleanup to `stop`, which runs it in reverse order.
            self._exit = stack.pop_all()
        if self._services:
            self._announce()

    async def begin_stop(self) -> None:
        """Learn that the mesh stops, before any part that a task may use does. The mesh calls this.

        :meta private:
        """
        self._is_stopping = True
        if self._worker:
            self._worker.begin_stop()
        await self._stop_scheduler()

    async def _stop_scheduler(self) -> None:
        if scheduler := self._scheduler:
            self._scheduler = None
            await scheduler.stop()

    async def _stop_summary(self) -> None:
        if summary := self._summary:
            self._summary = None
            await summary.stop()

    async def _stop_worker(self) -> None:
        """Finish or hand back the running tasks. Jobs can still be submitted."""
        try:
            if self._worker:
                await self._worker.stop()
        finally:
            self._worker = None

    def _handlers(self) -> HandlerKind:
        """Return the running hooks, for which a graceful shutdown waits."""
        assert self._submitter is not None
        return self._submitter.hooks.handlers()

    async def stop(self) -> None:
        """Finish or hand back the running tasks, and close the store. The mesh calls this.

        :meta private:
        """
        await self._exit.aclose()

    def serve(
        self,
        cls: type[BaseTask],
        *,
        concurrency: int = 1,
        allow: Iterable[str] | Callable[[str], object] | None = None,
        grace: float = 30,
        processes: bool = False,
        max_tasks_per_child: int | None = None,
    ) -> None:
        """Make this member a worker for the tasks of one class, whenever the mesh runs.

        A later call for a class of the same name and module replaces this one.

        Parameters
        ----------
        cls
            A subclass of `Task`.
        concurrency
            How many of these tasks may run on this member at once.
        allow
            The names or peer ids of the other members that may submit these tasks, or a function of the name. With
            None, every member may submit them. After a takeover, it must admit both a job's author and its new owner.
        grace
            The seconds that running tasks get to finish when the mesh stops.
        processes
            Run the attempts in child processes, of which there are at most `concurrency`. Each imports the class.
        max_tasks_per_child
            Replace a child process after this many attempts, which frees any memory that they have leaked. It requires
            ``processes=True``. With None, there is no limit.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid, a child process could not import the class, or this member serves a class of the
            same name from another module.
        """
        if not isinstance(cls, type) or not issubclass(cls, BaseTask) or cls.process is BaseTask.process:
            raise TypeError(f"serve takes a subclass of Task with a process method, not {cls!r:.100}")
        if served := self._services.get(route_of(cls.__name__)):
            classes.check_replacement(served.cls, cls)
        concurrency = min(check_int("concurrency", concurrency), _MAX_CONCURRENCY)
        grace = check_seconds("grace", grace, allow_zero=True, allow_infinite=True)
        location = None
        if read_flag("processes", processes):
            require_linux("processes=True")
            location = locate_class(cls)
        if max_tasks_per_child is not None:
            check_int("max_tasks_per_child", max_tasks_per_child)
            if location is None:
                raise ValueError("max_tasks_per_child requires processes=True")
        warn_of_class_options(cls)  # type: ignore[arg-type]  # mypy takes this class for unhashable
        service = Service(cls, concurrency, self._read_allow(allow), grace, location, max_tasks_per_child)
        self._services[route_of(cls.__name__)] = service
        if self._submitter and self._submitter.is_open:
            self._announce()

    @overload
    async def submit[Returned](
        self,
        task: AsyncTaskOf[Returned],
        *,
        id: str | None = None,
        priority: int = 5,
        retries: int = 0,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
        timeout: float | timedelta | None = None,
        delay: float | timedelta = 0,
        needs: Mapping[str, float] | None = None,
        where: Iterable[str] | None = None,
        after: Iterable[Job] = (),
        key: str | None = None,
    ) -> Job[Returned]: ...

    @overload
    async def submit[Returned](
        self,
        task: TaskOf[Returned],
        *,
        id: str | None = None,
        priority: int = 5,
        retries: int = 0,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
        timeout: float | timedelta | None = None,
        delay: float | timedelta = 0,
        needs: Mapping[str, float] | None = None,
        where: Iterable[str] | None = None,
        after: Iterable[Job] = (),
        key: str | None = None,
    ) -> Job[Returned]: ...

    async def submit(
        self,
        task: object,
        *,
        id: str | None = None,
        priority: int = 5,
        retries: int = 0,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
        timeout: float | timedelta | None = None,
        delay: float | timedelta = 0,
        needs: Mapping[str, float] | None = None,
        where: Iterable[str] | None = None,
        after: Iterable[Job] = (),
        key: str | None = None,
    ) -> Job:
        """Submit a task, and return its `Job` once the job is on disk.

        If this call is cancelled, the job may still run. Each time may be given in seconds or as a timedelta.

        Parameters
        ----------
        task
            An instance of a subclass of `Task`.
        id
            An id for the job, of 1 to 200 printable characters. If a job with this id exists, that job is returned.
            All task classes share one set of ids, so that job must be of the same class.
        priority
            Jobs with a lower number start first.
        retries
            How often the job is tried again after an attempt has raised an exception or timed out.
        retry_delay
            The seconds before the first retry. The delay doubles with each retry, up to 300 s or `retry_delay`,
            whichever is larger. Each delay varies at random by up to 20%.
        timeout
            The seconds that one attempt may take.
        delay
            The seconds to wait before the first attempt may start.
        needs
            How much of a worker's labels each attempt reserves, such as ``{"gpu": 1}``.
        where
            The names or peer ids of the members that may do the work. To select workers by label, use `needs`.
        after
            Jobs that must be done first. The task receives their results as ``inputs``.
        key
            A string of 1 to 200 printable characters. Jobs with the same key run one at a time, in order of submission.
            Members that share ``tasks_url`` share their keys.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid, `id` belongs to a job of another class, or the task's fields cannot be encoded in
            1 MiB.
        OSError
            The job could not be stored.
        NotPermitted
            This member was removed from the mesh.
        """
        submitter = self._running()
        recovery = self._recovery
        self._check_not_removed()
        if not isinstance(task, BaseTask):
            raise TypeError(f"submit takes an instance of a Task, not {task!r:.100}")
        job_id = next(submitter.new_ids) if id is None else _check_id(id)
        job = _new_job(task, job_id, priority, retries, retry_delay, timeout, needs, where)
        if isinstance(after, Job):
            raise TypeError("after takes a list of jobs: write after=[job]")
        if after != ():
            job.inputs = await recovery.latest([await self._read_input(each) for each in after])
            job.spec = job.spec._replace(after=tuple(each.id for each in job.inputs))
        if delay != 0 and (seconds := read_duration("delay", delay, allow_zero=True)):
            job.postpone(seconds)
        if key is not None:
            job.spec = job.spec._replace(key=_check_id(key, "key"))
            await self._prepare_keys()
        with job_span("send", job.kind, job_id) as trace:
            submitter.prepare(job, trace)
            existing = await submitter.add(job)
        if existing is not None:
            if (kind := class_name(existing.kind)) != job.kind:
                raise ValueError(
                    f"the id {job_id!r} belongs to a {kind} job, so the {job.kind} task was not submitted. "
                    "Prefix ids with the task's name"
                )
            return Job(self, submitter, recovery.state_of(existing))
        return Job(self, submitter, submitter.jobs.get(job.id, job))

    def schedule(
        self,
        task: BaseTask,
        *,
        id: str,
        every: float | timedelta | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        priority: int = 5,
        retries: int = 0,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
        timeout: float | timedelta | None = None,
        needs: Mapping[str, float] | None = None,
        where: Iterable[str] | None = None,
    ) -> None:
        """Submit a task periodically, whenever the mesh runs. A new schedule first runs at its next due time.

        Members that share ``tasks_url`` may all declare the same schedule, and each occurrence becomes one job. An
        occurrence is skipped while the previous job is unfinished. After downtime, one late occurrence runs.
        A schedule's jobs share a key, so reruns of old occurrences run one at a time too.

        Parameters
        ----------
        task
            An instance of a subclass of `Task`. Its fields are serialized once, by this call.
        id
            The schedule's id, of 1 to 175 printable characters. Declaring an id again replaces that schedule. Its jobs
            have ids such as ``report@2030-01-31T07:00:00Z``.
        every
            The interval, in seconds or as a timedelta. It counts from the Unix epoch, so 3600 means on the hour in UTC.
        cron
            A cron expression with five fields or a period such as ``"@daily"``, instead of `every`. It requires the
            ``cron`` extra.
        timezone
            The time zone for `cron`, as a ``ZoneInfo`` or an IANA name such as ``"Europe/Berlin"``. The default is UTC.
        priority, retries, retry_delay, timeout, needs, where
            The options of each job, as in `submit`.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid, or the task's fields cannot be encoded in 1 MiB.
        """
        if not isinstance(task, BaseTask):
            raise TypeError(f"schedule takes an instance of a Task, not {task!r:.100}")
        template = _new_job(task, id, priority, retries, retry_delay, timeout, needs, where)
        schedule = Schedule(template, read_timing(every, cron, timezone))
        if self._scheduler:
            if self._wire.loop.is_running():  # between two runs of the loop, its thread may call this method
                self._check_loop()
            self._scheduler.declare(schedule)
        schedule.warn_if_replacing(self._schedules.get(id))
        self._schedules[id] = schedule

    async def get(self, id: str) -> Job:
        """Return the job with this id. A job can be found until a day after its end.

        Raises
        ------
        KeyError
            There is no such job.
        OSError
            The stored jobs cannot be read.
        """
        submitter = self._running()
        if not (found := await self._recovery.find([_check_id(id)])):
            raise KeyError(f"there is no job {id!r}")
        return Job(self, submitter, found[id])

    @overload
    def map[Returned](
        self, tasks: Iterable[AsyncTaskOf[Returned]], *, window: int = 256, **options: Unpack[_MapOptions]
    ) -> AsyncGenerator[Returned]: ...

    @overload
    def map[Returned](
        self, tasks: Iterable[TaskOf[Returned]], *, window: int = 256, **options: Unpack[_MapOptions]
    ) -> AsyncGenerator[Returned]: ...

    async def map(self, tasks: Iterable[Any], *, window: int = 256, **options: Any) -> AsyncGenerator[Any]:
        """Submit many tasks, and yield their results in the order of the tasks.

        The iterator raises the first failure. A failure, or closing the iterator, cancels the remaining submitted jobs.
        If this member stops or is removed, those jobs stay in the store.

        Parameters
        ----------
        window
            How many jobs may be submitted whose results have not been yielded yet.
        **options
            The options of `submit`, except ``id``.
        """
        check_int("window", window)
        if "id" in options:
            raise TypeError("map does not accept id=, because each task becomes a separate job")
        source = iter(tasks)
        # An iterator, as for `after` or `where`, would be exhausted by the first job.
        options = {name: list(each) if isinstance(each, Iterator) else each for name, each in options.items()}
        submissions: deque[asyncio.Task[Job]] = deque()
        try:
            while True:
                for task in islice(source, window - len(submissions)):
                    # The fields are read at once, since the source may refill a list for its next task.
                    submissions.append(start_eagerly(self.submit(task, **options)))
                if not submissions:
                    return
                # Shielded, so that a cancelled iteration still gets the job that `_abandon` has to cancel.
                yield await (await asyncio.shield(submissions[0])).result()
                self._store.forget(submissions.popleft().result().id)
        finally:
            for submission in submissions:
                submission.add_done_callback(self._abandon)

    def get_stats(self) -> dict[str, int]:
        """Return the gauges and counters of this member's jobs. ``working`` counts the attempts that run here."""
        submitter = self._submitter
        working = list(self._worker.working) if self._worker else []
        running = sum(len(each) for each in list(submitter.placed.values())) if submitter else 0
        waiting = len(submitter.unfinished) - running if submitter else 0
        gauges = {"waiting": waiting, "running": running, "working": len(working)}
        gauges["hung"] = sum(each.is_hung for each in working)
        scheduler = self._scheduler
        schedules = scheduler.get_stats() if scheduler else {"schedules_failing": 0, "schedules_skipping": 0}
        return {**gauges, **schedules, **self._counters, "invalid": self._wire.invalid}

    def overview(self, limit: int) -> list[list[Any]]:
        """Return the rows for the dashboard: the jobs that have ended last, then running and waiting ones.

        :meta private:
        """
        if (submitter := self._submitter) is None:
            return []
        waiting = (each for each in submitter.jobs.values() if each.status == "waiting")
        unfinished = (
            each.summary(submitter.dispatcher.why_waiting(each)) for each in chain(*submitter.placed.values(), waiting)
        )
        return list(islice(chain(submitter.last_ended, unfinished), limit))

    def _store_overview(self, limit: int) -> tuple[list[Any] | None, bool]:
        """Return the store's summary, and whether the last attempt to read it has failed."""
        return (self._summary.read(limit), self._summary.is_failing) if self._summary else (None, False)

    def _schedule_overview(self) -> list[list[Any]]:
        return self._scheduler.overview() if self._scheduler else []

    def _running(self) -> Submitter:
        """Return the current submitter. Raises if the mesh is stopped, or if this is not its event loop."""
        self._check_loop()
        return self._open_submitter()

    def _open_submitter(self) -> Submitter:
        if self._submitter is None or not self._submitter.is_open:
            raise NodeClosed("the mesh is not running: use `async with Mesh(…)`, or await mesh.start()")
        return self._submitter

    def _check_not_removed(self) -> None:
        if self._host.is_removed():
            raise NotPermitted(REMOVED)

    async def _prepare_keys(self) -> None:
        """Make sure that the store can take a job with a key. Raises OSError."""
        if self._store.is_in_memory and not self._has_warned_of_keys:
            self._has_warned_of_keys = True
            logger.warning(
                "This ephemeral member has no tasks_url, so a key orders only the jobs that this process submits. "
                "Give all submitters the same tasks_url to share their keys"
            )
        await self._store.keys.create()

    def _abandon(self, submission: asyncio.Task[Job]) -> None:
        """Cancel a job that `map` has submitted, and whose result will not be read."""
        if submission.cancelled() or submission.exception() or self._host.is_removed():
            return
        if (job := submission.result())._submitter.is_open:
            job._submitter.cancel(job._state)
            job._submitter.store.forget(job.id)

    def _announce(self) -> None:
        """Publish the served classes to the mesh, and create the worker on first use."""
        submitter = self._open_submitter()
        if self._wire.loop.is_running():  # between two runs of the loop, its thread may call `serve`
            self._check_loop()
        if self._is_stopping:
            return
        if self._worker is None:
            self._worker = Worker(self._host, self._wire, self._channel, self._services, self._store.folder)
        self._worker.announce()
        submitter.dispatcher.refresh(self._host.node.peer_id)

    def _read_allow(self, allow: Any) -> Callable[[str, str], object] | None:
        """Convert ``allow=`` to a predicate of a peer id and a name. This member itself is always allowed."""
        own_id = self._host.node.peer_id
        if allow is None:
            return None
        if callable(allow) and not inspect.iscoroutinefunction(allow):
            return lambda peer_id, name: peer_id == own_id or allow(name)
        names = read_names(allow, "allow must be member names or a synchronous function") | {own_id}
        return lambda peer_id, name: name in names or peer_id in names

    async def _repeat(self, job_id: str) -> Job:
        """Restart a final job, and return a new handle.

        Even this member's own job goes through a stored request, so that nothing starts while the store is unwritable.
        """
        self._running()
        self._check_not_removed()
        if (record := (await self._store.get([job_id])).get(job_id)) is None:
            raise KeyError(f"there is no job {job_id!r}")
        if record.status not in FINAL or job_id in self._repeating:
            raise ValueError(f"the job {job_id!r} cannot be repeated, because it has not ended")
        self._repeating.add(job_id)
        try:
            if record.status == "failed" and not self._store.is_in_memory:
                await record_reruns(self._store.schedules, self._store.archive, [job_id])
            await self._request_repetition(record)
        finally:
            self._repeating.remove(job_id)
        return await self.get(job_id)

    async def _request_repetition(self, record: Record) -> None:
        """Store a "repeat" request, and poll until the owner has acted on it.

        A request may also disappear in a database failover, so only a new generation counts as success.
        """
        old_generation = JobState.read(record).generation
        key = key_of(record)
        deadline = self._wire.loop.time() + _OWNER_TIMEOUT_S
        for polls in count():
            self._check_not_removed()
            if record.request != "repeat":
                if StoredState.decode(record.state).generation != old_generation:
                    return
                await self._store.request(record.id, "repeat", key)
            if self._wire.loop.time() > deadline:
                raise TimeoutError(f"the job {record.id!r} starts again when a member has its class and can store it")
            if record.owner == self._host.node.peer_id:
                self._store.hurry()
            await asyncio.sleep(backoff_delay(polls, _FIRST_POLL_S, _OWNER_POLL_S))
            if (latest := (await self._store.get([record.id], with_spec=False)).get(record.id)) is None:
                return
            record = latest

    async def _read_input(self, job: Job) -> JobState:
        """Validate one item of ``after=``, and return its state. The handle may come from another `Mesh`."""
        if not isinstance(job, Job):
            raise TypeError(f"after takes jobs, not {job!r:.100}")
        try:
            handle = job if job._tasks is self else await self.get(job.id)
            return await handle._current()
        except KeyError:
            raise ValueError(f"after takes jobs from this member's store, which has no job {job.id!r}") from None


def _new_job(
    task: BaseTask,
    job_id: str,
    priority: int,
    retries: int,
    retry_delay: float | timedelta,
    timeout: float | timedelta | None,
    needs: Mapping[str, float] | None,
    where: Iterable[str] | None,
) -> JobState:
    """Check the options that `submit` and `schedule` share, and return a job that is not stored yet."""
    cls = type(task)
    warn_of_class_options(cls)  # type: ignore[arg-type]  # mypy takes this class for unhashable
    fields, shape = encode_fields(task)
    # This runs for every job. Calling the class with keywords would build a dict, which `__new__` avoids.
    spec = Spec.__new__(
        Spec,
        fields=fields,
        priority=check_int("priority", priority, minimum=0),
        retries=check_int("retries", retries, minimum=0),
        timeout=None if timeout is None else read_duration("timeout", timeout, allow_infinite=True),
        needs=None if needs is None else dict(read_needs(needs)) or None,
        has_hooks=has_hooks(cls),
        origin=classes.origin_of(cls),
        retry_delay=None if retry_delay == DEFAULT_RETRY_DELAY_S else _check_retry_delay(retry_delay),
    )
    job = JobState(job_id, cls.__name__, spec)
    job.cls = cls
    job.shape = shape
    if where is not None:
        job.allowed = read_names(where, "where must be member names (to select workers by label, use needs=)")
        job.spec = spec._replace(has_worker_list=True)
    return job


def _check_retry_delay(seconds: float | timedelta) -> float:
    return read_duration("retry_delay", seconds, allow_zero=True)


def _check_id(value: str, name: str = "id") -> str:
    check_text(**{name: value})
    if not 0 < len(value) <= 200 or not value.isprintable():
        raise ValueError(f"{name} must have 1 to 200 printable characters, not {value!r:.100}")
    return value
