"""An heir gives up the jobs that it cannot place, since a worker may admit or reach another member of the store.

State     The job is in                 It leaves when
--------  ----------------------------  --------------
stuck     the backlog and `_stuck`      a worker admits it, or `_GIVE_UP_S` is over
given up  each member's `_given_up`     a worker admits one of them with it, or `Takeover` has another cause to take it
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from peercore.base.log_throttle import LogThrottle
from peercore.mesh.member_list import logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.backlog import Lane, lane_of
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.store.store import split_by_size
from peercore.mesh.tasks.submitter import Submitter, accepted_by
from peercore.node.errors import NodeClosed

_ROUND_S = 1.0
_GIVE_UP_S = 10.0
_LIST_S = 30.0
"""The jobs of nobody are listed so often even without a sign of a change, since a class may have been imported."""


class Heir:
    """One run of a member with a shared store. `knows` says whether it has the class of a stored kind."""

    def __init__(self, submitter: Submitter, host: Host, knows: Callable[[str], bool]) -> None:
        self._submitter = submitter
        self._host = host
        self._knows = knows
        self._store = submitter.store
        self._dispatcher = submitter.dispatcher
        self._stuck: dict[JobState, float] = {}  # since when
        self._given_up: dict[str, tuple[bytes, Lane | None]] = {}  # with its stored state; no lane if it is unreadable
        self._listed_epoch: int | None = None
        self._listed_at = -math.inf
        self._log_throttle = LogThrottle(10, 60.0)

    async def run(self) -> None:
        """Work until the submitter stops."""
        loop = asyncio.get_running_loop()
        while self._submitter.is_open:
            if not self._host.is_removed():
                with suppress(OSError, NodeClosed):  # the store's own rounds report an outage
                    await self._give_up(self._find_overdue(loop.time()))
                    await self._list(loop.time())
                    self._take_what_can_be_placed()
            await asyncio.sleep(_ROUND_S)

    def _find_overdue(self, now: float) -> list[JobState]:
        backlog = self._dispatcher.backlog
        has_worker = self._dispatcher.has_worker
        lanes = [each for each in backlog.lanes if each.foreign_author is not None and not has_worker(each)]
        queued = backlog.jobs_in(lanes)
        tried = list(filter(self._is_tried_again, self._stuck))
        self._stuck = {job: self._stuck.get(job, now) for job in queued + tried}
        return [job for job in queued if now >= self._stuck[job] + _GIVE_UP_S]

    def _is_tried_again(self, job: JobState) -> bool:
        """A job that a worker keeps refusing is running for a moment each time."""
        worker = self._dispatcher.workers.get(job.placement.peer_id) if job.placement else None
        return worker is not None and lane_of(job) in worker.refusals

    async def _give_up(self, jobs: list[JobState]) -> None:
        if not jobs:
            return
        lanes = {job.kind: lane_of(job) for job in jobs}
        self._submitter.save_changes()
        if await self._store.give_up([job.id for job in jobs]):
            for kind, lane in lanes.items():
                if self._log_throttle.admit() is not None:
                    cause = self._dispatcher.why_no_worker(lane)
                    logger.warning("Jobs of the task %s are left to any member that can place them: %s", kind, cause)

    async def _list(self, now: float) -> None:
        if (epoch := self._store.epoch_of_nobody) is None:
            self._given_up = {}
        elif epoch != self._listed_epoch or now > self._listed_at + _LIST_S:
            rows = [row for row in await self._store.list_given_up() if self._knows(row.kind)]
            old = self._given_up
            self._given_up = {row.id: old[row.id] for row in rows if row.id in old and old[row.id][0] == row.state}
            for ids in split_by_size({row.id: row.size for row in rows if row.id not in self._given_up}):
                for record in (await self._store.get(ids)).values():
                    self._given_up[record.id] = record.state, self._lane_of(record)
            self._listed_at = now
        self._listed_epoch = epoch

    def _lane_of(self, record: Record) -> Lane | None:
        try:
            job = JobState.read(record)
            job.foreign_author = authors.unless_own(self._host, job.spec.signature, record.is_taken)
            return lane_of(job)
        except ValueError:
            return None

    def _take_what_can_be_placed(self) -> None:
        lanes = {job_id: lane for job_id, (_, lane) in self._given_up.items() if lane}
        if not (lanes and self._submitter.is_open):
            return
        for job in list(self._submitter.foreign.values()):
            if job.where and job.id in lanes:
                lanes[job.id] = lanes[job.id]._replace(allowed=accepted_by(job.where, *self._host.members.values()))
        admitted = self._dispatcher.probe(set(lanes.values()))
        self._store.take([job_id for job_id, lane in lanes.items() if lane in admitted])
