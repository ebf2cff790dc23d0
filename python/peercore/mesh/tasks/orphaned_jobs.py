"""Releases jobs that this member took over but cannot schedule, and takes released jobs that it can.

Members that share PostgreSQL take over a dead member's jobs. The new owner may reach no worker that accepts them, while
another member does. After ten seconds it marks them as unowned ("gives them up"), so that any member with a suitable
worker can take them. A member never releases the jobs that it submitted itself.

`Tasks.start` runs `OrphanedJobs.run` on each member with a shared store. Once a second, it does three things:

1. It releases the taken-over jobs that have been queued for `_GIVE_UP_S` without a suitable worker.
2. It updates its cache of the store's unowned jobs.
3. It asks its workers which of those they would accept, and tells the store to take them.

store/takeover.py changes the owner in the database. It also takes an unowned job for other reasons, such as a request
to cancel it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from peercore.base.log_throttle import LogThrottle
from peercore.mesh.member_list import logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.backlog import Lane, lane_of
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.store.store import split_by_size
from peercore.mesh.tasks.submitter import Submitter
from peercore.node.errors import NodeClosed

_ROUND_S = 1.0
_GIVE_UP_S = 10.0
_REFRESH_INTERVAL_S = 30.0
"""How often unowned jobs are listed even if they have not changed, because a class may have been imported since."""


class _UnownedJob(NamedTuple):
    """What is cached of an unowned job, so that its possibly large record is read only once."""

    state: bytes  # the stored state; if it changes, the job is read again
    lane: Lane | None  # None if the job cannot be decoded


class OrphanedJobs:
    """Releases and takes jobs during one run of a member. `knows` says whether this process defines a job's class."""

    def __init__(self, submitter: Submitter, host: Host, knows: Callable[[str], bool]) -> None:
        self._submitter = submitter
        self._host = host
        self._knows = knows
        self._store = submitter.store
        self._dispatcher = submitter.dispatcher
        self._stuck_since: dict[JobState, float] = {}  # when each job was first seen without a worker
        self._unowned: dict[str, _UnownedJob] = {}  # by job id
        self._listed_epoch: int | None = None
        self._listed_at = -math.inf
        self._log_throttle = LogThrottle(10, 60.0)

    async def run(self) -> None:
        """Work until the submitter stops."""
        loop = asyncio.get_running_loop()
        while self._submitter.is_open:
            if not self._host.is_removed():
                with suppress(OSError, NodeClosed):  # the store's own rounds report an outage
                    await self._release(self._find_overdue(loop.time()))
                    await self._refresh_unowned(loop.time())
                    self._take_what_can_be_placed()
            await asyncio.sleep(_ROUND_S)

    def _find_overdue(self, now: float) -> list[JobState]:
        """Update `_stuck_since`, and return the queued jobs that have been without a worker for too long."""
        backlog = self._dispatcher.backlog
        has_worker = self._dispatcher.has_worker
        lanes = [each for each in backlog.lanes if each.foreign_author is not None and not has_worker(each)]
        queued = backlog.jobs_in(lanes)
        tried = list(filter(self._is_tried_again, self._stuck_since))
        self._stuck_since = {job: self._stuck_since.get(job, now) for job in queued + tried}
        return [job for job in queued if now >= self._stuck_since[job] + _GIVE_UP_S]

    def _is_tried_again(self, job: JobState) -> bool:
        """Return whether a job is placed on a worker that has recently rejected such jobs.

        The job leaves the queue for a moment with each such try, which must not restart its timer.
        """
        worker = self._dispatcher.workers.get(job.placement.peer_id) if job.placement else None
        return worker is not None and lane_of(job) in worker.refusals

    async def _release(self, jobs: list[JobState]) -> None:
        if not jobs:
            return
        lanes = {job.kind: lane_of(job) for job in jobs}
        self._submitter.save_changes()  # the store keeps a job that has a pending write, until a later call
        if await self._store.give_up([job.id for job in jobs]):
            for kind, lane in lanes.items():
                if self._log_throttle.admit() is not None:
                    cause = self._dispatcher.why_no_worker(lane)
                    logger.warning(
                        "Jobs of the task %s are released to any member that can find a worker for them: %s",
                        kind,
                        cause,
                    )

    async def _refresh_unowned(self, now: float) -> None:
        """Update the cache of unowned jobs whose classes this process defines."""
        # The epoch changes whenever jobs are released or taken, and is None if no job is unowned.
        if (epoch := self._store.unowned_epoch) is None:
            self._unowned = {}
        elif epoch != self._listed_epoch or now > self._listed_at + _REFRESH_INTERVAL_S:
            rows = [row for row in await self._store.list_given_up() if self._knows(row.kind)]
            old = self._unowned
            self._unowned = {row.id: old[row.id] for row in rows if row.id in old and old[row.id].state == row.state}
            sizes_to_read = {row.id: row.size for row in rows if row.id not in self._unowned}
            for ids in split_by_size(sizes_to_read):
                for record in (await self._store.get(ids)).values():
                    self._unowned[record.id] = _UnownedJob(record.state, self._lane_of(record))
            self._listed_at = now
        self._listed_epoch = epoch

    def _lane_of(self, record: Record) -> Lane | None:
        """Return the lane in which a stored job would wait on this member, or None if it cannot be decoded."""
        try:
            job = JobState.read(record)
            job.foreign_author = authors.foreign_author(self._host, job.spec.signature, record.is_taken)
            return lane_of(job)
        except ValueError:
            return None

    def _take_what_can_be_placed(self) -> None:
        """Tell the store to take the unowned jobs that one of this member's workers accepts."""
        lanes = {job_id: lane for job_id, (_, lane) in self._unowned.items() if lane}
        if not (lanes and self._submitter.is_open):
            return
        # Workers respond asynchronously, so this returns what they said in earlier rounds.
        admitted = self._dispatcher.probe(set(lanes.values()))
        self._store.take([job_id for job_id, lane in lanes.items() if lane in admitted])
