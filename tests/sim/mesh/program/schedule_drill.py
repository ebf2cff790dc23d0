"""A drill in which all members of one job store declare the same schedule."""

from __future__ import annotations

import asyncio
from datetime import datetime
from itertools import pairwise
from typing import Any, ClassVar

from peercore.tasks import Task
from tests.sim.mesh.program.app import App

_INTERVAL_S = 2
_WORK_S = 2.5  # so the occurrence after each job is skipped
_RUNS = 3


class Periodic(Task):
    """`due_times` has that of each attempt."""

    due_times: ClassVar[list[float]] = []

    async def process(self) -> None:
        due_time = self.id.removeprefix("drill@").replace("Z", "+00:00")
        self.due_times.append(datetime.fromisoformat(due_time).timestamp())
        await asyncio.sleep(_WORK_S)


async def run_a_schedule(apps: list[App]) -> None:
    def declare(**options: Any) -> None:
        for app in apps:
            with app.loop.entered():
                app.mesh.tasks.serve(Periodic, concurrency=_RUNS)
                app.mesh.tasks.schedule(Periodic(), id="drill", **options)

    due_times = Periodic.due_times
    workers = [app.name for app in apps]
    declare(every=_INTERVAL_S, priority=1, retries=1, retry_delay=1, timeout=60, needs={"gpu": 0}, where=workers)
    await apps[0].program.until(lambda: len(due_times) >= _RUNS, "a schedule has run")
    declare(cron="0 0 29 2 *", timezone="Europe/Berlin")  # never due again in this run
    await asyncio.sleep(_WORK_S + _INTERVAL_S)

    gaps = [later - earlier for earlier, later in pairwise(due_times)]
    apps[0].check("schedule-no-overlap", min(gaps) > _WORK_S, due_times)
    apps[0].check("schedule-replaced", len(due_times) == _RUNS, due_times)
