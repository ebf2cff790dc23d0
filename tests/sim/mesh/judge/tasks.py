"""The rules for how jobs end, for their hooks and owners, and for what a program asks of them.

Every outcome that a program has seen must be explained by the recorded attempts, requests and faults. `jobs.py` has
those records, `attempts.py` judges single attempts, and `job_deadlines.py` judges timeliness. `judge.py` defines the
common terms, and promises.md states each rule in words.

A job's *owner* is the member that schedules it, and another member can take it over through a shared database. A *loss*
is a restore or a failover that rolls the stored job back. A loss or a `repeat` gives the job a *fresh start*, after
which it may run, end and call its hook once more.
"""

from __future__ import annotations

import itertools
import logging
import math
import statistics
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.attempts import AttemptRules
from tests.sim.mesh.judge.faults import APART, DOWN, KILL, POWER, between, hits
from tests.sim.mesh.judge.job_deadlines import Deadlines
from tests.sim.mesh.judge.job_keys import KeyRules
from tests.sim.mesh.judge.job_listings import JobListings
from tests.sim.mesh.judge.job_output import OutputRules
from tests.sim.mesh.judge.jobs import (
    GIVES_UP,
    KILLS,
    MAX_DEATHS,
    MAX_ERROR,
    MAX_INPUTS,
    NO_DATABASE,
    OFF_THE_DATABASE,
    POSTPONES,
    RAISES,
    TRAVEL_S,
    UNREACHABLE,
    Attempt,
    Job,
    Jobs,
    Outcome,
)
from tests.sim.mesh.judge.judge import (
    SHARED_FAILURE_S,
    TIMER_SLACK_S,
    Finding,
    Rules,
    is_of_a_full_disk,
    is_own_doing,
    judge_period,
    was_postponed,
)
from tests.sim.mesh.judge.records import KILLED, RAISED, RETURNED, Operation, Run, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

HOOK_GRACE_S = 2.0
_HOOK_STARTS = 4
"""A hook is given up after the process has died this many times while running it."""
_MIN_HOOK_BACKOFF_S = 0.8
"""The first delay of 1 s, less its jitter."""
_SILENT_S = 29.0
"""A running owner keeps its jobs for 30 s without the database. One second of that is tolerance."""
_INPUT_OVERHEAD_BYTES = 100
"""The allowance for the label and the encoding of each result that is passed to a dependent job."""
_MIN_QUEUE_LENGTH = 5
"""A shorter queue says too little about order and pace."""
_PRIORITY_LEAD_S = 1.0
"""A job competes for a slot only if it was stored at least this long before another job got the slot."""
_MAX_MEDIAN_GAP_S = 0.6
"""The limit of a slot's idle time between jobs. Pings alone would keep a queue going too, but at one job a second."""


class Request(Operation):
    """A "get", "cancel", "repeat", "submit" or "map" for an existing job. `seen` is the outcome that followed."""

    def __init__(self, step: Step, verb: str, job: Job) -> None:
        super().__init__(step, f"{verb} of {job.id}")
        self.verb = verb
        self.job = job
        self.seen: Outcome | None = None


class TaskRules(Rules):
    """Judges all jobs of a run. Each of the `queues` has jobs that were submitted together for a single slot."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.jobs = Jobs(program)
        self.requests: list[Request] = []
        self.queues: list[list[Job]] = []
        self.deadlines = Deadlines(self.jobs)
        self._attempts = AttemptRules(self.jobs)
        self._keys = KeyRules(self.jobs, self._attempts)
        self.output = OutputRules(self.jobs)
        self.listings = JobListings(self.jobs, self.deadlines)

    def excuses_start(self, app: App, begun: float, error: Exception) -> bool:
        return _is_database_outage(error, app, begun, now())

    def at_rest(self) -> Iterator[Finding]:
        present = [app for app in self.program.present() if app.removed_at == math.inf]
        yield from self.listings.judge(present)
        yield from self.output.at_rest(present)
        for wait in self.jobs.waits:
            if wait.app in present:
                # A program still waits for this job, which is right only if the running members cannot finish it.
                cannot_end = not self.deadlines.can_end(wait.job)
                yield Finding("job-ends", cannot_end, [wait.job, f"{wait.app} has {wait.handle}"])
        for job in self.jobs:
            is_hook_due = job.outcomes and job.has_hooks and not self.jobs.losses(job)
            if is_hook_due and self.deadlines.heirs_of(job):
                yield Finding("hook-runs", _has_finished_hook(job) or self._is_hook_given_up(job), [job])
        for app in present:
            stats = app.mesh.tasks.get_stats()
            yield Finding("job-stats", stats["running"] == stats["working"] == stats["invalid"] == 0, [app, stats])

    def in_hindsight(self) -> Iterator[Finding]:
        for job in self.jobs:
            if job.outcome:  # the call of `submit` has ended; `outcomes` are those of the job itself
                yield Finding("job-submit", not job.error or self._is_excused(job), [job])
            if job.attempts:
                yield from self._attempts.judge(job)
                yield from self._keys.judge(job)
            for outcome, at in job.outcomes.items():
                finding = self._judge_outcome(job, outcome, at)
                yield finding._replace(about=[job, f"{outcome!s:.200} at {at:.3f}"])
            # A LookupError only reports that the job was lost, and "job-kept" judges that.
            if outcomes := [f"{each!s:.200}" for each in job.outcomes if each.type != "LookupError"]:
                yield Finding("job-one-outcome", len(outcomes) <= 1 + self.jobs.fresh_starts(job), [job, *outcomes])
            yield from self._judge_hooks(job)
            yield from self._judge_takeovers(job)
        for request in self.requests:
            yield from self._judge_failure(request) if request.error else self._judge_effect(request)
        for queue in self.queues:
            yield from self._judge_queue(queue)

    def _is_excused(self, operation: Operation) -> bool:
        is_outage = _is_database_outage(operation.error, operation.app, operation.begun, operation.ended)
        return is_outage or is_own_doing(operation) or is_of_a_full_disk(operation)

    def _judge_outcome(self, job: Job, outcome: Outcome, at: float) -> Finding:
        """Judge whether anything that happened before `at` explains an outcome. Its kind selects the rule."""
        attempts = [each for each in job.attempts if each.run.ended < at]
        if outcome.status == "done":
            return Finding("job-result", any(each.label == outcome.text and each.has_succeeded for each in attempts))
        if outcome.status == "cancelled":
            first_cancelled_at = min([job.given_up_at, *(each.begun for each in job.cancels)])
            return Finding("job-cancel", first_cancelled_at < at)

        if any(self._may_pass_on(dependency, outcome, at) for dependency in job.after):
            return Finding("job-after", True)
        if outcome.type == KILLS:
            return Finding("job-worker-died", self._has_killed_enough_workers(job, attempts, at))
        if outcome.type == "LookupError":
            return Finding("job-kept", self._is_submit_rolled_back(job))
        if outcome.text.startswith("the inputs take"):
            input_bytes = sum(each.result_length + _INPUT_OVERHEAD_BYTES for each in job.after)
            return Finding("job-limits", input_bytes > MAX_INPUTS)

        # An attempt that fails while its worker stops is handed back, and uses up no retry.
        failed = [each for each in attempts if each.failure and each.run.ended < each.run.app.stopping_at]
        is_from_an_attempt = any(_has_failed_with(each, outcome) for each in failed)
        if outcome.type == GIVES_UP:
            return Finding("job-do-not-retry", is_from_an_attempt)
        has_no_retry_left = sum(each.uses_a_retry for each in failed) > job.retries
        return Finding("job-failure", is_from_an_attempt and has_no_retry_left and outcome.type != POSTPONES)

    def _may_pass_on(self, dependency: Job, failure: Outcome, at: float) -> bool:
        """Return whether a dependency had cause to end with this failure. Nobody need have seen it end."""
        original = failure._replace(status="cancelled") if failure.type == "TaskCancelled" else failure
        return any(self._judge_outcome(dependency, each, at).holds for each in (original, failure))

    def _has_killed_enough_workers(self, job: Job, attempts: list[Attempt], at: float) -> bool:
        """Return whether `WorkerDied` is justified: enough workers have died, and the job had one to itself."""
        has_run_alone = any(each.number >= MAX_DEATHS and not self._attempts.beside(each) for each in attempts)
        deaths = self._attempts.count_deaths(job)
        if has_run_alone and deaths >= MAX_DEATHS:
            return True
        # The last attempt leaves no record if its worker died while it was on its way.
        return deaths >= MAX_DEATHS - 1 and self._attempts.may_have_died_unseen(job, at)

    def _is_submit_rolled_back(self, job: Job) -> bool:
        return any(rolled_back_to < job.stored_at for rolled_back_to in self.jobs.losses(job))

    # -- hooks and owners

    def _judge_hooks(self, job: Job) -> Iterator[Finding]:
        starts = 1 + self.jobs.fresh_starts(job)
        if job.hooks:
            reruns_after_success = sum(self._is_hook_stored(job, run) for run in job.hooks[:-1])
            yield Finding("hook-once", reruns_after_success < starts, [job])
        if killed := sum(run.outcome == KILLED for run in job.hooks):
            yield Finding("hook-given-up", killed <= _HOOK_STARTS * starts, [job])

        for run, following in itertools.pairwise(job.hooks):
            is_undisturbed = following.app is run.app and starts == 1 and not self.jobs.has_moved(job)
            if run in job.postponed_hooks and is_undisturbed:
                due_at = run.ended + job.postponement_s
                yield Finding("hook-retry-later", following.begun > due_at - TIMER_SLACK_S, [job])
            if run in job.failed_hooks and is_undisturbed and run.ended < run.app.removed_at:
                failures = sum(each.app is run.app and each.ended < run.ended for each in job.failed_hooks)
                due_at = run.ended + _MIN_HOOK_BACKOFF_S * 2**failures
                yield Finding("hook-backoff", following.begun > due_at - TIMER_SLACK_S, [job])

        for run in job.hooks:
            owner_ids = [app.peer_id for app in self.jobs.owners(job, 0, run.begun)]
            yield Finding("hook-on-owner", run.app.peer_id in owner_ids, [job])
            may_be_throttled = run in job.failed_hooks and (run is not job.hooks[0] or run.app is not job.app)
            if (
                run.outcome == RAISED
                and not may_be_throttled
                and run.ended < min(run.app.removed_at, run.app.stopping_at)
            ):
                is_logged = run.app.has_logged(f"job {job.mesh_id!r} failed", run.ended, logging.ERROR)
                yield Finding("hook-error-logged", is_logged, [job])
            if run.begun < run.app.stopping_at and run.ended < run.app.removed_at:
                yield from judge_period("hook-grace", run, HOOK_GRACE_S)

    def _is_hook_stored(self, job: Job, run: Run) -> bool:
        """Return whether a hook has finished, and its member has had the time to store that."""
        if _stays_due(job, run):
            return False
        app = run.app
        stored_by = run.ended + TRAVEL_S
        was_removed = app.removed_at < stored_by
        was_killed = app.is_killed and app.ended_at < stored_by
        if was_postponed(run) or was_removed or was_killed:
            return False

        if self.jobs.store_faults(app.host, run.begun, stored_by):
            # The write may have failed. That excuses a rerun only where the first run cannot be remembered.
            has_changed_owner = self.jobs.has_moved(job, job.final_at - _SILENT_S)
            has_changed_process = job.hooks[-1].app is not app
            return not (has_changed_owner or has_changed_process)
        return True

    def _is_hook_given_up(self, job: Job) -> bool:
        hosts = dict.fromkeys(app.host for app in self.jobs.owners(job, 0, now()))
        deaths = sum(len(hits(host, (KILL, POWER), job.begun, now())) for host in hosts)
        is_logged = any(app.has_logged(f"job {job.mesh_id!r} is given up") for host in hosts for app in host.lives)
        return is_logged and deaths >= _HOOK_STARTS

    def _judge_takeovers(self, job: Job) -> Iterator[Finding]:
        if self.jobs.losses(job):
            return
        for (_, old_id), (at, new_id) in itertools.pairwise(self.jobs.tenures(job)):
            old = self.jobs.life_of(old_id, at)
            new = self.jobs.life_of(new_id, at)
            if new:
                yield Finding("takeover-needs-class", self.jobs.knows(new, job.kind), [job])
            returns_to_author = new_id == job.app.peer_id  # which needs no other cause
            if old and new and not returns_to_author:
                has_cause = self._may_take_over(old, new, at)
                yield Finding("takeover-has-cause", has_cause, [job, f"from {old} to {new} at {at:.3f}"])

    def _may_take_over(self, old: App, new: App, at: float) -> bool:
        """Return whether the old owner was gone, or was cut off from the store and could be taken for gone."""
        has_ended = min(old.ended_at, old.removed_at) < at
        was_just_down = hits(old.host, DOWN, at - TRAVEL_S, at)
        if has_ended or was_just_down:
            return True

        if not self.jobs.store_faults(old.host, at, at):
            return False
        is_outage_long = hits(old.host, [NO_DATABASE], at - _SILENT_S - TRAVEL_S, at - _SILENT_S)
        is_partitioned = between(old.host, new.host, at, at)
        return bool(is_outage_long or is_partitioned)

    # -- requests

    def _judge_failure(self, request: Request) -> Iterator[Finding]:
        job = request.job
        error = request.error
        if isinstance(error, KeyError):
            was_not_yet_stored = job.stored_at > request.begun
            yield Finding("job-kept", was_not_yet_stored or self._is_submit_rolled_back(job), [request, job])
        elif request.verb == "repeat" and isinstance(error, ValueError):
            had_not_ended = job.final_at > request.begun
            may_have_restarted = self.jobs.losses(job) or len(job.repeats) > 1
            yield Finding("job-repeat", had_not_ended or may_have_restarted, [request, job])
        elif request.verb == "repeat" and isinstance(error, TimeoutError):
            yield Finding("job-repeat", self._is_hindered(request), [request, job])
        else:
            yield Finding("job-submit", self._is_excused(request), [request])

    def _is_hindered(self, request: Request) -> bool:
        """Return whether a fault of the store, the owner or the network may have delayed a request."""
        app = request.app
        span = (request.begun, request.ended)
        return bool(self.jobs.store_faults(app.host, *span)) or self.jobs.is_hindered(request.job, app, *span)

    def _judge_effect(self, request: Request) -> Iterator[Finding]:
        job = request.job
        seen = request.seen
        should_be_quick = request.has_succeeded and request.verb != "map"
        if should_be_quick and not (self._is_hindered(request) or self.jobs.losses(job)):
            yield Finding("job-request-is-quick", request.ended < request.begun + TRAVEL_S, [request, job])

        is_successful_repeat = request.verb == "repeat" and seen and seen.status == "done"
        if is_successful_repeat and not self.jobs.losses(job):
            fresh = [each.label for each in job.attempts if each.run.begun > job.repeats[0].begun]
            yield Finding("job-repeat", seen.text in fresh, [request, job])

    def _judge_queue(self, queue: list[Job]) -> Iterator[Finding]:
        """Judge the order and the pace of the jobs that ran exactly once, if one undisturbed worker ran them all."""
        queue = [job for job in queue if len(job.attempts) == 1 and job.has_succeeded and not job.repeats]
        if len(queue) < _MIN_QUEUE_LENGTH:
            return

        runs = sorted((job.attempts[0].run for job in queue), key=lambda run: run.begun)
        since = queue[0].begun
        until = runs[-1].begun
        worker = runs[0].app
        if self.jobs.is_hindered(queue[0], worker, since, until) or any(run.app is not worker for run in runs):
            return

        for earlier, later in itertools.combinations(runs, 2):
            one = earlier.operation
            other = later.operation
            were_both_waiting = other.stored_at + _PRIORITY_LEAD_S < earlier.begun
            if were_both_waiting:
                yield Finding("job-priority", one.options["priority"] <= other.options["priority"], [one, other])

        if not any(hits(host, APART, since, until) for host in self.program.hosts):
            ends = [each.run.ended for each in self.jobs.attempts[worker] if each.job.kind == queue[0].kind]
            gaps = [run.begun - max(end for end in ends if end < run.begun) for run in runs[1:]]
            yield Finding("job-follows-at-once", statistics.median(gaps) < _MAX_MEDIAN_GAP_S, [queue[0], gaps])


def _has_failed_with(attempt: Attempt, outcome: Outcome) -> bool:
    """Compare the types of the errors, and also the truncated message if the task itself has chosen it."""
    if attempt.failure != outcome.type:
        return False
    return outcome.type != RAISES or attempt.text[:MAX_ERROR] == outcome.text


def _has_finished_hook(job: Job) -> bool:
    """Return whether a hook has run to its end, without being postponed, since the job was last repeated."""
    repeated_at = max((each.begun for each in job.repeats if each.seen), default=0)
    ended = (run for run in job.hooks if run.outcome in (RETURNED, RAISED) and not was_postponed(run))
    return any(run.begun > repeated_at and not _stays_due(job, run) for run in ended)


def _stays_due(job: Job, run: Run) -> bool:
    return run in job.postponed_hooks or run in job.failed_hooks


def _is_database_outage(error: BaseException | None, app: App, since: float, until: float) -> bool:
    """Return whether an error says that the database was unreachable, and it really was."""
    return UNREACHABLE in str(error) and bool(hits(app.host, OFF_THE_DATABASE, since - SHARED_FAILURE_S, until))
