"""What a submitter knows about one worker: which jobs it accepts, whether it responds, and its bandwidth.

The membership record lists a worker's classes and labels. It does not show whether the worker's ``allow=`` accepts this
member, or whether its version of a class accepts a job's fields. The `Dispatcher` learns that from pings and from
rejected attempts (*refusals*), and records it here, in one `RemoteWorker` for each session.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from peercore.mesh.tasks.backlog import Lane
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.room import Room
from peercore.mesh.tasks.wire import Key, Session

PAUSE_S = 5.0
"""How long a worker gets no job like one that it has refused. Its class or the verdict of its `allow` may change."""
_REFUSAL_S = 60.0
"""How long a refusal keeps this member from taking such unowned jobs. Only an attempt shows that `allow` changed."""
_SILENCE_S = 5.0
"""A worker that has not responded to a ping for so long is unreachable."""
_FAILURE_LAG_S = 0.5
"""Workers hold a failure back for a moment, so the report of a later success can arrive this much earlier."""
_MAX_FIRST_ROUND_TRIP_S = 0.25
_MIN_BUDGET_BYTES = 64_000
_BUDGET_S = 0.5
"""One offer gets the bytes that the link carries in this time plus two round trips.

The other jobs stay in the backlog, where an urgent job can still overtake them.
"""
_MAX_BUDGET_GROWTH = 4


class Refusal(NamedTuple):
    """When a worker last rejected a job of some lane, by the loop's clock, and why."""

    at: float
    reason: str


class Verdicts:
    """What one run of a worker has said about the jobs that it accepts. It is kept when a session is reopened."""

    def __init__(self) -> None:
        self.denied: frozenset[str] = frozenset()  # the routes whose `allow` does not admit this member
        self._revision: object = None
        self._heard_at = -math.inf
        self._refused_at: dict[tuple[object, ...], float] = {}

    def on_ping(self, denied: frozenset[str], revision: object, now: float) -> None:
        """Record the routes that reject this member. `revision` changes with each `serve`, which clears refusals."""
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
        is_recent = now < self._heard_at + _SILENCE_S
        return is_recent and lane.demand.route not in self.denied and not is_refused


class RemoteWorker(Session):
    """The session with a worker. The `Dispatcher` sets its attributes, and dispatcher.py lists its states."""

    run: bytes
    names: tuple[str, str]  # its name and its peer id; `where` may list either
    capacity: Room  # its labels, and one slot for each route that it serves
    held: dict[Key, bool]  # the attempts that it has listed so far, and whether each is done
    refusals: dict[Lane, Refusal]
    verdicts: Verdicts
    last_success: dict[str, tuple[float, float]]  # by class name: when the attempt was placed and reported
    # When the oldest unanswered ping was sent, or +inf if there is none. Until its first frame it is unreachable.
    silent_since = -math.inf
    is_ready = False  # it has listed all attempts that it holds
    # When it became ready. It has seen this member alive ever since, or it would have ended the session.
    ready_at = math.inf
    is_wanted = False  # this member has asked it for offers
    asked_at: float | None = None  # set while a `Search` awaits its response
    round_trip = 0.0  # its response time in seconds; until that is measured, the worker counts as near
    budget: float = _MIN_BUDGET_BYTES  # the bytes to send for one offer; the last job may exceed it
    last_burst: tuple[float, int] | None = None  # the time and size of a batch in flight that used up the budget

    def continue_from(self, old: RemoteWorker) -> None:
        """Keep what an earlier session with the same run has learned."""
        self.names = old.names
        self.capacity = old.capacity
        self.refusals = old.refusals
        self.verdicts = old.verdicts
        self.silent_since = old.silent_since
        self.round_trip = old.round_trip
        self.last_success = old.last_success

    def may_get(self, lane: Lane) -> bool:
        """Return whether it is to be given the jobs of a lane when it offers room."""
        refusal = self.refusals.get(lane) if self.refusals else None
        if refusal and self._wire.loop.time() < refusal.at + PAUSE_S:
            return False
        return lane.suits(self.names, self.capacity)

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
        """Return the lanes that the worker is known to accept, and request a fresh verdict for the next call.

        `OrphanedJobs` uses this for jobs that this member does not own yet.
        """
        if suitable := list(filter(self.may_get, lanes)):
            if self.is_ready:
                self.send("want")  # only then does the response have a verdict
            self.expect_response()
        return [each for each in suitable if self.verdicts.admit(each, self._wire.loop.time())]

    def expect_response(self) -> None:
        """Send a ping, to which even a worker without room responds."""
        self.silent_since = min(self.silent_since, self._wire.loop.time())
        self.send("ping")

    def measure(self, round_trip: float) -> None:
        """Record a response time. The estimate at most doubles, so that one stall does not distort it."""
        self.asked_at = None
        limit = 2 * self.round_trip or _MAX_FIRST_ROUND_TRIP_S
        self.round_trip = min(round_trip, limit)

    def on_burst_arrived(self, sent_at: float, size: int, round_trip: float) -> None:
        """Adjust the budget to the bandwidth that `last_burst` has achieved."""
        rate = size / max(self._wire.loop.time() - sent_at, 0.001)
        self.last_burst = None
        self.budget = max(_MIN_BUDGET_BYTES, min(rate * (_BUDGET_S + 2 * round_trip), _MAX_BUDGET_GROWTH * size))


def _key_of(lane: Lane) -> tuple[object, ...]:
    """Return the parts of a lane that a refusal depends on."""
    return lane.demand.route, lane.shape, lane.foreign_author
