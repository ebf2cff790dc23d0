"""The rules for how jobs end, for their hooks and owners, and for what a program asks of them."""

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
from tests.sim.mesh.judge.job_listings import JobListings
from tests.sim.mesh.judge.jobs import (
    GIVES_UP,
    KILLS,
    MAX_ERROR,
    MAX_INPUTS,
    NO_DATABASE,
    OFF_THE_DATABASE,
    POSTPONES,
    RAISES,
    TRAVEL_S,
    UNREACHABLE,
    Job,
    Jobs,
    Outcome,
)
from tests.sim.mesh.judge.judge import Finding, Rules, is_of_a_full_disk, is_own_doing, judge_period, was_postponed
from tests.sim.mesh.judge.records import KILLED, RAISED, RETURNED, Operation, Run, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

HOOK_GRACE_S = 2.0
_HOOK_STARTS = 4
_SILENT_S = 29.0


class Request(Operation):
    """A "get", "cancel", "repeat", "submit" or "map" for a job that exists. seen: how the job has then ended."""

    def __init__(self, step: Step, verb: str, job: Job) -> None:
        super().__init__(step, f"{verb} of {job.id}")
        self.verb = verb
        self.job = job
        self.seen: Outcome | None = None


class TaskRules(Rules):
    """queues: jobs that were submitted together for a single slot."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.jobs = Jobs(program)
        self.requests: list[Request] = []
        self.queues: list[list[Job]] = []
        self.deadlines, self._attempts = Deadlines(self.jobs), AttemptRules(self.jobs)
        self.listings = JobListings(self.jobs, self.deadlines)

    def excuses_start(self, app: App, begun: float, error: Exception) -> bool:
        return _is_of_a_cut(error, app, begun, now())

    def at_rest(self) -> Iterator[Finding]:
        present = [app for app in self.program.present() if app.removed_at == math.inf]
        yield from self.listings.judge(present)
        for wait in self.jobs.waits:
            if wait.app in present:
                yield "job-ends", not self.deadlines.can_end(wait.job), wait.job, f"{wait.app} has {wait.handle}"
        for job in self.jobs:
            if job.outcomes and job.kind != "Errand" and not self.jobs.losses(job) and self.deadlines.heirs_of(job):
                since = max((each.begun for each in job.repeats if each.seen), default=0)
                ended = (each for each in job.hooks if each.outcome in (RETURNED, RAISED) and not was_postponed(each))
                has_run = any(each.begun > since and each not in job.postponed_hooks for each in ended)
                yield "hook-runs", has_run or self._is_hook_given_up(job), job
        for app in present:
            stats = app.mesh.tasks.get_stats()
            yield "job-stats", stats["running"] == stats["working"] == stats["invalid"] == 0, app, stats

    def in_hindsight(self) -> Iterator[Finding]:
        for job in self.jobs:
            if job.outcome:
                yield "job-submit", not job.error or self._is_excused(job), job
            if job.attempts:
                yield from self._attempts.judge(job)
            for outcome, at in job.outcomes.items():
                yield *self._judge_outcome(job, outcome, at), job, f"{outcome!s:.200} at {at:.3f}"
            if outcomes := [f"{each!s:.200}" for each in job.outcomes if each.type != "LookupError"]:
                yield "job-one-outcome", len(outcomes) <= 1 + self.jobs.fresh_starts(job), job, *outcomes
            yield from self._judge_hooks(job)
            yield from self._judge_takeovers(job)
        for request in self.requests:
            yield from self._judge_failure(request) if request.error else self._judge_effect(request)
        for queue in self.queues:
            yield from self._judge_queue(queue)

    def _is_excused(self, operation: Operation) -> bool:
        is_of_a_cut = _is_of_a_cut(operation.error, operation.app, operation.begun, operation.ended)
        return is_of_a_cut or is_own_doing(operation) or is_of_a_full_disk(operation)

    def _judge_outcome(self, job: Job, outcome: Outcome, at: float) -> tuple[str, bool]:
        status, kind, text = outcome
        attempts = [each for each in job.attempts if each.run.ended < at]
        if status == "done":
            return "job-result", any(each.label == text and each.has_succeeded for each in attempts)
        if status == "cancelled":
            return "job-cancel", min([job.given_up_at, *(each.begun for each in job.cancels)]) < at
        for each in job.after:  # nobody need have seen an input end, but it must have had cause to
            inherited = Outcome("cancelled", kind, text) if kind == "TaskCancelled" else outcome
            if self._judge_outcome(each, inherited, at)[1] or self._judge_outcome(each, outcome, at)[1]:
                return "job-after", True
        if kind == KILLS:
            was_alone = any(each.number >= 3 and not self._attempts.beside(each) for each in attempts)
            deaths = self._attempts.count_deaths(job)
            is_last_unseen = self._attempts.may_have_died_unseen(job, at)
            return "job-worker-died", (was_alone and deaths >= 3) or (is_last_unseen and deaths >= 2)
        if kind == "LookupError":
            return "job-kept", any(each < job.stored_at for each in self.jobs.losses(job))
        if text.startswith("the inputs take"):
            return "job-limits", sum(each.result_length + 100 for each in job.after) > MAX_INPUTS
        # What fails while its worker stops is handed back, and uses up no retry.
        failed = [each for each in attempts if each.failure and each.run.ended < each.run.app.stopping_at]
        is_its_own = any(each.failure == kind and (kind != RAISES or each.text[:MAX_ERROR] == text) for each in failed)
        if kind == GIVES_UP:
            return "job-do-not-retry", is_its_own
        has_no_retry_left = sum(each.uses_a_retry for each in failed) > job.retries
        return "job-failure", is_its_own and has_no_retry_left and kind != POSTPONES

    # -- hooks and owners

    def _judge_hooks(self, job: Job) -> Iterator[Finding]:
        starts = 1 + self.jobs.fresh_starts(job)
        if job.hooks:
            yield "hook-once", sum(self._is_hook_stored(job, run) for run in job.hooks[:-1]) < starts, job
        if killed := sum(run.outcome == KILLED for run in job.hooks):
            yield "hook-given-up", killed <= _HOOK_STARTS * starts, job
        for run, following in itertools.pairwise(job.hooks):
            is_undisturbed = following.app is run.app and starts == 1 and not self.jobs.has_moved(job)
            if run in job.postponed_hooks and is_undisturbed:
                yield "hook-retry-later", following.begun > run.ended + job.postponement_s - 0.001, job
        for run in job.hooks:
            yield "hook-on-owner", run.app.peer_id in (app.peer_id for app in self.jobs.owners(job, 0, run.begun)), job
            if run.outcome == RAISED and run.ended < min(run.app.removed_at, run.app.stopping_at):
                yield "hook-error-logged", run.app.has_logged(f"job {job.key!r} failed", run.ended, logging.ERROR), job
            if run.begun < run.app.stopping_at and run.ended < run.app.removed_at:
                yield from judge_period("hook-grace", run, HOOK_GRACE_S)

    def _is_hook_stored(self, job: Job, run: Run) -> bool:
        """Return whether a hook has finished, and its member has had the time to store that."""
        if run in job.postponed_hooks:
            return False
        app = run.app
        until = run.ended + TRAVEL_S
        if was_postponed(run) or app.removed_at < until or (app.is_killed and app.ended_at < until):
            return False
        if self.jobs.store_faults(app.host, run.begun, until):
            return not (self.jobs.has_moved(job, job.final_at - _SILENT_S) or job.hooks[-1].app is not app)
        return True

    def _is_hook_given_up(self, job: Job) -> bool:
        hosts = dict.fromkeys(app.host for app in self.jobs.owners(job, 0, now()))
        deaths = sum(len(hits(host, (KILL, POWER), job.begun, now())) for host in hosts)
        is_logged = any(app.has_logged(f"job {job.key!r} is given up") for host in hosts for app in host.lives)
        return is_logged and deaths >= _HOOK_STARTS

    def _judge_takeovers(self, job: Job) -> Iterator[Finding]:
        for (_, old_id), (at, new_id) in itertools.pairwise([] if self.jobs.losses(job) else self.jobs.tenures(job)):
            old = self.jobs.life_of(old_id, at)
            new = self.jobs.life_of(new_id, at)
            if new:
                yield "takeover-needs-class", self.jobs.knows(new, job.kind), job
            if old and new and new_id != job.app.peer_id:
                is_gone = min(old.ended_at, old.removed_at) < at or hits(old.host, DOWN, at - TRAVEL_S, at)
                is_silent = self.jobs.store_faults(old.host, at, at)
                is_long = hits(old.host, [NO_DATABASE], at - _SILENT_S - TRAVEL_S, at - _SILENT_S)
                is_due = is_gone or (is_silent and (is_long or between(old.host, new.host, at, at)))
                yield "takeover-has-cause", is_due, job, f"from {old} to {new} at {at:.3f}"

    # -- requests

    def _judge_failure(self, request: Request) -> Iterator[Finding]:
        job = request.job
        error = request.error
        losses = self.jobs.losses(request.job)
        if isinstance(error, KeyError):
            yield "job-kept", job.stored_at > request.begun or any(at < job.stored_at for at in losses), request, job
        elif request.verb == "repeat" and isinstance(error, ValueError):
            yield "job-repeat", job.final_at > request.begun or losses or len(job.repeats) > 1, request, job
        elif request.verb == "repeat" and isinstance(error, TimeoutError):
            yield "job-repeat", self._is_hindered(request), request, job
        else:
            yield "job-submit", self._is_excused(request), request

    def _is_hindered(self, request: Request) -> bool:
        app = request.app
        span = (request.begun, request.ended)
        return bool(self.jobs.store_faults(app.host, *span)) or self.jobs.is_hindered(request.job, app, *span)

    def _judge_effect(self, request: Request) -> Iterator[Finding]:
        job = request.job
        seen = request.seen
        if (
            request.has_succeeded
            and request.verb != "map"
            and not (self._is_hindered(request) or self.jobs.losses(job))
        ):
            yield "job-request-is-quick", request.ended < request.begun + TRAVEL_S, request, job
        if request.verb == "repeat" and seen and seen.status == "done" and not self.jobs.losses(job):
            fresh = [each.label for each in job.attempts if each.run.begun > job.repeats[0].begun]
            yield "job-repeat", seen.text in fresh, request, job

    def _judge_queue(self, queue: list[Job]) -> Iterator[Finding]:
        queue = [job for job in queue if len(job.attempts) == 1 and job.has_succeeded and not job.repeats]
        if len(queue) < 5:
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
            if other.stored_at + 1 < earlier.begun:
                yield "job-priority", one.options["priority"] <= other.options["priority"], one, other
        if not any(hits(host, APART, since, until) for host in self.program.hosts):
            # Pings would keep a queue going too, but only at one job a second.
            ends = [each.run.ended for each in self.jobs.attempts[worker] if each.job.kind == queue[0].kind]
            gaps = [run.begun - max(end for end in ends if end < run.begun) for run in runs[1:]]
            yield "job-follows-at-once", statistics.median(gaps) < 0.6, queue[0], gaps


def _is_of_a_cut(error: BaseException | None, app: App, since: float, until: float) -> bool:
    """A write shares the failure of one that has begun shortly before it."""
    return UNREACHABLE in str(error) and bool(hits(app.host, OFF_THE_DATABASE, since - 1, until))
