"""Tasks while workers are cut off or killed, and where their timers matter."""

import asyncio
import logging
import random

import pytest
from task_steps import Step, Team

from peercore.errors import TaskFailed
from peercore.mesh.tasks import dispatcher, submitter
from tests.sim.mesh.scenario import Event, simulated, until


async def steps_of(team):
    steps = Step.team = Team(team, await team.start("boss", create=True))
    steps.gates.default_factory = Event
    return steps


@simulated
async def test_the_log_says_once_why_jobs_find_no_worker(team):
    steps = await steps_of(team)
    first = await steps.submit("a")
    await steps.submit("b", needs={"gpu": 1})
    assert await until(lambda: team.logged(level=logging.WARNING)) == pytest.approx(dispatcher._UNSERVED_S, abs=2)
    await asyncio.sleep(4 * dispatcher._UNSERVED_S)
    assert team.logged(level=logging.WARNING) == [
        "Jobs of the task Step are waiting, because no running member serves it"
    ]
    with pytest.raises(TypeError, match=r"after=\[job\]"):
        await steps.submit("c", after=first)


@simulated
async def test_the_log_says_that_no_worker_meets_the_needs(team):
    steps = await steps_of(team)
    steps.tasks.serve(Step)
    await steps.run("a")
    await steps.submit("b", needs={"gpu": 1})
    await until(lambda: any("no running worker meets their needs=" in line for line in team.logged()))


@simulated
async def test_a_hook_that_hangs_holds_up_nothing_and_runs_again_after_a_restart(team, monkeypatch):
    steps = await steps_of(team)
    steps.tasks.serve(Step)
    with monkeypatch.context() as patch:
        patch.setattr(Step, "success", lambda self, result: Event().wait())
        await steps.run("a")
        begun = team.now
        await steps.boss.stop()
        assert team.now - begun < submitter._HOOKS_GRACE_S + 1
    await steps.boss.start()
    await until(lambda: steps.hooks == [("a", "success")])


@simulated
async def test_a_returning_worker_keeps_what_has_not_moved_and_gives_up_what_has(team):
    steps = await steps_of(team)
    await steps.worker("first")
    job = await steps.submit("a", waits=True)
    await until(lambda: steps.running)
    for _ in range(4):
        with team.network.cut("first"):
            await until(lambda: steps.boss.members["first"].status == "dead")
            assert job.status == "waiting"
        await until(lambda: job.status == "running")
    await steps.worker("second")
    await steps.run("b")
    with team.network.cut("first"):
        await until(lambda: len(steps.running) == 2)
    await until(lambda: steps.running == [("a", "second")])
    steps.gates["a"].set()
    assert await job.result() == ["a", "second", 2]


@simulated
async def test_after_two_deaths_a_task_runs_alone_and_the_third_fails_it(team):
    steps = await steps_of(team)
    for name in "xyz":
        await steps.worker(name, concurrency=2)
        await steps.run("hello", where=name)
    job = await steps.submit("poison", waits=True, retries=9)
    for count in (1, 2, 3):
        await until(lambda count=count: steps.starts.count("poison") == count)
        if count == 3:
            other = await steps.submit("other")
            await asyncio.sleep(10)
            assert other.status == "waiting"
        await team.kill(steps.running[-1][1])
    with pytest.raises(TaskFailed, match="WorkerDied"):
        await job.result()


@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_lost_and_repeated_frames_neither_lose_nor_repeat_a_task(team, seed):
    steps, rng = await steps_of(team), random.Random(seed)
    workers = [await steps.worker(name, concurrency=3, labels={"gpu": 2}) for name in "xy"]

    def unreliable(post):
        return lambda *frame: [post(*frame) for _ in range(rng.choices((0, 1, 2), (1, 18, 1))[0])]

    for mesh in (steps.boss, *workers):
        mesh.tasks._wire.post = unreliable(mesh.tasks._wire.post)
    await asyncio.gather(*(steps.run(n, needs={"gpu": n % 3}) for n in range(40)))
    assert sorted(steps.starts) == list(range(40))
