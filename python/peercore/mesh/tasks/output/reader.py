"""Follows a job from one attempt to the next, and decides when its output is complete.

If an attempt is lost with its worker, the missing items are no error, because the next one replaces them. The reader
waits for the job's `output` to change. Items that a worker has dropped at its limits are an error at once, since their
attempt may run on for hours. Once the job is final, the reader must get all items of its last attempt, or raise.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable

from peercore import cbor
from peercore.groups.errors import NotPermitted
from peercore.mesh.errors import EventsPruned
from peercore.mesh.tasks.job_state import JobState, OutputLocation
from peercore.mesh.tasks.output.client import OutputClient, Subscription
from peercore.mesh.tasks.output.events import Execution, JobEvent, read_cursor

_LAST_ITEMS_S = 5.0
"""How long a cancelled job's attempt is still read. It usually ends at once, unless no owner can reach its worker."""


class Reader(AsyncIterator[JobEvent]):
    """The iterator of `Job.events`. `current` returns the job's state, and raises if this member cannot read any more.

    It is not a generator, because a cancelled ``anext`` would close that, and the output would then look complete.
    Servers cancel it routinely, to send a heartbeat after a timeout.
    """

    def __init__(self, client: OutputClient, current: Callable[[], Awaitable[JobState]], after: str | None) -> None:
        self._client = client
        self._current = current
        # The position of the last item that the application has.
        self._execution: Execution | None = None
        self._index = -1
        if after is not None:
            self._execution, self._index = read_cursor(after)
        self._subscription: Subscription | None = None
        self._final_since = math.inf
        self._changed = asyncio.Event()
        self._is_closed = False

    async def __anext__(self) -> JobEvent:
        while not self._is_closed:
            if self._subscription and self._subscription.has_items:
                return self._take(self._subscription)
            self._changed.clear()
            job = await self._current()
            if self._changed.is_set():
                continue
            self._follow(job)
            if self._subscription and self._subscription.state == "pruned":
                raise _pruned(job)
            if job.is_final and self._is_complete(job):
                await self.aclose()
            else:
                await self._wait(job)
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the iteration, also for a task that is waiting in it. Dropping the iterator is enough too."""
        self._is_closed = True
        self._unsubscribe()
        self._changed.set()

    def _take(self, subscription: Subscription) -> JobEvent:
        execution = subscription.execution
        self._index = self._next_index(execution)
        self._execution = execution
        return JobEvent(cbor.decode(subscription.take()), self._index, execution.attempt, execution.cursor(self._index))

    def _next_index(self, execution: Execution) -> int:
        return self._index + 1 if execution == self._execution else 0

    def _attempt_read(self, job: JobState) -> int:
        """Return the number of the attempt from which the application has its last item, or 0 after a repetition."""
        return self._execution.attempt if self._execution and self._execution.generation == job.generation else 0

    def _follow(self, job: JobState) -> None:
        """Subscribe to the job's latest output, unless that has been done."""
        location = job.output or (self._guess_location(job) if job.is_final else None)
        if location is None:
            if self._subscription and self._subscription.execution[:2] != (job.generation, job.attempt):
                self._unsubscribe()
        elif location.attempt < self._attempt_read(job):
            # Either the cursor is ahead of this member's view, or a worker that seemed dead has come back.
            self._unsubscribe()
        else:
            execution = Execution(job.generation, location.attempt, location.run, location.serial)
            if self._subscription is None or self._subscription.execution != execution:
                self._unsubscribe()
                index = self._next_index(execution)
                self._subscription = Subscription(
                    self._client, location.peer_id, job.id, execution, index, self, self._changed
                )

    def _guess_location(self, job: JobState) -> OutputLocation | None:
        """Return where a final job without a stored location may have items nevertheless.

        A cancellation can overtake the report of a first item.
        """
        if self._subscription and self._subscription.execution[:2] == (job.generation, job.attempt):
            return None
        member = self._client.host.members.get(job.worker) if job.worker and job.attempt else None
        if member and self._client.may_ask(member.peer_id) and (run := self._client.run_of(member.peer_id)):
            return OutputLocation(member.peer_id, run, job.attempt, serial=0, total=None)
        return None

    def _unsubscribe(self) -> None:
        if self._subscription:
            self._subscription.close()
            self._subscription = None

    def _is_complete(self, job: JobState) -> bool:
        """Return whether the application has all items of a final job. Raise if it cannot get them."""
        subscription = self._subscription
        has_items = job.output is not None or 0 < job.attempt == self._attempt_read(job)
        if subscription is None:
            is_gone = True
        else:
            total = job.output.total if job.output else None
            if subscription.state == "ended" or (total and self._next_index(subscription.execution) >= total):
                return True
            self._final_since = min(self._final_since, asyncio.get_running_loop().time())
            is_still_running = subscription.state == "open" and total is None and job.status != "done"
            if is_still_running and subscription.heard_at > self._final_since + _LAST_ITEMS_S:
                return True
            is_gone = subscription.state == "unknown" or subscription.has_worker_ended()
            if not is_gone and not subscription.is_worker_unreachable():
                return False
        if not has_items:
            return True
        if is_gone:
            raise _pruned(job)
        raise ConnectionError(f"the output of the job {job.id!r} is on the worker {job.worker}, which is unreachable")

    async def _wait(self, job: JobState) -> None:
        """Wait for a change of the subscription or of the job."""
        if self._subscription:
            if self._subscription.state == "denied":
                name = self._client.host.members.own.name
                raise NotPermitted(f"the allow= of the worker {job.worker} does not admit {name} for {job.kind} tasks")
            self._subscription.renew()
        job.listeners.append(self._on_job_change)
        try:
            await self._changed.wait()
        finally:
            if self._on_job_change in job.listeners:
                job.listeners.remove(self._on_job_change)

    def _on_job_change(self, job: JobState) -> None:
        self._changed.set()


def _pruned(job: JobState) -> EventsPruned:
    return EventsPruned(f"the output of the job {job.id!r} is no longer available; use its result instead")
