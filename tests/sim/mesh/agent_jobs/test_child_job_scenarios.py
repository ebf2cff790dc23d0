"""Tasks that wait for other jobs, on workers that crash."""

import asyncio
from contextlib import suppress

import pytest
from task_steps import Step

from peercore.errors import TaskFailed
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_shared_job_scenarios import Database
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


class Parent(Task):
    """Submits a `Step` whose gate is "child", and waits for it once the gate "parent" is open."""

    how: str = "result"

    async def process(self):
        child = await self.mesh.tasks.submit(Step("child", waits=True), id="child")
        Step.team.starts.append("parent")
        await Step.team.gates["parent"].wait()
        if self.how == "events":
            async for _ in child.events():
                pass
        elif self.how == "task":
            await asyncio.create_task(child.result())
        elif self.how == "poll":
            while child.status != "done":
                with suppress(TimeoutError):
                    await child.result(timeout=0)
                await asyncio.sleep(1)
        elif self.how == "status":
            while child.status != "done":
                await asyncio.sleep(10)
        return await child.result()


class Video(Task):
    """Waits for a child job if it has one, and then for the test to kill its worker."""

    has_child: bool

    async def process(self):
        if self.has_child:
            await (await self.mesh.tasks.submit(Step("render"), where="boss")).result()
        await asyncio.sleep(1 if self.has_child else 13)
        Step.team.gates["crash"].set()
        await asyncio.Event().wait()


class Report(Task):
    async def process(self):
        await asyncio.sleep(16)


def serve(worker, steps_too=True):
    worker.tasks.serve(Parent, concurrency=9, grace=0)
    if steps_too:
        worker.tasks.serve(Step, concurrency=9, grace=0)
    return worker


async def crash_thrice(team, steps, worker, steps_too=True):
    """Kill a worker under the parent, and under the child if it serves that. Return its fourth run."""
    for count in (1, 2, 3):
        serve(worker, steps_too)
        names = ["parent", "child"] if steps_too else ["parent"]
        await until(lambda count=count, names=names: all(steps.starts.count(each) == count for each in names))
        await asyncio.sleep(1)
        await team.kill(worker)
        worker = await team.restart(worker)
    return serve(worker, steps_too)


@pytest.mark.parametrize("how", ["result", "events", "task", "poll"])
@simulated
async def test_a_parent_and_its_child_end_after_three_crashes_and_so_do_other_jobs(team, how):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    await steps.tasks.submit(Parent(how), id="parent", priority=0)
    boss = await crash_thrice(team, steps, steps.boss)
    await until(lambda: steps.starts.count("child") == 4)

    # The child is newer, so it has started first. It has not waited, so it has the worker to itself.
    other = await boss.tasks.submit(Step("other"))
    await asyncio.sleep(9)
    assert (steps.starts.count("parent"), other.status) == (3, "waiting")
    steps.gates["child"].set()
    assert await (await boss.tasks.get("parent")).result() == ["child", "boss", 4]
    await other.result()


@simulated
async def test_a_parent_isolates_its_worker_until_it_waits_and_then_keeps_only_its_slot(team):
    steps = await steps_of(team)
    parent = await steps.tasks.submit(Parent())
    worker = await crash_thrice(team, steps, await team.join(steps.boss, "worker"), steps_too=False)
    await until(lambda: steps.starts.count("parent") == 4)
    worker.tasks.serve(Parent, concurrency=1, grace=0)
    worker.tasks.serve(Step, concurrency=9, grace=0)
    other, second_parent = await steps.submit("other"), await steps.tasks.submit(Parent())
    await asyncio.sleep(8)
    assert steps.starts == ["parent"] * 4

    steps.gates["parent"].set()
    assert await until(lambda: other.status == "done" and steps.running == [("child", "worker")]) < 0.5
    await asyncio.sleep(30)
    assert second_parent.status == "waiting"
    steps.gates["child"].set()
    assert await parent.result() == await second_parent.result()


@pytest.mark.extended
@pytest.mark.parametrize(("how", "delay"), [("result", 0), ("status", 3600)])
@simulated(limit_s=7200)
async def test_a_parent_that_has_never_crashed_lets_its_isolated_child_start(team, how, delay):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    database = Database(team, steps)
    web, worker = await database.join("web"), await database.join("worker")
    child = await web.tasks.submit(Step("child", waits=True), id="child")
    for _ in range(3):
        worker.tasks.serve(Step, grace=0)
        await until(lambda: steps.running)
        await team.kill(worker)
        worker = await team.restart(worker)
    serve(worker, steps_too=False)
    parent = await web.tasks.submit(Parent(how))
    await until(lambda: "parent" in steps.starts)
    serve(worker)
    steps.gates["child"].set()
    if delay:
        await asyncio.sleep(delay - 10)
        assert child.status == "waiting"
    assert await parent.result(timeout=60) == await child.result() == ["child", "worker", 4]


@simulated
async def test_a_fifth_crash_fails_a_parent_that_has_waited(team):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    parent = await steps.tasks.submit(Parent())
    worker = await team.join(steps.boss, "worker")
    for count in range(1, 6):
        serve(worker, steps_too=False)
        await until(lambda count=count: steps.starts.count("parent") == count)
        await team.kill(worker)
        worker = await team.restart(worker)
    with pytest.raises(TaskFailed, match=r"WorkerDied: 5 workers died while running this task$"):
        await parent.result()


@pytest.mark.extended
@simulated(limit_s=7200)
async def test_a_parent_that_polls_admits_ordinary_jobs_after_ten_seconds_and_its_suspect_child_after_an_hour(team):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    await steps.tasks.submit(Parent("status"), id="parent")
    boss = await crash_thrice(team, steps, steps.boss)

    # Each dies once more while it has the worker to itself. After four deaths, the parent goes first.
    for name, count in (("child", 4), ("parent", 4)):
        await until(lambda name=name, count=count: steps.starts.count(name) == count)
        await asyncio.sleep(1)
        await team.kill(boss)
        boss = serve(await team.restart(boss))
    await until(lambda: steps.starts.count("parent") == 5)
    steps.gates["child"].set()
    other = await boss.tasks.submit(Step("other"))
    assert 9 < await until(lambda: other.status == "done") < 20
    await asyncio.sleep(3500)
    assert steps.starts.count("child") == 4
    assert await (await boss.tasks.get("parent")).result(timeout=200) == ["child", "boss", 5]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("has_child", [False, True])
@pytest.mark.parametrize(("position", "priority"), [(0, 5), (1, 5), (3, 5), (1, 0)])
@simulated
async def test_a_job_that_crashes_its_worker_fails_no_other(team, has_child, position, priority):
    steps = await steps_of(team)
    steps.tasks.serve(Step)
    worker = await team.join(steps.boss, "worker")
    worker.tasks.serve(Step)
    reports = [await steps.tasks.submit(Report()) for _ in range(position)]
    video = await steps.tasks.submit(Video(has_child), priority=priority)
    reports += [await steps.tasks.submit(Report()) for _ in range(3 - position)]
    for _ in range(5):
        worker.tasks.serve(Video)
        worker.tasks.serve(Report, concurrency=3)
        await steps.gates["crash"].wait()
        await team.kill(worker)
        steps.gates["crash"].clear()
        worker = await team.restart(worker)
    worker.tasks.serve(Report, concurrency=3)
    with pytest.raises(TaskFailed, match="WorkerDied"):
        await video.result()
    assert [await each.result() for each in reports] == [None] * 3
