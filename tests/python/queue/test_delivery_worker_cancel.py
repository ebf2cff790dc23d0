"""DeliveryWorker: cancelled at any await, it leaves no lease and loses no message."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from delivery_waiting import TIMEOUT_S, Gate, assert_nothing_left
from fake_delivery_queue import FakeDeliveryQueue
from waiting import until

from peercore.queue.delivery import DeliveryWorker


async def accept(message):
    await asyncio.sleep(0)
    return True


def stocked():
    """A queue in which, with `fussy`, messages are delivered, fail, die, and wait behind one that failed."""
    queue = FakeDeliveryQueue()
    for name in ("good", "good", "good", "good", "good", "bad", "bad", "dead"):
        queue.put(name, max_retries=1 if name == "dead" else 3)
    return queue


async def scenario(worker):
    await worker.start()
    await worker.idle()
    await worker.stop()


async def fussy(message):
    await asyncio.sleep(0)
    return message.recipient_id == "good"


def other_tasks():
    mine = asyncio.current_task()
    return sorted((task for task in asyncio.all_tasks() if task is not mine), key=lambda task: task.get_name())


async def assert_nothing_lost(queue, worker):
    await worker.stop()
    assert_nothing_left(queue)
    assert all(row.owner is None for row in queue.rows.values())
    for row in queue.rows.values():
        attempts_left = row.max_retries - len(row.errors)
        assert row.status == "delivered" or (row.status == "failed") is (attempts_left == 0)
    queue._clock.advance(100)
    second = DeliveryWorker(queue, accept, poll_interval=0.005)
    async with second:
        await second.idle()
    assert {row.status for row in queue.rows.values() if len(row.errors) < row.max_retries} == {"delivered"}


@pytest.mark.parametrize("everything", [False, True], ids=["one task", "every task"])
def test_a_cancellation_at_any_await_leaves_no_lease_and_loses_no_message(everything):
    """After N turns of the loop, for every N: one of the tasks, each in turn, or all of them at once, is cancelled."""

    async def cancelled_at(turn, victim):
        queue = stocked()
        worker = DeliveryWorker(queue, fussy, drain_timeout=0.05)
        task = asyncio.create_task(scenario(worker))
        for _ in range(turn):
            await asyncio.sleep(0)
        tasks = other_tasks()
        if task.done() or victim >= len(tasks):
            await asyncio.wait([task])
            return task.done(), victim >= len(tasks)
        for chosen in tasks if everything else [tasks[victim]]:
            chosen.cancel()
        await asyncio.wait_for(asyncio.wait([task]), TIMEOUT_S)
        if not task.cancelled():
            task.exception()
        await assert_nothing_lost(queue, worker)
        return False, False

    runs = 0
    for turn in itertools.count():
        over = False
        for victim in itertools.count():
            over, no_such_task = asyncio.run(cancelled_at(turn, victim))
            if over or no_such_task:
                break
            runs += 1
            if everything:
                break
        if over and victim == 0:
            break
        assert turn < 500
    assert runs > (20 if everything else 100)


def test_driven_step_by_step_and_closed_at_each_step():
    """`start`, `idle`, `stop` and `run` thrown into at every suspension, as a loop of another kind might do."""

    async def main(call, error):
        for step in itertools.count():
            queue = stocked()
            worker = DeliveryWorker(queue, fussy)
            if call != "start":
                await worker.start()
            finished = await thrown_into(getattr(worker, call)(), step, error)
            await assert_nothing_lost(queue, worker)
            if finished:
                return step
            assert step < 200
        return 0

    for call in ("start", "stop", "idle"):
        assert asyncio.run(main(call, asyncio.CancelledError)) > 0


async def thrown_into(coroutine, step, error):
    """Drive a coroutine; at suspension `step` throw `error` into it. Whether it had finished before."""

    class Driven:
        def __await__(self):
            inner = coroutine.__await__()
            yielded = None
            for _ in range(step):
                try:
                    waiting = next(inner)
                except StopIteration:
                    return True
                yielded = yield waiting
                assert yielded is None
            try:
                waiting = next(inner)
            except StopIteration:
                return True
            if waiting is not None:
                waiting._asyncio_future_blocking = False
            try:
                inner.throw(error())
            except error:
                pass
            except StopIteration:
                return True
            return False

    return await Driven()


def test_a_send_cut_off_by_a_teardown_is_no_failed_attempt():
    gate, queue = Gate(), FakeDeliveryQueue()

    async def start_only():
        queue.put("a")
        await DeliveryWorker(queue, gate.send).start()
        await until(lambda: gate.inside)

    asyncio.run(start_only())
    assert gate.cancelled == ["m1"]
    assert (queue.rows["m1"].errors, queue.leases()) == ([], [])


async def test_a_send_that_is_cancelled_from_outside_is_untried():
    gate, queue = Gate(), FakeDeliveryQueue()
    key = queue.put("a")
    async with DeliveryWorker(queue, gate.send) as worker:
        await until(lambda: gate.inside)
        (task,) = worker._outbox._sends.tasks.values()
        task.cancel()
        await until(lambda: gate.cancelled and gate.inside)
        gate.open()
        await worker.idle()
    assert (queue.rows[key].errors, queue.statuses()[key]) == ([], "delivered")
