"""The rules for when the attempts of a job begin and end. Each run but one needs a cause of its own."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import APART, DOWN, FULL_DISK, STEP, STILL, between, hits, may_seem_dead, recovered_at
from tests.sim.mesh.judge.jobs import (
    ALONE_S,
    DEATHS_UNTIL_ALONE,
    MAX_DEATHS,
    NO_DATABASE,
    POSTPONES,
    ROLL_CALL_S,
    TIMES_OUT,
    TRAVEL_S,
    Attempt,
    Job,
    Jobs,
)
from tests.sim.mesh.judge.judge import SLACK_S, TIMER_SLACK_S, Finding
from tests.sim.mesh.judge.records import CANCELLED, KILLED, Run, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App

_SURVIVED_S = 2.0
"""Nobody is taken for dead after a shorter silence."""
_VERDICT_S = 5.0
"""The time in which an owner learns from a restarted worker that it has crashed."""
_QUICK_RESTART_S = 1.0
_WITHOUT_DATABASE_S = 30.0
_MIN_JITTER = 0.75
"""The smallest accepted fraction of a retry's nominal delay."""
_TIMEOUT_SLACK_S = 0.1
_GRACE_SLACK_S = 0.5
"""How long an attempt may outlive its timeout, and its grace period."""
AVOID_S = 30.0
"""How long a retry waits for a worker on which its job has not failed."""
_PREFER_OTHERS_S = 1.0
"""How long it waits if the worker on which it failed has since completed a job of that class."""


def _stops_starting_at(owner: App, lost_at: float) -> float:
    """An owner without the database goes on for 30 s, even if the author has taken its job back meanwhile."""
    cuts = hits(owner.host, [NO_DATABASE], lost_at, lost_at + TRAVEL_S)
    return max([lost_at, *(min(each.ended, each.begun + _WITHOUT_DATABASE_S) for each in cuts)])


def _is_full_until_its_end(owner: App, since: float) -> bool:
    """Return whether an owner's disk was full from then until its process ended, so that it could store nothing."""
    return any(since < owner.ended_at < each.ended for each in hits(owner.host, [FULL_DISK], since, since))


class AttemptRules:
    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs

    def judge(self, job: Job) -> Iterator[Finding]:
        jobs = self._jobs
        # An attempt whose outcome may never have reached the store excuses another one, so it is not counted.
        kept = [each for each in job.attempts if not self._may_be_lost(each)]
        starts = 1 + jobs.fresh_starts(job) + self.count_rival_owners(job)
        retries = min(sum(each.uses_a_retry for each in kept), job.retries * starts)
        postponements = sum(each.failure == POSTPONES for each in kept)
        yield Finding("job-runs-once", len(kept) <= starts + retries + postponements, [job])

        is_clock_right = not any(hits(app.host, [STEP], job.begun, job.final_at) for app in jobs.owners(job, 0, now()))
        if job.delay and is_clock_right and not job.repeats:
            yield Finding("job-delay", job.attempts[0].run.begun > job.begun + job.delay - TIMER_SLACK_S, [job])
        if starts == 1 and kept == job.attempts:
            for index in range(1, len(kept)):
                yield from self._judge_retry(kept[:index], kept[index], is_clock_right)
        for attempt in job.attempts:
            yield from self._judge_end(attempt, has_rival=starts > 1 or any(map(self.may_seem_dead, job.attempts)))

        if starts == 1:
            yield from self._judge_after_deaths(job)
            if (end := min(job.final_at, job.given_up_at if job.is_abandoned else math.inf)) < math.inf:
                for run in (each.run for each in kept):
                    if not jobs.is_hindered(job, run.app, min(end, run.begun), run.ended) and not jobs.has_moved(job):
                        yield Finding("job-stops", run.ended < end + TRAVEL_S, [job])

    def count_deaths(self, job: Job) -> int:
        """Return how many workers have died while they had an attempt of this job."""
        runs = [(each.run, self._stored_by(each)) for each in job.attempts]
        dead = {run.app for run, stored_by in runs if run.app.is_killed and run.app.ended_at < stored_by}
        # An attempt that was on its way to a dying worker shows only as a gap in the numbers.
        numbers = {each.number for each in job.attempts}
        others = [app for app, kind in self._jobs.services if kind == job.kind and app.is_killed and app not in dead]
        unseen = sum(job.is_meant_for(app) and job.begun < app.ended_at < job.final_at for app in others)
        return len(dead) + min(unseen, max(numbers, default=0) - len(numbers))

    def may_have_died_unseen(self, job: Job, until: float) -> bool:
        """Return whether a last attempt, which never began, may have been meant for a worker that has died."""
        since = job.attempts[-1].run.ended if job.attempts else job.begun
        workers = (app for app, kind in self._jobs.services if kind == job.kind and job.is_meant_for(app))
        return any(app.is_killed and since < app.ended_at < until for app in workers)

    def beside(self, attempt: Attempt) -> list[Run]:
        """Return the other attempts that its worker has run meanwhile, although an isolation keeps them out."""
        others = [each for each in self._jobs.attempts[attempt.run.app] if each is not attempt]
        overlapping = [
            each for each in others if each.run.begun < attempt.exempt_at and attempt.run.begun < each.exempt_at
        ]
        admits_at = attempt.run.begun + ALONE_S - SLACK_S
        return [each.run for each in overlapping if each.run.begun < admits_at or self._is_evident_suspect(each)]

    def _is_evident_suspect(self, attempt: Attempt) -> bool:
        job = attempt.job
        if self._jobs.fresh_starts(job) or self.count_rival_owners(job) or self.may_seem_dead(attempt):
            return False
        earlier = job.attempts[: job.attempts.index(attempt)]
        return sum(map(self._is_evident_death, earlier)) >= DEATHS_UNTIL_ALONE

    def _judge_retry(self, earlier: list[Attempt], retry: Attempt, is_clock_right: bool) -> Iterator[Finding]:
        job = retry.job
        previous = earlier[-1]
        waited = retry.run.begun - previous.run.ended
        yield Finding("attempt-number", retry.number > previous.number, [job])
        if previous.failure == POSTPONES:
            if is_clock_right:
                yield Finding("job-retry-later", waited > job.postponement_s - TIMER_SLACK_S, [job])
            return
        failed = [each for each in earlier if each.failure != POSTPONES]
        if waited < AVOID_S and self._had_another_worker(failed, retry):
            failed_there = [each for each in failed if each.run.app is retry.run.app]
            may_run_there = not failed_there or self._has_recovered(failed_there[-1], retry)
            yield Finding("job-retry-elsewhere", may_run_there, [job])
        if is_clock_right:
            yield Finding("job-retry-delay", waited > _MIN_JITTER * job.backoff(len(failed)), [job])

    def _has_recovered(self, failed: Attempt, retry: Attempt) -> bool:
        """Return whether a retry may go back, because that worker has since completed a job of the same class."""
        has_waited = retry.run.begun > failed.run.ended + _PREFER_OTHERS_S
        of_the_class = (each for each in self._jobs.attempts[failed.run.app] if each.job.kind == failed.job.kind)
        successes = (each.run for each in of_the_class if each.has_succeeded)
        since = failed.run.begun - SLACK_S  # attempts that were placed together may begin in any order
        return has_waited and any(since < run.begun and run.ended < retry.run.begun for run in successes)

    def _had_another_worker(self, failed: list[Attempt], retry: Attempt) -> bool:
        """Return whether a retry surely had a suitable worker on which its job had not failed."""
        job = retry.job
        since = failed[0].run.begun - ROLL_CALL_S
        until = retry.run.begun
        if self._jobs.has_moved(job) or job.app.ended_at < until or not all(each.failure for each in failed):
            return False
        used = {each.run.app.peer_id for each in failed}
        failed_at = failed[-1].run.ended
        for (app, kind), service in self._jobs.services.items():
            is_suitable = kind == job.kind and job.is_meant_for(app) and job.gpus <= app.host.seat.gpus
            if not is_suitable or app.peer_id in used:
                continue
            accepts_job = service.admits(job.app, app) and not service.is_outdated
            was_known = max(service.since, app.started_at, job.app.started_at) < since
            stayed_up = until < min(app.stopping_at, app.ended_at, app.removed_at)
            if not (accepts_job and was_known and stayed_up) or self._jobs.is_hindered(job, app, since, until):
                continue
            # A job that has run there shows that the two have a session.
            if any(each.job.app is job.app and each.run.begun < failed_at for each in self._jobs.attempts[app]):
                return True
        return False

    def _judge_end(self, attempt: Attempt, has_rival: bool) -> Iterator[Finding]:
        job = attempt.job
        run = attempt.run
        app = attempt.run.app
        grace_ends = app.stopping_at + self._jobs.services[app, job.kind].grace
        if not hits(app.host, STILL, run.begun - _TIMEOUT_SLACK_S, run.ended):
            if job.timeout < math.inf:
                yield Finding("attempt-timeout", run.ended < run.begun + job.timeout + _TIMEOUT_SLACK_S, [job])
            if app.stopping_at < run.ended:
                began_before_stop = run.begun < app.stopping_at + SLACK_S
                ended_within_grace = run.ended < grace_ends + _GRACE_SLACK_S
                yield Finding("attempt-at-stop", began_before_stop and ended_within_grace, [job])

        if run.outcome == CANCELLED and attempt.failure != TIMES_OUT and not has_rival:
            removed_at = min(app.removed_at, math.inf if self._jobs.is_shared(job) else job.app.removed_at)
            causes = grace_ends - TIMER_SLACK_S, removed_at, job.given_up_at, *(each.begun for each in job.cancels)
            yield Finding("attempt-goes-on", min(causes) < run.ended or self.count_deaths(job) >= MAX_DEATHS, [job])

    def _judge_after_deaths(self, job: Job) -> Iterator[Finding]:
        deaths = 0
        for attempt in job.attempts:
            must_run_alone = deaths >= DEATHS_UNTIL_ALONE
            if must_run_alone and not self.may_seem_dead(attempt):
                beside = self.beside(attempt)
                yield Finding("job-alone", not beside, [job, *beside])
                yield Finding("job-worker-died", deaths < MAX_DEATHS, [job])
            deaths += self._is_evident_death(attempt)

    def _is_evident_death(self, attempt: Attempt) -> bool:
        """Return whether a worker has died under an attempt, and was soon back with its folder to say so."""
        job = attempt.job
        run = attempt.run
        host = attempt.run.app.host
        since = run.begun
        until = run.ended + _VERDICT_S
        if run.outcome != KILLED or not host.folder or run.app.removed_at < until or self._jobs.has_moved(job):
            return False
        faults = [each for each in host.faults if each.begun < until and since < recovered_at(each)]
        is_back = all(each.kind in DOWN and each.ended < each.begun + _QUICK_RESTART_S for each in faults)
        return is_back and (host is job.app.host or not self._jobs.is_hindered(job, run.app, since, until))

    def _stored_by(self, attempt: Attempt) -> float:
        """Return when an attempt's outcome no longer depended on its worker."""
        job = attempt.job
        at = attempt.run.ended
        while at < now() and self._jobs.is_hindered(job, attempt.run.app, at, at + TRAVEL_S):
            at += TRAVEL_S
        latest = max(job.final_at, attempt.run.ended + TIMER_SLACK_S) if self._jobs.outcome_of(job) else now()
        return min(at + TRAVEL_S, latest)

    def _may_be_lost(self, attempt: Attempt) -> bool:
        """Return whether a fault of the worker or the owner may have kept an attempt's outcome from being stored."""
        run = attempt.run
        app = attempt.run.app
        stored_by = self._stored_by(attempt)
        if app.is_killed and app.ended_at < stored_by:
            return True
        if app.stopping_at < stored_by:
            is_unheard = self._jobs.is_hindered(attempt.job, app, run.ended, run.ended + TRAVEL_S)
            if is_unheard or not attempt.has_succeeded:
                return True
        owners = self._jobs.owners(attempt.job, run.begun, run.ended) if attempt.failure else ()
        if not self._jobs.is_shared(attempt.job) and any(_is_full_until_its_end(each, run.ended) for each in owners):
            return True
        return any(each.is_killed and each.ended_at < stored_by for each in owners) or self.may_seem_dead(attempt)

    def may_seem_dead(self, attempt: Attempt) -> bool:
        """Return whether an owner may have taken the worker for dead or removed while that had the attempt."""
        app = attempt.run.app
        since = attempt.run.begun
        until = self._stored_by(attempt)
        for owner in self._jobs.owners(attempt.job, since, until):
            faults = between(owner.host, app.host, since, until, APART)
            is_at_a_start = faults and hits(owner.host, DOWN, since - ROLL_CALL_S, until)
            if is_at_a_start or may_seem_dead(owner.host, app.host, since, until, APART, _SURVIVED_S):
                return True
            if owner.removed_at < until:
                return True
        return app.removed_at < until

    def count_rival_owners(self, job: Job) -> int:
        """Return how often a job was taken from a running member, which may just have started it."""
        return sum(
            old.ended_at > at and job.attempts[0].run.begun < _stops_starting_at(old, at) + TRAVEL_S
            for (_, peer_id), (at, _) in itertools.pairwise(self._jobs.tenures(job))
            if (old := self._jobs.life_of(peer_id, at))
        )
