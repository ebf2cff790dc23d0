"""When the heartbeats of a large `ServiceRegistry` reach its file."""

import time

import pytest
from agents import NOW, Clock, add, at, made, record, stored, write
from waiting import until

from peercore.registry import background_saves

TICK_S = 0.005


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def worker(tmp_path, clock, monkeypatch):
    """Make workers on one file of 101 agents, which were registered at NOW. Their timers tick every 5 ms."""
    monkeypatch.setattr(background_saves.BackgroundSaves, "_interval", lambda _: TICK_S)
    write(tmp_path, *(record(str(number)) for number in range(101)))
    return lambda: made(tmp_path, clock=clock)


def beat(registry, clock, seconds, entity_id="0"):
    clock.now = NOW + seconds
    assert registry.heartbeat(entity_id)


def saved(registry):
    """The stored heartbeat of agent "0"."""
    return stored(registry.data_dir)["services"][0]["last_heartbeat"]


def stays(registry, seconds):
    """Whether the stored heartbeat is still that one after several ticks of the timers."""
    time.sleep(10 * TICK_S)
    return saved(registry) == at(seconds).isoformat()


async def arrives(registry, seconds):
    await until(lambda: saved(registry) == at(seconds).isoformat())


@pytest.mark.parametrize(
    ("previous", "gap", "wait"),
    [(1, 0.5, 0.25), (1, 10, 5), (1, 30, 15), (1, 36, 15), (1, 50, 5), (1, 300, 0), (1, -5, 0), (0, 2, 15), (0, 50, 5)],
)
def test_the_wait_depends_on_the_time_since_the_previous_heartbeat_or_the_registration(
    worker, clock, previous, gap, wait
):
    registry = worker()
    if previous:
        beat(registry, clock, previous)
        assert registry.flush()
    with registry._saves._save_lock:  # a save would clear the deadline
        beat(registry, clock, previous + gap)
        assert registry._table.earliest_deadline() == pytest.approx(clock.now + wait, abs=1e-3, rel=0)


async def test_heartbeats_wait_for_the_earliest_deadline_and_share_one_save(worker, clock):
    registry = worker()
    beat(registry, clock, 30)
    beat(registry, clock, 35, "1")
    assert stays(registry, 0)
    clock.now = NOW + 45
    assert registry._table.heartbeat_delay() == 0
    await arrives(registry, 30)
    assert stored(registry.data_dir)["services"][1]["last_heartbeat"] == at(35).isoformat()


async def test_an_agent_with_a_short_interval_brings_the_save_forward(worker, clock):
    registry = worker()
    beat(registry, clock, 1)
    assert stays(registry, 0)
    beat(registry, clock, 1.1)
    assert registry._table.heartbeat_delay() < 0.1
    await arrives(registry, 1.1)


async def test_a_clock_that_is_set_back_does_not_postpone_the_save(worker, clock):
    registry = worker()
    beat(registry, clock, 54.9)
    clock.now -= 3600
    await arrives(registry, 54.9)


async def test_with_a_hundred_agents_nothing_waits(worker, clock):
    registry = worker()
    registry.unregister("100")
    beat(registry, clock, 30)
    assert registry._table.heartbeat_delay() == 0
    await arrives(registry, 30)


@pytest.mark.parametrize("action", [lambda registry: registry.flush(), lambda registry: add(registry, "new")])
def test_a_flush_or_a_registration_saves_them_at_once(worker, clock, action):
    registry = worker()
    beat(registry, clock, 30)
    assert action(registry)
    assert saved(registry) == at(30).isoformat()


async def test_after_a_failed_save_the_next_heartbeat_does_not_wait(worker, clock, monkeypatch):
    registry = worker()
    beat(registry, clock, 30)
    with monkeypatch.context() as patch:
        patch.setattr(registry._table, "_save", lambda: 1 / 0)
        assert not registry.flush()
    beat(registry, clock, 31, "1")
    assert registry._table.heartbeat_delay() == 0
    await arrives(registry, 30)


async def test_a_heartbeat_that_the_application_assigned_without_an_offset_is_no_obstacle(worker, clock):
    registry = worker()
    registry.list_all()[0].last_heartbeat = at(1).replace(tzinfo=None)
    beat(registry, clock, 30)
    await arrives(registry, 30)


async def test_another_worker_sees_them_at_once_and_saves_them_only_if_their_own_worker_does_not(worker, clock):
    sender, reader = worker(), worker()
    beat(sender, clock, 30)
    assert sender.flush()
    beat(sender, clock, 60)
    sender._saves._timer = None  # as if it had been killed
    reader._table.file_is_due = True
    assert reader.find_by_id("0").last_heartbeat == at(60)
    clock.now = NOW + 60
    assert stays(reader, 30)
    assert reader._table.heartbeat_delay() == pytest.approx(17)
    clock.now = NOW + 77
    await arrives(reader, 60)


async def test_a_dead_workers_removal_does_not_wait_for_the_deadline_of_a_heartbeat(worker, clock):
    sender, reader = worker(), worker()
    beat(sender, clock, 30)
    reader._table.file_is_due = True
    reader.list_all()
    assert stays(reader, 0)
    sender._table.unregister("1")  # without the save that follows
    sender._saves._timer = None
    await until(lambda: stored(reader.data_dir)["count"] == 100)
    assert clock.now == NOW + 30
