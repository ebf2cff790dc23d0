"""Jobs that share a key: their order, and what releases the next one."""

import asyncio
import logging
from datetime import timedelta

import pytest
from task_steps import Step

from peercore.mesh.tasks.keys import EXIT_WAIT_S
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_shared_job_scenarios import Database, result_of
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


class SlowToStop(Step):
    cleanup_s: float = 0

    async def process(self):
        try:
            return await super().process()
        finally:
            await asyncio.sleep(self.cleanup_s)


async def submitters(team, is_shared):
    """Return the steps, and two submitters' tasks that share their keys."""
    database = Database(team, steps := await steps_of(team))
    worker = await steps.worker(concurrency=8)
    worker.tasks.serve(SlowToStop, grace=0)
    if is_shared:
        return steps, (await database.join("one")).tasks, (await database.join("two")).tasks
    return steps, steps.tasks, steps.tasks


async def sql(tasks, statement):
    return await tasks._store._backend.run((statement, ()))


on_both_stores = pytest.mark.parametrize("is_shared", [False, True])


@on_both_stores
@simulated
async def test_only_the_first_job_starts_and_nothing_is_left_behind(team, is_shared):
    steps, one, two = await submitters(team, is_shared)
    await one.submit(Step("a", fails=9), id="a", key="k", delay=timedelta(seconds=5), retries=1, retry_delay=5)
    middle = await two.submit(Step("never"), key="k")
    await two.submit(SlowToStop("b"), key="k", priority=0)
    last = await one.submit(Step("c"), key="k", priority=0)
    assert await middle.cancel()
    await (await two.submit(Step("other"), key="other")).result(timeout=0.2)
    assert one.overview(10)[-1][-1] == "the job 'a' holds its key 'k'"
    assert await last.result(timeout=13) == ["c", "worker", 1]
    assert steps.starts == ["other", "a", "a", "b", "c"]
    await until(lambda: not one._submitter.keys._timer and not two._submitter.keys._timer)
    assert await sql(one, "SELECT * FROM peercore_job_keys") == []


@pytest.mark.sampled(4)
@on_both_stores
@pytest.mark.parametrize("cleanup_s", [0, 2, 60])
@pytest.mark.parametrize("cause", ["cancellation", "timeout"])
@simulated
async def test_the_next_job_waits_a_while_for_interrupted_code(team, is_shared, cause, cleanup_s):
    steps, one, two = await submitters(team, is_shared)
    first = await one.submit(SlowToStop("a", waits=True, cleanup_s=cleanup_s), key="k", timeout=3)
    await until(lambda: steps.running)
    if cause == "cancellation":
        await first.cancel()
    await two.submit(Step("b"), key="k")
    await until(lambda: ("a", "worker") not in steps.running)
    assert -0.05 < await until(lambda: "b" in steps.starts) - min(cleanup_s, EXIT_WAIT_S) < 0.6


@on_both_stores
@pytest.mark.parametrize(
    ("holder", "options", "order"),
    [
        (Step("b", waits=True), {}, "abac"),
        (Step("b", fails=1), {"retries": 1, "retry_delay": 10}, "abbac"),
        (Step("b"), {"delay": 10}, "aabc"),
    ],
    ids=["running", "awaiting a retry", "not started"],
)
@simulated
async def test_a_repeated_job_regains_its_place(team, is_shared, holder, options, order):
    steps, one, two = await submitters(team, is_shared)
    first = await one.submit(Step("a"), key="k")
    await two.submit(holder, key="k", **options)
    last = await two.submit(Step("c"), key="k")
    await asyncio.sleep(2)
    await first.repeat()
    await asyncio.sleep(2)
    assert "".join(steps.starts) == order[:2]
    steps.gates["b"].set()
    await last.result()
    assert "".join(steps.starts) == order


@pytest.mark.parametrize("was_restored", [False, True])
@simulated
async def test_a_holder_yields_to_its_repeated_input(team, was_restored):
    steps, tasks, _ = await submitters(team, is_shared=False)
    first = await steps.submit("a", key="k", id="a")
    second = await steps.submit("b", fails=1, key="k", after=[first], retries=1, retry_delay=10)
    await asyncio.sleep(2)
    if was_restored:
        await sql(tasks, "UPDATE peercore_jobs SET number = 99 WHERE id = 'a'")
    await first.repeat()
    last = await steps.submit("c", key="k")
    await last.result(timeout=20)
    assert (second.status, "".join(steps.starts)) == ("done", "ababc")


@on_both_stores
@simulated
async def test_the_order_survives_a_crash_of_the_submitter(team, is_shared):
    steps, one, two = await submitters(team, is_shared)
    for name in "cba":
        await one.submit(Step(name, waits=name == "c"), key="k", id=name)
    await until(lambda: steps.running)
    await team.kill("one" if is_shared else "boss")
    heir = two if is_shared else (await team.restart("boss")).tasks
    last = await heir.submit(Step("d"), key="k")
    await asyncio.sleep(30)
    assert steps.starts == ["c"]
    steps.gates["c"].set()
    await last.result(timeout=2)
    assert "".join(steps.starts) == "cbad"


@simulated
async def test_a_key_is_released_for_an_owner_that_crashed_after_the_outcome(team):
    steps, one, two = await submitters(team, is_shared=True)
    first = await one.submit(SlowToStop("a", waits=True, cleanup_s=60), key="k")
    await two.submit(Step("b"), key="k")
    await until(lambda: steps.running)
    await first.cancel()
    await team.kill("one")
    assert await until(lambda: "b" in steps.starts) == pytest.approx(EXIT_WAIT_S, abs=0.6)


@simulated
async def test_jobs_without_rows_get_them_back_in_order(team):
    steps = await steps_of(team)
    for name in "cba":
        await steps.submit(name, key="k", id=name, priority=ord(name))
    await sql(steps.tasks, "DELETE FROM peercore_job_keys")
    boss = await team.restart("boss")
    boss.tasks.serve(Step, concurrency=3)
    await result_of(boss, "a")
    assert "".join(steps.starts) == "cba"


@simulated
async def test_an_ephemeral_submitter_maps_in_order_and_is_warned_once(team):
    steps, _, _ = await submitters(team, is_shared=False)
    web = await team.join(steps.boss, "web", folder=None)
    assert len([each async for each in web.tasks.map(map(Step, range(30)), key="k", window=7)]) == 30
    assert steps.starts == list(range(30))
    [warning] = team.logged(level=logging.WARNING)
    assert "tasks_url" in warning


@simulated
async def test_repetitions_keep_their_order_whichever_owner_acts_first(team):
    steps, one, two = await submitters(team, is_shared=True)
    await one.submit(Step("a"), key="k", id="a")
    await (second := await two.submit(Step("b"), key="k")).result()
    async with one._store._serving:  # this owner is slow to look
        repeating = asyncio.ensure_future((await two.get("a")).repeat())
        await asyncio.sleep(0.1)
        await second.repeat()
        await asyncio.sleep(1)
    await asyncio.gather(repeating, second.result())
    assert "".join(steps.starts) == "abab"


@simulated
async def test_a_cancellation_right_after_a_crash_waits_for_an_attempt_that_was_not_stored(team):
    steps, tasks, _ = await submitters(team, is_shared=False)
    await tasks.submit(SlowToStop("a", waits=True, cleanup_s=3), key="k", id="a")
    await until(lambda: steps.running)
    await team.kill("boss")
    tasks = (await team.restart("boss")).tasks
    await (await tasks.get("a")).cancel()
    await tasks.submit(Step("b"), key="k")
    assert await until(lambda: "b" in steps.starts) > 2.9


@simulated
async def test_many_waiting_keys_do_not_delay_a_handover(team, monkeypatch):
    monkeypatch.setattr("peercore.mesh.tasks.keys._POLL_SHARE", 2)
    _, one, two = await submitters(team, is_shared=True)
    for tasks in one, two:
        backlog = [await tasks.submit(Step(number), key=str(number), delay=20) for number in range(40)]
    await one.submit(Step("a"), key="k", delay=1)
    await (await two.submit(Step("b"), key="k")).result(timeout=1.4)
    await asyncio.gather(*(job.result(timeout=30) for job in backlog))
