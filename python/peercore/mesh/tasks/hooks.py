"""Runs a task's `success` or `failure` hook on the submitter, once the job's outcome is on disk.

A hook runs at least once: it stays *due* in the store until it has ended, and starts again after a crash. A hook that
itself crashes the process would thus cause a crash loop. Each start after the first is therefore counted on disk
beforehand, and the hook is abandoned at `MAX_RESTARTS`. A graceful shutdown undoes the count. Hooks that have a count
run one at a time, so that only the one that crashes reaches the limit.

A hook that raises stays due too, and runs again after a backoff or the delay of its `RetryLater`. While it waits in the
`HookQueue`, it is not counted, and does not delay a shutdown. The delay is not stored, so a deployment that fixes the
hook runs it at once.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle
from peercore.base.waiting import poll_until
from peercore.mesh.member_list import logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.exits import ACTOR, exit_of, is_from_signal
from peercore.mesh.tasks.hook_queue import HookQueue, Tries
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.retry_advice import advice_for
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.values import build_task, is_typed
from peercore.node.gate import HandlerKind
from peercore.outbox.errors import errors_inside

MAX_RESTARTS = 3
GRACE_S = 2.0
_POLL_S = 0.25
_EXCLUSIVE_S = 5.0
"""How long a restarted hook runs alone before the next one may start."""
_FIRST_RETRY_S = 1.0
_MAX_RETRY_S = 86400.0
_FAILURES_IN_A_MINUTE = 6


class Hooks:
    """The hooks of one run of a member. Create it while the member starts.

    Parameters
    ----------
    jobs
        `Submitter.jobs`.
    owns
        Returns whether this member is still responsible for a job.
    save
        Stores a job whose hook is still due.
    on_settled
        Is called with a job whose hook has run.

    Attributes
    ----------
    queue
        The hooks that wait to run again.
    """

    def __init__(
        self,
        host: Host,
        jobs: dict[str, JobState],
        owns: Callable[[JobState], bool],
        save: Callable[[JobState], asyncio.Future[bool]],
        on_settled: Callable[[JobState], None],
        store: JobStore,
    ) -> None:
        self._host = host
        self._save = save
        self._on_settled = on_settled
        self._tasks: set[asyncio.Task[object]] = set()
        self._gate = host.node._gate  # says whether the member is starting, running or shutting down
        self._has_folder = store.folder is not None
        self._store = store
        self._waiting_tasks: set[asyncio.Task[object] | None] = set()  # tasks that a shutdown need not wait for
        self._counted: dict[JobState, None] = {}  # the jobs whose current start is included in `hook_restarts`
        self._restart_lock = asyncio.Lock()
        self._log_throttle = LogThrottle(10, 60.0)
        self._postponement_throttle = LogThrottle(10, 60.0)
        # One for each class, so that a frequent failure hides no rare one.
        self._retry_throttles = defaultdict[str, LogThrottle](partial(LogThrottle, 10, 60.0))
        self._owns = owns
        self.queue = HookQueue(host, store, jobs, self._spawn, self._must_wait_for_restart)
        # A web request may end a job. The hook outlives that request, and must not inherit its context variables.
        self._context = contextvars.copy_context()

    def start(self, job: JobState, may_have_begun: bool) -> None:
        """Run a job's hook as soon as possible. `may_have_begun` is true for a final job loaded from the store."""
        if self._must_wait_for_restart():
            return
        if may_have_begun:
            self.queue.add(job, Tries(is_adopted=True), delay=0)
        else:
            self._spawn(job, Tries())

    def handlers(self) -> HandlerKind:
        """Return the running hooks, for a mesh that stops."""
        return HandlerKind(
            "hooks", GRACE_S, lambda: self._tasks - self._waiting_tasks, has_more=self.queue.is_busy, least_s=GRACE_S
        )

    def cancel(self) -> None:
        """Cancel the running hooks, except one that is itself stopping the mesh. They stay due."""
        self.queue.stop()
        for task in self._tasks - self._gate.stoppers:
            task.cancel()
        for job in list(self._counted):
            self._undo_restart_count(job)

    def _must_wait_for_restart(self) -> bool:
        """Return whether to leave hooks to the next run, late in a shutdown. An ephemeral member has no next run."""
        return not self._gate.accepts_work and self._has_folder

    def _spawn(self, job: JobState, tries: Tries) -> asyncio.Task[None]:
        task = self._context.copy().run(asyncio.create_task, self._run(job, tries))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _run(self, job: JobState, tries: Tries) -> None:
        """Call a job's hook, and then settle the job or let the hook wait."""
        ACTOR.set(job)
        with suppress(asyncio.CancelledError):
            # An adopted job needs no such check, because the write of its count is one.
            if tries.has_waited and not tries.is_adopted and not await self._is_still_own(job):
                return
            delay = await self._call_within_limit(job, await self._build(job), tries)
            if delay is None:
                self._counted.pop(job, None)
                self._on_settled(job)
            else:
                self._undo_restart_count(job)
                if self._owns(job):
                    self.queue.add(job, tries, delay)
            return
        # The hook was cancelled. If its own `sys.exit()` is the cause, `cancel` must not undo the count.
        if exit_of(job):
            self._counted.pop(job, None)

    async def _is_still_own(self, job: JobState) -> bool:
        """Write a shared job, which after a freeze or an outage shows whether another member has taken it over."""
        with self._not_delaying_shutdown():
            return not self._store.is_shared or await asyncio.shield(self._save(job))

    @contextmanager
    def _not_delaying_shutdown(self) -> Iterator[None]:
        task = asyncio.current_task()
        self._waiting_tasks.add(task)
        try:
            yield
        finally:
            self._waiting_tasks.remove(task)

    async def _build(self, job: JobState) -> BaseTask:
        """Rebuild the task, waiting for a compatible class. After a restart, the application may import it late."""
        incompatible_class = None

        def can_begin() -> bool:
            is_member = not (self._gate.is_closed or self._host.is_removed())
            return is_member and job.find_class() not in (None, incompatible_class)

        await self._gate.until_started()
        while True:
            if not can_begin():
                with self._not_delaying_shutdown():
                    await poll_until(can_begin, interval=_POLL_S)
            if (cls := job.find_class()) is None:  # another thread has just defined a namesake
                continue
            try:
                task = build_task(cls, job.spec.fields)
                task.id = job.id
                task.attempt = job.attempt
                task.mesh = self._host.task_mesh
                task.submitter = self._author_of(job)
                if job.status == "done" and is_typed(job.outcome or b""):
                    job.result()  # raises if the result does not match this class's annotation
            except (Exception, SystemExit) as error:
                incompatible_class = cls
                job.cls = None
                if self._log_throttle.admit() is not None:
                    logger.error(
                        "The hook of the %s job %r cannot begin, and remains pending: %r", job.kind, job.id, error
                    )
            else:
                return task

    def _author_of(self, job: JobState) -> str:
        if not job.foreign_author:
            return self._host.members.own.name
        peer_id, name = authors.verify(self._host, job.spec.signature, job.id, job.kind, job.spec.fields)
        return name or peer_id

    async def _call_within_limit(self, job: JobState, task: BaseTask, tries: Tries) -> float | None:
        """Call the hook, subject to the restart limit. Return the delay of its next call, or None if it is over."""
        if job.hook_restarts >= MAX_RESTARTS:
            text = "The hook of the %s job %r is given up, because the process died while running it %d times"
            logger.error(text, job.kind, job.id, job.hook_restarts)
            return None
        if not job.hook_restarts:
            return await self._call(job, task, tries)
        async with self._restart_lock:
            call = asyncio.create_task(self._call(job, task, tries))
            self._tasks.add(call)
            call.add_done_callback(self._tasks.discard)
            await asyncio.wait([call], timeout=_EXCLUSIVE_S)
        return await call

    async def _call(self, job: JobState, task: BaseTask, tries: Tries) -> float | None:
        """Call the hook once, and return what `_call_within_limit` does."""
        if tries.is_adopted:
            job.hook_restarts += 1
            self._counted[job] = None
            if not await asyncio.shield(self._save(job)):
                return None  # it is another member's now, or was repeated
        if tries.has_waited:
            await self.queue.take_turn()
            if not self._owns(job):
                return None
        failure = None if job.status == "done" else job.error()
        try:
            called = task.success(job.result()) if failure is None else task.failure(failure)
            if inspect.isawaitable(called):
                await called
        except (Exception, SystemExit, KeyboardInterrupt, asyncio.CancelledError) as error:
            if is_from_signal(error) or _is_own_cancellation(error):
                raise
            is_passed_on = all(each is failure for each in errors_inside(error) or [error])
            return await self._on_error(job, tries, error, is_passed_on)
        return None

    async def _on_error(self, job: JobState, tries: Tries, error: BaseException, is_passed_on: bool) -> float | None:
        """Log a hook's exception, and return the delay or None. `is_passed_on` says that it is the hook's argument."""
        advice = advice_for(error)
        if isinstance(advice, float):
            if self._postponement_throttle.admit() is not None:
                logger.warning("The hook of the %s job %r asks to be retried in %g s", job.kind, job.id, advice)
            return advice
        if self._host.is_removed():  # the removal from the mesh may have caused the error
            return 0.0

        delay = None
        if advice == "never" or is_passed_on:
            logger.error("The hook of the %s job %r failed, and is not retried", job.kind, job.id, exc_info=error)
        elif self._store.is_in_memory and tries.failures >= _FAILURES_IN_A_MINUTE and not self.queue.has_room_for(job):
            text = "The hook of the %s job %r failed for a minute, and is given up to free this member's memory"
            logger.error(text, job.kind, job.id, exc_info=error)
        else:
            delay = backoff_delay(tries.failures, _FIRST_RETRY_S, _MAX_RETRY_S, jitter=0.2)
            tries.failures += 1
            self._log_retry(job, tries, error, delay)
        if await self._gate.postpones():  # a shutdown may have caused the error, so the hook stays due
            raise asyncio.CancelledError from None
        return delay

    def _log_retry(self, job: JobState, tries: Tries, error: BaseException, delay: float) -> None:
        """Log each job's first failure, and some of the later ones, of which a broken hook has many."""
        skipped = self._retry_throttles[job.kind].admit() if tries.has_waited else 0
        if skipped is not None:
            sequel = " during the shutdown" if self._gate.is_stopping else f", and is retried in {delay:.0f} s"
            more = f" ({skipped} similar lines were suppressed)" if skipped else ""
            logger.error("The hook of the %s job %r failed%s%s", job.kind, job.id, sequel, more, exc_info=error)

    def _undo_restart_count(self, job: JobState) -> None:
        if job in self._counted:
            del self._counted[job]
            job.hook_restarts -= 1
            self._save(job)


def _is_own_cancellation(error: BaseException) -> bool:
    """Return whether the current task was cancelled, and has not merely awaited something that was."""
    task = asyncio.current_task()
    return isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0
