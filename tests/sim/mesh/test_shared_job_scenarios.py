"""Jobs that come from the store: repeated chains, and heirs that cannot place what they have taken over."""

import asyncio
from unittest.mock import Mock

import pytest
from task_steps import Step

from peercore.tasks import Task
from tests.sim.mesh.program.job_server import URL, JobServer, SteadyConnection
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


class Fetch(Task):
    """Its hook never ends if `hangs` is set."""

    hangs: bool = False
    price = 100

    async def process(self):
        await asyncio.sleep(2)
        return self.price + 0

    async def success(self, result):
        if self.hangs:
            await asyncio.Event().wait()


class Database:
    """A shared store, with `owners` that lists to whom the jobs have gone."""

    def __init__(self, team, steps):
        self._team, self._boss, self._names, self.owners = team, steps.boss, {"nobody": "nobody"}, []
        self.server = JobServer(Mock(on_row=self._on_row), SteadyConnection)

    def _on_row(self, job_id, owner, status):
        if self.owners[-1:] != [self._names[owner]]:
            self.owners.append(self._names[owner])

    async def join(self, name):
        member = await self._team.join(self._boss, name, tasks_url=URL)
        self._names[member.node.peer_id] = name
        return member


async def result_of(member, job_id):
    return await (await member.tasks.get(job_id)).result()


# -- repetitions


@pytest.mark.parametrize("first_run", ["is done", "has failed", "has its hook due"])
@simulated
async def test_a_repeated_job_waits_for_an_input_whose_owner_has_yet_to_repeat_it(team, first_run):
    database = Database(team, steps := await steps_of(team))
    steps.tasks.serve(Fetch)
    steps.tasks.serve(Step)
    Fetch.price = None if first_run == "has failed" else 100
    app, script = await database.join("app"), await database.join("script")
    fetch = await script.tasks.submit(Fetch(hangs=first_run == "has its hook due"), id="fetch")
    report = await app.tasks.submit(Step("report"), id="report", after=[fetch])
    await until(lambda: report.status in ("done", "failed"))
    await script.stop()
    Fetch.price = 250
    assert await app.tasks._store.request("fetch", "repeat")
    await report.repeat()
    assert (await report.result())[-1] == 250


@pytest.mark.parametrize("hangs", [False, True])
@simulated
async def test_a_job_in_a_folder_waits_from_the_request_to_repeat_it(team, hangs):
    tasks = (await steps_of(team)).tasks
    tasks.serve(Fetch)
    await (old := await tasks.submit(Fetch(hangs), id="a")).result()
    Fetch.price = 250
    async with tasks._store._serving:  # the owner has yet to look
        await tasks._store.request("a", "repeat")
        jobs = [await tasks.get("a"), await tasks.submit(Fetch(), id="a")]
        assert [each.status for each in jobs] == ["waiting", "waiting"]
    assert [await each.result() for each in (old, *jobs)] == [100, 250, 250]


@simulated
async def test_a_withdrawn_repetition_leaves_the_old_result(team):
    tasks = (await steps_of(team)).tasks
    tasks.serve(Fetch)
    await (await tasks.submit(Fetch(), id="a")).result()
    async with tasks._store._serving:
        await tasks._store.request("a", "repeat")
        assert not await (job := await tasks.get("a")).cancel()
    assert await job.result() == 100


@pytest.mark.parametrize("delay", [0, 4])
@simulated
async def test_a_waiting_job_that_has_the_old_result_waits_for_the_new_one(team, delay):
    steps = await steps_of(team)
    steps.tasks.serve(Fetch)
    fetch = await steps.tasks.submit(Fetch())
    report = await steps.submit("report", after=[fetch, fetch], delay=delay)
    await fetch.result()
    Fetch.price = 250
    await fetch.repeat()
    steps.tasks.serve(Step)
    assert (await report.result())[-2:] == [250, 250]
