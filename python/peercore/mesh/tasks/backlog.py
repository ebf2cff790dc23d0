"""The jobs that could start now, and which of them a worker gets. It reads no clock and sends nothing."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.room import Claim, Demand, Room
from peercore.mesh.tasks.values import Shape

_FIRST_CLAIM_PERIOD_S = 10.0


class Lane(NamedTuple):
    """Jobs that are alike to a worker: if the first does not fit, none does."""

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
    return Lane(job.demand(), job.allowed, job.shape, bool(job.turn), job.foreign_author, job.avoided)


class Choice(NamedTuple):
    """The response to an offer. `has_more` says that other jobs suit the worker, and `size` counts bytes."""

    jobs: list[JobState]
    has_more: bool
    claim: Claim
    size: int


class Backlog:
    """A heap for each lane, in order of priority and submission. Refused jobs take turns, since some may never run."""

    def __init__(self) -> None:
        self.lanes: dict[Lane, list[tuple[float, int, int]]] = {}
        self._jobs: dict[int, tuple[JobState, list[tuple[float, int, int]], Lane]] = {}

    def __len__(self) -> int:
        return len(self._jobs)

    def __contains__(self, job: JobState) -> bool:
        return job.number in self._jobs

    def add(self, job: JobState) -> tuple[Lane, bool]:
        """Queue a job. Return its lane, and whether that was empty."""
        heap = self.lanes.setdefault(lane := lane_of(job), [])
        heapq.heappush(heap, (job.turn, job.spec.priority, job.number))
        self._jobs[job.number] = job, heap, lane
        return lane, len(heap) == 1

    def discard(self, job: JobState) -> bool:
        """Take a job out, and return whether it was queued. Its entry in the heap is skipped later."""
        if entry := self._jobs.pop(job.number, None):
            self._head(entry[2])
        return entry is not None

    def jobs_in(self, lanes: list[Lane]) -> list[JobState]:
        """Return the jobs that wait in these lanes."""
        entries = ((self._jobs.get(number), lane) for lane in lanes for *_, number in self.lanes[lane])
        return list(dict.fromkeys(entry[0] for entry, lane in entries if entry and entry[2] == lane))

    def choose(
        self, suits: Callable[[Lane], bool], room: Room, limit: int, now: float, max_size: float = math.inf
    ) -> Choice:
        """Take out the first jobs, at most `limit`, that a worker may get and that fit into its free `room`."""
        suitable = list(filter(suits, self.lanes))
        heads = [(head, lane) for lane in suitable if (head := self._head(lane))]
        heapq.heapify(heads)
        jobs: list[JobState] = []
        claim: Claim = False
        size = 0
        while heads and len(jobs) < limit and size < max_size:
            (_, number), lane = heapq.heappop(heads)
            job = self._jobs[number][0]
            demand = lane.demand
            if room.fits(demand):
                room.take(demand)
                jobs.append(self._jobs.pop(number)[0])
                job.blocked_since, size = None, size + job.size()
                if head := self._head(lane):
                    heapq.heappush(heads, (head, lane))
            elif not claim and room.slots.get(demand.route, 0) >= 1:
                # A label that is used up needs no claim yet, and one would take the other submitters' turns.
                short = [label for label, need in demand.needs if 0 < room.amounts.get(label, 0) < need]
                if (demand.is_alone or short) and _may_claim(job, now):
                    claim = demand.is_alone or short
                    room.withhold(claim)
        return Choice(jobs, any(lane in self.lanes for lane in suitable), claim, size)

    def _head(self, lane: Lane) -> tuple[int, int] | None:
        heap = self.lanes.get(lane)
        while heap:
            if (entry := self._jobs.get(heap[0][2])) and entry[1] is heap:
                return heap[0][1:]
            heapq.heappop(heap)
        self.lanes.pop(lane, None)
        return None


def _may_claim(job: JobState, now: float) -> bool:
    """Return whether room is kept free for a job: in the first quarter of periods that double.

    Without claims, small jobs would starve it. With a lasting one, it would stop them all behind one endless task.
    """
    if job.blocked_since is None:
        job.blocked_since = now
    mantissa, _ = math.frexp(1 + (now - job.blocked_since) / _FIRST_CLAIM_PERIOD_S)
    return 2 * mantissa - 1 < 0.25
