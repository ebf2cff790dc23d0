"""DeliveryWorker on a queue in memory: sending, order, hooks, waking, statistics, arguments."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import anyio
import pytest
from delivery_waiting import TIMEOUT_S, Gate
from fake_delivery_queue import FakeDeliveryQueue
from waiting import until

from peercore.queue.delivery import DeliveryWorker

who = contextvars.ContextVar("who", default="nobody")


@pytest.fixture
def queue():
    return FakeDeliveryQueue()


def sender(sent, answers=None):
    """An async send that notes message ids; answers: message id -> results of its attempts, an exception to raise."""

    async def send(message):
        sent.append(message.message_id)
        await asyncio.sleep(0)
        results = (answers or {}).get(message.message_id)
        result = results.pop(0) if results else True
        if isinstance(result, BaseException):
            raise result
        return result

    return send


async def deliver_all(queue, send, **options):
    async with DeliveryWorker(queue, send, **options) as worker:
        await asyncio.wait_for(worker.idle(), TIMEOUT_S)
        return worker.stats()


# -- what is sent


async def test_everything_pending_is_delivered_once(queue):
    for number in range(100):
        queue.put(f"peer{number % 7}")
    sent = []
    stats = await deliver_all(queue, sender(sent))
    assert sorted(sent) == sorted(queue.rows)
    assert set(queue.statuses().values()) == {"delivered"}
    assert (stats["claimed"], stats["delivered"], stats["in_flight"], stats["recipients_active"]) == (100, 100, 0, 0)
    assert queue.leases() == []


async def test_each_recipient_gets_its_messages_by_priority_then_age(queue):
    low = queue.put("a", priority=9)
    first = queue.put("a", priority=1)
    second = queue.put("a", priority=1)
    sent = []
    await deliver_all(queue, sender(sent))
    assert sent == [first, second, low]


async def test_one_in_flight_per_recipient_and_concurrency_over_all(queue):
    flying, most = {}, {"recipient": 0, "all": 0}

    async def send(message):
        name = message.recipient_id
        flying[name] = flying.get(name, 0) + 1
        most["recipient"] = max(most["recipient"], flying[name])
        most["all"] = max(most["all"], sum(flying.values()))
        await asyncio.sleep(0.001)
        flying[name] -= 1
        return True

    for number in range(60):
        queue.put(f"peer{number % 12}")
    await deliver_all(queue, send, concurrency=5, per_recipient=3)
    assert most == {"recipient": 1, "all": 5}


async def test_without_order_several_in_flight_of_one_recipient(queue):
    gate = Gate()
    for _ in range(6):
        queue.put("a")
    async with DeliveryWorker(queue, gate.send, order="none", per_recipient=4, concurrency=16) as worker:
        await until(lambda: len(gate.inside) == 4)
        gate.open()
        await worker.idle()
    assert gate.most == 4
    assert set(queue.statuses().values()) == {"delivered"}


async def test_a_failed_message_holds_its_recipient_back_until_it_is_due(queue):
    first, second = queue.put("a"), queue.put("a")
    other = queue.put("b")
    sent = []
    async with DeliveryWorker(queue, sender(sent, {first: [False]}), poll_interval=0.005) as worker:
        await until(lambda: queue.statuses()[other] == "delivered" and worker.stats()["retried"] == 1)
        await worker.idle()
        assert sent.count(second) == 0
        queue._clock.advance(queue.retry_s)
        await until(lambda: queue.statuses()[second] == "delivered")
    assert [key for key in sent if key != other] == [first, first, second]


async def test_without_order_a_failed_message_holds_nothing_back(queue):
    first, second = queue.put("a"), queue.put("a")
    sent = []
    await deliver_all(queue, sender(sent, {first: [False]}), order="none", concurrency=1)
    assert sent == [first, second]
    assert queue.statuses() == {first: "pending", second: "delivered"}


async def test_a_message_fails_until_it_is_dead_and_the_next_one_goes(queue):
    first, second = queue.put("a", max_retries=2), queue.put("a")
    sent = []
    async with DeliveryWorker(queue, sender(sent, {first: [False, OSError("gone")]}), poll_interval=0.005) as worker:
        await until(lambda: worker.stats()["retried"] == 1)
        queue._clock.advance(queue.retry_s)
        await until(lambda: worker.stats()["delivered"] == 1)
        assert worker.stats()["dead"] == 1
    assert queue.statuses() == {first: "failed", second: "delivered"}
    assert queue.rows[first].errors == ["send returned False", "OSError: gone"]


async def test_later_recipients_are_not_starved_by_a_busy_one(queue):
    for _ in range(50):
        queue.put("busy")
    late = queue.put("z")
    sent = []
    await deliver_all(queue, sender(sent), concurrency=1, per_recipient=5)
    assert sent.index(late) == 10, "the busy one has every other turn at most"


# -- what counts as delivered


class Panic(BaseException):
    """Like what extensions in Rust raise: no Exception."""


class Unspeakable(Exception):
    def __str__(self):
        raise ValueError("no words")


@pytest.mark.parametrize(
    ("result", "error"),
    [
        (True, None),
        ("yes", None),
        (False, "send returned False"),
        (None, "send returned None"),
        (0, "send returned 0"),
        (ConnectionError("refused"), "ConnectionError: refused"),
        (TimeoutError(), "TimeoutError"),
        (Unspeakable(), "Unspeakable: <Unspeakable whose str() raised ValueError>"),
        (ValueError("a\0b\ud800"), "ValueError: a\\x00b\\ud800"),
        (ValueError("x" * 5000), "ValueError: " + "x" * 988 + "... (5012 characters)"),
        (asyncio.CancelledError("its own"), "CancelledError: its own"),
        (Panic("unwrap"), "Panic: unwrap"),
    ],
    ids=repr,
)
async def test_truthy_is_delivered_all_else_is_a_failure_with_its_reason(queue, result, error):
    key = queue.put("a")
    await deliver_all(queue, sender([], {key: [result]}))
    assert queue.rows[key].errors == ([] if error is None else [error])
    assert queue.statuses()[key] == ("delivered" if error is None else "pending")


async def test_the_error_of_a_task_group_names_the_errors_inside(queue):
    async def fail_in_group(*errors):
        async def fail(error):
            if isinstance(error, tuple):
                await fail_in_group(*error)
            raise error

        async with anyio.create_task_group() as group:
            for error in errors:
                group.start_soon(fail, error)

    key = queue.put("a")
    await deliver_all(queue, lambda message: fail_in_group((KeyError("k"), TimeoutError(), KeyError("k"))))
    (error,) = queue.rows[key].errors
    assert error.endswith("(1 sub-exception): KeyError: 'k'; TimeoutError")


async def test_a_plain_send_runs_in_a_thread_with_the_callers_context(queue):
    seen = []

    def send(message):
        seen.append((threading.current_thread() is threading.main_thread(), who.get(), message.message_id))
        return True

    key = queue.put("a")
    who.set("starter")
    await deliver_all(queue, send)
    assert seen == [(False, "starter", key)]


async def test_a_plain_send_does_not_block_the_loop(queue):
    release = threading.Event()
    queue.put("a")
    async with DeliveryWorker(queue, lambda message: release.wait(TIMEOUT_S)) as worker:
        await until(lambda: worker.stats()["in_flight"] == 1)
        await asyncio.sleep(0)
        release.set()
        await worker.idle()
        assert worker.stats()["delivered"] == 1


async def test_an_async_send_runs_in_the_callers_context_and_each_has_its_own(queue):
    seen = []

    async def send(message):
        seen.append(who.get())
        who.set(message.message_id)
        return True

    for _ in range(3):
        queue.put("a")
    who.set("starter")
    await deliver_all(queue, send)
    assert seen == ["starter"] * 3


class CallableObject:
    async def __call__(self, message):
        return threading.current_thread() is threading.main_thread()


async def takes_more(extra, message):
    return extra == 1 and threading.current_thread() is threading.main_thread()


@pytest.mark.parametrize(
    "send",
    [
        CallableObject(),
        functools.partial(takes_more, 1),
        AsyncMock(return_value=True),
        lambda message: takes_more(1, message),
    ],
    ids=["object", "partial", "AsyncMock", "plain function that returns a coroutine"],
)
async def test_every_kind_of_async_send_is_awaited_on_the_loop(queue, send):
    key = queue.put("a")
    await deliver_all(queue, send)
    assert queue.statuses()[key] == "delivered"


async def test_a_plain_send_that_raises_stop_iteration_is_a_failure(queue):
    key = queue.put("a")
    await deliver_all(queue, lambda message: next(iter(())))
    assert queue.rows[key].errors == ["RuntimeError: send raised StopIteration"]


@pytest.mark.parametrize("plain", [False, True])
async def test_a_send_that_takes_too_long_is_a_failure(queue, plain):
    release = threading.Event()
    key = queue.put("a")

    async def forever(message):
        await asyncio.Event().wait()

    send = (lambda message: release.wait(TIMEOUT_S)) if plain else forever
    try:
        stats = await deliver_all(queue, send, send_timeout=0.01)
    finally:
        release.set()
    assert queue.rows[key].errors == ["send took longer than 0.01 s"]
    assert (stats["timed_out"], stats["retried"]) == (1, 1)


async def test_a_message_that_expires_before_its_turn_is_not_sent(queue):
    expires = queue._clock() + 5
    first = queue.put("a")
    second = queue.put("a", expires_at=datetime.fromtimestamp(expires, UTC))
    sent = []

    async def send(message):
        sent.append(message.message_id)
        queue._clock.advance(10)
        return True

    stats = await deliver_all(queue, send)
    assert sent == [first]
    assert (stats["expired"], queue.statuses()[second], queue.leases()) == (1, "pending", [])


async def test_corrupt_rows_are_counted_and_the_others_delivered(queue):
    broken, good = queue.put("a"), queue.put("a")
    queue.unreadable.add(broken)
    stats = await deliver_all(queue, sender([]))
    assert (stats["corrupt"], stats["delivered"], queue.statuses()[good]) == (1, 1, "delivered")


# -- hooks


async def test_hooks_hear_of_every_outcome(queue):
    heard = []
    good, bad = queue.put("a"), queue.put("b", max_retries=2)

    async def on_dead(message, error):
        await asyncio.sleep(0)
        heard.append(("dead", message.message_id, error))

    async with DeliveryWorker(
        queue,
        sender([], {bad: [False, ValueError("no")]}),
        poll_interval=0.005,
        on_delivered=lambda message: heard.append(("delivered", message.message_id)),
        on_failed=lambda message, error: heard.append(("failed", message.message_id, error)),
        on_dead=on_dead,
    ):
        await until(lambda: len(heard) == 2)
        queue._clock.advance(queue.retry_s)
        await until(lambda: len(heard) == 3)
    assert sorted(heard[:2]) == [("delivered", good), ("failed", bad, "send returned False")]
    assert heard[2] == ("dead", bad, "ValueError: no")


async def test_a_message_that_is_given_up_is_logged_with_the_reason(queue, caplog):
    lost = queue.put("a", max_retries=1)
    await deliver_all(queue, lambda recipient, payload: True)  # not what a worker calls
    (record,) = caplog.records
    assert (record.levelname, record.message_id, record.peer_id) == ("WARNING", lost, "a")
    assert f"message {lost} for 'a' given up: TypeError: " in record.getMessage()


@pytest.mark.parametrize("error", [ValueError("bad hook"), asyncio.CancelledError(), Panic()], ids=repr)
async def test_a_hook_that_raises_is_logged_and_delivery_goes_on(queue, caplog, error):
    def hook(message):
        raise error

    for _ in range(3):
        queue.put("a")
    stats = await deliver_all(queue, sender([]), on_delivered=hook)
    assert (stats["delivered"], stats["hook_errors"]) == (3, 3)
    assert [record.name for record in caplog.records] == ["services.persistent_offline_queue"] * 3
    assert "a hook failed for message m1" in caplog.text


async def test_a_plain_send_that_waits_for_a_thread_does_not_time_out(queue):
    free = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        asyncio.get_running_loop().set_default_executor(executor)
        executor.submit(free.wait)
        key = queue.put("a")
        async with DeliveryWorker(queue, lambda message: True, send_timeout=0.15) as worker:
            await until(lambda: worker.stats()["in_flight"] == 1)
            await asyncio.sleep(0.2)
            free.set()
            await worker.idle()
    assert (queue.statuses(), worker.stats()["timed_out"]) == ({key: "delivered"}, 0)


async def test_a_hook_after_a_timeout_is_not_being_cancelled(queue):
    pending_cancels = []

    async def send(message):
        await asyncio.Event().wait()

    def on_failed(message, error):
        pending_cancels.append(asyncio.current_task().cancelling())
        raise asyncio.CancelledError

    queue.put("a")
    stats = await deliver_all(queue, send, send_timeout=0.01, on_failed=on_failed)
    assert (pending_cancels, stats["hook_errors"]) == ([0], 1)


async def test_the_lease_is_gone_when_the_hook_is_called(queue):
    queue.put("a")
    seen = []
    await deliver_all(queue, sender([]), on_delivered=lambda message: seen.append(queue.leases()))
    assert seen == [[]]


# -- arguments, looks


@pytest.mark.parametrize(
    ("option", "value", "error"),
    [
        ("concurrency", 0, ValueError),
        ("concurrency", 1.5, TypeError),
        ("concurrency", True, TypeError),
        ("per_recipient", -1, ValueError),
        ("lease_seconds", 0, ValueError),
        ("lease_seconds", float("nan"), ValueError),
        ("lease_seconds", "30", TypeError),
        ("order", "random", ValueError),
        ("poll_interval", -1.0, ValueError),
        ("poll_interval", float("inf"), ValueError),
        ("send_timeout", 0, ValueError),
        ("drain_timeout", -1, ValueError),
        ("cleanup_interval", 0, ValueError),
        ("on_delivered", 5, TypeError),
        ("on_failed", "x", TypeError),
        ("on_dead", [], TypeError),
    ],
)
def test_arguments_out_of_range(queue, option, value, error):
    with pytest.raises(error, match=option):
        DeliveryWorker(queue, print, **{option: value})


def test_queue_and_send_must_be_such(queue):
    with pytest.raises(TypeError, match="send must be callable"):
        DeliveryWorker(queue, None)
    with pytest.raises(TypeError, match="queue must be a PersistentOfflineQueue, not str"):
        DeliveryWorker("queue.db", print)


def test_a_worker_needs_no_loop_until_it_is_started(queue):
    worker = DeliveryWorker(queue, print, name="mail", drain_timeout=None)
    assert (worker.name, worker.running, bool(worker)) == ("mail", False, True)
    assert repr(worker) == "<DeliveryWorker mail stopped delivered=0 retried=0 dead=0>"
    assert queue.calls == []
    assert set(worker.stats().values()) == {0}


async def test_the_text_says_at_least_once_and_nothing_better(queue):
    assert "at least once" in DeliveryWorker.__doc__
    assert "exactly once" not in DeliveryWorker.__doc__.lower()


async def test_its_log_lines_come_from_the_queues_logger_alone(queue, caplog):
    caplog.set_level(logging.DEBUG, "services.persistent_offline_queue")
    queue.put("a")
    await deliver_all(queue, sender([]))
    assert caplog.records == []
