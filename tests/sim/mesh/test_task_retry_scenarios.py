"""When tasks and hooks are retried: `retry_delay`, `RetryLater` and `DoNotRetry`."""

import asyncio
import logging
from itertools import pairwise

import pytest

from peercore.errors import DoNotRetry, RetryLater, TaskFailed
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
async def test_a_hook_runs_again_only_after_retry_later(team, errors):
    steps = await flaky_team(team, errors, [RetryLater(0), RetryLater(20), DoNotRetry()])
    await steps.tasks.submit(Flaky())
    await asyncio.sleep(25)
    assert "DoNotRetry" in team.errors.pop()
    await team.restart("boss")
    await asyncio.sleep(10)
    assert Flaky.hooks.gaps == pytest.approx([0.1, 20], abs=0.01)


@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_a_postponed_hook_neither_delays_a_shutdown_nor_counts_as_a_crash(team, crashes):
    steps = await flaky_team(team, hook_errors=[RetryLater(1000)] * 6)
    boss = steps.boss
    await boss.tasks.submit(Flaky())
    for _ in range(6):
        await asyncio.sleep(3)
        began = team.now
        await (team.kill(boss) if crashes else boss.stop())
        assert team.now < began + 1
        boss = await team.restart("boss")
    await until(lambda: len(Flaky.hooks.times) == 7)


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
