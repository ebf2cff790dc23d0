"""The submitter's priority queue of jobs that are ready to start.

Not every job suits every worker, and scanning all jobs for each offer would be slow. Jobs with the same requirements
therefore share a `Lane`, and each lane has a heap. `Backlog.choose` looks only at the first job of each lane.

The `Dispatcher` owns the backlog. This module reads no clock and sends nothing.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from peercore.mesh.tasks import blame
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.room import Claim, Demand, Room
from peercore.mesh.tasks.values import Shape

_FIRST_CLAIM_PERIOD_S = 10.0
_CLAIM_FRACTION = 0.25

_Entry = tuple[float, int, int]
"""A job's `refusal_rank`, followed by its `rank`. The lowest entry of a lane starts first."""


class Lane(NamedTuple):
    """The requirements that a group of jobs shares. If a worker cannot take the first job, it can take none.

    `JobState` describes the fields.
    """

    demand: Demand
    allowed: frozenset[str] | None
    shape: Shape
    was_refused: bool
    foreign_author: str | None
    avoided: frozenset[str]

    def suits(self, names: Collection[str], capacity: Room) -> bool:
        """Return whether a worker with this name and id could run the jobs if it were idle."""
        is_allowed = self.allowed is None or not self.allowed.isdisjoint(names)
        return is_allowed and self.avoided.isdisjoint(names) and capacity.fits(self.demand)


def lane_of(job: JobState) -> Lane:
    """Return the lane in which a job would wait now."""
    return Lane(job.demand(), job.allowed, job.shape, bool(job.refusal_rank), job.foreign_author, job.avoided)


class Choice(NamedTuple):
    """The jobs that were chosen in response to an offer."""

    jobs: list[JobState]
    has_more: bool  # other queued jobs suit the worker too
    claim: Claim  # what the worker should keep free for a job that did not fit
    size: int  # the total bytes of the jobs' fields and inputs


class Backlog:
    """A heap for each non-empty lane, in order of `JobState.rank`.

    Deletion is lazy: `_jobs` says which jobs are queued, and `_head` discards the stale entries of a heap. Jobs that a
    worker has rejected are ordered by `refusal_rank` first, so that one that can never run does not block the others.
    """

    def __init__(self) -> None:
        self.lanes: dict[Lane, list[_Entry]] = {}
        self._jobs: dict[int, tuple[JobState, _Entry, Lane]] = {}  # by the job's number

    def __len__(self) -> int:
        return len(self._jobs)

    def __contains__(self, job: JobState) -> bool:
        return job.number in self._jobs

    def add(self, job: JobState) -> tuple[Lane, bool]:
        """Queue a job. Return its lane, and whether that was empty."""
        lane = lane_of(job)
        heap = self.lanes.setdefault(lane, [])
        entry = (job.refusal_rank, *job.rank())
        heapq.heappush(heap, entry)
        self._jobs[job.number] = job, entry, lane
        return lane, len(heap) == 1

    def discard(self, job: JobState) -> bool:
        """Take a job out, and return whether it was queued. Its entry in the heap is skipped later."""
        if queued := self._jobs.pop(job.number, None):
            _, _, lane = queued
            self._head(lane)  # deletes the lane if it is empty now
        return queued is not None

    def jobs_in(self, lanes: list[Lane]) -> list[JobState]:
        """Return the jobs that wait in these lanes."""
        return [job for lane in lanes for entry in self.lanes[lane] if (job := self._job_of(entry))]

    def choose(
        self, suits: Callable[[Lane], bool], room: Room, limit: int, now: float, max_size: float = math.inf
    ) -> Choice:
        """Remove and return the most urgent jobs that suit a worker and fit into `room`, which this call reduces.

        It stops after `limit` jobs, or once their size has reached `max_size` bytes.
        """
        suitable = list(filter(suits, self.lanes))
        heads = [(head, lane) for lane in suitable if (head := self._head(lane))]
        heapq.heapify(heads)
        jobs: list[JobState] = []
        claim: Claim = False
        size = 0
        while heads and len(jobs) < limit and size < max_size:
            (_, position), lane = heapq.heappop(heads)
            number = abs(position)
            job = self._jobs[number][0]
            demand = lane.demand
            if demand.is_alone and not room.is_idle and _has_waited_too_long(job, now):
                demand = demand._replace(is_alone=False)
            if room.fits(demand):
                room.take(demand)
                jobs.append(self._jobs.pop(number)[0])
                job.blocked_since = None
                job.starts_alone = demand.is_alone
                size += job.size()
                if head := self._head(lane):
                    heapq.heappush(heads, (head, lane))
            elif not claim and room.slots.get(demand.route, 0) >= 1:
                # A slot is free, but the job needs more of a label, or the whole worker.
                # A label that is used up needs no claim yet, and one would take the other submitters' turns.
                scarce_labels = [label for label, need in demand.needs if 0 < room.amounts.get(label, 0) < need]
                if (demand.is_alone or scarce_labels) and _may_claim(job, now):
                    claim = demand.is_alone or scarce_labels
                    room.withhold(claim)
        return Choice(jobs, any(lane in self.lanes for lane in suitable), claim, size)

    def _job_of(self, entry: _Entry) -> JobState | None:
        """Return the job of an entry, unless it has been taken out or queued again since."""
        queued = self._jobs.get(abs(entry[2]))
        return queued[0] if queued and queued[1] is entry else None

    def _head(self, lane: Lane) -> tuple[int, int] | None:
        """Return the rank of a lane's first job. Delete the lane and return None if it is empty."""
        heap = self.lanes.get(lane)
        while heap:
            if self._job_of(heap[0]):
                return heap[0][1:]
            heapq.heappop(heap)
        self.lanes.pop(lane, None)
        return None


def _has_waited_too_long(job: JobState, now: float) -> bool:
    """Return whether a suspect should give up waiting for an idle worker, whose job may be waiting for the suspect."""
    return job.blocked_since is not None and now - job.blocked_since >= blame.APART_S


def _may_claim(job: JobState, now: float) -> bool:
    """Return whether a worker should now keep capacity free for a job that does not fit.

    Without claims, small jobs would starve the job. A permanent claim would block them all behind one endless task. The
    job's waiting time is therefore divided into periods of 10 s, 20 s, 40 s and so on, and it claims during the first
    quarter of each.
    """
    if job.blocked_since is None:
        job.blocked_since = now
    # A period begins whenever the argument reaches a power of two. The mantissa then grows from 0.5 to 1.
    mantissa, _ = math.frexp(1 + (now - job.blocked_since) / _FIRST_CLAIM_PERIOD_S)
    elapsed_fraction = 2 * mantissa - 1
    return elapsed_fraction < _CLAIM_FRACTION
