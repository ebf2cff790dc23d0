"""The tasks of the simulated program. They do what their job's record says, and check what the mesh gives them."""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from peercore.base import reused_threads
from peercore.errors import DoNotRetry, NodeClosed, NotPermitted, RetryLater, TaskCancelled, TaskFailed
from peercore.mesh.tasks import dispatcher, hook_queue, recovery, submitter, values, worker
from peercore.mesh.tasks.output import buffers
from peercore.tasks import Task
from tests.sim.mesh.judge.faults import KILL
from tests.sim.mesh.judge.jobs import (
    EXITS,
    GIVES_UP,
    KILLS,
    MAX_INPUTS,
    POSTPONES,
    RAISES,
    RETURNS_JUNK,
    SCALE,
    Attempt,
    Job,
    Jobs,
    Outcome,
)
from tests.sim.mesh.judge.records import Invalid, Provoked, Run, Script, now
from tests.sim.mesh.program.app import App
from tests.sim.mesh.world import running_loop

_CHILD_WAIT_S = 20.0
"""A job without a worker may never end, and its parent must not keep the mesh from coming to rest."""


class Currency(Enum):
    EURO = "EUR"


@dataclass
class Invoice:
    text: str
    number: UUID
    amounts: list[tuple[Decimal, Currency]]
    due: date

    @classmethod
    def of(cls, text: str) -> Invoice:
        return cls(text, UUID(int=len(text)), [(Decimal("1.10"), Currency.EURO)], date(2030, 1, 2))


class Errand(Task):
    """An async task without hooks. is_double: it was submitted under an id that should exist already."""

    payload: dict[str, str]
    is_double: bool

    async def process(self):
        try:
            with _attempting(self) as attempt:
                await self._work(attempt)
        except asyncio.CancelledError:
            attempt.run.app.check("task-attributes", self.cancelled, attempt.job)
            if attempt.job.cleanup_s and not attempt.run.app.is_killed:
                attempt.cleans_up_until = math.inf
                await asyncio.sleep(attempt.job.cleanup_s)
                attempt.cleans_up_until = now()
            raise
        return _conclude(attempt, {"text": attempt.text})

    async def _work(self, attempt: Attempt) -> None:
        job = attempt.job
        for attempt.progress in (0.1, 0.25):  # the second comes too soon to be sent at once
            await self.progress(attempt.progress)
        if job.child:
            await self._await_child(attempt, job.child)
        for index in range(job.items):
            await asyncio.sleep(job.script.seconds / job.items)
            await self.emit(_emitting(attempt, index))
        await attempt.run.app.perform(attempt.run, Script(0 if job.items else job.script.seconds, job.script.pieces))

    async def _await_child(self, attempt: Attempt, child: Job) -> None:
        with suppress(KeyError, OSError, TimeoutError, NodeClosed, NotPermitted, TaskFailed):
            handle = await self.mesh.tasks.get(child.mesh_id)
            if handle.status in ("waiting", "running"):
                attempt.waited_at = now()
                await handle.result(timeout=_CHILD_WAIT_S)


class Chore(Errand):
    """It has async hooks too."""

    async def success(self, result: Any) -> None:
        with _hooking(self, result) as run:
            await run.app.perform(run, run.operation.hook)

    failure = success


class Novelty(Chore):
    """Nobody serves it at first."""


OutdatedBill = type("Bill", (Errand,), {"__module__": __name__})
"""An earlier release of `Bill`, without the invoice. It comes first, since hooks use the last class of a name."""


class Bill(Errand):
    """It has typed values, and plain functions."""

    invoice: Invoice

    def process(self) -> Invoice:
        with _attempting(self) as attempt:
            attempt.run.app.check("task-values", self.invoice == Invoice.of(attempt.job.id), attempt.job)
            for index in range(attempt.job.items):
                self.emit(_emitting(attempt, index))
        return _conclude(attempt, Invoice.of(attempt.text))

    def success(self, result: Invoice) -> None:
        with _hooking(self, result) as run:
            run.app.check("hook-fits", isinstance(result, Invoice), run)

    def failure(self, error: TaskFailed) -> None:
        with _hooking(self, error) as run:
            run.app.check("hook-fits", isinstance(error, TaskFailed), run)
            if run.operation.hook.raises:
                raise Provoked(run.operation.id)


CLASSES = {each.__name__: each for each in (Errand, Chore, Novelty, Bill)}


def task_of(job: Job, *, is_double: bool = False) -> Task:
    return CLASSES[job.kind](job.payload, is_double, *([Invoice.of(job.id)] if job.kind == "Bill" else []))


def see(app: App, job: Job, ending: Any, *, is_input: bool = False) -> Outcome:
    """Record that a life has got a job's result, or its `TaskFailed`."""
    app.check_alive()
    if isinstance(ending, TaskFailed):
        outcome = Outcome("cancelled" if isinstance(ending, TaskCancelled) else "failed", ending.type, ending.text)
        if ending.type == RAISES:
            app.check("job-traceback", "in _conclude" in ending.traceback, job)
    else:
        text = ending["text"] if isinstance(ending, dict) else ending.text
        outcome, expected = Outcome("done", "", text.partition(" ")[0]), {"text": text}
        if job.kind == "Bill":
            plain = {"number": str(UUID(int=len(text))), "amounts": [["1.10", "EUR"]], "due": "2030-01-02"}
            expected = expected | plain if is_input else Invoice.of(text)
        is_whole = any(each.text == text for each in job.attempts if each.label == outcome.text)
        app.check("task-values", is_whole and ending == expected, job, f"{ending!s:.300}")
    job.outcomes.setdefault(outcome, now())
    return outcome


@contextmanager
def _running(task: Errand, kind: str) -> Iterator[tuple[App, Job, Run]]:
    app: App = running_loop().app
    job: Job = app.program.operation_of(task.payload)
    with app.running(job, kind) as run:
        job.mesh_id = job.mesh_id or task.id
        if task.is_double:
            app.check("job-id", not job.has_succeeded or _jobs().losses(job), job)
        else:
            names = {each.name for each in job.app.host.lives if each.peer_id == job.app.peer_id}
            is_named = task.submitter in names or job.app.removed_at < now()
            app.check(
                "task-attributes", is_named and (task.id, task.mesh) == (job.mesh_id, app.mesh), job, task.submitter
            )
        yield app, job, run


@contextmanager
def _attempting(task: Errand) -> Iterator[Attempt]:
    with _running(task, "task") as (app, job, run):
        count = len(job.attempts)
        usual = RAISES if app in app.program.subjects["tasks"].broken else None
        attempt = Attempt(job, run, task.attempt, f"{job.id}/{count}", next(iter(job.mishaps[count:]), usual))
        job.attempts.append(attempt)
        _jobs().attempts[app].append(attempt)
        _check_start(app, job, task)
        app.moment("task begins")
        yield attempt
        if attempt.mishap == KILLS:
            app.host.end(KILL)
    app.moment("task ends")


def _check_start(app: App, job: Job, task: Errand) -> None:
    jobs = _jobs()
    service, working = jobs.services[app, job.kind], [each.job for each in jobs.working(app)]
    app.check("task-attributes", task.attempt >= 1 and not service.is_outdated, job)
    app.check("worker-slots", sum(each.kind == job.kind for each in working) <= service.concurrency, *working)
    if job.gpus:
        app.check("job-needs", sum(each.gpus for each in working) <= app.host.seat.gpus, *working)
    if job.where:
        app.check("job-where", job.is_meant_for(app), job)
    if service.allowed is not None:
        is_owner_admitted = any(service.admits(each, app) for each in jobs.owners(job, 0, now()))
        app.check("worker-allow", service.admits(job.app, app) and is_owner_admitted, job)
    if job.after or task.inputs:
        app.check("job-after", len(task.inputs) == len(job.after), job)
        app.check("job-limits", sum(each.result_length for each in job.after) <= MAX_INPUTS, job)
        for each, result in zip(job.after, task.inputs, strict=False):
            see(app, each, result, is_input=True)


def _emitting(attempt: Attempt, index: int) -> dict[str, Any]:
    """Record that an attempt emits an item, and return the item."""
    attempt.run.app.check_alive()
    attempt.emitted_at.append(now())
    return attempt.item(index)


def _conclude(attempt: Attempt, result: Any) -> Any:
    if attempt.mishap == RAISES:
        raise Provoked(attempt.text)
    if attempt.mishap == POSTPONES:
        raise RetryLater(attempt.job.postponement_s)
    if attempt.mishap == GIVES_UP:
        raise DoNotRetry(attempt.label)
    if attempt.mishap == EXITS:
        sys.exit(1)
    return object() if attempt.mishap == RETURNS_JUNK else result


@contextmanager
def _hooking(task: Errand, ending: Any) -> Iterator[Run]:
    with _running(task, "hook") as (app, job, run):
        see(app, job, ending)
        app.moment("hook begins")
        try:
            yield run
        except Provoked as error:
            if len(job.failed_hooks) >= job.hook_retries:
                raise Invalid(job.id) from error
            job.failed_hooks.append(run)
            raise
        if job.hook_kills:
            app.host.end(KILL)
    if len(job.postponed_hooks) < job.hook_postponements:
        job.postponed_hooks.append(run)
        raise RetryLater(job.postponement_s)


def _jobs() -> Jobs:
    return running_loop().app.program.subjects["tasks"].jobs


class _Thread:
    """Runs a plain task in one turn of its worker's loop, since no seed would repeat the timing of a real thread."""

    def __init__(self, name: str) -> None:
        self._has_ended = False

    def submit(self, work: Callable[[], Any]) -> Future[Any]:
        def run() -> None:
            try:
                outcome.set_result(work())
            except BaseException as error:
                outcome.set_exception(error)

        assert not self._has_ended, "a thread that has ended gets no work"
        outcome = Future[Any]()
        running_loop().call_soon(run)
        return outcome

    def end(self) -> None:
        self._has_ended = True


class _DefinedClasses:
    """The names of the classes that the running member defines. In truth all members share one process."""

    def __contains__(self, kind: str) -> bool:
        return kind in CLASSES and _jobs().knows(running_loop().app, kind)


def install() -> None:
    """Fit the product to one process, and lower the limits that would cost too much to reach."""
    reused_threads.SerialThread, recovery.CLASSES = _Thread, _DefinedClasses()
    values.MAX_RESULT_BYTES //= SCALE
    dispatcher.MAX_RESULT_BYTES //= SCALE
    submitter.MAX_INPUTS_BYTES //= SCALE
    buffers.MAX_ATTEMPT_BYTES //= SCALE
    worker._MAX_KEPT_BYTES //= SCALE
    hook_queue.MAX_BYTES = 5000  # two small jobs
