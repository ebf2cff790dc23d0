"""Steers a retry away from the workers on which its job has failed.

A broken worker fails quickly and so always has room. It would otherwise use up all retries of a job. A retry therefore
waits up to `_AVOID_S` for another worker, if there is one. Then it is *released*, and any worker may get it. There are
two exceptions:

- A broken worker fails a whole backlog at once, and the others need longer than that to process it. While they are
  taking such retries, only one overdue retry of the lane is released, as a *trial*. The rest follow if it succeeds on
  an avoided worker.
- A worker that has since completed another job of the class is not broken. It is avoided only for `_PREFER_OTHERS_S`.

The `Dispatcher` calls this module, which reads no clock and sends nothing. `JobState.count_failure` sets the backoff.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cache

from peercore.mesh.tasks.backlog import Backlog, Lane, lane_of
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.remote_worker import RemoteWorker

_AVOID_S = 30.0
_PREFER_OTHERS_S = 1.0
_MAX_LANES = 64
"""Beyond so many lanes, a retry avoids only its last worker. Each set of workers is a lane, and an offer reads all."""


@dataclass
class _Trial:
    """A retry that was released to test whether the avoided workers have recovered."""

    job: JobState
    expires_at: float
    has_gone_back: bool = False  # its latest attempt is on a worker that its lane avoids


class Retries:
    """Keeps `JobState.avoided`. `has_worker` says whether a reachable worker admits the jobs of a lane."""

    def __init__(
        self, backlog: Backlog, workers: Mapping[str, RemoteWorker], has_worker: Callable[[Lane], bool]
    ) -> None:
        self._backlog = backlog
        self._workers = workers
        self._has_worker = has_worker
        self._waiting: dict[JobState, None] = {}  # the queued retries that avoid a worker
        self._last_placed_at: dict[Lane, float] = {}  # when another worker last took a retry from each lane
        self._trials: dict[Lane, _Trial] = {}

    def choose_avoided(self, job: JobState, now: float) -> None:
        """Set the workers that a retry avoids. Call this before the job is queued, because it changes the lane."""
        job.avoids_until = job.avoids_until or now + _AVOID_S
        job.avoided = frozenset(job.failed_on)
        if len(self._backlog.lanes) >= _MAX_LANES and lane_of(job) not in self._backlog.lanes:
            job.avoided = frozenset(job.failed_on[-1:])
        if now < job.avoids_until and self._has_worker(lane_of(job)):
            self._waiting[job] = None
        else:
            job.avoided = frozenset()

    def on_placed(self, job: JobState, names: Collection[str], now: float) -> None:
        """Note that the worker with this name and id has got a retry."""
        assert job.avoided.isdisjoint(names), "a retry keeps away from the workers that it avoids"
        if job.avoided:
            self._last_placed_at[lane_of(job)] = now
        for lane, trial in self._trials.items():
            if trial.job is job:
                trial.has_gone_back = not lane.avoided.isdisjoint(names)

    def find_released(self, now: float) -> list[JobState]:
        """Return the queued retries that may now go to more workers. They are to be queued anew."""
        self._waiting = {job: None for job in self._waiting if job.avoided and job in self._backlog}
        self._last_placed_at = {lane: at for lane, at in self._last_placed_at.items() if now < at + _AVOID_S}
        self._trials = {lane: trial for lane, trial in self._trials.items() if now < trial.expires_at}
        has_worker = cache(self._has_worker)
        workers = {name: worker for worker in self._workers.values() for name in worker.names}
        released = []
        for job in self._waiting:
            lane = lane_of(job)
            if not has_worker(lane) or self._has_waited_enough(job, lane, now):
                released.append(job)
            elif healthy := _avoided_but_healthy(job, workers, now):
                job.failed_on = [each for each in job.failed_on if each not in healthy]
                job.avoided -= healthy
                # An overdue retry would otherwise also return to the workers that are still broken.
                job.avoids_until = max(job.avoids_until or 0, now + _PREFER_OTHERS_S)
                released.append(job)
        return released

    def _has_waited_enough(self, job: JobState, lane: Lane, now: float) -> bool:
        """Return whether to release a retry. This may make it the trial of its lane."""
        if now < (job.avoids_until or 0):
            return False
        if lane not in self._last_placed_at:
            return True
        if trial := self._trials.get(lane):
            return trial.has_gone_back and trial.job.status == "done"
        self._trials[lane] = _Trial(job, now + _AVOID_S)
        return True


def _avoided_but_healthy(job: JobState, workers: Mapping[str, RemoteWorker], now: float) -> set[str]:
    """Return the workers that a queued retry no longer needs to avoid."""
    queued_at = (job.avoids_until or 0) - _AVOID_S
    if now < queued_at + _PREFER_OTHERS_S:
        return set()
    return {each for each in job.avoided if each in workers and workers[each].has_succeeded_since_failure_of(job)}
