"""How a MessageQueue calls its send function: every kind of callable, its context, its cancellation."""

import asyncio
import contextvars
import functools
import gc
import threading
from unittest import mock

import pytest
from message_queue_peer import Peer
from waiting import until

from peercore.errors import DoNotRetry, RetryLater, Undeliverable
from peercore.queue import retry_queue
from peercore.services.message_queue import MessageQueue

TENANT = contextvars.ContextVar("TENANT", default="nobody")


class Plain:
    def __init__(self, peer):
        self.peer = peer

    def __call__(self, *arguments):
        return self.peer.plain(*arguments)


KINDS = {
    "method": (lambda peer: peer.coroutine, True),
    "object": (lambda peer: peer, True),
    "partial": (lambda peer: functools.partial(peer.coroutine), True),
    "lambda that makes a coroutine": (lambda peer: lambda *a: peer.coroutine(*a), True),
    "lambda that makes a task": (lambda peer: lambda *a: asyncio.create_task(peer.coroutine(*a)), True),
    "mock": (lambda peer: mock.AsyncMock(side_effect=peer.coroutine), True),
    "plain method": (lambda peer: peer.plain, False),
    "plain object": (lambda peer: Plain(peer), False),
    "plain partial": (lambda peer: functools.partial(peer.plain), False),
    "plain mock": (lambda peer: mock.Mock(side_effect=peer.plain), False),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.filterwarnings("ignore:coroutine 'Peer.coroutine' was never awaited:RuntimeWarning")
async def test_every_kind_of_send_function_is_called(kind):
    make, on_the_loop = KINDS[kind]
    peer, queue = Peer(), MessageQueue()
    for number in range(2):
        await queue.enqueue("t", "m", {"n": number})
    await queue._process_queue(make(peer))
    assert peer.calls == [("t", "m", {"n": 0}, on_the_loop), ("t", "m", {"n": 1}, on_the_loop)]
    assert queue.get_stats() == {"queued": 2, "sent": 2, "failed": 0, "discarded": 0}
    gc.collect()  # what the task-making one made in a thread, where there is no loop, warns here


async def test_plain_functions_can_be_called_on_the_loop():
    peer, queue = Peer(), MessageQueue(send_in_thread=False)
    await queue.enqueue("t", "m", {})
    await queue._process_queue(peer.plain)
    assert peer.calls == [("t", "m", {}, True)]


class Untruthful:
    def __bool__(self):
        raise ValueError("no truth value")


class Panic(BaseException):
    """Like what extensions in Rust raise: no Exception."""


@pytest.mark.parametrize("plain", [False, True])
@pytest.mark.parametrize(
    "answer",
    [None, 0, "", False, OSError("gone"), StopIteration(3), Panic(), Untruthful()],
    ids=lambda each: repr(each)[:12],
)
async def test_falsy_answers_and_exceptions_are_failed_attempts(answer, plain):
    def give(*_):
        if isinstance(answer, BaseException):
            raise answer
        return answer

    async def give_later(*_):
        return give()

    queue = MessageQueue()
    await queue.enqueue("t", "m", {})
    await queue._process_queue(give if plain else give_later)
    assert queue.get_stats()["failed"] == 1
    assert queue._queue[0].retry_count == 1


async def test_a_send_function_that_raises_cancelled_error_ends_neither_the_processor_nor_the_message():
    calls = []

    async def send(target_id, message_type, payload):
        calls.append(payload["n"])
        if payload["n"] == 0:
            raise asyncio.CancelledError
        return True

    queue = MessageQueue()
    for number in range(2):
        await queue.enqueue(f"t{number}", "m", {"n": number})
    await queue.start_retry_processor(send)
    await until(lambda: len(calls) == 2)
    await asyncio.sleep(0.05)
    assert calls == [0, 1]  # and not over and over
    assert queue.get_stats()["failed"] == 1
    assert (queue.get_queue_size(), queue._retry_task.done()) == (1, False)
    await queue.stop_retry_processor()


@pytest.mark.parametrize("plain", [False, True])
async def test_senders_run_in_the_context_of_who_started_them(plain):
    seen = []

    def note(*_):
        seen.append(TENANT.get())
        return True

    async def note_later(*_):
        return note()

    send = note if plain else note_later
    queue = MessageQueue()
    TENANT.set("starter")
    await queue.start_retry_processor(send)
    TENANT.set("enqueuer")
    for number in range(3):
        await queue.enqueue(f"t{number}", "m", {})
    await until(lambda: len(seen) == 3)
    await queue.stop_retry_processor()
    for number in range(2):
        await queue.enqueue(f"t{number}", "m", {})
    TENANT.set("caller")
    await queue._process_queue(send)
    assert seen == ["starter"] * 3 + ["caller"] * 2


async def test_a_send_function_sees_the_task_that_processes_the_queue():
    queue, seen = MessageQueue(), []

    async def send(*_):
        seen.append(asyncio.current_task())
        return True

    await queue.enqueue("t", "m", {})
    await queue._process_queue(send)
    assert seen == [asyncio.current_task()]


async def test_stopping_waits_for_the_answer_of_a_thread_so_that_nothing_is_sent_twice():
    release, queue, calls = threading.Event(), MessageQueue(), []

    def send(target_id, message_type, payload):
        calls.append(payload["n"])
        release.wait()
        return True

    for number in range(2):
        await queue.enqueue("t", "m", {"n": number})
    await queue.start_retry_processor(send)
    await until(lambda: calls)
    stopping = asyncio.create_task(queue.stop_retry_processor())
    await asyncio.sleep(0.02)
    assert not stopping.done()
    release.set()
    await stopping
    assert calls == [0]
    assert queue.get_stats()["sent"] == 1
    assert [message.payload["n"] for message in queue._queue] == [1]


@pytest.mark.parametrize(
    ("answer", "failed"), [(lambda: asyncio.sleep(0, True), 0), (Untruthful, 1)], ids=["coroutine", "no truth value"]
)
async def test_an_answer_that_delivers_nothing_keeps_the_message_of_a_cancelled_call(answer, failed):
    release, begun, queue = threading.Event(), threading.Event(), MessageQueue()

    def send(*_):
        begun.set()
        release.wait()
        return answer()

    await queue.enqueue("t", "m", {})
    processing = asyncio.create_task(queue._process_queue(send))
    await until(begun.is_set)
    processing.cancel()
    await asyncio.sleep(0.01)
    release.set()
    with pytest.raises(asyncio.CancelledError):
        await processing
    assert queue.get_queue_size() == 1
    assert queue.get_stats() == {"queued": 1, "sent": 0, "failed": failed, "discarded": 0}


async def test_stopping_does_not_wait_for_ever_for_a_thread(monkeypatch):
    monkeypatch.setattr(retry_queue, "_GRACE_S", 0.01)
    release, begun, queue = threading.Event(), threading.Event(), MessageQueue()

    def send(*_):
        begun.set()
        release.wait()
        return True

    await queue.enqueue("t", "m", {})
    await queue.start_retry_processor(send)
    await until(begun.is_set)
    await queue.stop_retry_processor()
    assert queue.get_queue_size() == 1
    release.set()


async def test_a_call_that_never_got_a_thread_is_not_made_after_the_stop():
    release, calls, queue = threading.Event(), [], MessageQueue(concurrency=64)

    def send(target_id, message_type, payload):
        calls.append(target_id)
        release.wait()
        return True

    for number in range(64):  # more than the default executor has threads
        await queue.enqueue(f"t{number}", "m", {})
    await queue.start_retry_processor(send)
    await until(lambda: calls and queue.counters["in_flight"] == 64)
    stopping = asyncio.create_task(queue.stop_retry_processor())
    await asyncio.sleep(0.01)
    release.set()
    await stopping
    await asyncio.sleep(0.01)
    assert len(calls) < 64
    assert queue.get_stats()["sent"] == len(calls)
    assert queue.get_queue_size() == 64 - len(calls)


async def test_a_send_function_may_stop_the_processor():
    queue = MessageQueue()

    async def send(*_):
        await queue.stop_retry_processor()
        return True

    for _ in range(2):
        await queue.enqueue("t", "m", {})
    await queue.start_retry_processor(send)
    task = queue._retry_task
    await asyncio.wait([task], timeout=10)
    assert task.done()
    assert queue._retry_task is None
    assert (queue.get_stats()["sent"], queue.get_queue_size()) == (1, 1)


async def test_a_send_function_may_start_the_processor_anew():
    queue, peer = MessageQueue(), Peer()

    async def send(*_):
        await queue.stop_retry_processor()
        await queue.start_retry_processor(peer.coroutine)
        return True

    for _ in range(3):
        await queue.enqueue("t", "m", {})
    await queue.start_retry_processor(send)
    await until(lambda: queue.get_stats()["sent"] == 3)
    assert len(peer.calls) == 2
    await queue.stop_retry_processor()


async def test_a_send_function_may_enqueue():
    queue, calls = MessageQueue(), []

    async def send(target_id, message_type, payload):
        calls.append(payload["n"])
        if payload["n"] < 3:
            await queue.enqueue("t", "m", {"n": payload["n"] + 1})
        return True

    await queue.enqueue("t", "m", {"n": 0})
    await queue._process_queue(send)
    assert calls == [0]  # what arrives during a round is left waiting
    await queue.start_retry_processor(send)
    await until(lambda: calls == [0, 1, 2, 3])
    await queue.stop_retry_processor()


async def test_a_send_function_that_never_waits_lets_the_loop_run():
    queue, ticks = MessageQueue(), 0

    async def send(*_):
        return True

    async def tick():
        nonlocal ticks
        while True:
            ticks += 1
            await asyncio.sleep(0)

    for number in range(2000):
        await queue.enqueue(f"t{number % 3}", "m", {})
    ticker = asyncio.create_task(tick())
    await queue._process_queue(send)
    ticker.cancel()
    assert ticks >= 10


async def test_a_backlog_is_sent_in_order_by_few_tasks_and_starves_no_other_target():
    queue, sent, tasks, done = MessageQueue(concurrency=1), [], set(), asyncio.Event()

    async def send(target_id, message_type, payload):
        sent.append(payload["n"])
        tasks.add(asyncio.current_task())
        if payload["n"] == 4:
            await queue.enqueue("other", "m", {"n": "other"})
        if payload["n"] == 99:
            done.set()
        return True

    for number in range(100):
        await queue.enqueue("busy", "m", {"n": number})
    await queue.start_retry_processor(send)
    await asyncio.wait_for(done.wait(), 10)
    await queue.stop_retry_processor()
    assert sent == [*range(5), "other", *range(5, 100)]
    assert 3 < len(tasks) < 10


async def test_a_stop_from_another_thread_ends_a_backlog_of_sends_that_never_wait():
    queue, sent, stopped = MessageQueue(), [], asyncio.Event()

    async def send(target_id, message_type, payload):
        sent.append(payload["n"])
        if payload["n"] == 2:
            stopper = threading.Thread(target=lambda: asyncio.run(queue.stop_retry_processor()))
            stopper.start()
            stopper.join(10)
            stopped.set()
        return True

    for number in range(10):
        await queue.enqueue("t", "m", {"n": number})
    await queue.start_retry_processor(send)
    processor = queue._retry_task
    await asyncio.wait_for(stopped.wait(), 10)
    await asyncio.wait([processor], timeout=10)
    assert (sent, queue.get_queue_size()) == ([0, 1, 2], 7)


async def test_retry_later_uses_no_attempt(wall_clock):
    send = mock.AsyncMock(side_effect=[RetryLater(20), True])
    queue = MessageQueue(max_retries=1, clock=wall_clock)
    await queue.enqueue("bob", "note", {})
    for seconds, sent in [(0, 0), (19, 0), (2, 1)]:
        wall_clock.advance(seconds)
        await queue._process_queue(send)
        assert queue.get_stats() == {"queued": 1, "sent": sent, "failed": 0, "discarded": 0}


async def test_do_not_retry_discards_the_message_at_once():
    queue = MessageQueue()
    await queue.enqueue("bob", "note", {})
    await queue._process_queue(mock.AsyncMock(side_effect=DoNotRetry("gone")))
    assert [(letter.reason, letter.error) for letter in queue.dead_letters()] == [("do_not_retry", "DoNotRetry: gone")]


async def test_undeliverable_is_an_ordinary_failed_attempt(wall_clock):
    send = mock.AsyncMock(side_effect=Undeliverable("gone"))
    queue = MessageQueue(max_retries=2, clock=wall_clock)
    await queue.enqueue("bob", "note", {})
    for _ in range(2):
        await queue._process_queue(send)
        wall_clock.advance(60)
    assert send.await_count == 2
    assert [letter.reason for letter in queue.dead_letters()] == ["max_retries"]
