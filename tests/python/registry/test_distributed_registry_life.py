"""start, stop, event loops, cancellation and callbacks of the distributed registry."""

import asyncio
import contextvars
import logging

import pytest
import virtual_time
from registry_nodes import NOW, Recorder, check, entry, gossip, ids, make, moment, wire
from waiting import until

from peercore.services.distributed_registry import DistributedRegistry

LOGGER = "services.distributed_registry"


def quick(**options):
    """A registry whose upkeep runs all the time."""
    return make(**{"gossip_interval": 0.001, "cleanup_interval": 0.001, "anti_entropy_interval": 0.001, **options})


# -- start and stop


async def test_rounds_and_cleanup_run():
    registry = quick()
    sent = Recorder(registry)
    registry._entries["old"] = entry("old", last_heartbeat=moment(NOW - 200).isoformat())
    await registry.start()
    await until(lambda: len(sent.sent) > 5 and not registry._entries)
    await registry.stop()
    assert registry.get_stats()["gossip_round"] > 0
    rounds = [message["round"] for _, message in sent.sent]
    assert rounds == sorted(rounds)
    number = len(sent.sent)
    await asyncio.sleep(0.02)
    assert len(sent.sent) == number


@pytest.mark.parametrize("interval", [300, 1])
def test_own_agents_outlive_a_sleep_of_the_computer(interval):
    async def main(clock):
        slept = [0]
        registry = make(clock=lambda: clock() + slept[0], cleanup_interval=interval)
        await registry.register_local("x", "X", "http://x", [])
        await registry.start()
        await asyncio.sleep(99)
        assert registry.update_heartbeat("x")
        slept[0] = 3600
        await asyncio.sleep(99)  # until its next one
        assert registry.update_heartbeat("x")
        await asyncio.sleep(600)
        assert len(registry._entries) == 0
        await registry.stop()

    virtual_time.run(main)


async def test_with_compat_nothing_runs_before_its_interval():
    registry = make(gossip_interval=3600, compat="v1.2")
    sent = Recorder(registry)
    await registry.start()
    await asyncio.sleep(0.01)
    await registry.stop()
    assert sent.sent == []


async def test_intervals_may_change_while_it_runs():
    registry = quick()
    sent = Recorder(registry)
    registry.gossip_interval = registry.anti_entropy_interval = 0.001
    await registry.start()
    await until(lambda: sent.sent)
    registry.gossip_interval = registry.anti_entropy_interval = 3600
    await asyncio.sleep(0.01)
    sent.take()
    await asyncio.sleep(0.05)
    assert sent.sent == []
    await registry.stop()


async def test_what_fails_is_logged_and_tried_again(caplog):
    class Fails(DistributedRegistry):
        calls = 0

        def cleanup_expired(self):
            Fails.calls += 1
            raise LookupError("this time")

    registry = Fails("here", cleanup_interval=0.001)
    await registry.start()
    await until(lambda: Fails.calls > 2)
    await registry.stop()
    assert "this time" in caplog.text


@pytest.mark.parametrize("number", [1, 3])
async def test_it_can_be_started_again_after_its_tasks_were_cancelled(number):
    registry, before = quick(), asyncio.all_tasks()
    sent = Recorder(registry)
    await registry.start()
    assert registry._running
    tasks = [registry._gossip_task, registry._anti_entropy_task, registry._cleanup_task][:number]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert not registry._running
    await registry.start()
    sent.take()
    await until(lambda: any("round" in message for _, message in sent.sent))
    await until(lambda: len(asyncio.all_tasks() - before) == 4)
    await registry.stop()
    assert asyncio.all_tasks() == before


async def test_stop_from_inside_a_callback():
    registry, stopped = quick(), []

    async def callback(_, message):
        await registry.stop()
        stopped.append(message)

    registry.add_gossip_callback(callback)
    await registry.start()
    await until(lambda: stopped)
    await registry.stop()
    assert not registry._running


async def test_stop_from_inside_a_round():
    class StopsItself(DistributedRegistry):
        async def _do_gossip_round(self):
            await super()._do_gossip_round()
            await self.stop()

    registry, before = StopsItself("here", gossip_interval=0.001), asyncio.all_tasks()
    await registry.start()
    await until(lambda: asyncio.all_tasks() == before)
    assert (registry._running, registry.get_stats()["gossip_round"]) == (False, 1)


async def test_stop_waits_for_async_callbacks():
    registry, done = make(), []

    async def callback(*_):
        await asyncio.sleep(0.01)
        done.append(True)

    registry.add_gossip_callback(callback)
    await registry._do_gossip_round()
    assert done == []
    await registry.stop()
    assert done == [True]


async def test_a_cancelled_stop_leaves_no_task():
    registry, before = quick(), asyncio.all_tasks()
    await registry.start()
    stopping = asyncio.ensure_future(registry.stop())
    await asyncio.sleep(0)
    stopping.cancel()
    await asyncio.gather(stopping, return_exceptions=True)
    await until(lambda: asyncio.all_tasks() == before)
    await registry.start()
    assert registry._running
    await registry.stop()


def test_a_loop_that_ends_under_it():
    registry = quick()
    asyncio.run(registry.start())
    assert not registry._running
    sent = Recorder(registry)

    async def again():
        await registry.start()
        await until(lambda: sent.sent)
        await registry.stop()

    asyncio.run(again())
    asyncio.run(registry.stop())


@pytest.fixture
def loops():
    """Two event loops, neither of them running."""
    made = asyncio.new_event_loop(), asyncio.new_event_loop()
    yield made
    for loop in made:
        loop.close()


def test_two_loops_in_turns(loops):
    registry = make()
    one, other = loops
    one.run_until_complete(registry.start())
    other.run_until_complete(registry.register_local("x", "X", "http://x", ["cap"]))
    one.run_until_complete(registry.register_local("y", "Y", "http://y", ["cap"]))
    one.run_until_complete(registry.stop())
    assert asyncio.all_tasks(one) == set()
    assert ids(registry.get_all_entries()) == ["x", "y"]


def test_a_stop_in_another_loop_ends_the_tasks_when_theirs_runs_next(loops):
    registry = make()
    one, other = loops
    one.run_until_complete(registry.start())
    other.run_until_complete(registry.stop())
    assert not registry._running
    one.run_until_complete(asyncio.sleep(0.01))
    assert asyncio.all_tasks(one) == set()
    other.run_until_complete(registry.start())
    assert registry._running
    other.run_until_complete(registry.stop())


def test_a_stop_when_the_other_loop_is_closed():
    registry = make()
    one = asyncio.new_event_loop()
    one.run_until_complete(registry.start())
    tasks = asyncio.all_tasks(one)
    for task in tasks:
        task.cancel()
    one.run_until_complete(asyncio.wait(tasks))
    one.close()
    assert not registry._running
    asyncio.run(registry.stop())


def test_start_needs_a_loop_and_nothing_else_does():
    registry = make()
    Recorder(registry)
    starting = registry.start()
    with pytest.raises(RuntimeError):
        starting.send(None)
    registry.merge_entry(entry())
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    registry.cleanup_expired()
    check(registry)


async def test_a_registration_that_is_cancelled_before_it_starts_did_not_happen():
    registry = make()
    task = asyncio.ensure_future(registry.register_local("x", "X", "http://x", []))
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert (len(registry._entries), registry._local_version) == (0, 0)


async def test_a_registration_that_nobody_awaits_did_not_happen():
    registry = make()
    registry.register_local("x", "X", "http://x", []).close()
    assert (len(registry._entries), registry._local_version) == (0, 0)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((5, "X", "http://x", []), TypeError),
        (("", "X", "http://x", []), ValueError),
        (("x", None, "http://x", []), TypeError),
        (("x", "X", "e" * 3000, []), ValueError),
        (("x", "X", "http://x", None), TypeError),
        (("x", "X", "http://x", ["c" * 300]), ValueError),
        (("x", "X", "http://x", [5]), TypeError),
        (("\ud800", "X", "http://x", []), ValueError),
    ],
)
async def test_registrations_of_what_no_entry_can_be(arguments, error):
    registry = make()
    with pytest.raises(error):
        await registry.register_local(*arguments)
    assert (len(registry._entries), registry._local_version) == (0, 0)
    assert registry.get_stats()["rejected"] == {}


# -- callbacks


async def test_a_callback_that_raises_keeps_the_others_from_nothing(caplog):
    registry = make()

    def fails(*_):
        raise LookupError("not today")

    async def fails_later(*_):
        raise LookupError("not tomorrow")

    registry.add_gossip_callback(fails)
    registry.add_gossip_callback(fails_later)
    sent = Recorder(registry)
    with caplog.at_level(logging.ERROR, LOGGER):
        await registry._do_gossip_round()
        await registry.stop()
    assert len(sent.sent) == 1
    assert "not today" in caplog.text
    assert "not tomorrow" in caplog.text


async def test_a_callback_that_looks_at_a_cancelled_future_ends_no_gossip():
    registry, cancelled = quick(), asyncio.get_running_loop().create_future()
    cancelled.cancel()
    registry.add_gossip_callback(lambda *_: cancelled.result())
    await registry.start()
    await until(lambda: registry.get_stats()["gossip_round"] > 3)
    assert registry._running
    await registry.stop()


async def test_a_callback_that_raises_no_exception_ends_no_gossip():
    class Panic(BaseException):
        """Like what extensions in Rust raise."""

    def panic(*_):
        raise Panic

    registry = quick()
    registry.add_gossip_callback(panic)
    await registry.start()
    await until(lambda: registry.get_stats()["gossip_round"] > 3)
    await registry.stop()


async def test_a_cancelled_callback_ends_alone():
    registry, ended = make(), []

    async def cancelled(*_):
        raise asyncio.CancelledError

    async def fine(*_):
        await asyncio.sleep(0)
        ended.append(True)

    registry.add_gossip_callback(cancelled)
    registry.add_gossip_callback(fine)
    await registry._do_gossip_round()
    await registry.stop()
    assert ended == [True]


async def test_callbacks_that_use_the_registry():
    registry, depth = make(), []

    def callback(to, message):
        depth.append(to)
        if len(depth) < 20:
            registry._entries.pop("x", None)
            gossip(registry, wire("x"), wire(f"new {len(depth)}"))
            registry.cleanup_expired()
            registry._known_nodes.discard("there")
            registry.on_gossip("there", {"type": "gossip_digest", "digest": {"z": 1}})

    registry.add_gossip_callback(callback)
    gossip(registry, wire("x"), wire("y"))
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    await registry._do_gossip_round()
    check(registry)
    assert len(depth) >= 20


async def test_callbacks_that_are_added_and_removed_meanwhile():
    registry, calls = make(), []

    def first(*_):
        calls.append("first")
        registry.add_gossip_callback(second)
        registry._gossip_callbacks.remove(first)

    def second(*_):
        calls.append("second")

    registry.add_gossip_callback(first)
    await registry._do_gossip_round()
    await registry._do_gossip_round()
    assert calls == ["first", "second"]


async def test_callbacks_see_the_callers_context():
    variable = contextvars.ContextVar("variable", default="nothing")
    registry, seen = make(), []

    def plain(*_):
        seen.append((variable.get(), asyncio.current_task()))

    async def later(*_):
        seen.append((variable.get(), None))

    registry.add_gossip_callback(plain)
    registry.add_gossip_callback(later)
    variable.set("the caller's")
    await registry._do_gossip_round()
    await registry.stop()
    assert seen == [("the caller's", asyncio.current_task()), ("the caller's", None)]


def test_a_keyboard_interrupt_in_a_callback_is_not_swallowed():
    registry = make()

    def interrupted(*_):
        raise KeyboardInterrupt

    registry.add_gossip_callback(interrupted)
    registry._entries["x"] = entry()
    with pytest.raises(KeyboardInterrupt):
        registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    check(registry)
