"""Reads the output of jobs as a web server does for a browser, which disconnects and resumes with its last cursor."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from contextlib import aclosing

from peercore.errors import EventsPruned, NodeClosed, NotPermitted, TaskFailed
from peercore.tasks import Job as Handle
from tests.sim.mesh.judge.job_output import OutputRules, Reading, Received
from tests.sim.mesh.judge.jobs import Job, Outcome
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.job_client import JobClient
from tests.sim.mesh.program.task_classes import see


class JobReader:
    def __init__(self, rules: OutputRules, client: JobClient) -> None:
        self._rules = rules
        self._client = client

    async def read(self, app: App, job: Job, received: Iterable[Received] = ()) -> None:
        """Read a job's output to its end, after the events that the browser has already."""
        while app.is_running and (handle := await self._client.get(Step(app), job)):
            reading = Reading(job, app, list(received))
            self._rules.readings.append(reading)
            try:
                if await self._read_some(reading, handle, limit=app.dice.choice((1, 3, math.inf))):
                    return
            finally:
                reading.is_open = False
            received = reading.received
            await asyncio.sleep(app.dice.choice((0, 0.1, 2)))

    async def _read_some(self, reading: Reading, handle: Handle, limit: float) -> bool:
        """Disconnect after `limit` events. Return whether the iteration has ended before that."""
        job, app = reading.job, reading.app
        try:
            async with aclosing(handle.events(after=reading.last.event.cursor if reading.last else None)) as events:
                async for event in events:
                    attempt = next(each for each in job.attempts if each.label == event.item["attempt"])
                    new = Received(event, attempt)
                    _report(app, self._rules.judge_item(reading, new))
                    reading.received.append(new)
                    app.moment("item read")
                    if (limit := limit - 1) == 0:
                        return False
        except (EventsPruned, ConnectionError, NodeClosed, NotPermitted) as error:
            _report(app, self._rules.judge_error(reading, error, await _outcome_of(reading, handle)))
        except asyncio.CancelledError:
            app.check("output-ends", False, job, f"{app} has stopped, and still reads")
        else:
            outcome = await _outcome_of(reading, handle)
            app.check("output-ends", outcome, job, reading, "has ended before its job")
            if outcome:
                _report(app, self._rules.judge_end(reading, outcome))
        return True


def _report(app: App, findings: Iterable[Finding]) -> None:
    app.check_alive()
    app.program.judge.take(findings)


async def _outcome_of(reading: Reading, handle: Handle) -> Outcome | None:
    """Return how the job has ended, without waiting for that."""
    if handle.status in ("waiting", "running"):
        return None
    try:
        return see(reading.app, reading.job, await handle.result())
    except TaskFailed as error:
        return see(reading.app, reading.job, error)
