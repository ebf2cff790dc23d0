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
        return await child.result()


def serve(worker, steps_too=True):
    worker.tasks.serve(Parent, concurrency=9, grace=0)
    if steps_too:
        worker.tasks.serve(Step, concurrency=9, grace=0)
    return worker


async def crash_twice(team, steps, worker, steps_too=True):
    """Kill a worker under the parent, and under the child if it serves that. Return its third run."""
    for count in (1, 2):
        serve(worker, steps_too)
        names = ["parent", "child"] if steps_too else ["parent"]
        await until(lambda count=count, names=names: all(steps.starts.count(each) == count for each in names))
        await asyncio.sleep(1)
        await team.kill(worker)
        worker = await team.restart(worker)
    return serve(worker, steps_too)


@pytest.mark.parametrize("how", ["result", "events", "task", "poll"])
@simulated
async def test_a_parent_and_its_child_end_after_two_crashes_and_so_do_other_jobs(team, how):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    await steps.tasks.submit(Parent(how), id="parent", priority=0)
    boss = await crash_twice(team, steps, steps.boss)
    await until(lambda: steps.starts.count("child") == 3)

    # The child has not waited, so it still has the worker to itself.
    other = await boss.tasks.submit(Step("other"))
    await asyncio.sleep(10)
    assert (steps.starts.count("parent"), other.status) == (3, "waiting")
    steps.gates["child"].set()
    assert await (await boss.tasks.get("parent")).result() == ["child", "boss", 3]
    await other.result()


@simulated
async def test_a_parent_isolates_its_worker_until_it_waits_and_then_keeps_only_its_slot(team):
    steps = await steps_of(team)
    parent = await steps.tasks.submit(Parent())
    worker = await crash_twice(team, steps, await team.join(steps.boss, "worker"), steps_too=False)
    await until(lambda: steps.starts.count("parent") == 3)
    worker.tasks.serve(Parent, concurrency=1, grace=0)
    worker.tasks.serve(Step, concurrency=9, grace=0)
    other, second_parent = await steps.submit("other"), await steps.tasks.submit(Parent())
    await asyncio.sleep(30)
    assert steps.starts == ["parent"] * 3

    steps.gates["parent"].set()
    assert await until(lambda: other.status == "done" and steps.running == [("child", "worker")]) < 0.5
    await asyncio.sleep(30)
    assert second_parent.status == "waiting"
    steps.gates["child"].set()
    assert await parent.result() == await second_parent.result()


@simulated
async def test_a_parent_that_has_never_crashed_lets_its_isolated_child_start(team):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    database = Database(team, steps)
    web, worker = await database.join("web"), await database.join("worker")
    child = await web.tasks.submit(Step("child", waits=True), id="child")
    for _ in range(2):
        worker.tasks.serve(Step, grace=0)
        await until(lambda: steps.running)
        await team.kill(worker)
        worker = await team.restart(worker)
    serve(worker, steps_too=False)
    parent = await web.tasks.submit(Parent())
    await until(lambda: "parent" in steps.starts)
    serve(worker)
    steps.gates["child"].set()
    assert await parent.result() == await child.result() == ["child", "worker", 3]


@simulated
async def test_a_third_crash_fails_a_parent_that_has_waited(team):
    steps = await steps_of(team)
    steps.gates["parent"].set()
    parent = await steps.tasks.submit(Parent())
    worker = await crash_twice(team, steps, await team.join(steps.boss, "worker"))
    await until(lambda: steps.starts.count("parent") == steps.starts.count("child") == 3)
    await team.kill(worker)
    with pytest.raises(TaskFailed, match=r"WorkerDied: 3 workers died while running this task$"):
        await parent.result()
