"""Runs the `success` or `failure` of final jobs.

A hook may end the process. So each start after the first is counted on disk beforehand, and the count is taken back if
the mesh stops in good order. Hooks with a count take turns, so that only the guilty one reaches the limit.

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
from peercore.mesh.tasks.values import build_task, is_typed
from peercore.node.gate import HandlerKind
from peercore.outbox.errors import RetryLater

MAX_RESTARTS = 3
GRACE_S = 2.0
_POLL_S = 0.25
_TURN_S = 5.0
"""How long a hook that has not ended keeps the others from their turns."""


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
        has_folder: bool,
    ) -> None:
        self._host = host
        self._save = save
        self._on_settled = on_settled
        self._tasks: set[asyncio.Task[object]] = set()
        self._gate = host.node._gate
        self._has_folder = has_folder
        self._held_up: set[asyncio.Task[object] | None] = set()  # those of the tasks that cannot begin their hooks
        self._counted: dict[JobState, None] = {}
        self._turn = asyncio.Lock()
        self._log_throttle = LogThrottle(10, 60.0)
        self._postponement_throttle = LogThrottle(10, 60.0)
        self._owns = owns
        self.postponed = 0
        # A web request may end a job. The hook outlives that request, and must not inherit its context variables.
        self._context = contextvars.copy_context()

    def start(self, job: JobState, may_have_begun: bool) -> None:
        """Run a job's hook as soon as that is possible."""
        if self._must_wait_for_restart():
            return
        task = self._context.copy().run(asyncio.create_task, self._run(job, may_have_begun))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def handlers(self) -> HandlerKind:
        """Return the running hooks, for a mesh that stops."""
        return HandlerKind("hooks", GRACE_S, lambda: self._tasks - self._held_up, least_s=GRACE_S)

    def cancel(self) -> None:
        """End the hooks. They stay due."""
        for task in self._tasks - self._gate.stoppers:
            task.cancel()
        for job in list(self._counted):
            self._take_count_back(job)

    def _must_wait_for_restart(self) -> bool:
        return not self._gate.takes_more and self._has_folder

    async def _run(self, job: JobState, may_have_begun: bool) -> None:
        ACTOR.set(job)
        with suppress(asyncio.CancelledError):
            while True:
                delay = None
                try:
                    if await self._try(job, await self._build(job), may_have_begun):
                        break
                except RetryLater as request:
                    delay = clamp_delay(request.seconds)
                self._take_count_back(job)
                if delay is not None:
                    await self._postpone(job, delay)
                    if self._must_wait_for_restart() or not self._owns(job):
                        return
            self._counted.pop(job, None)
            self._on_settled(job)
            return
        if exit_of(job):
            self._counted.pop(job, None)

    async def _postpone(self, job: JobState, delay: float) -> None:
        if self._postponement_throttle.admit() is not None:
            logger.warning("The hook of the %s job %r asks to be retried in %g s", job.kind, job.id, delay)
        task = asyncio.current_task()
        self._held_up.add(task)
        self.postponed += 1
        try:
            await asyncio.sleep(delay)
        finally:
            self.postponed -= 1
            self._held_up.remove(task)

    async def _build(self, job: JobState) -> BaseTask:
        """Wait for a class that takes the job. After a restart, the application may import it later."""
        unfit = None

        def can_begin() -> bool:
            is_member = not (self._gate.is_closed or self._host.is_removed())
            return is_member and job.find_class() not in (None, unfit)

        await self._gate.until_started()
        while True:
            if not can_begin():
                self._held_up.add(asyncio.current_task())
                await poll_until(can_begin, interval=_POLL_S)
                self._held_up.remove(asyncio.current_task())
            if (cls := job.find_class()) is None:  # another thread has just defined a namesake
                continue
            try:
                task = build_task(cls, job.spec.fields)
                task.id, task.attempt, task.mesh = job.id, job.attempt, self._host.task_mesh
                task.submitter = self._author_of(job)
                if job.status == "done" and is_typed(job.outcome or b""):
                    job.result()  # it may not fit this class
            except (Exception, SystemExit) as error:
                unfit = cls
                job.cls = None
                if self._log_throttle.admit() is not None:
                    logger.error("The hook of the %s job %r cannot begin, and stays due: %r", job.kind, job.id, error)
            else:
                return task

    def _author_of(self, job: JobState) -> str:
        if not job.foreign_author:
            return self._host.members.own.name
        peer_id, name = authors.verify(self._host, job.spec.signature, job.id, job.kind, job.spec.fields)
        return name or peer_id

    async def _try(self, job: JobState, task: BaseTask, may_have_begun: bool) -> bool:
        """Return False if the hook is still due. Raises the hook's `RetryLater`."""
        if job.hook_restarts >= MAX_RESTARTS:
            text = "The hook of the %s job %r is given up, because the process has ended during it %d times"
            logger.error(text, job.kind, job.id, job.hook_restarts)
            return True
        if not job.hook_restarts:
            return await self._call(job, task, may_have_begun)
        async with self._turn:
            self._tasks.add(call := asyncio.create_task(self._call(job, task, True)))
            call.add_done_callback(self._tasks.discard)
            await asyncio.wait([call], timeout=_TURN_S)
        return await call

    async def _call(self, job: JobState, task: BaseTask, is_counted: bool) -> bool:
        if is_counted:
            job.hook_restarts += 1
            self._counted[job] = None
            if not await asyncio.shield(self._save(job)):
                return True  # it is another member's now, or was repeated
        try:
            called = task.success(job.result()) if job.status == "done" else task.failure(job.error())
            if inspect.isawaitable(called):
                await called
        except RetryLater:
            raise
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            if is_from_signal(error):
                raise
            if self._host.is_removed():  # which may be the cause
                return False
            logger.exception("The hook of the %s job %r failed", job.kind, job.id)
            if await self._gate.postpones():
                raise asyncio.CancelledError from None
        return True

    def _take_count_back(self, job: JobState) -> None:
        if job in self._counted:
            del self._counted[job]
            job.hook_restarts -= 1
            self._save(job)
