"""What a registry has under way is bounded in number and in time: callbacks that hang, signatures to check."""

import asyncio
import contextlib
import gc
import warnings

import pytest
from registry_nodes import gossip, ids, make, rejected, wire

from peercore.registry import bounded_tasks, callbacks


class Stuck:
    """A validator whose checks never end, until `free` is set."""

    def __init__(self):
        self.free = asyncio.Event()
        self.batches = 0

    async def validate_entries(self, _):
        self.batches += 1
        await self.free.wait()

    def validate_entry(self, _):
        return type("Result", (), {"valid": True, "reason": None})


def signed(*names):
    return [wire(name, signature="good") for name in names]


async def hang(*_):
    await asyncio.Event().wait()


async def test_stop_cancels_a_callback_that_hangs():
    registry, before = make(), asyncio.all_tasks()
    registry.add_gossip_callback(hang)
    await registry._do_gossip_round()
    await asyncio.wait_for(registry.stop(timeout=0.01), 10)
    assert (asyncio.all_tasks(), registry.get_stats()["dropped_messages"]) == (before, 1)


async def test_stop_does_not_wait_for_a_callback_that_refuses_to_end(monkeypatch):
    monkeypatch.setattr(bounded_tasks, "_GRACE_S", 0.01)
    registry, free = make(), asyncio.Event()

    async def stubborn(*_):
        while not free.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await free.wait()

    registry.add_gossip_callback(stubborn)
    await registry._do_gossip_round()
    await asyncio.wait_for(registry.stop(timeout=0), 10)
    free.set()
    await registry.stop()


@pytest.mark.parametrize("kind", ["coroutine", "future"])
async def test_callbacks_under_way_are_bounded(monkeypatch, kind):
    monkeypatch.setattr(callbacks, "MAX_CALLS", 3)
    registry, futures = make(), []

    def later(*_):
        futures.append(asyncio.get_running_loop().create_future())
        return futures[-1]

    registry.add_gossip_callback(hang if kind == "coroutine" else later)
    before = len(asyncio.all_tasks())
    with warnings.catch_warnings():
        warnings.simplefilter("error")  # a coroutine that was never awaited
        for _ in range(10):
            await registry._do_gossip_round()
        gc.collect()
    assert (len(asyncio.all_tasks()) - before, registry.get_stats()["dropped_messages"]) == (3, 7)
    await registry.stop(timeout=0)


def test_what_takes_too_long_is_cancelled_and_makes_room(monkeypatch):
    monkeypatch.setattr(bounded_tasks, "TIMEOUT_S", 0.01)
    registry = make()
    registry.add_gossip_callback(hang)

    async def rounds():
        await registry._do_gossip_round()
        while not registry.get_stats()["dropped_messages"]:
            await asyncio.sleep(0.001)

    asyncio.run(asyncio.wait_for(rounds(), 10))
    registry._request_updates("there", {})  # nothing to say
    gossip(registry, wire())
    registry._request_updates("there", {})  # without a loop it is waited for here
    assert registry.get_stats()["dropped_messages"] == 2


def test_what_a_closed_loop_left_behind_takes_no_room(monkeypatch):
    monkeypatch.setattr(callbacks, "MAX_CALLS", 1)
    registry, done = make(), []

    async def callback(*_):
        await asyncio.sleep(0)
        done.append(True)

    registry.add_gossip_callback(callback)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(registry._do_gossip_round())
    (left,) = asyncio.all_tasks(loop)
    left._log_destroy_pending = False
    loop.close()

    async def again():
        await registry._do_gossip_round()
        await registry.stop()

    asyncio.run(again())
    assert (done, registry.get_stats()["dropped_messages"]) == ([True], 0)


async def test_entries_that_wait_for_their_check_are_bounded():
    validator = Stuck()
    registry = make(validator=validator, max_message_entries=2)
    for number in range(10):
        gossip(registry, *signed(f"a{number}", f"b{number}"))
    await asyncio.sleep(0)
    assert (validator.batches, rejected(registry)) == (2, {"too_many_entries": 8})
    validator.free.set()
    await registry.stop()
    gossip(registry, *signed("later"))
    await registry.stop()
    assert ids(registry.get_all_entries()) == ["a0", "b0", "a1", "b1", "later"]


async def test_stop_cancels_checks_that_hang():
    registry = make(validator=Stuck())
    gossip(registry, *signed("a"))
    await asyncio.wait_for(registry.stop(timeout=0.01), 10)
    assert (len(registry._entries), rejected(registry)) == (0, {"too_many_entries": 1})
