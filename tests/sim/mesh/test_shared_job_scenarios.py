"""Jobs that come from the store: repeated chains, and heirs that cannot place what they have taken over."""

import asyncio
import logging
from unittest.mock import Mock

import pytest
from task_steps import Step

from peercore.errors import RetryLater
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


@pytest.mark.parametrize("pause", [0, 10])
@pytest.mark.parametrize("is_shared", [False, True])
@simulated
async def test_a_job_that_is_submitted_with_an_old_handle_gets_the_new_result(team, is_shared, pause):
    database = Database(team, steps := await steps_of(team))
    steps.tasks.serve(Fetch)
    steps.tasks.serve(Step)
    app, script = [await database.join(each) if is_shared else steps.boss for each in ("app", "script")]
    fetch = await script.tasks.submit(Fetch(), id="a")
    await fetch.result()
    old = await app.tasks.get("a")
    Fetch.price = 250
    await fetch.repeat()
    await asyncio.sleep(pause)
    report = await app.tasks.submit(Step("report"), after=[old])
    assert (await old.result(), (await report.result())[-1]) == (100, 250)


# -- heirs


async def inherit(database, task=None, **options):
    """Return a member that has taken the job "a" over from the member "web"."""
    heir, web = await database.join("heir"), await database.join("web")
    await web.tasks.submit(task or Step("a"), id="a", **{"delay": 5} | options)
    await asyncio.sleep(1)
    await web.stop()
    await until(lambda: database.owners == ["web", "heir"])
    return heir


@simulated
async def test_an_heir_leaves_a_due_job_to_a_member_that_the_worker_admits(team):
    database = Database(team, steps := await steps_of(team))
    await steps.worker(allow=["web", "web2"])
    due_at = team.now + 30
    job = await (await inherit(database, delay=30)).tasks.get("a")
    await until(lambda: "nobody" in database.owners)
    assert 10 < team.now - due_at < 14
    await database.join("dashboard")
    await asyncio.sleep(100)
    assert team.logged("heir", logging.WARNING) == [
        "Jobs of the task Step are released to any member that can find a worker for them: "
        "the allow= of the worker worker does not admit heir"
    ]
    await database.join("web2")
    await until(lambda: job.status == "done", within=6)
    assert (database.owners, steps.hooks) == (["web", "heir", "nobody", "web2"], [("a", "success")])


@simulated
async def test_an_heir_keeps_a_job_for_a_busy_worker_and_an_author_for_none(team):
    database = Database(team, steps := await steps_of(team))
    await steps.worker()
    await steps.submit("long", waits=True)
    await (await inherit(database)).tasks.submit(Fetch())
    await asyncio.sleep(60)
    assert database.owners == ["web", "heir"]


@simulated
async def test_an_heir_leaves_a_job_to_a_member_that_reaches_the_worker(team):
    database = Database(team, steps := await steps_of(team))
    await steps.worker()
    await inherit(database, delay=10)
    other = await database.join("other")
    with team.network.cut("heir"):
        await result_of(other, "a")
    assert database.owners == ["web", "heir", "nobody", "other"]


@pytest.mark.parametrize("admitted", [None, "web", "heir"])
@simulated
async def test_an_heir_takes_a_job_again_when_a_worker_admits_it(team, admitted):
    database = Database(team, steps := await steps_of(team))
    if admitted:
        steps.tasks.serve(Step, allow=[admitted])
    await inherit(database)
    await asyncio.sleep(50)
    assert database.owners == ["web", "heir", "nobody"]
    steps.tasks.serve(Step)
    await until(lambda: steps.hooks, within=5)


@simulated
async def test_a_function_in_allow_may_change_its_mind_about_the_author(team):
    database, admitted = Database(team, steps := await steps_of(team)), {"heir"}
    await steps.worker(allow=admitted.__contains__)
    await inherit(database)
    await until(lambda: "nobody" in database.owners)
    admitted.add("web")
    await until(lambda: steps.hooks, within=65)


@simulated
async def test_a_job_that_was_given_up_is_cancelled_with_its_hook_and_its_dependant(team):
    database = Database(team, steps := await steps_of(team))
    heir = await inherit(database)
    await heir.tasks.submit(Step("b"), after=[job := await heir.tasks.get("a")])
    await until(lambda: "nobody" in database.owners)
    assert await job.cancel()
    await until(lambda: sorted(steps.hooks) == [("a", "TaskCancelled"), ("b", "TaskCancelled")])


@simulated
async def test_an_heir_ends_a_job_whose_result_turns_up_at_a_worker_that_does_not_admit_it(team):
    database = Database(team, steps := await steps_of(team))
    await steps.worker(allow=["web"])
    heir = await inherit(database, Step("a", waits=True), delay=0)
    with team.network.cut("worker"):
        await until(lambda: "nobody" in database.owners)
        steps.gates["a"].set()
    assert await asyncio.wait_for(result_of(heir, "a"), 60) == ["a", "worker", 1]


@simulated
async def test_an_author_takes_back_a_job_that_was_given_up(team):
    await inherit(database := Database(team, await steps_of(team)))
    await until(lambda: "nobody" in database.owners)
    await team.restart("web")
    await asyncio.sleep(30)
    assert database.owners == ["web", "heir", "nobody", "web"]


# -- hooks


@simulated
async def test_an_owner_that_was_frozen_leaves_a_postponed_hook_to_its_heir(team):
    hooks = []

    class Notify(Fetch):
        async def success(self, result):
            hooks.append(self.mesh.name)
            if len(hooks) == 1:
                raise RetryLater(5)

    database = Database(team, steps := await steps_of(team))
    steps.tasks.serve(Notify)
    owner = await database.join("owner")
    await database.join("heir")
    await owner.tasks.submit(Notify())
    await until(lambda: hooks)
    with team.frozen(owner):
        await asyncio.sleep(60)
    await asyncio.sleep(30)
    assert hooks == ["owner", "heir"]
