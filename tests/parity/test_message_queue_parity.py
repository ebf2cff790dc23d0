"""The native in-memory queue does as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in message_queue_differences.py and nowhere else.
"""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import inspect
import pickle
import random
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import virtual_time
from message_queue_sides import SIDES, Clock, Peer, Side, numbers, side

FIELDS = ("target_id", "message_type", "payload", "retry_count", "created_at", "next_retry_at")
ZEROES = {"queued": 0, "sent": 0, "failed": 0, "discarded": 0}


# -- the dataclass


def test_queued_message_is_the_dataclass_of_v1_2(message_queue: Side) -> None:
    cls = message_queue.module.QueuedMessage
    assert tuple(field.name for field in dataclasses.fields(cls)) == FIELDS
    before = datetime.now(UTC)
    one = cls("t", "m", {"n": 1})
    assert before <= one.created_at <= datetime.now(UTC)
    assert (one.target_id, one.message_type, one.payload, one.retry_count, one.next_retry_at) == (
        "t",
        "m",
        {"n": 1},
        0,
        None,
    )
    assert one == cls(target_id="t", message_type="m", payload={"n": 1}, created_at=one.created_at)
    for copied in (copy.deepcopy(one), pickle.loads(pickle.dumps(one)), dataclasses.replace(one)):
        assert copied == one
    assert dataclasses.asdict(one)["payload"] == {"n": 1}


def test_annotations_are_those_of_v1_2(message_queue: Side) -> None:
    types = {field.name: str(field.type) for field in dataclasses.fields(message_queue.module.QueuedMessage)}
    assert list(types.values()) == ["str", "str", "dict", "int", "datetime", "Optional[datetime]"]


# -- the back-off


def test_backoff_doubles_up_to_its_cap(message_queue: Side) -> None:
    backoff = message_queue.backoff(jitter_percent=0.0)
    assert (backoff.initial_delay, backoff.max_delay, backoff.multiplier) == (1.0, 60.0, 2.0)
    assert [backoff.get_delay(count) for count in range(8)] == [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0]


def test_backoff_jitter_is_a_fifth_in_either_direction(message_queue: Side) -> None:
    backoff = message_queue.backoff()
    assert backoff.jitter_percent == 0.2
    for count, delay in ((0, 1.0), (1, 2.0), (2, 4.0)):
        found = [backoff.get_delay(count) for _ in range(400)]
        assert 0.8 * delay <= min(found) < 0.9 * delay
        assert 1.1 * delay < max(found) <= 1.2 * delay


def test_backoff_is_at_least_a_tenth_of_a_second(message_queue: Side) -> None:
    assert message_queue.backoff(initial_delay=0.001, jitter_percent=0.0).get_delay(0) == 0.1


def test_backoff_reads_its_attributes_when_asked(message_queue: Side) -> None:
    backoff = message_queue.backoff(jitter_percent=0.0)
    backoff.initial_delay, backoff.multiplier, backoff.max_delay = 3.0, 10.0, 200.0
    assert [backoff.get_delay(count) for count in range(3)] == [3.0, 30.0, 200.0]


# -- the queue as an object


def test_a_new_queue(message_queue: Side) -> None:
    queue = message_queue.module.MessageQueue()
    assert queue
    assert not hasattr(type(queue), "__len__")
    assert (len(queue._queue), list(queue._queue), bool(queue._queue)) == (0, [], False)
    assert (queue.max_retries, queue._retry_task, queue._stats) == (3, None, ZEROES)
    assert isinstance(queue.backoff, message_queue.module.ExponentialBackoff)
    assert isinstance(queue._lock, asyncio.Lock)
    assert (queue.get_queue_size(), queue.get_stats()) == (0, ZEROES)


def test_arguments(message_queue: Side) -> None:
    backoff = message_queue.backoff()
    for queue in (
        message_queue.module.MessageQueue(7, backoff),
        message_queue.module.MessageQueue(max_retries=7, backoff=backoff),
    ):
        assert (queue.max_retries, queue.backoff) == (7, backoff)


async def test_enqueue_and_counters(message_queue: Side) -> None:
    queue = message_queue.queue()
    assert await queue.enqueue("a", "m", {"n": 0}) is None
    assert await queue.enqueue(target_id="b", message_type="m", payload={"n": 1}) is None
    assert (queue.get_queue_size(), len(queue._queue), numbers(queue)) == (2, 2, [0, 1])
    stats = queue.get_stats()
    assert stats == {**ZEROES, "queued": 2}
    stats["queued"] = 99
    assert queue.get_stats()["queued"] == 2
    first = queue._queue[0]
    assert isinstance(first, message_queue.module.QueuedMessage)
    assert (first.target_id, first.retry_count, first.next_retry_at) == ("a", 0, None)


@pytest.mark.parametrize("name", ["get_queue_size", "get_stats"])
def test_plain_methods_are_plain(name: str, message_queue: Side) -> None:
    assert not inspect.iscoroutinefunction(getattr(message_queue.queue(), name))


# -- one round


async def test_a_round_sends_everything_due_in_order(message_queue: Side) -> None:
    queue, peer = message_queue.queue(), Peer()
    for number in range(5):
        await queue.enqueue("t", "m", {"n": number})
    assert await queue._process_queue(peer) is None
    assert peer.calls == [("t", number) for number in range(5)]
    assert queue.get_stats()["sent"] == 5
    assert queue.get_queue_size() == 0


@pytest.mark.parametrize("answer", [True, 1, "yes", [0]])
async def test_truthy_answers_are_successes(answer: Any, message_queue: Side) -> None:
    queue = message_queue.queue()
    await queue.enqueue("t", "m", {"n": 0})
    await queue._process_queue(Peer(answer))
    assert (queue.get_stats()["sent"], queue.get_queue_size()) == (1, 0)


@pytest.mark.parametrize("answer", [False, None, 0, "", OSError("gone")])
async def test_falsy_answers_and_exceptions_are_retried(answer: Any, message_queue: Side) -> None:
    queue = message_queue.queue()
    await queue.enqueue("t", "m", {"n": 0})
    before = datetime.now(UTC)
    assert await queue._process_queue(Peer(answer)) is None
    (message,) = queue._queue
    assert message.retry_count == 1
    assert 1.9 < (message.next_retry_at - before).total_seconds() < 3
    assert message.next_retry_at.utcoffset() == timedelta(0)
    assert (queue.get_stats()["sent"], queue.get_stats()["discarded"]) == (0, 0)
    peer = Peer()
    assert await queue._process_queue(peer) == message.next_retry_at.timestamp()
    assert peer.calls == []


@pytest.mark.parametrize(("max_retries", "sends"), [(0, 1), (1, 1), (2, 2), (3, 3), (5, 5)])
def test_max_retries_is_the_number_of_attempts(max_retries: int, sends: int, message_queue: Side) -> None:
    async def main(clock: Clock) -> None:
        queue, peer = message_queue.queue(clock, max_retries=max_retries), Peer(*[False] * 9)
        await queue.enqueue("t", "m", {"n": 0})
        for _ in range(sends):
            assert queue.get_queue_size() == 1
            await queue._process_queue(peer)
            await asyncio.sleep(61)
        assert len(peer.calls) == sends
        assert (queue.get_queue_size(), queue.get_stats()["discarded"]) == (0, 1)

    virtual_time.run(main)


async def test_a_message_with_a_date_waits_for_it(message_queue: Side) -> None:
    queue, peer = message_queue.queue(), Peer()
    now = datetime.now(UTC)
    for number, hours in enumerate((2, -1, 1)):
        date = now + timedelta(hours=hours)
        queue._queue.append(message_queue.module.QueuedMessage(f"t{number}", "m", {"n": number}, next_retry_at=date))
    assert await queue._process_queue(peer) == pytest.approx((now + timedelta(hours=1)).timestamp(), abs=1e-3)
    assert peer.calls == [("t1", 1)]
    assert numbers(queue) == [0, 2]


async def test_a_send_function_that_enqueues_has_its_message_sent_in_the_next_round(message_queue: Side) -> None:
    queue, calls = message_queue.queue(), []

    async def send(target_id: str, message_type: str, payload: dict[str, Any]) -> bool:
        calls.append(payload["n"])
        if payload["n"] == 0:
            await queue.enqueue("t", "m", {"n": 1})
        return True

    await queue.enqueue("t", "m", {"n": 0})
    await queue._process_queue(send)
    assert (calls, queue.get_queue_size()) == ([0], 1)
    await queue._process_queue(send)
    assert calls == [0, 1]


# -- the processor


def test_the_processor_sends_at_once_and_retries_by_the_back_off(message_queue: Side) -> None:
    async def main(clock: Clock) -> None:
        queue, peer = message_queue.queue(clock), Peer(False, False, False, clock=clock)
        await queue.enqueue("t", "m", {"n": 0})
        await queue.start_retry_processor(peer)
        assert queue._retry_task is not None
        await asyncio.sleep(20)
        assert [at - virtual_time.EPOCH for at in peer.times] == pytest.approx([0.0, 2.0, 6.0], abs=1e-3)
        assert queue.get_stats()["discarded"] == 1
        await queue.stop_retry_processor()
        assert queue._retry_task is None

    virtual_time.run(main)


def test_starting_twice_keeps_the_first_and_stopping_can_be_repeated(message_queue: Side) -> None:
    async def main(clock: Clock) -> None:
        queue, first, second = message_queue.queue(clock), Peer(), Peer()
        await queue.stop_retry_processor()
        await queue.start_retry_processor(first)
        task = queue._retry_task
        await queue.start_retry_processor(second)
        assert queue._retry_task is task
        await queue.enqueue("t", "m", {"n": 0})
        await asyncio.sleep(2)
        assert (len(first.calls), len(second.calls)) == (1, 0)
        await queue.stop_retry_processor()
        await queue.stop_retry_processor()
        assert task.cancelled() or task.done()
        await queue.start_retry_processor(second)
        await queue.enqueue("t", "m", {"n": 1})
        await asyncio.sleep(2)
        assert second.calls == [("t", 1)]
        await queue.stop_retry_processor()

    virtual_time.run(main)


def test_an_overridden_round_is_what_the_processor_runs(message_queue: Side) -> None:
    async def main(clock: Clock) -> None:
        rounds: list[float] = []

        class Counting(message_queue.module.MessageQueue):  # type: ignore[name-defined,misc]
            async def _process_queue(self, send_func: Any) -> Any:
                rounds.append(clock() - virtual_time.EPOCH)
                await super()._process_queue(send_func)
                return None if len(rounds) == 1 else clock() + 7

        message_queue.queue(clock)  # the baseline takes its clock from there
        queue = Counting(**({} if message_queue.name == "baseline" else {"clock": clock}))
        await queue.start_retry_processor(Peer())
        await asyncio.sleep(16)
        await queue.stop_retry_processor()
        assert rounds == pytest.approx([0.0, 1.0, 8.0, 15.0], abs=1e-3)

    virtual_time.run(main)


# -- both at once, under random operations


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", SIDES[1:])
def test_random_traces_are_those_of_v1_2(name: str, seed: int) -> None:
    # With an order per target ours differs, see the differences: here every message has its own target.
    assert virtual_time.run(trace_of(name, seed)) == virtual_time.run(trace_of("baseline", seed))


def trace_of(name: str, seed: int) -> Any:
    async def main(clock: Clock) -> list[Any]:
        chance, implementation = random.Random(seed), side(name)
        queue = implementation.queue(clock, max_retries=chance.choice([1, 2, 3, 5]))
        trace: list[Any] = []
        count = 0
        for _ in range(60):
            for _ in range(chance.choice([0, 1, 3])):
                await queue.enqueue(f"t{count}", "m", {"n": count})
                count += 1
            answers = [chance.choice([True, False, OSError("gone")]) for _ in range(100)]
            peer = Peer(*answers)
            epoch = await queue._process_queue(peer)
            waiting = [(m.payload["n"], m.retry_count, m.next_retry_at) for m in queue._queue]
            stats = {key: value for key, value in queue.get_stats().items() if key != "failed"}
            trace.append([epoch, peer.calls, stats, sorted(waiting)])
            await asyncio.sleep(chance.choice([0.0, 0.7, 3.0]))
        return trace

    return main
