"""Submits jobs, finds them again and waits for them, and keeps the records of all that."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import Any

from peercore.errors import NodeClosed, NotPermitted, TaskFailed
from peercore.tasks import Job as Handle
from peercore.tasks import Task
from tests.sim.mesh.judge.jobs import Job, Wait
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.judge.tasks import Request, TaskRules
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.task_classes import see, task_of


class JobClient:
    def __init__(self, rules: TaskRules) -> None:
        self._rules, self._jobs = rules, rules.jobs

    async def submit(self, job: Job, after: dict[Job, Handle] | None = None) -> Handle | None:
        """Return the job's handle, unless that fails. The main program then waits for the result."""
        app, handle, options = job.app, None, job.options | ({"after": [*after.values()]} if after else {})
        job.after = [*(after or ())]
        with job.attempt():
            self._jobs.append(job)
            handle = await app.mesh.tasks.submit(task_of(job), id=job.mesh_id, **options)
        if handle:
            self._on_stored(app, job, handle)
            app.moment("job stored")
        return handle

    async def submit_all(self, jobs: list[Job]) -> dict[Job, Handle]:
        """Submit jobs side by side, and return those that are stored."""
        handles = await asyncio.gather(*(job.app.spawn(self.submit(job)) for job in jobs))
        return {job: handle for job, handle in zip(jobs, handles, strict=True) if handle}

    async def submit_again(self, step: Step, job: Job) -> None:
        with self._requesting(step, "submit", job):
            handle = await step.mesh.tasks.submit(task_of(job, is_double=True), id=job.mesh_id, **job.options)
            self._on_stored(step.app, job, handle)

    def _on_stored(self, app: App, job: Job, handle: Handle) -> None:
        app.check_alive()
        app.check("job-id", job.mesh_id in (None, handle.id), job)
        job.mesh_id, job.stored_at = handle.id, min(job.stored_at, now())
        app.spawn(self._wait(app, job, handle))

    async def get(self, step: Step, job: Job) -> Handle | None:
        with self._requesting(step, "get", job):
            return await step.mesh.tasks.get(job.mesh_id)
        return None

    async def follow(self, step: Step, job: Job) -> None:
        """Find a job again, and let the main program wait for it."""
        outcome = self._jobs.outcome_of(job)
        if handle := await self.get(step, job):
            if outcome and self._jobs.outcome_of(job):
                is_final = handle.status == outcome.status or self._jobs.is_shared(job)  # there it may be a poll behind
                step.app.check("job-kept", is_final, job, handle)
            step.app.spawn(self._wait(step.app, job, handle))

    async def cancel(self, step: Step, job: Job, handle: Handle) -> None:
        with self._requesting(step, "cancel", job) as request:
            job.cancels.append(request)
            is_cancelled = await handle.cancel()
            is_right = handle.status in (("cancelled",) if is_cancelled else ("done", "failed"))
            step.app.check("job-cancel", is_right, request, job)
            step.app.spawn(self._wait(step.app, job, handle))

    async def repeat(self, step: Step, job: Job, handle: Handle) -> None:
        with self._requesting(step, "repeat", job) as request:
            job.repeats.append(request)
            await handle.repeat()
            step.app.spawn(self._wait(step.app, job, handle, request))

    async def map(self, step: Step, jobs: list[Job], window: int, leaves_after: int) -> None:
        """Run jobs that have the same options, and read the results until one fails or there are enough."""

        def tasks() -> Iterator[Task]:
            for number, job in enumerate(jobs):
                app.check_alive()
                app.check("map-window", number < read + window, job)
                job.begun = now()
                self._jobs.append(job)
                yield task_of(job)

        app, read = step.app, 0
        with self._requesting(step, "map", jobs[0]) as request:
            try:
                async with aclosing(step.mesh.tasks.map(tasks(), window=window, **jobs[0].options)) as results:
                    async for result in results:
                        app.check("map-window", jobs[: read + window][-1].begun < now(), request)
                        see(app, jobs[read], result)
                        if (read := read + 1) == leaves_after:
                            break
                app.check("map-complete", read == min(len(jobs), leaves_after), request)
            except TaskFailed as error:
                see(app, jobs[read], error)
        for job in jobs[read:]:
            job.given_up_at, job.is_abandoned = request.ended, request.has_succeeded and app.is_running

    @contextmanager
    def _requesting(self, step: Step, verb: str, job: Job) -> Iterator[Request]:
        with (request := Request(step, verb, job)).attempt():
            self._rules.requests.append(request)
            yield request

    async def _wait(self, app: App, job: Job, handle: Handle, request: Request | None = None) -> None:
        self._jobs.waits.append(wait := Wait(job, app, handle))
        try:
            ending: Any = await _result_of(handle)
        except TaskFailed as error:
            ending = error
        except (NodeClosed, NotPermitted) as error:
            cause_at = app.stopping_at if isinstance(error, NodeClosed) else app.removed_at
            return app.check("job-wait-ends", cause_at < now(), job, error)
        except asyncio.CancelledError:
            return app.check("job-wait-ends", False, job, f"{app} has stopped, and still waits")
        finally:
            self._jobs.waits.remove(wait)
        if app is job.app and self._jobs.losses(job) and not (job.outcomes or self._jobs.has_moved(job)):
            app.check("job-stored-again", f"has lost the job {job.mesh_id!r}" not in str(ending), job)
        outcome = see(app, job, ending)
        app.check("job-status", handle.status == outcome.status and (handle.progress == 1) == (not outcome.type), job)
        if request:
            request.seen = outcome
        app.moment("job ended")


async def _result_of(handle: Handle) -> Any:
    """Wait in two steps, since a timeout must leave the job alone."""
    with suppress(TimeoutError):
        return await handle.result(timeout=2)
    return await handle.result()
