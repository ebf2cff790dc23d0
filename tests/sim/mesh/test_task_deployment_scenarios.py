"""Tasks under deployments: who is blamed for a lost attempt, classes that change, hooks that crash, and full disks."""

import asyncio
import enum
import logging
import random
import shutil
from contextlib import ExitStack

import pytest
from task_steps import Step

from peercore.errors import TaskCancelled, TaskFailed
from peercore.mesh.tasks import blame, dispatcher, hooks
from peercore.tasks import Task
from tests.sim.mesh.scenario import Event, simulated, until
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


def deaths_of(mesh, job_id):
    return len(mesh.tasks._submitter.jobs[job_id].deaths)


# -- blame


@pytest.mark.parametrize("has_folder", [True, False])
@simulated
async def test_workers_that_stop_while_the_submitter_is_down_have_not_died(team, has_folder, monkeypatch):
    monkeypatch.setattr(blame, "SILENCE_S", 10)
    steps = await steps_of(team)
    app = await team.join(steps.boss, "app")
    await app.tasks.submit(Step("a", True), id="a")
    for number in range(4):
        if has_folder and number:
            (worker := await team.restart("worker0")).tasks.serve(Step, grace=0)
        else:
            worker = await steps.worker(f"worker{number}", **({} if has_folder else {"folder": None}))
        await until(lambda: steps.running)
        await asyncio.sleep(0 if has_folder else blame.SILENCE_S + 10)
        assert not deaths_of(app, "a")
        await app.stop()
        await worker.stop()
        app = await team.restart(app)
    assert len(steps.starts) == 4


@simulated
async def test_a_clean_restart_behind_a_partition_is_no_death(team):
    steps = await steps_of(team)
    await steps.worker()
    await steps.submit("a", waits=True, id="a")
    for count in (1, 2, 3, 4):
        await until(lambda count=count: len(steps.starts) == count)
        with team.network.cut("worker"):
            (await team.restart("worker")).tasks.serve(Step, grace=0)
    assert not deaths_of(steps.boss, "a")


@simulated
async def test_the_folder_shows_crashes_that_the_submitter_has_not_seen(team):
    steps = await steps_of(team)
    await steps.submit("a", waits=True, id="a")
    boss = steps.boss
    for _ in range(5):
        boss.tasks.serve(Step, grace=0)
        await until(lambda: steps.running)
        await team.kill("boss", loses_power=True)
        boss = await team.restart("boss")
    boss.tasks.serve(Step)
    with pytest.raises(TaskFailed, match="WorkerDied"):
        await (await boss.tasks.get("a")).result()
    assert len(steps.starts) == 5


@pytest.mark.sampled(1)
@pytest.mark.parametrize("returns", [True, False])
@simulated
async def test_silence_moves_a_job_at_once_and_counts_after_five_minutes(team, returns):
    steps = await steps_of(team)
    for name in "vwxyz":
        await steps.worker(name)
    job = await steps.submit("a", waits=True, id="a")
    with ExitStack() as frozen:
        for count in range(1, 6):
            await until(lambda count=count: len(steps.starts) == count)
            frozen.enter_context(team.frozen(steps.running[-1][1]))
        await asyncio.sleep(blame.SILENCE_S - 60)
        assert (job.status, deaths_of(steps.boss, "a")) == ("waiting", 0)
        if not returns:
            with pytest.raises(TaskFailed, match="WorkerDied"):
                await asyncio.wait_for(job.result(), 120)
    if returns:
        await asyncio.sleep(blame.SILENCE_S)
        assert (job.status, deaths_of(steps.boss, "a")) == ("running", 0)


@pytest.mark.parametrize("seconds_before_the_stop", [0.1, -0.1])
@simulated
async def test_a_failure_around_a_workers_stop_is_handed_back(team, seconds_before_the_stop):
    steps = await steps_of(team)
    worker = await steps.worker(grace=5)
    job = await steps.submit("a", waits=True, fails=1)
    await until(lambda: steps.running)
    asyncio.get_running_loop().call_later(1 - seconds_before_the_stop, steps.gates["a"].set)
    await asyncio.sleep(1)
    await worker.stop()
    steps.tasks.serve(Step)
    assert await job.result() == ["a", "boss", 2]


# -- classes that change


def release(*fields):
    async def process(self):
        return self.mesh.name

    def success(self, result):
        Step.team.hooks.append(self.width)

    members = {"__annotations__": dict.fromkeys(fields, int), "process": process, "success": success}
    return type("Resize", (Task,), members)


@pytest.mark.parametrize("fields", [("width",), ("width", "height", "depth"), ("width", "length")])
@simulated
async def test_a_worker_leaves_the_jobs_that_its_class_cannot_take(team, fields):
    steps = await steps_of(team)
    other, own = release(*fields), release("width", "height")
    worker = await steps.worker("other", other)
    jobs = [await steps.tasks.submit(own(n, n)) for n in range(20)]
    assert await (await steps.tasks.submit(other(*range(len(fields))))).result() == "other"
    await asyncio.sleep(3 * dispatcher._UNSERVED_S)
    (warning,) = team.logged("boss", logging.WARNING)
    assert "the worker other refuses such jobs: the class there does not take their fields" in warning
    assert steps.tasks.get_stats()["attempts"] < 30
    worker.tasks.serve(own)
    assert [await job.result() for job in jobs] == ["other"] * 20


@simulated
async def test_refused_jobs_take_turns(team):
    def paint(*names):
        color = enum.Enum("Color", {each: each for each in names})

        class Paint(Task):
            shade: color

            async def process(self):
                return self.shade.value

        return Paint, color

    steps, (own, color) = await steps_of(team), paint("red", "green", "blue")
    worker = await steps.worker("worker", paint("red")[0])
    green, blue = [await steps.tasks.submit(own(each)) for each in (color.green, color.blue)]
    await asyncio.sleep(20)
    worker.tasks.serve(paint("red", "blue")[0])
    assert await asyncio.wait_for(blue.result(), 60) == "blue"
    assert await green.cancel()


@simulated
async def test_a_type_error_in_post_init_fails_the_attempt(team):
    steps, checked = await steps_of(team), release("width")
    await steps.worker("worker", type("Resize", (checked,), {"__post_init__": lambda self: len(self.width)}))
    with pytest.raises(TaskFailed, match=r"^TypeError"):
        await (await steps.tasks.submit(checked(1))).result()


@simulated
async def test_a_hook_that_cannot_begin_stays_due(team):
    steps = await steps_of(team)
    await steps.tasks.submit(release("width", "height")(7, 1), id="a")
    await steps.boss.stop()
    served, _ = release("width", "height"), release("width")
    for _ in range(hooks.MAX_RESTARTS + 1):
        (boss := await team.restart("boss")).tasks.serve(served)
        await (await boss.tasks.get("a")).result()
    await asyncio.sleep(5)
    assert not steps.hooks
    assert any("cannot begin" in line for line in team.logged(level=logging.ERROR))
    release("width", "height")
    await until(lambda: steps.hooks == [7])


# -- hooks that end the process


@pytest.mark.parametrize("is_clean", [True, False])
@simulated
async def test_only_a_hook_during_which_the_process_ends_is_given_up(team, monkeypatch, is_clean):
    async def success(self, result):
        begun.append(self.name)
        await asyncio.sleep(3 if self.name == "innocent" else 1000)
        steps.hooks.append(self.name)

    steps, begun, rounds = await steps_of(team), [], hooks.MAX_RESTARTS + 1
    monkeypatch.setattr(Step, "success", success)
    steps.tasks.serve(Step, concurrency=2)
    await asyncio.gather(steps.run("guilty"), steps.run("innocent"))
    for count in range(1, rounds + 1):
        await until(lambda count=count: begun.count("guilty") == count)
        await asyncio.sleep(0.1)
        if not is_clean:
            await team.kill("boss")
        await team.restart("boss")
    await until(lambda: steps.hooks == ["innocent"])
    assert begun.count("guilty") == rounds + is_clean
    assert sum("is given up" in line for line in team.logged()) == (not is_clean)


# -- waits


@simulated
async def test_each_job_without_a_worker_gets_its_warning_while_others_of_its_class_run(team):
    steps = await steps_of(team)
    await steps.worker("busy")
    await steps.worker("closed", allow=["bos"])
    await steps.worker("gone")
    await steps.boss.remove("gone")
    for where in ("busy", "busy", "closed", "gone"):
        await steps.submit("a", waits=True, where=where)
    await asyncio.sleep(3 * dispatcher._UNSERVED_S)
    assert sorted(line.partition("because ")[2] for line in team.logged("boss") if "are waiting" in line) == [
        "no running worker meets the needs= and where=",
        "the allow= of the worker closed does not admit boss",
    ]


@simulated
async def test_an_urgent_job_overtakes_a_burst_on_a_slow_line(team):
    class Upload(Task):
        data: bytes

        async def process(self):
            return len(self.data)

    steps = await steps_of(team)
    await steps.worker("worker", Upload, concurrency=100)
    with team.slow("boss", bytes_per_s=125_000):
        burst = [await steps.tasks.submit(Upload(random.randbytes(50_000))) for _ in range(60)]
        await asyncio.sleep(2)
        begun = team.now
        await (await steps.tasks.submit(Upload(b""), priority=0)).result()
        assert team.now - begun < 3
        await burst[-1].result()
        assert team.now - begun < 1.3 * 60 * 50_000 / 125_000


@simulated
async def test_a_job_whose_row_is_gone_is_stored_again(team):
    steps = await steps_of(team)
    await steps.worker()
    first = await steps.submit("a", waits=True)
    last = await steps.submit("b", after=[first])
    await until(lambda: steps.running)
    await steps.tasks._store._table.delete([first.id, last.id])
    steps.gates["a"].set()
    result = await last.result()
    boss = await team.restart("boss")
    assert await (await boss.tasks.get(last.id)).result() == result == ["b", "worker", 1, ["a", "worker", 1]]


@simulated
async def test_results_without_room_hold_up_no_other_job_and_can_be_cancelled(team):
    class Render(Task):
        size: int

        async def process(self):
            await may_end.wait()
            return bytes(self.size)

    steps, may_end = await steps_of(team), Event()
    await steps.worker("worker", Render, concurrency=3)
    larger, large, small = [await steps.tasks.submit(Render(size)) for size in (3 << 20, 2 << 20, 1)]
    await asyncio.sleep(1)
    team.disk("boss").is_full = True
    may_end.set()
    assert await asyncio.wait_for(small.result(), 10) == b"\0"
    assert await asyncio.wait_for(larger.cancel(), 10)
    with pytest.raises(TaskCancelled):
        await larger.result()
    assert large.status == "running"
    team.disk("boss").is_full = False
    assert len(await large.result()) == 2 << 20


@simulated
async def test_large_fields_outlast_a_loss_of_power(team):
    steps, name = await steps_of(team), "x" * 500_000
    await steps.submit(name, id="a")
    await team.kill("boss", loses_power=True)
    (boss := await team.restart("boss")).tasks.serve(Step)
    assert await (await boss.tasks.get("a")).result() == [name, "boss", 1]


@simulated
async def test_a_job_whose_fields_are_lost_fails_and_can_be_repeated_once_they_are_back(team):
    steps, name = await steps_of(team), "x" * 500_000
    await steps.submit("b", id="b", after=[await steps.submit(name, id="a")])
    await steps.boss.stop()
    away = shutil.move(team.folder("boss") / "jobs", team.folder("boss") / "away")
    (boss := await team.restart("boss")).tasks.serve(Step)
    for job_id in "ba":
        with pytest.raises(TaskFailed, match=r"^LookupError: the file"):
            await (job := await boss.tasks.get(job_id)).result()
    shutil.move(away, team.folder("boss") / "jobs")
    await job.repeat()
    assert await job.result() == [name, "boss", 1]


# -- repetitions


@simulated
async def test_a_repetition_that_cannot_be_stored_does_not_run(team, monkeypatch):
    async def fail(*statements):
        if not all(sql.startswith("SELECT") for sql, _ in statements):
            raise OSError("database or disk is full")
        return await run(*statements)

    steps = await steps_of(team)
    await steps.worker()
    await (job := await steps.submit("a")).result()
    run = steps.tasks._store._backend.run
    with monkeypatch.context() as patch:
        patch.setattr(steps.tasks._store._backend, "run", fail)
        with pytest.raises(OSError, match="disk is full"):
            await job.repeat()
    await asyncio.sleep(20)
    assert (steps.starts, job.status) == (["a"], "done")


# -- submitting again


@simulated
async def test_a_submit_that_failed_after_its_commit_runs_once_when_repeated(team, monkeypatch):
    steps = await steps_of(team)
    table = steps.boss.tasks._submitter.store._table
    insert, options = table.insert, {"id": "a", "waits": True, "where": "late"}

    async def lose_the_response(*arguments):
        await insert(*arguments)
        raise OSError("the response is lost")

    with monkeypatch.context() as patch:
        patch.setattr(table, "insert", lose_the_response)
        with pytest.raises(OSError, match="is lost"):
            await steps.submit("a", **options)
    await steps.submit("a", **options)  # its `Job` is dropped
    await steps.worker("other")
    await steps.worker("late")
    await until(lambda: steps.running)
    assert [each[1] for each in steps.running] == ["late"]


# -- requests


@simulated
async def test_a_job_that_ends_while_its_request_is_read_has_its_hook_run_once(team, monkeypatch):
    steps = await steps_of(team)
    job, store = await steps.submit("a"), steps.boss.tasks._submitter.store
    get, is_read = store._table.get, Event()

    async def get_slowly(ids):
        if records := await get(ids):
            is_read.set()
            await asyncio.sleep(1)
        return records

    monkeypatch.setattr(store._table, "get", get_slowly)
    await store.request(job.id, "cancel")
    await is_read.wait()
    assert await job.cancel()
    await asyncio.sleep(5)
    assert len(steps.hooks) == 1
