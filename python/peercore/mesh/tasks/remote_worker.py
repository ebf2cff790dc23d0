"""What a submitter knows of one worker: which jobs it takes, whether it responds, and how fast its line is."""

from __future__ import annotations

import math

from peercore.mesh.tasks.backlog import Lane
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.room import Room
from peercore.mesh.tasks.wire import Key, Session

PAUSE_S = 5.0
"""How long a worker gets no job like one that it has refused. Its class or the verdict of its `allow` may change."""
_REFUSAL_S = 60.0
"""How long a refusal keeps an heir from taking such jobs. Only an attempt shows that `allow` has changed its mind."""
_SILENCE_S = 5.0
"""A worker that has not responded to a ping for so long is unreachable."""
_FAILURE_LAG_S = 0.5
"""Workers hold a failure back for a moment, so the report of a later success can arrive this much earlier."""
_MAX_FIRST_ROUND_TRIP_S = 0.25
_MIN_BUDGET_BYTES = 64_000
_BUDGET_S = 0.5
"""An offer gets what the line carries in this time and two round trips. So an urgent job overtakes a burst."""


class Verdicts:
    """What one run of a worker has said about the jobs that it takes. It outlasts a session."""

    def __init__(self) -> None:
        self.denied: frozenset[str] = frozenset()  # the routes whose `allow` does not admit this member
        self._revision: object = None
        self._heard_at = -math.inf
        self._refused_at: dict[tuple[object, ...], float] = {}

    def on_ping(self, denied: frozenset[str], revision: object, now: float) -> None:
        """Note the routes that do not admit this member. A new `revision` ends the refusals."""
        if revision != self._revision:
            self._refused_at.clear()
        self.denied = denied
        self._revision = revision
        self._heard_at = now

    def on_refusal(self, lane: Lane, now: float) -> None:
        """Note that the worker does not take a job's author or its fields."""
        self._refused_at = {key: at for key, at in self._refused_at.items() if now < at + _REFUSAL_S}
        self._refused_at[_key_of(lane)] = now

    def admit(self, lane: Lane, now: float) -> bool:
        """Return whether the worker has just admitted this member, and no refusal of such a job still holds."""
        is_refused = now < self._refused_at.get(_key_of(lane), -math.inf) + _REFUSAL_S
        return now < self._heard_at + _SILENCE_S and lane.demand.route not in self.denied and not is_refused


class RemoteWorker(Session):
    """The session with a worker. The dispatcher's module lists its states."""

    run: bytes
    names: tuple[str, str]
    capacity: Room
    held: dict[Key, bool]  # what it has listed so far, and whether each is done
    refusals: dict[Lane, tuple[float, str]]  # when and why
    verdicts: Verdicts
    last_success: dict[str, tuple[float, float]]  # by class name: when the attempt was placed and reported
    silent_since = -math.inf  # the first ping after its last frame; until its first frame, it counts as unreachable
    is_ready = False  # it has listed all
    ready_at = math.inf  # a worker ends the session when it takes this member for dead
    is_wanted = False
    asked_at: float | None = None  # while a search awaits its response
    round_trip = 0.0  # of such responses; until it is known, the worker counts as near
    budget: float = _MIN_BUDGET_BYTES  # for the jobs of one offer, which may exceed it by one job
    last_burst: tuple[float, int] | None = None  # when the budget was used up, and by how many bytes

    def continue_from(self, old: RemoteWorker) -> None:
        """Keep what an earlier session with the same run has learned."""
        self.names, self.capacity, self.refusals, self.verdicts = old.names, old.capacity, old.refusals, old.verdicts
        self.silent_since, self.round_trip = old.silent_since, old.round_trip
        self.last_success = old.last_success

    def may_get(self, lane: Lane) -> bool:
        """Return whether it is to be given the jobs of a lane when it offers room."""
        refusal = self.refusals.get(lane) if self.refusals else None
        if refusal and self._wire.loop.time() < refusal[0] + PAUSE_S:
            return False
        return (self.accepts_extra_fields or not lane.shape.is_typed) and lane.suits(self.names, self.capacity)

    def is_worth_waiting_for(self, lane: Lane) -> bool:
        """Return whether it is reachable and admits the jobs of a lane, as far as is known. It may be busy."""
        has_declined = lane in self.refusals or lane.demand.route in self.verdicts.denied
        return not has_declined and self._wire.loop.time() < self.silent_since + _SILENCE_S and self.may_get(lane)

    def has_succeeded_since_failure_of(self, job: JobState) -> bool:
        """Return whether it has completed a job of the same class since `job` last failed.

        An attempt that began before the failed one does not count, since the worker may have broken in between.
        """
        if job.kind not in self.last_success:
            return False
        success_began, success_ended = self.last_success[job.kind]
        failure_began, failure_ended = job.last_failure
        return success_began >= failure_began and success_ended >= failure_ended - _FAILURE_LAG_S

    def probe(self, lanes: set[Lane]) -> list[Lane]:
        """Return the lanes that it is known to admit although none is queued, and ask again for the next call."""
        if suitable := list(filter(self.may_get, lanes)):
            if self.is_ready:
                self.send("want")  # only then does the response have a verdict
            self.expect_response()
        if not self.accepts_extra_fields:  # 0.7.0 gives no verdict
            return list(filter(self.is_worth_waiting_for, suitable))
        return [each for each in suitable if self.verdicts.admit(each, self._wire.loop.time())]

    def expect_response(self) -> None:
        """Send a ping, to which even a worker without room responds."""
        self.silent_since = min(self.silent_since, self._wire.loop.time())
        self.send("ping")

    def measure(self, round_trip: float) -> None:
        """Note how long a response has taken. One pause does not make a near worker a distant one."""
        self.asked_at, self.round_trip = None, min(round_trip, 2 * self.round_trip or _MAX_FIRST_ROUND_TRIP_S)

    def on_burst_arrived(self, sent_at: float, size: int, round_trip: float) -> None:
        """Fit the budget to the rate at which `last_burst` has travelled."""
        rate = size / max(self._wire.loop.time() - sent_at, 0.001)
        self.last_burst = None
        self.budget = max(_MIN_BUDGET_BYTES, min(rate * (_BUDGET_S + 2 * round_trip), 4 * size))


def _key_of(lane: Lane) -> tuple[object, ...]:
    return lane.demand.route, lane.shape, lane.foreign_author
