"""Drills for the shared store of jobs. Among other faults, the deadlines of a takeover would seldom run out."""

from __future__ import annotations

import asyncio

from tests.sim.mesh.judge.faults import STOP
from tests.sim.mesh.judge.jobs import NO_DATABASE, TRAVEL_S, Job, Jobs
from tests.sim.mesh.judge.records import Script, now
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
        leaving = self._program.spawn(self._leave_and_return(apps[0], apps[1]))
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
        job.app.check("job-stored-again", job.mesh_id in self._jobs.unsettled, job)

    async def _leave_and_return(self, app: App, other: App) -> None:
        chain = await self._run_a_chain(app, other)
        await self._program.run_on(app, self._client.submit(stuck := Job(Step(app), "Chore", Script(), where=["none"])))
        job = await self._submit(app, delay=45)
        with app.host.kept_down(STOP):
            await self._program.until(lambda: app.ended_at < now(), f"{app} has stopped")
            if all(each.attempts and each.outcomes for each in chain):
                await self._repeat(other, *chain)
            await self._until_moved(job)
            await self._program.until(lambda: self._jobs.is_given_up(stuck), f"{stuck} is given up")
            await asyncio.sleep(2 * TRAVEL_S)
            other.check("heir-leaves-it", self._jobs.is_given_up(stuck), stuck)

    async def _run_a_chain(self, app: App, other: App) -> tuple[Job, Job]:
        first, second = Job(Step(app), "Chore", Script(1.0)), Job(Step(other), "Chore", Script())

        async def follow() -> None:
            await self._client.submit(second, {first: await self._client.get(Step(other), first)})

        await self._program.run_on(app, self._client.submit(first))
        await self._program.run_on(other, follow())
        await asyncio.sleep(TRAVEL_S)
        return first, second

    async def _repeat(self, app: App, first: Job, second: Job) -> None:
        """The owner of the first job has just gone, so the second is repeated sooner."""

        async def repeat(job: Job, after_s: float) -> None:
            await asyncio.sleep(after_s)
            await self._client.repeat(step := Step(app), job, await self._client.get(step, job))

        begun = now()
        await asyncio.gather(
            self._program.run_on(app, repeat(first, 0)), self._program.run_on(app, repeat(second, 0.2))
        )
        await asyncio.sleep(TRAVEL_S)
        if (run := second.attempts[-1].run).begun > begun:
            app.check("job-after-repeat", any(begun < each.run.ended < run.begun for each in first.attempts), second)

    async def _lose_the_database(self, app: App) -> None:
        job = await self._submit(app, delay=35)
        with self._program.faults.lasting(NO_DATABASE, app.host):
            await self._until_moved(job)
