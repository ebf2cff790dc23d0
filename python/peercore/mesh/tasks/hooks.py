"""Runs a task's `success` or `failure` hook on the submitter, once the job's outcome is on disk.

A hook runs at least once: it stays *due* in the store until it has ended, and starts again after a crash. A hook that
itself crashes the process would thus cause a crash loop. Each start after the first is therefore counted on disk
beforehand, and the hook is abandoned at `MAX_RESTARTS`. A graceful shutdown undoes the count. Hooks that have a count
run one at a time, so that only the one that crashes reaches the limit.

A hook that raises `RetryLater` stays due, and runs again after the delay. While it waits, it is not counted, and does
not delay a shutdown.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Callable
from contextlib import suppress

from peercore.base.log_throttle import LogThrottle
from peercore.base.waiting import poll_until
from peercore.mesh.member_list import logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.exits import ACTOR, exit_of, is_from_signal
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.retry_advice import clamp_delay
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.values import build_task, is_typed
from peercore.node.gate import HandlerKind
from peercore.outbox.errors import RetryLater, ungrouped

MAX_RESTARTS = 3
GRACE_S = 2.0
_POLL_S = 0.25
_EXCLUSIVE_S = 5.0
"""How long a restarted hook runs alone before the next one may start."""


class Hooks:
    """The hooks of one run of a member. Create it while the member starts.

    Parameters
    ----------
    owns
        Returns whether this member is still responsible for a job.
    save
        Stores a job whose hook is still due.
    on_settled
        Is called with a job whose hook has run.

    Attributes
    ----------
    postponed
        How many hooks are waiting after a `RetryLater`.
    """

    def __init__(
        self,
        host: Host,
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
        self._is_store_shared = store.is_shared
        self._waiting_tasks: set[asyncio.Task[object] | None] = set()  # tasks that a shutdown need not wait for
        self._counted: dict[JobState, None] = {}  # the jobs whose current start is included in `hook_restarts`
        self._restart_lock = asyncio.Lock()
        self._log_throttle = LogThrottle(10, 60.0)
        self._postponement_throttle = LogThrottle(10, 60.0)
        self._owns = owns
        self.postponed = 0
        # A web request may end a job. The hook outlives that request, and must not inherit its context variables.
        self._context = contextvars.copy_context()

    def start(self, job: JobState, may_have_begun: bool) -> None:
        """Run a job's hook as soon as possible. `may_have_begun` is true for a final job loaded from the store."""
        if self._must_wait_for_restart():
            return
        task = self._context.copy().run(asyncio.create_task, self._run(job, may_have_begun))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def handlers(self) -> HandlerKind:
        """Return the running hooks, for a mesh that stops."""
        return HandlerKind("hooks", GRACE_S, lambda: self._tasks - self._waiting_tasks, least_s=GRACE_S)

    def cancel(self) -> None:
        """Cancel the running hooks, except one that is itself stopping the mesh. They stay due."""
        for task in self._tasks - self._gate.stoppers:
            task.cancel()
        for job in list(self._counted):
            self._undo_restart_count(job)

    def _must_wait_for_restart(self) -> bool:
        """Return whether to leave hooks to the next run, late in a shutdown. An ephemeral member has no next run."""
        return not self._gate.accepts_work and self._has_folder

    async def _run(self, job: JobState, may_have_begun: bool) -> None:
        """Call a job's hook until it is no longer due, and then settle the job."""
        ACTOR.set(job)
        with suppress(asyncio.CancelledError):
            while True:
                delay = None
                try:
                    if await self._call_within_limit(job, await self._build(job), may_have_begun):
                        break
                except RetryLater as request:
                    delay = clamp_delay(request.seconds)
                self._undo_restart_count(job)
                if delay is not None and not await self._postpone(job, delay):
                    return
            self._counted.pop(job, None)
            self._on_settled(job)
            return
        # The hook was cancelled. If its own `sys.exit()` is the cause, `cancel` must not undo the count.
        if exit_of(job):
            self._counted.pop(job, None)

    async def _postpone(self, job: JobState, delay: float) -> bool:
        """Wait after a `RetryLater`, and return whether this member is still to run the hook."""
        if self._postponement_throttle.admit() is not None:
            logger.warning("The hook of the %s job %r asks to be retried in %g s", job.kind, job.id, delay)
        task = asyncio.current_task()
        self._waiting_tasks.add(task)
        self.postponed += 1
        try:
            await asyncio.sleep(delay)
            # After a freeze or an outage, only a write shows whether another member has taken the job over.
            if self._is_store_shared and not await asyncio.shield(self._save(job)):
                return False
            return self._owns(job) and not self._must_wait_for_restart()
        finally:
            self.postponed -= 1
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
                self._waiting_tasks.add(asyncio.current_task())
                await poll_until(can_begin, interval=_POLL_S)
                self._waiting_tasks.remove(asyncio.current_task())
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

    async def _call_within_limit(self, job: JobState, task: BaseTask, may_have_begun: bool) -> bool:
        """Call the hook, subject to the restart limit. Return False if it is still due. Raises its `RetryLater`."""
        if job.hook_restarts >= MAX_RESTARTS:
            text = "The hook of the %s job %r is given up, because the process died while running it %d times"
            logger.error(text, job.kind, job.id, job.hook_restarts)
            return True
        if not job.hook_restarts:
            return await self._call(job, task, may_have_begun)
        async with self._restart_lock:
            call = asyncio.create_task(self._call(job, task, is_counted=True))
            self._tasks.add(call)
            call.add_done_callback(self._tasks.discard)
            await asyncio.wait([call], timeout=_EXCLUSIVE_S)
        return await call

    async def _call(self, job: JobState, task: BaseTask, is_counted: bool) -> bool:
        """Call the hook once, and log its exception. Returns and raises as `_call_within_limit` does."""
        if is_counted:
            job.hook_restarts += 1
            self._counted[job] = None
            if not await asyncio.shield(self._save(job)):
                return True  # it is another member's now, or was repeated
        try:
            called = task.success(job.result()) if job.status == "done" else task.failure(job.error())
            if inspect.isawaitable(called):
                await called
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            if isinstance(request := ungrouped(error), RetryLater):
                raise request from None
            if is_from_signal(error):
                raise
            if self._host.is_removed():  # the removal from the mesh may have caused the error
                return False
            logger.exception("The hook of the %s job %r failed", job.kind, job.id)
            if await self._gate.postpones():  # a shutdown may have caused the error, so the hook stays due
                raise asyncio.CancelledError from None
        return True

    def _undo_restart_count(self, job: JobState) -> None:
        if job in self._counted:
            del self._counted[job]
            job.hook_restarts -= 1
            self._save(job)
