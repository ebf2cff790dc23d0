"""The rules for what readers get from `Job.events`.

Each item names its attempt and its position, so the judge compares what was read with what was really emitted.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from peercore.errors import EventsPruned, NodeClosed, NotPermitted
from peercore.tasks import JobEvent
from tests.sim.mesh.judge.faults import between
from tests.sim.mesh.judge.jobs import MAX_OUTPUT, TRAVEL_S, Attempt, Job, Jobs, Outcome
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App

_KEEP_S = 300.0
_ITEM_OVERHEAD_BYTES = 100


class Received(NamedTuple):
    """An event, and the attempt that has really emitted its item."""

    event: JobEvent
    attempt: Attempt

    def __str__(self) -> str:
        return f"item {self.event.index} of {self.attempt.label} ({self.event.cursor})"


@dataclass(eq=False)
class Reading:
    """A call of `events`. Like a `Wait`, it may outlast a rest. `received` begins with what it resumes after."""

    job: Job
    app: App
    received: list[Received]
    begun: float = field(default_factory=now)
    is_open: bool = True

    @property
    def last(self) -> Received | None:
        return self.received[-1] if self.received else None

    def __str__(self) -> str:
        return f"read by {self.app} since {self.begun:.3f}, up to {self.last}"


class OutputRules:
    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self.readings: list[Reading] = []

    def at_rest(self, present: list[App]) -> Iterator[Finding]:
        for reading in self.readings:
            if reading.app in present and self._jobs.outcome_of(reading.job):
                yield Finding("output-ends", not reading.is_open, [reading.job, reading])

    def judge_item(self, reading: Reading, new: Received) -> Iterator[Finding]:
        """Judge an event before it is added to the reading."""
        job, last = reading.job, reading.last
        event, attempt = new
        about = [job, reading, new]
        index = last.event.index + 1 if last and last.attempt is attempt else 0
        expected = (index, attempt.number, attempt.item(index))
        yield Finding("output-in-order", (event.index, event.attempt, event.item) == expected, about)

        if last and last.attempt is not attempt and not self._jobs.losses(job):
            is_new = all(each.attempt is not attempt for each in reading.received)
            yield Finding("output-never-goes-back", is_new and _is_later(attempt, last.attempt), about)

        worker = attempt.run.app
        service = self._jobs.services[worker, job.kind]
        if service.since < reading.begun:
            yield Finding("output-allow", service.admits(reading.app, worker), about)
        if not self._is_hindered(reading, attempt):
            due_at = max(reading.begun, attempt.emitted_at[event.item["index"]]) + TRAVEL_S
            yield Finding("output-is-live", now() < due_at, about)

    def judge_end(self, reading: Reading, outcome: Outcome) -> Iterator[Finding]:
        """Judge a reading that has ended without an error."""
        job, last = reading.job, reading.last
        final = _named_by(outcome, job)
        if final is None and len(job.attempts) == 1:
            only = job.attempts[0]
            may_have_successor = only.failure and only.failure != outcome.type
            if not (may_have_successor or self._jobs.fresh_starts(job) or self._is_hindered(reading, only)):
                final = only
        if final and final.emitted_at:
            has_all = last and last.attempt is final and last.event.index == len(final.emitted_at) - 1
            yield Finding("output-complete", has_all, [job, reading, f"{outcome!s:.100}"])

    def judge_error(self, reading: Reading, error: Exception, outcome: Outcome | None) -> Iterator[Finding]:
        """Judge a reading that has raised. `outcome` is None if its job has not ended."""
        job, app = reading.job, reading.app
        about = [job, reading, repr(error), f"{outcome!s:.100}"]
        final = outcome and _named_by(outcome, job)
        attempts = [final] if final else job.attempts
        if isinstance(error, NodeClosed):
            yield Finding("output-error", app.stopping_at < now(), about)
        elif app.removed_at < now():
            return
        elif isinstance(error, NotPermitted):
            yield Finding("output-allow", any(self._may_reject(each.run.app, reading) for each in job.attempts), about)
        elif isinstance(error, EventsPruned):
            is_gone = outcome and any(_may_be_gone(each, reading) for each in attempts)
            yield Finding("output-pruned", is_gone or any(map(_is_too_large, job.attempts)), about)
            yield from self._judge_promptness(reading)
        else:
            is_apart = any(between(app.host, each.run.app.host, reading.begun, now()) for each in attempts)
            yield Finding("output-error", outcome and is_apart, about)

    def _judge_promptness(self, reading: Reading) -> Iterator[Finding]:
        """Judge when a reader has learned that a running worker has dropped its items."""
        match reading.job.attempts:
            case [only] if _is_too_large(only) and only.run.app.is_running and not self._is_hindered(reading, only):
                due_at = max(reading.begun, only.emitted_at[-1]) + TRAVEL_S
                yield Finding("output-is-live", now() < due_at, [reading.job, reading, "EventsPruned"])

    def _may_reject(self, worker: App, reading: Reading) -> bool:
        service = self._jobs.services[worker, reading.job.kind]
        return service.since > reading.begun or not service.admits(reading.app, worker)

    def _is_hindered(self, reading: Reading, attempt: Attempt) -> bool:
        """Return whether a fault may have held up an attempt's items, or the news of where they are."""
        job, app, worker = reading.job, reading.app, attempt.run.app
        span = (attempt.run.begun, now())
        return bool(
            self._jobs.losses(job)
            or min(app.removed_at, worker.removed_at) < math.inf
            or self._jobs.is_hindered(job, worker, *span)
            or self._jobs.store_faults(app.host, *span)
            or between(app.host, worker.host, *span)
        )


def _named_by(outcome: Outcome, job: Job) -> Attempt | None:
    """Return the attempt that has ended a job, if the result or the error has its label."""
    return next((each for each in job.attempts if each.label == outcome.text.partition(" ")[0]), None)


def _is_later(one: Attempt, other: Attempt) -> bool:
    """Numbers recur after a crash or a repetition, and an attempt can reach its worker after its successor."""
    return one.run.begun > other.run.begun or one.number > other.number


def _is_too_large(attempt: Attempt) -> bool:
    return len(attempt.emitted_at) * (attempt.job.item_length + _ITEM_OVERHEAD_BYTES) > MAX_OUTPUT


def _may_be_gone(attempt: Attempt, reading: Reading) -> bool:
    """Return whether a reader may be unable to get the rest of an ended attempt's items."""
    worker = attempt.run.app
    has_expired = min(worker.stopping_at, worker.ended_at, worker.removed_at, attempt.run.ended + _KEEP_S) < now()
    # A worker that seemed dead can return with the result, but its items must not follow those of a later attempt.
    is_overtaken = reading.last is not None and _is_later(reading.last.attempt, attempt)
    return has_expired or is_overtaken
