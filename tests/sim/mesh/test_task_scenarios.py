"""Tasks while workers are cut off or killed, while members are removed, and where their timers matter."""

import asyncio
import logging
import random

import pytest
from task_steps import Step, Team

from peercore.errors import NotPermitted, TaskFailed
from peercore.mesh.tasks import dispatcher, hooks, recovery
from tests.sim.mesh.scenario import Event, simulated, until

pytestmark = pytest.mark.integration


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
    await until(lambda: any("no running worker meets the needs=" in line for line in team.logged()))


@simulated
async def test_a_hook_that_hangs_holds_up_nothing_and_runs_again_after_a_restart(team, monkeypatch):
    steps = await steps_of(team)
    steps.tasks.serve(Step)
    with monkeypatch.context() as patch:
        patch.setattr(Step, "success", lambda self, result: Event().wait())
        await steps.run("a")
        begun = team.now
        await steps.boss.stop()
        assert team.now - begun < hooks.GRACE_S + 1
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
async def test_after_three_deaths_a_task_starts_alone_and_the_fifth_fails_it(team):
    steps = await steps_of(team)
    job = await steps.submit("poison", waits=True, retries=9)
    for count, name in enumerate("vwxyz", 1):
        await steps.worker(name, concurrency=2)
        await until(lambda count=count: steps.starts.count("poison") == count)
        other = await steps.submit("other")
        assert round(await until(lambda other=other: other.status == "done")) == (10 if count > 3 else 0)
        await team.kill(name)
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


async def all_of(results):
    return [each async for each in results]


@simulated
async def test_a_removed_worker_ends_its_attempts_and_hands_them_back(team):
    steps = await steps_of(team)
    old, app = await steps.worker("old"), await team.join(steps.boss, "app")
    job = await app.tasks.submit(Step("a", True))
    await until(lambda: steps.running)
    app._roster.add = lambda *statements: None  # it has yet to hear of the removal
    await steps.boss.remove("old")
    await until(lambda: old.is_removed and not steps.running and job.status == "waiting", 5)
    await asyncio.sleep(10)
    assert steps.starts == ["a"]


@simulated
async def test_a_removal_ends_every_wait_for_a_job_also_after_a_restart(team):
    steps = await steps_of(team)
    steps.tasks.serve(Step, grace=0)
    app = await team.join(steps.boss, "app")
    await (done := await app.tasks.submit(Step("done"), id="done")).result()
    running = await app.tasks.submit(Step("a", True), id="a")
    blocked = await app.tasks.submit(Step("b"), id="b", after=[running])
    waits = running.result(), blocked.result(), all_of(app.tasks.map([Step("c")] * 2))
    waiting = asyncio.gather(*waits, return_exceptions=True)
    await asyncio.sleep(1)
    await steps.boss.remove("app")
    assert [type(each) for each in await asyncio.wait_for(waiting, 5)] == [NotPermitted] * 3
    with pytest.raises(NotPermitted, match="removed"):
        await running.cancel()
    await asyncio.sleep(2 * dispatcher._UNSERVED_S)
    assert (await done.cancel(), steps.running, app.tasks.get_stats()["waiting"]) == (False, [], 4)
    assert not any("are waiting" in line for line in team.logged("app"))
    app = await team.restart(app)
    assert await (await app.tasks.get("done")).result() == ["done", "boss", 1]
    with pytest.raises(NotPermitted):
        await (await app.tasks.get("b")).result()


@simulated
async def test_a_member_whose_admission_was_void_joins_again_and_has_its_jobs_and_hooks(team, monkeypatch):
    async def success(self, result):
        if self.name == "hooked" and not has_left.is_set():
            await has_left.wait()
            raise ConnectionError
        steps.hooks.append(self.name)

    steps, has_left = await steps_of(team), Event()
    monkeypatch.setattr(Step, "success", success)
    admin = await team.join(steps.boss, "admin", admin=True)
    with team.network.cut("boss"):
        app = await team.join(admin, "app")
        app.tasks.serve(Step, grace=0)
        await (await app.tasks.submit(Step("hooked"))).result()
        waiting = asyncio.ensure_future((await app.tasks.submit(Step("a", True), id="a")).result())
        await steps.boss.remove("admin", force=True)
    with pytest.raises(NotPermitted):
        await asyncio.wait_for(waiting, 120)
    has_left.set()
    await asyncio.sleep(1)
    assert steps.running == steps.hooks == []
    app = await team.restart(app, join=await steps.boss.invite())
    steps.gates["a"].set()
    steps.tasks.serve(Step)
    assert await (await app.tasks.get("a")).result() == ["a", "boss", 2]
    await until(lambda: sorted(steps.hooks) == ["a", "hooked"])


@simulated
async def test_jobs_go_on_when_a_removal_becomes_void(team):
    steps = await steps_of(team)
    admin, app = await team.join(steps.boss, "admin", admin=True), await steps.worker("app")
    first = await app.tasks.submit(Step("a", True))
    last, unwanted = await app.tasks.submit(Step("b"), after=[first]), await app.tasks.submit(Step("c"), delay=3000)
    await until(lambda: steps.running and "app" in admin.members)
    with team.network.cut("boss"):
        await admin.remove("app", force=True)
        await until(lambda: app.is_removed and not steps.running)
        await steps.boss.remove("admin", force=True)
    steps.gates["a"].set()
    await until(lambda: not app.is_removed, 300)
    assert await last.result() == ["b", "app", 1, ["a", "app", 2]]
    await app.tasks._store.request(unwanted.id, "cancel")
    await until(lambda: unwanted.status == "cancelled")


@simulated
async def test_a_restarted_submitter_does_not_wait_for_a_removed_worker(team):
    steps = await steps_of(team)
    await steps.worker("old")
    app = await team.join(steps.boss, "app")
    await app.tasks.submit(Step("a", True), id="a")
    await until(lambda: steps.running)
    await app.stop()
    await steps.boss.remove("old")
    steps.tasks.serve(Step, grace=0)
    app = await team.restart(app)
    assert await until(lambda: ("a", "boss") in steps.running) < recovery._ROLL_CALL_S / 2
    assert not app.tasks._submitter.jobs["a"].deaths


@simulated
async def test_a_job_that_is_adopted_twice_in_one_roll_call_waits_for_all_its_inputs(team):
    steps = await steps_of(team)
    await steps.worker(concurrency=3)
    inputs = [await steps.submit(name, waits=True) for name in "ab"]
    job = await steps.submit("c", after=inputs)
    record = (await steps.tasks._store.get([job.id]))[job.id]
    for _ in range(2):
        steps.tasks._recovery.lose([job.id])
        steps.tasks._recovery.adopt([record])
        await asyncio.sleep(recovery._POLL_S / 4)
    for name in "ab":
        await asyncio.sleep(5)
        assert job.status == "waiting"
        steps.gates[name].set()
    assert await job.result() == ["c", "worker", 1, ["a", "worker", 1], ["b", "worker", 1]]
    assert steps.starts == ["a", "b", "c"]


@simulated
async def test_a_later_releases_items_and_fields_are_skipped_and_malformed_ones_are_counted(team):
    def as_later_release(post):
        def send(peer_id, direction, token, number, items):
            post(peer_id, 7, token, 0, [])
            longer = [[[*each, "new"] if type(each) is tuple else each for each in item] for item in items]
            post(peer_id, direction, token, number, [x for item in longer for x in ([*item, "new"], *extra)], "new")

        return send

    steps, extra = await steps_of(team), [["later", 1]]
    worker = await steps.worker()
    worker._membership.set_section(dispatcher.SECTION, [*worker._membership.own.sections[dispatcher.SECTION], "new"])
    worker._membership.announce()
    for mesh in (steps.boss, worker):
        mesh.tasks._wire.post = as_later_release(mesh.tasks._wire._proxy_target.post)
    await asyncio.sleep(1)
    assert await steps.run("a", fails=1, retries=1) == ["a", "worker", 2]
    assert steps.boss.members["worker"].score == worker.members["boss"].score == 1
    assert steps.tasks.get_stats()["invalid"] == worker.tasks.get_stats()["invalid"] == 0
    extra[:] = [["drop"]]
    await steps.submit("b")
    await until(lambda: worker.tasks.get_stats()["invalid"] and worker.members["boss"].score < 1)


@simulated
async def test_jobs_for_a_name_reach_its_next_run_before_and_after_the_last_is_forgotten(team):
    steps = await steps_of(team)
    ticket = await steps.boss.invite("worker", uses=2)
    (await team.start("one", folder=None, join=ticket)).tasks.serve(Step, grace=0)
    job = await steps.submit("a", waits=True, where="worker")
    await until(lambda: steps.running)
    await team.kill("one")
    await until(lambda: not steps.boss.members["worker"].is_living)
    (await team.start("two", folder=None, join=ticket)).tasks.serve(Step, grace=0)
    await asyncio.sleep(120)
    steps.gates["a"].set()
    assert await job.result() == ["a", "worker", 2]
    assert await steps.run("b", where="worker") == ["b", "worker", 1]
