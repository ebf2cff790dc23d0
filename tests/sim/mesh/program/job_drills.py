"""Drills for the shared store of jobs. Among other faults, the deadlines of a takeover would seldom run out."""

from __future__ import annotations

import asyncio

from tests.sim.mesh.judge.faults import STOP
from tests.sim.mesh.judge.jobs import NO_DATABASE, TRAVEL_S, Job, Jobs
from tests.sim.mesh.judge.records import Script
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.job_client import JobClient
from tests.sim.mesh.program.job_server import JobServer


def jobs_in_each_state(step: Step, delay: float) -> list[Job]:
    """Return jobs that will be done, running and waiting a second after their `submit`. The last one waits."""
    jobs = [Job(step, "Chore", Script(seconds)) for seconds in (0, 1.5, 3, 8)]
    return jobs + [Job(step, "Chore", Script(), delay=delay) for _ in range(2)]


class JobDrills:
    def __init__(self, jobs: Jobs, client: JobClient, server: JobServer) -> None:
        self._jobs, self._program, self._client, self._server = jobs, jobs.program, client, server

    async def run(self, apps: list[App]) -> None:
        """apps: all that share the store, those with a folder first."""
        await self._fail_over(apps)
        leaving = self._program.spawn(self._leave_and_return(apps[0]))
        if len(apps) == 2:  # each is the other's only heir
            await leaving
        await asyncio.gather(leaving, self._lose_the_database(apps[-1]))

    async def _submit(self, app: App, delay: float) -> Job:
        await self._program.run_on(app, self._client.submit_all(jobs := jobs_in_each_state(Step(app), delay)))
        return jobs[-1]

    async def _until_moved(self, job: Job) -> None:
        await self._program.until(lambda: self._jobs.has_moved(job), f"{job} is taken over")

    async def _fail_over(self, apps: list[App]) -> None:
        failover = self._server.fail_over([app.host for app in apps], lag_s=2.0, outage_s=0.5)
        _, job = await asyncio.gather(failover, self._submit(apps[1], delay=6))
        await asyncio.sleep(TRAVEL_S)
        job.app.check("job-stored-again", job.key in self._jobs.unsettled, job)

    async def _leave_and_return(self, app: App) -> None:
        job = await self._submit(app, delay=30)
        with app.host.kept_down(STOP):
            await self._until_moved(job)

    async def _lose_the_database(self, app: App) -> None:
        job = await self._submit(app, delay=35)
        with self._program.faults.lasting(NO_DATABASE, app.host):
            await self._until_moved(job)
