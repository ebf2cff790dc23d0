"""The submitter's side of the protocol with workers: it assigns queued jobs and receives the reports.

Several submitters may share a worker, so only the worker knows its free capacity. The dispatcher sends "want", the
worker sends an "offer", and the dispatcher responds with a "run" for each job and a closing "pass". The `Submitter`
owns the dispatcher, and decides what each report means for its job. Each worker's session has one of these states:

State    Shown by          It leaves when
-------  ----------------  --------------
none     not in `workers`  a live member announces a run as a worker: "hello" is sent
listing  not `is_ready`    "ready" ends the list of held attempts, and the unlisted ones count as lost
idle     `is_ready`        a queued job suits the worker, and its `Search` comes to it: "want" is sent
wanting  `is_wanted`       the response to an "offer" leaves no job that suits the worker

Nothing is retransmitted. A gap in the frame numbers, or a `RESET` of this session, begins a new session in "listing",
and the list shows what was lost. When the worker's run ends, so do its session and its attempts. A member that was
removed from the mesh has no sessions, and its jobs wait.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from typing import Any, Protocol

from peercore.base import clock, randomness
from peercore.base.logs import printable
from peercore.members import Members
from peercore.mesh.member_list import Member, MemberList, logger
from peercore.mesh.tasks.backlog import Backlog, Choice, Lane, lane_of
from peercore.mesh.tasks.base_task import kind_of
from peercore.mesh.tasks.blame import CrashDetector
from peercore.mesh.tasks.job_state import JobState, Placement
from peercore.mesh.tasks.keys import Keys
from peercore.mesh.tasks.remote_worker import PAUSE_S, Refusal, RemoteWorker, Verdicts
from peercore.mesh.tasks.retries import Retries
from peercore.mesh.tasks.retry_advice import RetryAdvice, read_advice
from peercore.mesh.tasks.room import Room, amounts_in
from peercore.mesh.tasks.search import Search
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.values import decode_result
from peercore.mesh.tasks.wire import (
    MAX_RESULT_BYTES,
    RESET,
    SECTION,
    SUBMITTER_SECTION,
    TO_SUBMITTER,
    TO_WORKER,
    Emitted,
    Key,
    RunRequest,
    Wire,
    check_unknown,
    encode_exception,
    read_emitted,
    read_error,
    read_key,
    read_section,
)

_KNOWN_ITEMS = ("held", "ready", "offer", "report", "exited", "ping")
_MAX_HELD_ATTEMPTS = 1_000_000  # bounds the memory that one worker's list can take
_UNSERVED_S = 30.0
"""How long jobs wait without a suitable worker before the log says so. A worker that restarts is back sooner."""


class Jobs(Protocol):
    """The part of `Submitter` that the dispatcher uses. The methods are documented there."""

    store: JobStore
    blame: CrashDetector
    keys: Keys
    placed: dict[str, dict[JobState, None]]

    def running_at(self, peer_id: str) -> list[JobState]: ...
    def place(self, job: JobState, name: str, placement: Placement) -> None: ...
    def save(self, job: JobState) -> asyncio.Future[bool]: ...
    def on_held(self, worker: Member, run: bytes, held: dict[Key, bool]) -> None: ...
    def on_report(
        self,
        peer_id: str,
        key: Key,
        progress: float | None,
        status: str,
        outcome: bytes,
        advice: RetryAdvice,
        emitted: Emitted | None,
    ) -> None: ...
    def on_lost(self, job: JobState, *, may_have_died: bool) -> None: ...


class Dispatcher:
    """Keeps a session with each live worker. It opens none before `activate`, since many members never submit."""

    def __init__(self, submitter: Jobs, wire: Wire, members: MemberList) -> None:
        self._submitter = submitter
        self._wire = wire
        self._members = members
        self._membership = Members.of(wire.node)
        self.backlog = Backlog()
        self.workers: dict[str, RemoteWorker] = {}
        self._searches: dict[Lane, Search] = {}
        self._retries = Retries(self.backlog, self.workers, self.has_worker)
        self._unwatch: list[Any] = []  # the functions that unsubscribe from membership changes; empty while inactive
        self._warn_at: dict[tuple[str, str], float] = {}  # by route and cause, while such jobs find no worker

    def start(self) -> None:
        """Begin to receive, now that the store is open."""
        self._wire.receivers[TO_SUBMITTER] = self._on_frame
        self._wire.on_linked = self._on_linked

    def stop(self) -> None:
        """Close the sessions. The workers keep running their attempts."""
        self._wire.receivers.pop(TO_SUBMITTER, None)
        while self._unwatch:
            self._unwatch.pop()()
        while self._searches:
            self._searches.popitem()[1].stop_waiting()
        while self.workers:
            _, worker = self.workers.popitem()
            worker.flush()
            worker.close()

    def activate(self) -> None:
        """Announce this member as a submitter, and open sessions with the workers. Later calls do nothing."""
        if not self._unwatch and TO_SUBMITTER in self._wire.receivers:
            self._membership.set_section(SUBMITTER_SECTION, True)
            sources: Any = self._members, self._membership
            self._unwatch = [each.watch(lambda changed: self.refresh(changed.peer_id)) for each in sources]
            self.refresh_all()

    def announce_stored_jobs(self, store_id: str) -> None:
        """Have the dashboards ask this member for its jobs even if it submits none. This opens no session."""
        if not self._unwatch:
            self._membership.set_section(SUBMITTER_SECTION, store_id or False)

    def refresh_all(self) -> None:
        """Call `refresh` for each peer id. Going by names would miss a run that shares its name with another."""
        for peer_id in [self._wire.node.peer_id, *self.workers, *(each.peer_id for each in self._membership.all())]:
            self.refresh(peer_id)

    def refresh(self, peer_id: str) -> None:
        """Open, update or close the session with a member whose status or membership record has changed."""
        if not self._unwatch:
            return
        member = None if self._members.is_removed(self._wire.node.peer_id) else self._members.get(peer_id)
        worker = self.workers.get(peer_id)
        entry = self._membership.own if peer_id == self._wire.node.peer_id else self._membership.get(peer_id)
        section = entry.sections.get(SECTION) if entry and member and member.is_living else None
        run, routes = read_section(section)

        # A different run, or none, means that the worker has restarted or is gone.
        if worker and worker.run != run:
            self.workers.pop(peer_id).close()
            for job in self._submitter.running_at(peer_id):
                self._submitter.on_lost(job, may_have_died=True)
        if member and run:
            worker = self.workers.get(peer_id) or self._open_session(peer_id, run)
            self._update_worker(worker, member, routes)

    def call_roll(self) -> None:
        """Have all workers list what they hold, which they do only when a session begins."""
        self.reopen(*self.workers)
        self.activate()

    def reopen(self, *peer_ids: str) -> None:
        """Begin new sessions, in which the workers list again what they hold."""
        for peer_id in peer_ids:
            old = self.workers[peer_id]
            old.close()
            self._open_session(peer_id, old.run).continue_from(old)

    def enqueue(self, job: JobState) -> None:
        """Queue a job that could start, and ask for offers."""
        assert job.status == "waiting", "a job that runs or has ended is not queued"
        assert not job.missing_inputs, "a job is queued only when its inputs are done"
        assert not job.spec.key or self._submitter.keys.may_start(job), "a job is queued only while it holds its key"
        if job.failed_on:
            self._retries.choose_avoided(job, self._wire.loop.time())
        lane, is_new = self.backlog.add(job)
        if is_new:
            self._begin_search(lane)
        if search := self._searches.get(lane):
            search.ask_more()

    def send(self, peer_id: str, *item: Any) -> None:
        """Send an item if the worker has a session. Otherwise its next session reconciles the attempts."""
        if worker := self.workers.get(peer_id):
            worker.send(*item)

    def check(self) -> None:
        """Requeue released retries, ping workers, and log the jobs that no worker can take.

        The submitter calls this once a second. A ping reveals lost frames, and brings a new offer that renews claims.
        """
        now = self._wire.loop.time()
        for job in self._retries.find_released(now):
            self.backlog.discard(job)
            self.enqueue(job)
        self._end_searches()
        for worker in self.workers.values():
            if worker.refusals:
                # Keep a refusal beyond its pause. A gap before the next one would restart the timer of the warning.
                worker.refusals = {lane: each for lane, each in worker.refusals.items() if now < each.at + 2 * PAUSE_S}
                self._ask_for_offer(worker, *self.backlog.lanes)
            if worker.is_wanted or not worker.is_ready or worker.peer_id in self._submitter.placed:
                worker.expect_response()
        if not self._members.own.is_removed:
            self._report_unserved(now)

    def has_worker(self, lane: Lane) -> bool:
        """Return whether a reachable worker accepts the jobs of a lane, even if it is busy."""
        return any(each.is_worth_waiting_for(lane) for each in self.workers.values())

    def probe(self, lanes: set[Lane]) -> set[Lane]:
        """As `RemoteWorker.probe`, for all workers."""
        self.activate()
        return {lane for each in self.workers.values() for lane in each.probe(lanes)}

    # -- searches

    def _begin_search(self, lane: Lane) -> None:
        """Start looking for offers for a lane that was empty. A single worker is asked directly."""
        if earlier := self._searches.pop(lane, None):
            earlier.stop_waiting()
        if len(self.workers) > 1:
            self._searches[lane] = Search(self._wire.loop, self._candidates(lane), self._ask_for_response)
        else:
            for worker in self.workers.values():
                self._ask_for_offer(worker, lane)

    def _candidates(self, lane: Lane) -> Iterator[str]:
        """Yield the suitable workers while the lane has jobs. One that becomes suitable later is asked at that time."""
        placed = self._submitter.placed

        def rank(worker: RemoteWorker) -> tuple[bool, int, float]:
            # One that is still wanted has had no room, or has not responded.
            return worker.is_wanted, len(placed.get(worker.peer_id, ())), worker.round_trip

        for worker in sorted(self.workers.values(), key=rank):
            if lane not in self.backlog.lanes:
                return
            if worker.is_open and worker.is_ready and worker.may_get(lane):
                yield worker.peer_id

    def _ask_for_response(self, peer_id: str) -> float:
        """Ask for an offer on behalf of a `Search`, and return the worker's usual response time."""
        worker = self.workers[peer_id]
        worker.is_wanted = True
        worker.asked_at = worker.asked_at or self._wire.loop.time()
        worker.send("want")
        worker.expect_response()
        return worker.round_trip

    def _on_response(self, worker: RemoteWorker, asked_at: float) -> None:
        worker.measure(self._wire.loop.time() - asked_at)
        self._end_searches()
        for search in self._searches.values():
            search.on_response(worker.peer_id)

    def _end_searches(self) -> None:
        """End the searches whose lanes have become empty."""
        for lane in [each for each in self._searches if each not in self.backlog.lanes]:
            self._searches.pop(lane).stop_waiting()

    # -- diagnostics

    def why_waiting(self, job: JobState) -> str:
        """Return what a job waits for, or "" unless it waits."""
        if job.status != "waiting":
            return ""
        if job.missing_inputs:
            return "its inputs are not done"
        if job.spec.key and not self._submitter.keys.may_start(job):
            return self._submitter.keys.why_waiting(job.spec.key, job)
        if job.remaining_delay() > 0:
            return "its retry is not due" if job.last_failed else "its delay has not passed"
        # Every member may read this, and the reason for a refusal may quote a field.
        return (self._why_unserved(lane_of(job)) or "all workers that suit it are busy").partition(": ")[0]

    def why_no_worker(self, lane: Lane) -> str:
        """Return why `has_worker` is false."""
        return self._why_unserved(lane) or "no worker that suits them responds"

    def _report_unserved(self, now: float) -> None:
        """Warn once for each class and cause. A forgotten `serve` or a misspelt name would otherwise just hang."""
        found = ((lane.demand.route, cause) for lane in self.backlog.lanes if (cause := self._why_unserved(lane)))
        self._warn_at = {each: self._warn_at.get(each, now + _UNSERVED_S) for each in found}
        for route, cause in [each for each, due in self._warn_at.items() if due <= now]:
            self._warn_at[route, cause] = math.inf
            logger.warning("Jobs of the task %s are waiting, because %s", kind_of(route), cause)

    def _why_unserved(self, lane: Lane) -> str | None:
        """Return why no worker can take the jobs of a lane, or None if one can."""
        route = lane.demand.route
        causes = []
        for worker in self.workers.values():
            if lane in worker.refusals:
                causes.append(f"the worker {worker.names[0]} refuses such jobs: {worker.refusals[lane].reason}")
            elif worker.may_get(lane):
                if route in worker.verdicts.denied:
                    causes.append(f"the allow= of the worker {worker.names[0]} does not admit {self._members.own.name}")
                elif self._submitter.store.may_have_lost_jobs(living_since=worker.ready_at):
                    causes.append("PostgreSQL has not confirmed that they are still this member's")
                else:
                    return None
        if causes:
            return min(causes)
        is_offered = any(route in each.capacity.slots for each in self.workers.values())
        return "no running worker meets the needs= and where=" if is_offered else "no running member serves it"

    # -- sessions

    def _open_session(self, peer_id: str, run: bytes) -> RemoteWorker:
        worker = self.workers[peer_id] = RemoteWorker(self._wire, peer_id, TO_WORKER, randomness.token(8))
        worker.run = run
        worker.held = {}
        worker.refusals = {}
        worker.verdicts = Verdicts()
        worker.last_success = {}

        worker.send("hello", run, self._submitter.store.secret_for(peer_id))
        return worker

    def _update_worker(self, worker: RemoteWorker, member: Member, routes: list[str]) -> None:
        """Update a worker's name and capacity from its membership record, and ask for an offer if jobs suit it."""
        worker.names = member.name, member.peer_id
        worker.capacity = Room(dict.fromkeys(routes, 1), amounts_in(member.labels))
        self._ask_for_offer(worker, *self.backlog.lanes)

    def _ask_for_offer(self, worker: RemoteWorker, *lanes: Lane) -> None:
        """Ask a worker for an offer if any of the lanes suits it."""
        if worker.is_ready and any(worker.may_get(lane) for lane in lanes):
            worker.is_wanted = True
            worker.send("want")

    def _on_linked(self, peer_id: str) -> None:
        if worker := self.workers.get(peer_id):
            worker.ping()

    def _on_frame(self, peer_id: str, token: bytes, number: int, items: list[Any]) -> None:
        """Handle a worker's frame. A gap in the numbers, which includes a `RESET`, reopens the session."""
        worker = self.workers.get(peer_id)
        if worker is None:
            self.activate()
        elif token != worker.token:
            # The worker holds attempts, but has no session. It responds to the ping with a reset of this one.
            if number == RESET and not token:
                worker.ping()
        elif not worker.is_next(number):
            self.reopen(peer_id)
        else:
            asked_at = worker.asked_at
            worker.silent_since = math.inf
            for item in items:
                self._on_item(worker, item)
            if asked_at is not None and any(item[0] in ("offer", "ping") for item in items):
                self._on_response(worker, asked_at)

    def _on_item(self, worker: RemoteWorker, item: Any) -> None:
        """Handle one item from a worker, which is untrusted. Raises ValueError if the item is malformed."""
        match item:
            case ["report", key, status, progress, outcome, *more] if type(status) is str and type(outcome) is bytes:
                if progress is not None and not (type(progress) is float and 0 <= progress <= 1):
                    raise ValueError("a progress must be a float from 0 to 1")
                if status == "refused" and outcome:
                    self._on_refusal(worker, read_key(key), read_error(outcome)[1])
                status, outcome = _validate_outcome(status, outcome)
                advice = read_advice(more[0]) if more else None
                emitted = read_emitted(more[1]) if len(more) > 1 else None
                self._submitter.on_report(worker.peer_id, read_key(key), progress, status, outcome, advice, emitted)
            case ["offer", dict(slots), dict(amounts), bool(is_idle), *_]:
                self._on_offer(worker, Room(amounts_in(slots), amounts_in(amounts), is_idle))
            case ["held", key, bool(is_done), *_] if len(worker.held) < _MAX_HELD_ATTEMPTS:
                worker.held[read_key(key)] = is_done
            case ["exited", key, *_]:
                self._submitter.keys.on_exit(worker.peer_id, read_key(key))
            case ["ready", list(crashed), *_]:
                self._on_ready(worker, crashed)
            case ["ping", list(denied), *more]:
                routes = frozenset(each for each in denied if isinstance(each, str))
                revision = more[0] if more and type(more[0]) is int else None
                worker.verdicts.on_ping(routes, revision, self._wire.loop.time())
            case ["ping", *_]:
                pass
            case _:
                check_unknown(item, _KNOWN_ITEMS)

    def _on_refusal(self, worker: RemoteWorker, key: Key, reason: str) -> None:
        """Pause a lane for a worker that has rejected a job's fields or author."""
        for job in self._submitter.placed.get(worker.peer_id, ()):
            if job.id == key[0]:
                now = self._wire.loop.time()
                if job.shape.is_typed:
                    # Other jobs of the lane may have valid values, so this one moves behind them. Without jitter,
                    # each worker might get the same job every time.
                    job.refusal_rank = now + randomness.source.uniform(0, 2 * PAUSE_S)
                worker.refusals[lane_of(job)] = Refusal(now, printable(reason[:200]))
                worker.verdicts.on_refusal(lane_of(job), now)
                return

    def _on_ready(self, worker: RemoteWorker, crashed: list[Any]) -> None:
        """Reconcile the jobs that are placed on a worker with the attempts that it has just listed."""
        held = worker.held
        worker.held = {}
        for job in self._submitter.running_at(worker.peer_id):
            if job.placement and job.key() not in held:
                # If the worker is still in the same run, the attempt only failed to reach it or was dropped.
                self._submitter.on_lost(job, may_have_died=job.placement.run != worker.run)
        self._submitter.blame.on_return(worker.peer_id, crashed)
        self._submitter.on_held(self._members[worker.peer_id], worker.run, held)
        worker.is_ready = True
        worker.ready_at = clock.uptime()
        self._ask_for_offer(worker, *self.backlog.lanes)

    def _on_offer(self, worker: RemoteWorker, room: Room) -> None:
        """Place queued jobs on a worker that has offered `room`."""
        if self._submitter.store.may_have_lost_jobs(living_since=worker.ready_at):
            # Another member may have taken the jobs over, and they would run twice.
            worker.send("pass", worker.is_wanted, False)  # the next ping brings a new offer
            return
        # The first worker to offer gets only its share, so that a few jobs spread over idle workers.
        asked_workers = sum(each.is_wanted for each in self.workers.values())
        share = math.ceil(len(self.backlog) / max(1, asked_workers))
        now = self._wire.loop.time()
        if worker.last_burst:  # this offer shows that all of it has arrived
            worker.on_burst_arrived(*worker.last_burst, self._members[worker.peer_id].rtt or 0)
        choice = self.backlog.choose(worker.may_get, room, share, now, worker.budget)
        if choice.size >= worker.budget:
            worker.last_burst = now, choice.size
        for job in choice.jobs:
            assert job.status == "waiting", "a job that runs or has ended gets no further attempt"
            assert job.allowed is None or not job.allowed.isdisjoint(worker.names), "a job keeps to its `where`"
            if job.failed_on:
                self._retries.on_placed(job, worker.names, now)
            self._submitter.place(job, worker.names[0], Placement(worker.peer_id, worker.run, job.attempt + 1))
        if choice.jobs and worker.peer_id == self._wire.node.peer_id:
            # Store the placement first. A task that crashes this very process would otherwise do so at every start.
            saved = asyncio.gather(*map(self._submitter.save, choice.jobs))
            saved.add_done_callback(lambda _: self._send_jobs(worker, choice, ask_again=True))
        else:
            may_have_room_left = len(choice.jobs) == share or worker.last_burst is not None
            self._send_jobs(worker, choice, ask_again=may_have_room_left)

    def _send_jobs(self, worker: RemoteWorker, choice: Choice, ask_again: bool) -> None:
        """Send the chosen jobs, and the "pass" that ends the response to an offer."""
        for job in choice.jobs:
            # The job may have been cancelled or lost while its placement was written.
            if job.placement and job.placement.peer_id == worker.peer_id:
                worker.send("run", *_run_request(job), size=job.size())
        worker.is_wanted = choice.has_more
        worker.send("pass", choice.has_more, choice.claim)
        if ask_again:
            self._ask_for_offer(worker, *self.backlog.lanes)
        worker.flush()


def _run_request(job: JobState) -> RunRequest:
    """Return the request that starts a job's current attempt."""
    spec = job.spec
    demand = job.demand()
    signature = None
    if job.foreign_author is not None:
        signature = spec.signature or []
    # This runs for every job. Calling the class with keywords would build a dict, which `__new__` avoids.
    return RunRequest.__new__(
        RunRequest,
        key=job.key(),
        route=demand.route,
        needs=spec.needs or {},
        is_alone=job.starts_alone,
        timeout=spec.timeout,
        fields=spec.fields,
        inputs=[dependency.outcome or b"" for dependency in job.inputs],
        signature=signature,
        trace=spec.trace,
        origin=spec.origin,
    )


def _validate_outcome(status: str, outcome: bytes) -> tuple[str, bytes]:
    """Return a report's status and outcome, or those of a failure if the outcome cannot be read."""
    try:
        if len(outcome) > MAX_RESULT_BYTES:
            raise ValueError(f"the result takes {len(outcome)} bytes, and the limit is {MAX_RESULT_BYTES}")
        if status == "done":
            decode_result(outcome)
        elif status == "failed":
            read_error(outcome)
    except ValueError as error:
        return "failed", encode_exception(error)
    return status, outcome
