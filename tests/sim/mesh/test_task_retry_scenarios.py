"""When tasks and hooks are retried: `retry_delay`, `RetryLater` and `DoNotRetry`."""

import asyncio
import logging
import tracemalloc
from collections import Counter
from itertools import pairwise
from unittest.mock import AsyncMock

import pytest

from peercore.errors import DoNotRetry, RetryLater, TaskFailed
from peercore.mesh.tasks import hook_queue
from peercore.mesh.tasks.store.table import JobTable
from peercore.outbox.sender import Undeliverable
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_shared_job_scenarios import Database, result_of
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


class Calls:
    """Records when it is called, and raises the next of its errors."""

    def __init__(self, team, errors):
        self._team = team
        self._errors = list(errors)
        self.times = []

    def __call__(self):
        self.times.append(self._team.now)
        if self._errors:
            raise self._errors.pop(0)

    @property
    def gaps(self):
        return [later - earlier for earlier, later in pairwise(self.times)]


class Flaky(Task):
    seconds: float = 0

    async def process(self):
        await asyncio.sleep(self.seconds)
        self.attempts()
        return self.attempt

    def success(self, result):
        self.hooks()

    async def failure(self, error):
        self.hooks()


async def flaky_team(team, errors=(), hook_errors=()):
    Flaky.attempts = Calls(team, errors)
    Flaky.hooks = Calls(team, hook_errors)
    steps = await steps_of(team)
    await steps.worker(cls=Flaky, grace=30)
    return steps


@simulated
async def test_retry_later_uses_up_no_retry_and_holds_no_slot(team):
    steps = await flaky_team(team, [RetryLater(5), OSError(), RetryLater(10)])
    job = await steps.tasks.submit(Flaky(), retries=1)
    await until(lambda: len(Flaky.attempts.times) == 3)
    other = await steps.tasks.submit(Flaky())
    assert await other.result(timeout=1) == 1
    assert await job.result() == 4
    assert Flaky.attempts.gaps == pytest.approx([5, 0.5, 0, 10], abs=0.5)
    assert any("asks to be retried in 10 s" in line for line in team.logged("worker", logging.WARNING))


class Webhook(Task):
    is_reachable: bool

    async def process(self):
        if not self.is_reachable:
            await asyncio.sleep(5)
            raise RetryLater(6)


@simulated
async def test_jobs_that_keep_raising_retry_later_do_not_starve_newer_ones(team):
    steps = await steps_of(team)
    await steps.worker(cls=Webhook)
    for _ in range(4):
        await steps.tasks.submit(Webhook(is_reachable=False))
    for _ in range(2):
        job = await steps.tasks.submit(Webhook(is_reachable=True))
        await job.result(timeout=30)


@simulated
async def test_a_postponed_job_can_be_cancelled(team):
    steps = await flaky_team(team, [RetryLater(10)])
    job = await steps.tasks.submit(Flaky())
    await asyncio.sleep(5)
    assert job.status == "waiting"
    assert await job.cancel()
    await asyncio.sleep(20)
    assert len(Flaky.attempts.times) == 1


@simulated
async def test_do_not_retry_fails_the_job_at_once(team):
    class CardDeclined(DoNotRetry):
        pass

    steps = await flaky_team(team, [Undeliverable("an ordinary failure"), CardDeclined("expired")])
    job = await steps.tasks.submit(Flaky(), retries=5)
    with pytest.raises(TaskFailed, match=r"CardDeclined.*expired"):
        await job.result()
    assert len(Flaky.attempts.times) == 2
    await until(lambda: Flaky.hooks.times)


@pytest.mark.parametrize("change", ["restart", "takeover"])
@pytest.mark.parametrize(("error", "second_delay"), [(RetryLater(20), 20), (OSError(), 40)])
@simulated
async def test_delays_survive_the_death_of_the_owner(team, change, error, second_delay):
    steps = await flaky_team(team, [error, OSError()])
    owner = steps.boss
    if change == "takeover":
        database = Database(team, steps)
        owner = await database.join("owner")
        successor = await database.join("successor")
    await owner.tasks.submit(Flaky(), id="a", retries=2, retry_delay=20)
    await asyncio.sleep(6)
    await team.kill(owner)
    if change == "restart":
        successor = await team.restart("boss")
    assert await result_of(successor, "a") == 3
    assert Flaky.attempts.gaps == pytest.approx([20, second_delay], rel=0.22)


@simulated
async def test_a_worker_keeps_a_postponement_for_an_offline_owner(team):
    steps = await flaky_team(team, [RetryLater(20)])
    job = await steps.tasks.submit(Flaky(5), id="a")
    await until(lambda: job.status == "running")
    await steps.boss.stop()
    await until(lambda: Flaky.attempts.times)
    assert await result_of(await team.restart("boss"), "a") == 2
    assert Flaky.attempts.gaps[0] > 20


@simulated
async def test_a_stopping_worker_passes_the_delay_on(team):
    steps = await flaky_team(team, [RetryLater(20)])
    job = await steps.tasks.submit(Flaky(5))
    await asyncio.sleep(3)
    worker = await team.restart("worker")
    worker.tasks.serve(Flaky)
    assert await job.result() == 2
    assert Flaky.attempts.gaps[0] > 20


# -- hooks


@pytest.mark.parametrize("errors", [[], [OSError()]], ids=["success", "failure"])
@simulated
async def test_a_hook_chooses_its_delay_and_can_give_up(team, errors):
    steps = await flaky_team(team, errors, [RetryLater(0), RetryLater(20), DoNotRetry()])
    await steps.tasks.submit(Flaky())
    await asyncio.sleep(25)
    assert "DoNotRetry" in team.errors.pop()
    await team.restart("boss")
    await asyncio.sleep(10)
    assert Flaky.hooks.gaps == pytest.approx([0.1, 20], abs=0.01)


@pytest.fixture(params=["in memory", "unloaded"])
def either_way(request, monkeypatch):
    """Let the jobs of waiting hooks stay in memory, or exceed the limit."""
    if request.param == "unloaded":
        monkeypatch.setattr(hook_queue, "MAX_BYTES", 0)


async def member_with(team, steps, store):
    if store == "postgres":
        return await Database(team, steps).join("web")
    return steps.boss if store == "sqlite" else await team.join(steps.boss, "web", folder=None)


@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("store", ["sqlite", "postgres", "memory"])
@simulated
async def test_a_hook_that_raises_is_retried_with_backoff(team, store):
    # Neither another job's failure nor a cancelled future says that the hook wants to give up.
    errors = [OSError(), TaskFailed(), RetryLater(30), Undeliverable("gone"), asyncio.CancelledError(), SystemExit(1)]
    steps = await flaky_team(team, hook_errors=errors)
    member = await member_with(team, steps, store)
    await member.tasks.submit(Flaky(), id="a")
    await until(lambda: len(Flaky.hooks.times) == 3)
    assert await result_of(member, "a") == 1
    await asyncio.sleep(120)
    assert Flaky.hooks.gaps == pytest.approx([1, 2, 30, 4, 8, 16], rel=0.25)
    assert not member.tasks._store._held
    assert "job 'a' failed, and is retried in 1 s" in team.errors[0]
    assert len(team.errors) == 5
    team.errors.clear()


@pytest.mark.parametrize(("folder", "has_room"), [(True, False), (False, True), (False, False)])
@simulated
async def test_a_hook_is_retried_daily_unless_it_would_fill_an_ephemeral_member(team, monkeypatch, folder, has_room):
    if not has_room:
        monkeypatch.setattr(hook_queue, "MAX_BYTES", 0)
    delays = []

    def note_delay(queue, job_id, delay, wait=hook_queue.HookQueue._delay):
        delays.append(delay)
        wait(queue, job_id, 0.1)

    monkeypatch.setattr(hook_queue.HookQueue, "_delay", note_delay)
    steps = await flaky_team(team, hook_errors=[OSError()] * 20)
    member = await member_with(team, steps, "sqlite" if folder else "memory")
    await member.tasks.submit(Flaky())
    await asyncio.sleep(10)
    if folder or has_room:
        assert delays[17:] == pytest.approx([86400] * 3, rel=0.2)
    else:
        assert 50 < sum(delays) < 80
        assert "is given up" in team.errors[-1]
    team.errors.clear()


@pytest.mark.parametrize("is_grouped", [False, True])
@simulated
async def test_a_failure_hook_that_raises_its_argument_is_not_retried(team, is_grouped):
    class Loud(Flaky):
        def failure(self, error):
            self.hooks()
            raise ExceptionGroup("", [error]) if is_grouped else error

    steps = await flaky_team(team)
    await (await steps.tasks.submit(Loud())).cancel()
    await asyncio.sleep(10)
    await team.restart("boss")
    await asyncio.sleep(10)
    assert len(Flaky.hooks.times) == 1
    assert "is not retried" in team.errors.pop()


class Report(Task):
    """Its hook fails while `is_broken` is set, except for the number 0."""

    number: int

    async def process(self):
        return bytes(100_000)

    def success(self, result):
        self.calls.append(self.number)
        if self.is_broken and self.number:
            raise RetryLater(20)


@simulated
async def test_many_waiting_hooks_take_little_memory_and_hold_up_no_other(team, monkeypatch):
    monkeypatch.setattr(hook_queue, "MAX_BYTES", 1_000_000)
    Report.calls, Report.is_broken = [], True
    steps = await steps_of(team)
    await steps.worker(cls=Report, concurrency=10)
    tracemalloc.start()
    for number in range(1, 201):
        await steps.tasks.submit(Report(number))
    await until(lambda: len(Report.calls) == 200)
    boss = await team.restart("boss")
    await until(lambda: len(Report.calls) == 400)
    await asyncio.sleep(5)
    team.forget()
    assert tracemalloc.get_traced_memory()[0] < 5_000_000

    await boss.tasks.submit(Report(0))
    await until(lambda: 0 in Report.calls, within=1)
    Report.is_broken = False
    await asyncio.sleep(60)
    assert Counter(Report.calls) == {0: 1} | dict.fromkeys(range(1, 201), 3)


@simulated
async def test_the_event_loop_gets_a_turn_between_two_retries(team):
    class Blocking(Task):
        def failure(self, error):
            events.append("hook")
            asyncio.get_running_loop().call_soon(events.append, "turn")
            raise RetryLater(1000)

    events = []
    steps = await steps_of(team)
    for _ in range(20):
        await (await steps.tasks.submit(Blocking())).cancel()
    await steps.boss.stop()
    events.clear()
    # Hooks that are due at the start also run in a program that stops at once.
    await (await team.restart("boss")).stop()
    assert events == ["hook", "turn"] * 20


@simulated
async def test_an_unloaded_hook_outlasts_an_outage_of_the_store(team, monkeypatch):
    monkeypatch.setattr(hook_queue, "MAX_BYTES", 0)
    steps = await flaky_team(team, hook_errors=[RetryLater(5)])
    await steps.tasks.submit(Flaky())
    await until(lambda: Flaky.hooks.times)
    with monkeypatch.context() as outage:
        outage.setattr(JobTable, "get", AsyncMock(side_effect=OSError("unreadable")))
        await asyncio.sleep(20)
    await until(lambda: len(Flaky.hooks.times) == 2, within=1)


@simulated
async def test_a_job_runs_again_if_a_failover_takes_the_outcome_of_its_unloaded_hook(team, monkeypatch):
    monkeypatch.setattr(hook_queue, "MAX_BYTES", 0)
    database = Database(team, await flaky_team(team, hook_errors=[RetryLater(5)]))
    await (await database.join("owner")).tasks.submit(Flaky())
    await until(lambda: Flaky.hooks.times)
    database.server.commit([("UPDATE peercore_jobs SET status = 'waiting', outcome = NULL", ())])
    await until(lambda: len(Flaky.attempts.times) == len(Flaky.hooks.times) == 2)


@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_a_postponed_hook_neither_delays_a_shutdown_nor_counts_as_a_crash(team, crashes):
    steps = await flaky_team(team, hook_errors=[RetryLater(0), RetryLater(0), RetryLater(1000)] * 6)
    boss = steps.boss
    await boss.tasks.submit(Flaky())
    for _ in range(6):
        await asyncio.sleep(3)
        began = team.now
        await (team.kill(boss) if crashes else boss.stop())
        assert team.now < began + 1
        boss = await team.restart("boss")
    await until(lambda: len(Flaky.hooks.times) == 19)


@pytest.mark.usefixtures("either_way")
@simulated
async def test_a_postponed_hook_moves_with_its_job(team):
    database = Database(team, await flaky_team(team, hook_errors=[RetryLater(20)]))
    owner = await database.join("owner")
    await database.join("successor")
    await owner.tasks.submit(Flaky())
    await until(lambda: Flaky.hooks.times)
    with team.frozen(owner):
        await until(lambda: len(Flaky.hooks.times) == 2)
    await asyncio.sleep(25)
    assert len(Flaky.hooks.times) == 2


@pytest.mark.usefixtures("either_way")
@simulated
async def test_repeating_a_job_discards_the_postponed_hook_of_its_old_outcome(team):
    steps = await flaky_team(team, [OSError()], [RetryLater(20)])
    job = await steps.tasks.submit(Flaky())
    await until(lambda: Flaky.hooks.times)
    await job.repeat()
    await asyncio.sleep(25)
    assert len(Flaky.hooks.times) == 2


@pytest.mark.parametrize("is_ephemeral", [False, True])
@simulated
async def test_an_ephemeral_member_says_what_it_drops(team, is_ephemeral):
    steps = await flaky_team(team, hook_errors=[RetryLater(20)])
    member = await team.join(steps.boss, "web", folder=None) if is_ephemeral else steps.boss
    for delay in (0, 60, 60):
        await member.tasks.submit(Flaky(), delay=delay)
    await until(lambda: Flaky.hooks.times)
    await member.stop()
    log = "\n".join(team.logged(level=logging.WARNING))
    assert ("drops 2 unfinished jobs and 1 postponed hook" in log) is is_ephemeral
    assert ("a state directory or a tasks_url" in log) is is_ephemeral
