"""The rules for what must happen to a job soon. They are asked all through a run, and may be broken only briefly."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.judge import faults as kinds
from tests.sim.mesh.judge.attempts import AVOID_S
from tests.sim.mesh.judge.faults import APART, DOWN, NEWS_S, STILL, Fault, between, hits, recovered_at
from tests.sim.mesh.judge.jobs import (
    DEATHS_UNTIL_ALONE,
    EXIT_WAIT_S,
    NO_DATABASE,
    POSTPONES,
    ROLL_CALL_S,
    Job,
    Jobs,
    Wait,
)
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App

_DEADLINES_S = {
    "job-advances": 3.0,
    "job-status": 1.5,
    "job-stops": 3.0,
    "job-unserved": 33.0,
    "hook-begins": 1.5,
    "takeover-of-the-gone": 5.0,
    "takeover-of-the-silent": 38.0,
    "takeover-ends": 8.0,
    "heir-gives-up": 15.0,
    "heir-takes-again": 8.0,
}
_SILENT = kinds.CUT, *STILL
_NOTICE_S = 15.0
"""The time until a silent member is taken for dead, even by one that hears from nobody else."""
_NOTICE_KILL_S = 5.0
"""The same for a killed member, whose address refuses connections."""
_HOOK_WATCH_S = 3.0
"""How long after a job's end "hook-begins" is checked. It must exceed that rule's deadline."""
_MAX_JITTER = 1.2
"""The largest accepted multiple of a retry's nominal delay."""
_REFUSAL_S = 5.0
"""A worker that has refused a job is not asked again for so long, even if it serves another class by then."""
_SUSPICION_S = 60.0
"""For so long after three faults, a job may be around that needs a worker for itself."""


class Deadlines:
    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._program = jobs.program
        self._broken_since: dict[tuple[object, ...], float] = {}

    def look(self) -> Iterator[Finding]:
        """Yield the cases of this instant. One fails if it has been broken at each look for its rule's deadline."""
        before, self._broken_since = self._broken_since, {}
        if any(map(self._unsettles, self._program.faults)):
            return
        for case in self._cases():
            since = now()
            if not case.holds:
                key = (case.rule, *case.about)
                since = before.get(key, since)
                self._broken_since[key] = since
            yield case._replace(holds=now() < since + _DEADLINES_S[case.rule])

    def can_end(self, job: Job, visited: set[Job] | None = None) -> bool:
        """Return whether the members that run now are enough for a job, and for those that it waits for."""
        visited = visited or set()
        if job in visited:  # the order within a key may be unknown, so that two jobs seem to wait for each other
            return True
        visited.add(job)
        owner = self.owner_of(job)
        inputs = [self._jobs.outcome_of(each) for each in job.after]
        if self._jobs.is_given_up(job):
            return any(self._workers_for(job, heir) for heir in self.heirs_of(job))
        if owner is None:
            return bool(self.heirs_of(job))
        if any(each and each.status != "done" for each in inputs):
            return True
        awaited = [each for each in (*job.after, *self._jobs.ahead_of(job)) if not self._jobs.outcome_of(each)]
        return all(self.can_end(each, visited) for each in awaited) and bool(self._workers_for(job, owner))

    def owner_of(self, job: Job) -> App | None:
        """Return the job's owner if that runs."""
        app = self._program.latest.get(self._jobs.tenures(job)[-1][1])
        return app if app and app.is_running and app.removed_at == math.inf else None

    def heirs_of(self, job: Job) -> list[App]:
        """Return the running lives that could own a job."""
        return [app for app in self._present() if self._jobs.can_read(app, job) and self._jobs.knows(app, job.kind)]

    def _present(self) -> list[App]:
        return [app for app in self._program.present() if app.removed_at == math.inf]

    def _unsettles(self, fault: Fault) -> bool:
        """Return whether others may still wait for a fault's host, which may have their job or the turn at a worker."""
        is_unnoticed = now() < fault.begun + _NOTICE_S
        if fault.kind == kinds.POWER or (fault.kind == kinds.KILL and not fault.host.seat.listens):
            return is_unnoticed
        if fault.kind == kinds.KILL:
            return now() < fault.begun + _NOTICE_KILL_S
        if fault.kind in _SILENT and fault.ended == math.inf:
            return is_unnoticed
        return fault.kind in APART and now() < recovered_at(fault)

    def _is_well(self, app: App) -> bool:
        host = app.host
        faults = hits(host, DOWN + APART, now() - NEWS_S, now()) or self._jobs.store_faults(host, now(), now())
        return app.is_running and app.removed_at == math.inf and not faults

    def _cases(self) -> Iterator[Finding]:
        """Yield the state of each case now. One that does not hold is only pending, and `look` applies its deadline."""
        jobs = self._jobs
        well = [app for app in self._present() if self._is_well(app)]
        for wait in jobs.waits:
            if wait.app in well and (owner := self.owner_of(wait.job)) in well and self._is_resumed(wait.job, owner):
                yield from self._judge_wait(wait, owner, well)
        for app in well:
            for job in (each.job for each in jobs.working(app)):
                is_orphan = not jobs.is_shared(job) and app.mesh.members.is_removed(job.app.peer_id)
                is_over = jobs.outcome_of(job) and self.owner_of(job) in well and not jobs.has_moved(job)
                yield Finding("job-stops", not (is_orphan or is_over), [job])
        for job in jobs:
            if job.mesh_id in jobs.unsettled:
                yield from self._judge_owner(job, well)
            is_hook_due = job.outcomes and job.has_hooks and now() < job.final_at + _HOOK_WATCH_S
            if is_hook_due and self.owner_of(job) in well:
                yield Finding("hook-begins", job.hooks or jobs.losses(job) or jobs.has_moved(job), [job])

    def _is_resumed(self, job: Job, owner: App) -> bool:
        """Return whether the roll call is over, which a job has each time that it comes from the store."""
        since = now() - ROLL_CALL_S
        is_read = (owner is not job.app and owner.started_at > since) or any(each.ended > since for each in job.repeats)
        is_late = self._jobs.store_faults(owner.host, since, now())
        is_missing = self._jobs.losses(job) and self._jobs.is_shared(job) and job.mesh_id not in self._jobs.unsettled
        return not (is_read or is_late or is_missing or self._jobs.has_moved(job, since))

    def _judge_wait(self, wait: Wait, owner: App, well: list[App]) -> Iterator[Finding]:
        job = wait.job
        shown = (wait.handle.status, wait.handle.progress)
        heard = [each for each in job.attempts if not hits(each.run.app.host, _SILENT, now(), now())]
        if running := [each for each in heard if each.run.outcome is None]:
            if len(running) == 1 and running[0].run.app in well:
                yield Finding("job-status", shown == ("running", running[0].progress), [job, shown])
            return
        if not job.attempts and job.kind != "Bill":  # a job that a worker refuses has been "running" for a moment
            yield Finding("job-status", shown == ("waiting", 0), [job, shown])
        if job.kind == "Novelty" and not any(kind == job.kind for _, kind in self._jobs.services):
            is_logged = owner.has_logged("Novelty are waiting, because no running member serves it")
            yield Finding("job-unserved", is_logged, [job])
        inputs = [self._jobs.outcome_of(each) for each in job.after]
        if len(job.attempts) == 1 and heard and heard[0].has_succeeded and self._is_quiet(job, owner):
            yield Finding("job-advances", False, [job, "has its result"])
        elif all(inputs) and now() > self._due_at(job, owner):
            for worker in self._workers_for(job, owner):
                if worker in well and not self._may_avoid(job, owner, worker) and self._has_room(worker, job):
                    # A new attempt makes it a new case, since the room may have gone to a job that was quick.
                    begun = len(job.attempts), len(self._jobs.attempts[worker])
                    yield Finding("job-advances", False, [job, f"could start on {worker}", begun])

    def _may_avoid(self, job: Job, owner: App, worker: App) -> bool:
        """Return whether a retry may still be waiting for a worker on which it has not failed."""
        failed = [each.run.app for each in job.attempts if each.uses_a_retry]
        if failed and (owner is not job.app or self._jobs.has_moved(job)):
            # The store names only the last worker, and does not say whether that one postponed the job.
            failed += [each.run.app for each in job.attempts if each.failure == POSTPONES]
        if not any(each.name == worker.name for each in failed):
            return False
        due_at = self._due_at(job, owner)
        if owner is not job.app or self._jobs.has_moved(job) or self._jobs.fresh_starts(job):
            due_at = max(due_at, max(owner.started_at, self._jobs.tenures(job)[-1][0]) + ROLL_CALL_S)
        # A worker that is stopping looks like a busy one.
        others = [app for app, kind in self._jobs.services if kind == job.kind and app.ended_at > now()]
        return now() < due_at + AVOID_S and any(app is not worker and job.is_meant_for(app) for app in others)

    def _is_quiet(self, job: Job, owner: App) -> bool:
        worker = job.attempts[0].run.app
        is_touched = self._jobs.fresh_starts(job) or worker.removed_at < math.inf
        return not (is_touched or between(owner.host, worker.host, job.begun, now()))

    def _has_key_at(self, job: Job) -> float:
        """Return from when no other job can hold a job's key."""
        released_at = 0.0
        for each in self._jobs.ahead_of(job):
            if (outcome := self._jobs.outcome_of(each)) is None:
                return math.inf
            released_at = max(released_at, each.final_at, job.begun)
            if outcome.status != "done":
                released_at += EXIT_WAIT_S
        return released_at

    def _due_at(self, job: Job, owner: App) -> float:
        """A delay begins anew at worst when its job is read again, or when the clock has been wrong."""
        failures = [each.run.ended for each in job.attempts if each.failure]
        retry_delay = _MAX_JITTER * job.backoff(sum(each.uses_a_retry for each in job.attempts))
        if any(each.failure == POSTPONES for each in job.attempts):
            retry_delay = max(retry_delay, job.postponement_s)
        delay = max(job.delay, retry_delay)
        hosts = [app.host for app in self._jobs.owners(job, 0, now())]
        faults = [each for host in hosts for each in hits(host, (kinds.STEP, *STILL), job.begun, now())]
        has_key_at = self._has_key_at(job)
        if faults or self._jobs.losses(job):
            inputs = (each.final_at for each in job.after)
            read_at = max(owner.started_at, self._jobs.tenures(job)[-1][0]) + ROLL_CALL_S
            return max([read_at, has_key_at, *failures, *inputs, *(each.ended for each in faults)]) + delay
        return max(has_key_at, failures[-1] + retry_delay if failures else job.begun + job.delay)

    def _workers_for(self, job: Job, owner: App) -> list[App]:
        jobs = self._jobs
        return [
            app
            for app in self._present()
            if (service := jobs.services.get((app, job.kind)))
            and not service.is_outdated
            and service.admits(job.app, app)
            and service.admits(owner, app)
            and (service.allowed is None or job.app.removed_at == math.inf)
            and job.gpus <= app.host.seat.gpus
            and job.is_meant_for(app)
        ]

    def _has_room(self, worker: App, job: Job) -> bool:
        working = [each.job for each in self._jobs.working(worker)]
        service = self._jobs.services[worker, job.kind]
        if job.kind == "Bill" and now() < service.since + _REFUSAL_S:
            return False
        recent = [each for each in self._program.faults if each.ended > now() - _SUSPICION_S]
        possible_deaths = sum(each.kind in (kinds.KILL, kinds.POWER, *APART) for each in recent)
        is_busy = any(each.waited_at == math.inf for each in self._jobs.working(worker))
        if is_busy and possible_deaths >= DEATHS_UNTIL_ALONE:
            return False
        is_claimed = any(each.gpus > 1 and not self._jobs.outcome_of(each) for each in self._jobs)
        used = sum(each.gpus for each in working)
        if job.gpus and used and (is_claimed or used + job.gpus > worker.host.seat.gpus):
            return False
        return sum(each.kind == job.kind for each in working) < service.concurrency

    def _is_stuck(self, job: Job, owner: App) -> bool:
        """Return whether a job is due, and no worker even admits its owner."""
        is_due = all(map(self._jobs.outcome_of, job.after)) and now() > self._due_at(job, owner)
        has_worker = any(
            kind == job.kind and app.ended_at > now() and service.admits(owner, app) and job.is_meant_for(app)
            for (app, kind), service in self._jobs.services.items()
        )
        return self._jobs.unsettled[job.mesh_id] == "waiting" and is_due and not has_worker

    def _judge_owner(self, job: Job, well: list[App]) -> Iterator[Finding]:
        owner = self._program.latest.get(self._jobs.tenures(job)[-1][1])
        is_down = owner is None or (owner.ended_at < now() and not (owner.host.folder and owner.host.is_running))
        if owner in well and owner.peer_id == job.app.peer_id and self._jobs.has_moved(job):
            yield Finding("takeover-ends", True, [job])
        if owner in well and owner.peer_id != job.app.peer_id and self._is_resumed(job, owner):
            yield Finding("heir-gives-up", not self._is_stuck(job, owner), [job, owner])
        for heir in (app for app in self.heirs_of(job) if app in well and app is not owner):
            if self._jobs.is_given_up(job):
                lacks_worker = not any(each in well for each in self._workers_for(job, heir))
                yield Finding("heir-takes-again", lacks_worker, [job, heir])
            elif is_down or hits(owner.host, _SILENT, now(), now()) or heir.mesh.members.is_removed(owner.peer_id):
                yield Finding("takeover-of-the-gone", False, [job, heir])
            elif cuts := hits(owner.host, [NO_DATABASE], now(), now()):
                yield Finding("takeover-of-the-silent", False, [job, heir, cuts[0]])
            elif heir.peer_id == job.app.peer_id and not self._jobs.losses(job):
                yield Finding("takeover-ends", self._jobs.unsettled[job.mesh_id] != "waiting", [job, len(job.attempts)])
