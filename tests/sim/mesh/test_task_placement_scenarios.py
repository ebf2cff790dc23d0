"""Which workers a submitter asks, and which of them gets a job or a retry."""

import asyncio
import logging

import pytest
from task_steps import Step

from peercore.mesh.tasks import dispatcher, retries, search
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


async def with_workers(team, names, **options):
    """Each worker has run a job, so its session is open and its distance is known."""
    steps = await steps_of(team)
    for name in names:
        await steps.worker(name, **options)
    for name in names:
        await steps.run("hello", where=name)
        await steps.run("hello", where=name)
    await asyncio.sleep(2)
    steps.starts.clear()
    return steps


def record_asked(monkeypatch):
    asked, send = set(), dispatcher.RemoteWorker.send

    def recording(worker, *item, **options):
        if item[0] == "want":
            asked.add(worker.names[0])
        send(worker, *item, **options)

    monkeypatch.setattr(dispatcher.RemoteWorker, "send", recording)
    return asked


@pytest.mark.parametrize("count", [1, 3, 8])
@simulated
async def test_as_many_workers_are_asked_as_there_are_jobs(team, monkeypatch, count):
    steps = await with_workers(team, "abcdefgh")
    asked = record_asked(monkeypatch)
    await asyncio.gather(*(steps.submit(number, waits=True) for number in range(count)))
    assert await until(lambda: len(steps.running) == count) < 0.04
    await asyncio.sleep(5)
    assert len(asked) == count


@pytest.mark.parametrize("free", "ah")
@simulated
async def test_workers_that_are_busy_for_another_submitter_cost_only_round_trips(team, monkeypatch, free):
    monkeypatch.setattr(search, "_SLOW_S", 60)
    steps = await with_workers(team, "abcdefgh")
    rival = await team.join(steps.boss, "rival")
    for name in "abcdefgh".replace(free, ""):
        await rival.tasks.submit(Step("long", True), where=name)
    await until(lambda: len(steps.running) == 7)
    await steps.submit("mine", waits=True)
    assert await until(lambda: ("mine", free) in steps.running) < 0.2


@simulated
async def test_a_frozen_worker_delays_only_one_job_and_that_briefly(team):
    steps = await with_workers(team, "abc")
    with team.slow("b", delay_s=0.003), team.slow("c", delay_s=0.003):
        for name in "bc":
            await steps.run("hello", where=name)
        with team.frozen("a"):
            await steps.submit("first")
            assert 0.05 < await until(lambda: "first" in steps.starts) < 0.2
            await asyncio.sleep(0.1)
            await steps.submit("second")
            assert await until(lambda: "second" in steps.starts) < 0.04


@simulated
async def test_a_slow_first_response_does_not_make_later_jobs_wait_as_long(team):
    steps = await steps_of(team)
    await steps.worker("a")
    await steps.worker("b", concurrency=2)
    await steps.submit("long", waits=True, where="b")
    for name in ("first", "second"):
        await asyncio.sleep(20)
        with team.frozen("a"):
            await asyncio.wait_for(steps.run(name), 1)
            await asyncio.sleep(2)


@simulated
async def test_single_jobs_go_to_the_near_worker(team):
    with team.slow("a", delay_s=0.1), team.slow("c", delay_s=0.1):
        steps = await with_workers(team, "abc")
        assert {(await steps.run(number))[1] for number in range(10)} == {"b"}


async def failed_beside_a_busy_worker(team):
    steps = await with_workers(team, ["broken", "busy"])
    await steps.submit("long", waits=True, where="busy")
    await until(lambda: steps.running)
    job = await steps.submit("a", fails=1, retries=1, id="a")
    await asyncio.sleep(10)
    assert steps.starts == ["long", "a"]
    return steps, job


@pytest.mark.parametrize("restarts", [False, True])
@simulated
async def test_a_retry_waits_for_a_busy_worker_and_holds_up_no_other_job(team, restarts):
    steps, job = await failed_beside_a_busy_worker(team)
    await steps.submit("b", fails=1)
    assert await until(lambda: "b" in steps.starts) < 0.1
    if restarts:
        job = await (await team.restart("boss")).tasks.get("a")
        await asyncio.sleep(15)
    steps.gates["long"].set()
    assert await job.result() == ["a", "busy", 2]


@pytest.mark.parametrize("restarts", [False, True])
@simulated
async def test_a_retry_returns_to_a_worker_that_has_since_completed_a_job(team, restarts):
    steps, job = await failed_beside_a_busy_worker(team)
    if restarts:
        steps.tasks = (await team.restart("boss")).tasks
        job = await steps.tasks.get("a")
    assert await steps.run("b") == ["b", "broken", 1]
    assert await job.result(timeout=3) == ["a", "broken", 2]


@simulated
async def test_a_success_counts_even_if_its_report_overtakes_the_failure(team):
    steps = await with_workers(team, ["idle", "busy"])
    await steps.submit("long", waits=True, where="busy")
    await until(lambda: steps.running)
    job = await steps.submit("a", fails=1, retries=1)
    await steps.run("b")
    assert await job.result(timeout=3) == ["a", "idle", 2]


@simulated
async def test_an_attempt_from_before_the_failure_does_not_show_that_its_worker_is_healthy(team):
    steps = await with_workers(team, ["broken", "busy"], concurrency=2)
    for name, worker in (("long", "busy"), ("long", "busy"), ("early", "broken")):
        await steps.submit(name, waits=True, where=worker)
    await until(lambda: len(steps.running) == 3)
    job = await steps.submit("a", fails=1, retries=1)
    await asyncio.sleep(2)
    steps.gates["early"].set()
    await asyncio.sleep(10)
    assert job.status == "waiting"


@simulated
async def test_a_retry_goes_on_waiting_during_the_roll_call_of_a_takeover(team):
    steps, job = await failed_beside_a_busy_worker(team)
    with team.slow("busy", delay_s=0.6):
        steps.tasks._submitter.dispatcher.call_roll()
        await asyncio.sleep(10)
    steps.gates["long"].set()
    assert await job.result() == ["a", "busy", 2]


@simulated
async def test_a_retry_waits_no_longer_than_30_seconds(team):
    _, job = await failed_beside_a_busy_worker(team)
    assert await until(lambda: job.status == "done") == pytest.approx(20.5, abs=1)
    assert await job.result() == ["a", "broken", 2]


@simulated
async def test_a_retry_stops_waiting_when_the_other_worker_dies(team):
    _, job = await failed_beside_a_busy_worker(team)
    await team.kill("busy")
    await until(lambda: job.status == "done", within=10)
    assert any("Step" in line and "the worker busy" in line for line in team.logged("boss", logging.WARNING))


@pytest.mark.parametrize(("worker", "job"), [({"allow": ["nobody"]}, {}), ({}, {"where": "a"})])
@simulated
async def test_a_retry_does_not_wait_for_a_worker_that_would_never_take_it(team, worker, job):
    steps = await with_workers(team, "a")
    await steps.worker("other", **worker)
    await asyncio.sleep(5)
    assert await asyncio.wait_for(steps.run("x", fails=1, retries=1, **job), 2) == ["x", "a", 2]


@simulated
async def test_retries_try_each_worker_before_any_gets_a_second_try(team):
    steps = await with_workers(team, "abc")
    job, workers = await steps.submit("x", fails=4, retries=4), set()
    for count in (1, 2, 3):
        await until(lambda count=count: len(steps.starts) == count)
        workers.add(job._state.worker)
    assert workers == set("abc")
    await asyncio.wait_for(job.result(), 4)


@simulated
async def test_an_outage_of_all_workers_makes_no_lane_for_each_job(team, monkeypatch):
    monkeypatch.setattr(retries, "_MAX_LANES", 4)
    steps = await with_workers(team, "abcdefgh")
    jobs = await asyncio.gather(*(steps.submit(number, fails=4, retries=4) for number in range(100)))
    await until(lambda: len(steps.starts) == 400)
    await asyncio.gather(*(steps.submit("long", waits=True) for _ in range(8)))
    await asyncio.sleep(10)
    assert 4 <= len(steps.tasks._submitter.dispatcher.backlog.lanes) <= 4 + 8
    steps.gates["long"].set()
    await until(lambda: all(each.status == "done" for each in jobs), within=2)


@pytest.mark.parametrize("recovers", [False, True])
@simulated
async def test_a_broken_worker_does_not_use_up_the_retries_of_a_long_backlog(team, monkeypatch, recovers):
    async def process(self):
        if self.mesh.name == "a" and not (recovers and team.now > 20):
            raise OSError("the disk is full")
        await asyncio.sleep(4)
        return self.mesh.name

    steps = await with_workers(team, "abc")
    monkeypatch.setattr(Step, "process", process)
    jobs = await asyncio.gather(*(steps.submit(number, retries=2) for number in range(60)))
    workers = [await each.result() for each in jobs]
    assert (workers.count("a") >= 10) is recovers
