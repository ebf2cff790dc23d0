"""DeliveryWorker: its end leaves no lease, loses no message; it starts again, on other loops too."""

from __future__ import annotations

import asyncio
import gc
import logging
import sqlite3
import threading

import pytest
import uvloop
from delivery_waiting import TIMEOUT_S, Gate, assert_nothing_left
from fake_delivery_queue import FakeDeliveryQueue, locked
from waiting import until

from peercore._core import Lease
from peercore.queue.delivery import DeliveryWorker


@pytest.fixture(autouse=True)
def _short_store_backoff(monkeypatch):
    monkeypatch.setattr("peercore.outbox.store_calls.backoff_s", lambda failures: 0.002)


@pytest.fixture
def queue():
    return FakeDeliveryQueue()


async def accept(message):
    await asyncio.sleep(0)
    return True


# -- stop


async def test_stop_waits_for_sends_in_progress_and_gives_the_rest_back(queue):
    gate = Gate()
    keys = [queue.put("a") for _ in range(3)]
    worker = DeliveryWorker(queue, gate.send)
    await worker.start()
    await until(lambda: gate.inside)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: queue.leases() == [keys[0]])
    assert not worker.running
    assert "stopping" in repr(worker)
    gate.open()
    await stopping
    assert queue.statuses() == {keys[0]: "delivered", keys[1]: "pending", keys[2]: "pending"}
    assert (worker.stats()["delivered"], worker.stats()["released"]) == (1, 2)
    assert_nothing_left(queue)


@pytest.mark.parametrize("where", ["send", "on_delivered"])
async def test_stop_called_by_a_delivery_does_not_wait_for_it(queue, where):
    returned = []

    async def stop(message):
        await worker.stop()
        returned.append(message.message_id)
        return True

    functions = {"send": accept, where: stop}
    key = queue.put("a")
    worker = DeliveryWorker(queue, drain_timeout=0.05, **functions)
    await worker.start()
    await until(lambda: worker._live() is None)
    assert (returned, queue.statuses()) == ([key], {key: "delivered"})
    assert_nothing_left(queue)


@pytest.mark.parametrize("drain", [0, 0.01])
async def test_sends_that_outlast_the_grace_period_are_cancelled_and_untried(queue, drain):
    gate = Gate()
    keys = [queue.put("a"), queue.put("b")]
    worker = DeliveryWorker(queue, gate.send, drain_timeout=drain)
    await worker.start()
    await until(lambda: len(gate.inside) == 2)
    await worker.stop()
    assert sorted(gate.cancelled) == keys
    assert [queue.rows[key].errors for key in keys] == [[], []]
    assert_nothing_left(queue)


async def test_a_plain_send_that_outlasts_it_is_given_back(queue):
    release = threading.Event()
    key = queue.put("a")
    worker = DeliveryWorker(queue, lambda message: release.wait(TIMEOUT_S), drain_timeout=0.01)
    await worker.start()
    await until(lambda: worker.stats()["in_flight"])
    await worker.stop()
    release.set()
    assert queue.statuses()[key] == "pending"
    assert_nothing_left(queue)


async def test_a_send_that_finishes_although_cancelled_counts_as_what_it_returns(queue):
    async def stubborn(message):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return True

    key = queue.put("a")
    worker = DeliveryWorker(queue, stubborn, drain_timeout=0)
    await worker.start()
    await until(lambda: worker.stats()["in_flight"])
    await worker.stop()
    assert queue.statuses()[key] == "delivered"
    assert_nothing_left(queue)


async def test_an_async_hook_that_outlasts_it_is_cancelled_and_its_message_stays_delivered(queue):
    async def endless(message):
        await asyncio.Event().wait()

    key = queue.put("a")
    worker = DeliveryWorker(queue, accept, drain_timeout=0.01, on_delivered=endless)
    await worker.start()
    await until(lambda: queue.statuses()[key] == "delivered")
    await worker.stop()
    assert worker.stats()["hook_errors"] == 0
    assert_nothing_left(queue)


async def test_a_send_that_took_too_long_stays_a_failure_when_it_is_cut_off_in_its_cleanup(queue):
    async def slow_to_leave(message):
        try:
            await asyncio.Event().wait()
        finally:
            leaving.set()
            await asyncio.Event().wait()

    leaving = asyncio.Event()
    key = queue.put("a")
    worker = DeliveryWorker(queue, slow_to_leave, send_timeout=0.01, drain_timeout=0)
    await worker.start()
    await leaving.wait()
    await worker.stop()
    assert queue.rows[key].errors == ["send took longer than 0.01 s"]
    assert_nothing_left(queue)


async def test_stop_during_a_claim_gives_back_what_the_claim_brings(queue):
    worker = DeliveryWorker(queue, accept)
    await worker.start()
    await worker.idle()
    queue.gate = asyncio.Event()
    queue.calls.clear()
    keys = [queue.put("a"), queue.put("b")]
    await until(lambda: queue.calls == ["claim"])
    stopping = asyncio.create_task(worker.stop())
    await asyncio.sleep(0)
    queue.gate.set()
    await stopping
    assert queue.statuses() == dict.fromkeys(keys, "pending")
    assert worker.stats()["released"] == 2
    assert_nothing_left(queue)


async def test_stop_and_start_may_be_repeated(queue):
    worker = DeliveryWorker(queue, accept)
    await worker.stop()
    await worker.start()
    await worker.start()
    assert queue.watchers == 1
    await asyncio.gather(worker.stop(), worker.stop())
    await worker.stop()
    assert_nothing_left(queue)


async def test_cancelling_stop_ends_the_grace_period(queue):
    gate = Gate()
    queue.put("a")
    worker = DeliveryWorker(queue, gate.send, drain_timeout=None)
    await worker.start()
    await until(lambda: gate.inside)
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(worker.stop(), 0.01)
    await worker.stop()
    assert gate.cancelled == ["m1"]
    assert_nothing_left(queue)


async def test_no_timer_outlives_it(queue):
    worker = DeliveryWorker(
        queue, accept, drain_timeout=3600, lease_seconds=3600, poll_interval=3600, send_timeout=3600
    )
    queue.put("a")
    async with worker:
        await worker.idle()
    timers = [timer for timer in asyncio.get_running_loop()._scheduled if not timer.cancelled()]
    assert timers == []


# -- run


async def test_run_delivers_until_it_is_cancelled(queue):
    key = queue.put("a")
    worker = DeliveryWorker(queue, accept)
    running = asyncio.create_task(worker.run())
    await until(lambda: queue.statuses()[key] == "delivered")
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert_nothing_left(queue)


async def test_run_ends_when_the_worker_is_stopped(queue):
    worker = DeliveryWorker(queue, accept)
    running = asyncio.create_task(worker.run())
    await until(lambda: worker.running)
    await worker.stop()
    await running
    assert_nothing_left(queue)


async def test_start_tells_what_is_wrong_with_the_file(queue):
    queue.fail["initialize"] = [sqlite3.DatabaseError("file is not a database")]
    worker = DeliveryWorker(queue, accept)
    with pytest.raises(sqlite3.DatabaseError, match="not a database"):
        await worker.start()
    assert not worker.running
    async with worker:
        assert worker.running


async def test_a_run_that_ends_on_a_fault_of_its_own_says_so(queue, caplog, monkeypatch):
    worker = DeliveryWorker(queue, accept)
    await worker.start()
    await worker.idle()
    monkeypatch.setattr(worker._outbox, "_limit_prefetch_wait", lambda: 1 / 0)
    queue.put("a")
    with pytest.raises(ZeroDivisionError):
        await worker.run()
    assert "a task ended unexpectedly" in caplog.text


# -- again, elsewhere


async def test_it_starts_again_and_goes_on_counting(queue):
    worker = DeliveryWorker(queue, accept)
    for number in range(3):
        queue.put("a")
        async with worker:
            await worker.idle()
        assert worker.stats()["delivered"] == number + 1
    owners = {owner for _, owner in queue.leased_by}
    assert len(owners) == 3, "each run leases under a name of its own"
    assert_nothing_left(queue)


async def test_start_while_it_stops_waits_for_the_end(queue):
    gate = Gate()
    queue.put("a")
    worker = DeliveryWorker(queue, gate.send)
    await worker.start()
    await until(lambda: gate.inside)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: not worker.running)
    starting = asyncio.create_task(worker.start())
    await asyncio.sleep(0.01)
    assert not starting.done()
    gate.open()
    await asyncio.gather(stopping, starting)
    assert worker.running
    await worker.stop()
    assert_nothing_left(queue)


def test_on_one_loop_after_another(queue):
    worker = DeliveryWorker(queue, accept)

    async def once():
        key = queue.put("a")
        async with worker:
            await worker.idle()
        assert queue.statuses()[key] == "delivered"

    for _ in range(2):
        asyncio.run(once())
    assert worker.stats()["delivered"] == 2


def test_on_uvloop(queue):
    async def deliver():
        for number in range(30):
            queue.put(f"peer{number % 4}")
        async with DeliveryWorker(queue, accept, drain_timeout=None) as worker:
            await worker.idle()

    loop = uvloop.new_event_loop()
    loop.run_until_complete(deliver())
    loop.close()
    assert set(queue.statuses().values()) == {"delivered"}


async def test_what_was_delivered_is_not_remembered(queue):
    async with DeliveryWorker(queue, accept) as worker:
        for number in range(300):
            queue.put(f"forgotten{number}")
        await worker.idle()
        await asyncio.sleep(0)
        gc.collect()
        held = [found for found in gc.get_objects() if isinstance(found, Lease)]
        assert not any(found.message.recipient_id.startswith("forgotten") for found in held)


def test_after_a_loop_that_was_torn_down_without_stop(queue):
    worker = DeliveryWorker(queue, accept)

    async def start_only():
        queue.put("a")
        queue.put("b")
        await worker.start()

    asyncio.run(start_only())
    assert (queue.leases(), queue.watchers, worker.running) == ([], 0, False)

    async def deliver():
        async with worker:
            await worker.idle()

    asyncio.run(deliver())
    assert set(queue.statuses().values()) == {"delivered"}


@pytest.mark.filterwarnings("ignore:coroutine:RuntimeWarning")
def test_after_a_loop_that_was_closed_under_it(queue, caplog):
    worker = DeliveryWorker(queue, accept)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(worker.start())
    loop.close()
    assert not worker.running
    assert queue.watchers == 0
    queue.put("a")

    async def deliver():
        async with worker:
            await worker.idle()

    asyncio.run(deliver())
    assert set(queue.statuses().values()) == {"delivered"}
    with caplog.at_level(logging.CRITICAL, "asyncio"):
        gc.collect()  # asyncio complains of the tasks that the closed loop left, rightly


def test_stop_and_start_from_another_loop(queue):
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    gate_open = threading.Event()
    worker = DeliveryWorker(queue, lambda message: gate_open.wait(TIMEOUT_S))
    try:
        queue.put("a")
        asyncio.run_coroutine_threadsafe(worker.start(), loop).result(TIMEOUT_S)

        async def elsewhere():
            with pytest.raises(RuntimeError, match="another event loop"):
                await worker.start()
            with pytest.raises(RuntimeError, match="does not run on this event loop"):
                await worker.idle()
            await until(lambda: worker.stats()["in_flight"])
            gate_open.set()
            await worker.stop()

        asyncio.run(elsewhere())
        assert set(queue.statuses().values()) == {"delivered"}
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(TIMEOUT_S)
        loop.close()


# -- the file fails at the end


async def test_an_acknowledgement_that_cannot_be_recorded_is_retried_until_it_can(queue):
    key = queue.put("a")
    queue.fail["complete"] = locked(3)
    async with DeliveryWorker(queue, accept) as worker:
        await worker.idle()
    assert queue.statuses()[key] == "delivered"
    assert worker.stats()["queue_errors"] == 3


async def test_a_file_that_fails_for_good_does_not_keep_it_from_stopping(queue, caplog):
    key = queue.put("a")
    queue.fail["complete"] = locked(1000)
    queue.fail["release"] = locked(1000)
    worker = DeliveryWorker(queue, accept, drain_timeout=0.05)
    await worker.start()
    await until(lambda: worker.stats()["queue_errors"])
    await worker.stop()
    assert queue.statuses()[key] == "pending"
    assert "message m1 was delivered, which could not be recorded: it will be sent again" in caplog.text
    assert "1 leases were not released and will run out" in caplog.text
    queue.fail.clear()
    queue._clock.advance(60)
    async with worker:
        await worker.idle()
    assert queue.statuses()[key] == "delivered"
