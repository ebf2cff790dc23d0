"""A job's output: resuming, retries, limits, permissions, and workers that go away."""

import asyncio
import itertools

import pytest

from peercore.errors import EventsPruned, NodeClosed, NotPermitted
from peercore.mesh.tasks.output import buffers, channel
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.submitter import Submitter
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_shared_job_scenarios import Database
from tests.sim.mesh.test_task_scenarios import steps_of

pytestmark = pytest.mark.integration


class Talk(Task):
    count: int = 5
    pause_s: float = 1
    fails: int = 0
    size: int = 0

    async def process(self):
        for number in range(self.count):
            await self.emit([self.attempt, number, bytes(self.size)])
            await asyncio.sleep(self.pause_s)
        if self.attempt <= self.fails:
            raise OSError("overloaded")
        return "said"


async def talkers(team, **options):
    steps = await steps_of(team)
    return steps, await steps.worker(cls=Talk, concurrency=9, **options)


async def read(job, after=None):
    """Return each event's attempt and index, which must be those that the task has put into the item."""
    events = [each async for each in job.events(after)]
    assert [each.item[:2] for each in events] == [[each.attempt, each.index] for each in events]
    return [(each.attempt, each.index) for each in events]


def whole(attempt, count=5):
    return [(attempt, index) for index in range(count)]


@simulated
async def test_a_reader_resumes_and_starts_over_after_a_retry_or_a_repetition(team):
    steps, _ = await talkers(team)
    job = await steps.tasks.submit(Talk(fails=1), retries=1, delay=30)
    cursors = [each.cursor async for each in job.events()]
    assert len(set(cursors)) == 10
    assert await read(job, cursors[1]) == whole(2)
    assert await read(job, cursors[6]) == whole(2)[2:]
    assert await read(job, cursors[-1]) == []
    await job.repeat()
    assert await read(job, cursors[6]) == whole(1) + whole(2)


@simulated
async def test_the_events_end_with_the_job_however_it_ends(team):
    steps, _ = await talkers(team)
    assert await read(await steps.tasks.submit(Talk(fails=1))) == whole(1)
    assert await read(await steps.tasks.submit(Talk(), timeout=1.5)) == whole(1, 2)
    assert await read(await steps.tasks.submit(Talk(count=0))) == []
    for delay, expected in (0, whole(1, 3)), (60, []):
        job = await steps.tasks.submit(Talk(), delay=delay)
        reading = asyncio.create_task(read(job))
        await asyncio.sleep(2.5)
        await job.cancel()
        assert await until(reading.done) < 0.1
        assert reading.result() == await read(job) == expected


@pytest.mark.sampled(2)
@pytest.mark.parametrize("loss", ["expiry", "stop", "restart", "kill"])
@simulated
async def test_lost_items_are_an_error_only_for_a_reader_that_needs_them(team, loss):
    steps, worker = await talkers(team)
    silent = await steps.tasks.submit(Talk(count=0))
    job = await steps.tasks.submit(Talk())
    cursors = [each.cursor async for each in job.events()]
    await asyncio.sleep(buffers.KEEP_S - 10)
    assert await read(job) == whole(1)
    if loss == "expiry":
        await asyncio.sleep(20)
    else:
        await (worker.stop() if loss == "stop" else getattr(team, loss)(worker))
    with pytest.raises(EventsPruned):
        await read(job, cursors[-2])
    assert (await read(job, cursors[-1]), await read(silent), await job.result()) == ([], [], "said")


@simulated
async def test_an_unreachable_worker_is_a_connection_error_until_it_returns(team):
    steps, _ = await talkers(team)
    await (job := await steps.tasks.submit(Talk())).result()
    with team.network.cut("worker"), pytest.raises(ConnectionError, match="unreachable"):
        await read(job)
    await until(lambda: steps.boss.members["worker"].status == "alive")
    assert await read(job) == whole(1)


@simulated
async def test_an_earlier_attempt_that_wins_is_not_read_after_a_later_one(team):
    steps, _ = await talkers(team)
    job = await steps.tasks.submit(Talk(count=60))
    await asyncio.sleep(40)
    await steps.worker("second", cls=Talk)
    events = job.events()
    with team.network.cut("worker"):
        await asyncio.sleep(25)
        attempts = {(await anext(events)).attempt}
    with pytest.raises(EventsPruned):  # noqa: PT012
        async for event in events:
            attempts.add(event.attempt)
    assert attempts == {2}
    assert await read(job) == whole(1, 60)


@simulated
async def test_lost_frames_and_a_stalled_reader_cause_no_gap(team, monkeypatch):
    frames = itertools.count()
    on_frame = channel.Channel._on_frame
    monkeypatch.setattr(channel.Channel, "_on_frame", lambda *frame: next(frames) % 7 and on_frame(*frame))
    steps, _ = await talkers(team)
    job = await steps.tasks.submit(Talk(count=100, size=30_000))
    indexes = []
    async for event in job.events():
        indexes.append(event.index)
        await asyncio.sleep(100 if event.index == 30 else 0)
    assert indexes == list(range(100))


@simulated
async def test_the_limits_drop_old_items_and_spare_a_reader_that_keeps_up(team, monkeypatch):
    monkeypatch.setattr(buffers, "MAX_ATTEMPT_BYTES", 60_000)
    monkeypatch.setattr(buffers, "MAX_WORKER_BYTES", 120_000)
    steps, _ = await talkers(team)
    jobs = []
    for count in 5, 5, 20:
        jobs.append(await steps.tasks.submit(Talk(count, size=10_000)))
        assert await read(jobs[-1]) == whole(1, count)
    oldest, kept, too_large = jobs
    assert await read(kept) == whole(1)
    for job in oldest, too_large:
        with pytest.raises(EventsPruned):
            await anext(job.events())


@simulated
async def test_a_reader_behind_dropped_items_is_told_while_the_job_runs(team, monkeypatch):
    monkeypatch.setattr(buffers, "MAX_ATTEMPT_BYTES", 60_000)
    steps, _ = await talkers(team)
    job = await steps.tasks.submit(Talk(count=60, size=10_000))
    cursor = (await anext(job.events())).cursor
    await asyncio.sleep(20)
    for after in (None, cursor):
        with pytest.raises(EventsPruned):
            await asyncio.wait_for(anext(job.events(after=after)), 1)
    assert job.status == "running"
    assert await job.result() == "said"


@simulated
async def test_a_reader_needs_the_store_and_the_workers_permission(team, monkeypatch):
    steps, _ = await talkers(team, allow=["web", "audit"])
    database = Database(team, steps)
    web, audit, reports = [await database.join(each) for each in ("web", "audit", "reports")]
    await web.tasks.submit(Talk(), id="a")
    assert await read(await audit.tasks.get("a")) == whole(1)
    with pytest.raises(NotPermitted, match="reports"):
        await anext((await reports.tasks.get("a")).events())
    for wrong in "", "guessed":
        monkeypatch.setattr(JobStore, "secret_for", lambda *_, secret=wrong: secret)
        with pytest.raises(EventsPruned):
            await anext((await audit.tasks.get("a")).events())


@simulated
async def test_a_stopping_worker_waits_for_a_reader_that_polls_the_store(team):
    steps, worker = await talkers(team, grace=30)
    database = Database(team, steps)
    one, two = await database.join("one"), await database.join("two")
    job = await one.tasks.submit(Talk(pause_s=0), delay=1.05)
    reading = asyncio.create_task(read(await two.tasks.get(job.id)))
    await job.result()
    await worker.stop()
    assert await reading == whole(1)


@simulated
async def test_the_items_are_found_if_the_owner_has_stored_no_location(team, monkeypatch):
    monkeypatch.setattr(Submitter, "_set_output", lambda *_: None)
    steps, _ = await talkers(team)
    assert await read(await steps.tasks.submit(Talk())) == whole(1)


@simulated
async def test_a_cursor_survives_a_restart_of_the_submitter(team):
    steps, _ = await talkers(team)
    events = (await steps.tasks.submit(Talk(pause_s=20), id="a")).events()
    cursor = (await anext(events)).cursor
    await steps.boss.stop()
    with pytest.raises(NodeClosed):
        await anext(events)
    boss = await team.restart("boss")
    assert await read(await boss.tasks.get("a"), cursor) == whole(1)[1:]


@simulated
async def test_a_timeout_loses_nothing_and_closing_wakes_a_waiting_reader(team):
    steps, _ = await talkers(team)
    events = (await steps.tasks.submit(Talk(pause_s=20))).events()
    for index in range(3):
        assert (await anext(events)).index == index
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(events), 15)
    waiting = asyncio.ensure_future(anext(events, "end"))
    await asyncio.sleep(1)
    await events.aclose()
    assert await waiting == "end"


@simulated
async def test_a_reader_that_lags_is_still_connected_at_a_shutdown_and_a_dropped_one_is_not(team):
    steps, worker = await talkers(team, grace=600)
    job = await steps.tasks.submit(Talk(count=90))
    await anext(job.events())
    await anext(events := job.events())
    await asyncio.sleep(5)
    assert len(worker.tasks._worker._output._subscriptions) == 1
    await worker.stop()
    assert [each.index async for each in events] == list(range(1, 90))


@simulated
async def test_a_worker_that_has_restarted_behind_a_partition_is_only_unreachable(team):
    database = Database(team, await steps_of(team))
    web, worker = await database.join("web"), await database.join("worker")
    worker.tasks.serve(Talk)
    await asyncio.sleep(5)
    with team.network.cut("web"):
        worker = await team.restart(worker)
        worker.tasks.serve(Talk)
        await (await worker.tasks.submit(Talk(), id="talk")).result()
        job = await web.tasks.get("talk")
        with pytest.raises(ConnectionError):
            await read(job)
    await asyncio.sleep(30)
    assert await read(job) == whole(1)
