"""Faults of v1.2's in-memory queue that are gone."""

import asyncio
import gc
import sqlite3
import threading
import time

import pytest
import virtual_time
from waiting import until

from peercore.services.message_queue import ExponentialBackoff, MessageQueue


class Target:
    """A send_func that notes its calls and answers as it is told."""

    def __init__(self, *answers, default=True, clock=time.monotonic):
        self.calls = []
        self.times = []
        self.answers = list(answers)
        self.default = default
        self.clock = clock

    async def __call__(self, target_id, message_type, payload):
        self.calls.append((target_id, payload["n"]))
        self.times.append(self.clock())
        answer = self.answers.pop(0) if self.answers else self.default
        if isinstance(answer, BaseException):
            raise answer
        return answer

    def numbers(self, target_id=None):
        return [number for to, number in self.calls if target_id in (None, to)]


async def fill(queue, count, target_id="t"):
    for number in range(count):
        await queue.enqueue(target_id, "m", {"n": number})


def waiting(queue):
    return [message.payload["n"] for message in queue._queue]


@pytest.mark.parametrize("order", [True, False])
@pytest.mark.parametrize("targets", [1, 3])
async def test_stopping_loses_nothing_that_is_being_sent(order, targets):
    queue, begun = MessageQueue(per_target_order=order), []

    async def hang(target_id, message_type, payload):
        begun.append(payload["n"])
        await asyncio.Event().wait()

    for number in range(6):
        await queue.enqueue(f"t{number % targets}", "m", {"n": number})
    await queue.start_retry_processor(hang)
    await until(lambda: len(begun) == (targets if order else 6))
    assert queue.get_queue_size() == 6 - len(begun)
    assert queue.counters["in_flight"] == len(begun)
    await queue.stop_retry_processor()
    assert waiting(queue) == list(range(6))
    assert [message.retry_count for message in queue._queue] == [0] * 6
    assert queue.get_stats() == {"queued": 6, "sent": 0, "failed": 0, "discarded": 0}
    target = Target()
    await queue._process_queue(target)
    assert sorted(target.numbers()) == list(range(6))


async def test_a_cancelled_round_loses_nothing():
    queue = MessageQueue()
    for number in range(5):
        await queue.enqueue(f"t{number}", "m", {"n": number})

    async def hang(*_):
        await asyncio.Event().wait()

    round_ = asyncio.create_task(queue._process_queue(hang))
    await until(lambda: queue.counters["in_flight"] == 5)
    round_.cancel()
    with pytest.raises(asyncio.CancelledError):
        await round_
    assert waiting(queue) == [0, 1, 2, 3, 4]
    assert queue.counters["in_flight"] == 0


def test_a_new_message_does_not_wait_for_another_ones_back_off():
    async def main(clock):
        queue = MessageQueue(backoff=ExponentialBackoff(30.0, jitter_percent=0), clock=clock)
        target = Target(False, clock=clock)
        await fill(queue, 1, "broken")
        await queue.start_retry_processor(target)
        await asyncio.sleep(1)
        await fill(queue, 1, "other")
        await asyncio.sleep(0.001)
        assert target.calls == [("broken", 0), ("other", 0)]
        await asyncio.sleep(100)
        assert target.times[2] - target.times[0] == pytest.approx(60.0, abs=0.01)
        await queue.stop_retry_processor()

    virtual_time.run(main)


async def test_plain_send_functions_work_and_do_not_block_the_loop():
    queue, seen = MessageQueue(), []

    def send(target_id, message_type, payload):
        seen.append((payload["n"], threading.current_thread() is threading.main_thread()))
        time.sleep(0.05)
        return payload["n"] != 1

    await fill(queue, 1)
    await queue.enqueue("other", "m", {"n": 1})
    ticks = 0
    sending = asyncio.create_task(queue._process_queue(send))
    while not sending.done():
        await asyncio.sleep(0.005)
        ticks += 1
    assert ticks > 3
    assert sorted(seen) == [(0, False), (1, False)]
    assert queue.get_stats() == {"queued": 2, "sent": 1, "failed": 1, "discarded": 0}


async def test_failed_counts_attempts_and_in_flight_messages_can_be_seen():
    queue = MessageQueue()
    await fill(queue, 2)
    during = []

    async def send(target_id, message_type, payload):
        during.append((queue.get_queue_size(), queue.counters["in_flight"]))
        return payload["n"] == 0

    await queue._process_queue(send)
    assert during == [(1, 1), (0, 1)]
    assert queue.get_stats() == {"queued": 2, "sent": 1, "failed": 1, "discarded": 0}
    for _ in range(2):
        queue._queue[0].next_retry_at = None
        await queue._process_queue(send)
    assert queue.get_stats() == {"queued": 2, "sent": 1, "failed": 3, "discarded": 1}


async def test_a_slow_target_holds_up_only_itself():
    queue, gate, arrived = MessageQueue(), asyncio.Event(), []

    async def send(target_id, message_type, payload):
        if target_id == "slow":
            await gate.wait()
        arrived.append((target_id, payload["n"]))
        return True

    await fill(queue, 2, "slow")
    await fill(queue, 2, "quick")
    await queue.start_retry_processor(send)
    await until(lambda: len(arrived) == 2)
    await fill(queue, 1, "late")  # while the slow one is still being sent
    await until(lambda: len(arrived) == 3)
    assert arrived == [("quick", 0), ("quick", 1), ("late", 0)]
    gate.set()
    await until(lambda: len(arrived) == 5)
    assert arrived[3:] == [("slow", 0), ("slow", 1)]
    await queue.stop_retry_processor()


async def test_concurrency_is_bounded():
    queue, now, most = MessageQueue(concurrency=3), 0, 0

    async def send(*_):
        nonlocal now, most
        now += 1
        most = max(most, now)
        await asyncio.sleep(0.001)
        now -= 1
        return True

    for number in range(20):
        await queue.enqueue(f"t{number}", "m", {"n": number})
    await queue._process_queue(send)
    assert most == 3
    for number in range(20):
        await queue.enqueue(f"t{number}", "m", {"n": number})
    await queue.start_retry_processor(send)
    await until(lambda: queue.get_stats()["sent"] == 40)
    assert most == 3
    await queue.stop_retry_processor()


def test_retries_are_not_overtaken_within_their_target():
    async def main(clock):
        queue = MessageQueue(clock=clock)
        target = Target(False, clock=clock)
        await fill(queue, 3)
        await queue.start_retry_processor(target)
        await asyncio.sleep(20)
        assert target.numbers() == [0, 0, 1, 2]
        await queue.stop_retry_processor()

        free, target = MessageQueue(clock=clock, per_target_order=False), Target(False, clock=clock)
        await fill(free, 3)
        await free.start_retry_processor(target)
        await asyncio.sleep(20)
        assert target.numbers() == [0, 1, 2, 0]
        await free.stop_retry_processor()

    virtual_time.run(main)


def test_the_cap_holds_with_jitter():
    backoff = ExponentialBackoff()
    assert max(backoff.get_delay(20) for _ in range(500)) <= 60.0
    assert max(ExponentialBackoff(cap_before_jitter=True).get_delay(20) for _ in range(500)) > 60.0


def test_huge_retry_counts_give_the_longest_delay():
    backoff = ExponentialBackoff(jitter_percent=0)
    assert [backoff.get_delay(count) for count in (1023, 1024, 10**9, 10**400)] == [60.0] * 4


async def test_a_back_off_that_raises_loses_nothing():
    class Broken:
        def get_delay(self, retry_count):
            raise OverflowError

    queue = MessageQueue(backoff=Broken())
    await fill(queue, 2)
    await queue._process_queue(Target(default=False))
    assert waiting(queue) == [0, 1]


async def test_discarded_messages_reach_the_hook_and_the_dead_letters():
    told = []
    queue = MessageQueue(max_retries=1, on_discard=told.append, dead_letter_size=2)
    await fill(queue, 3)
    await queue._process_queue(Target(ConnectionError("refused"), default=False))
    assert [(each.message.payload["n"], each.reason, each.error) for each in told] == [
        (0, "max_retries", "ConnectionError: refused"),
        (1, "max_retries", None),
        (2, "max_retries", None),
    ]
    assert queue.dead_letters() == told[1:]
    assert queue.get_stats()["discarded"] == 3


@pytest.mark.parametrize("error", [LookupError, type("Panic", (BaseException,), {})])
async def test_async_hooks_are_awaited_and_failing_ones_stop_nothing(caplog, error):
    told = []

    async def hook(letter):
        await asyncio.sleep(0)
        told.append(letter.message.payload["n"])
        raise error("in the hook")

    queue = MessageQueue(max_retries=1, on_discard=hook)
    await fill(queue, 2)
    await queue._process_queue(Target(default=False))
    assert told == [0, 1]
    assert "on_discard failed" in caplog.text


class Disk:
    """Stands in for a PersistentOfflineQueue: notes what is stored, fails when told to."""

    def __init__(self):
        self.stored = {}
        self.failing = lambda payload: False

    async def enqueue(self, sender_id, recipient_id, message_type, payload, *, message_id):
        await asyncio.sleep(0)
        if self.failing(payload):
            raise sqlite3.OperationalError("disk full")
        self.stored.setdefault(message_id, (sender_id, recipient_id, message_type, payload))
        return message_id


async def test_stopping_hands_over_to_the_persistent_queue():
    disk = Disk()
    queue = MessageQueue(persistent=disk, sender_id="me")
    await fill(queue, 250)
    await queue.start_retry_processor(Target(default=False))
    await until(lambda: queue.get_stats()["failed"] == 1)
    await queue.stop_retry_processor()
    assert queue.get_queue_size() == 0
    assert queue.counters["handed_over"] == 250
    assert list(disk.stored.values()) == [("me", "t", "m", {"n": number}) for number in range(250)]


async def test_what_cannot_be_handed_over_stays(caplog):
    disk = Disk()
    queue = MessageQueue(persistent=disk, sender_id="me")
    await fill(queue, 3)
    disk.failing = lambda payload: payload["n"] == 1
    with pytest.raises(sqlite3.OperationalError, match="disk full"):
        await queue.hand_over()
    assert waiting(queue) == [1]
    await queue.stop_retry_processor()
    assert "1 messages could not be handed over and stay in memory" in caplog.text
    disk.failing = lambda payload: False
    assert await queue.hand_over() == 1
    assert [payload["n"] for *_, payload in disk.stored.values()] == [0, 2, 1]
    assert await queue.hand_over() == 0


async def test_an_interrupted_hand_over_leaves_no_doubles():
    disk, gate = Disk(), asyncio.Event()
    store = disk.enqueue

    async def stored_but_not_answered(*args, **kwargs):
        await store(*args, **kwargs)
        await gate.wait()

    disk.enqueue = stored_but_not_answered
    queue = MessageQueue(persistent=disk, sender_id="me")
    await fill(queue, 3)
    moving = asyncio.create_task(queue.hand_over())
    await until(lambda: len(disk.stored) == 3)
    moving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await moving
    assert waiting(queue) == [0, 1, 2]
    gate.set()
    assert await queue.hand_over() == 3
    assert len(disk.stored) == 3


async def test_the_queue_is_bounded():
    queue = MessageQueue(max_queue_size=2)
    await fill(queue, 2)
    with pytest.raises(asyncio.QueueFull, match="2 messages are waiting already"):
        await queue.enqueue("t", "m", {"n": 2})
    assert queue.counters["refused_full"] == 1
    assert queue.get_stats()["queued"] == 2

    told = []
    dropping = MessageQueue(max_queue_size=2, on_full="drop_oldest", on_discard=told.append)
    await fill(dropping, 5)
    assert waiting(dropping) == [3, 4]
    assert [(letter.message.payload["n"], letter.reason) for letter in told] == [
        (number, "dropped_oldest") for number in range(3)
    ]
    assert dropping.counters["dropped_oldest"] == dropping.get_stats()["discarded"] == 3
    assert MessageQueue().max_queue_size == 100_000


async def test_failed_sends_are_queued():
    queue, target = MessageQueue(), Target(True, False, OSError("gone"))
    assert await queue.send_or_queue(target, "t", "m", {"n": 0}) is True
    assert queue.get_queue_size() == 0
    assert await queue.send_or_queue(target, "t", "m", {"n": 1}) is False
    assert await queue.send_or_queue(target, "other", "m", {"n": 2}) is False
    assert [(message.payload["n"], message.retry_count) for message in queue._queue] == [(1, 0), (2, 0)]
    assert all(message.next_retry_at is not None for message in queue._queue)
    assert await queue.send_or_queue(target, "t", "m", {"n": 3}) is False  # must not overtake
    assert target.numbers() == [0, 1, 2]
    assert queue.get_stats() == {"queued": 4, "sent": 1, "failed": 2, "discarded": 0}
    for message in queue._queue:
        message.next_retry_at = None
    await queue._process_queue(target)
    assert target.numbers("t") == [0, 1, 1, 3]


async def test_a_cancelled_send_is_queued():
    queue = MessageQueue()

    async def hang(*_):
        await asyncio.Event().wait()

    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(queue.send_or_queue(hang, "t", "m", {"n": 0}), 0.01)
    assert waiting(queue) == [0]


async def test_a_send_that_sends_to_its_target_keeps_the_target_to_itself():
    queue, target, sent = MessageQueue(), Target(), []

    async def send(peer, kind, payload):
        sent.append(await queue.send_or_queue(target, peer, kind, {"n": 1}))
        await asyncio.sleep(0.01)  # long enough for the processor
        return target.calls == []

    await queue.start_retry_processor(target)
    assert await queue.send_or_queue(send, "t", "m", {"n": 0})
    await until(lambda: target.calls)
    await queue.stop_retry_processor()
    assert (sent, target.numbers()) == ([False], [1])


async def test_changes_of_the_payload_after_enqueue_do_not_reach_the_message():
    queue, payload = MessageQueue(), {"n": 0, "inner": {"list": [1]}}
    await queue.enqueue("t", "m", payload)
    payload["inner"]["list"].append(2)
    payload["n"] = 1
    assert queue._queue[0].payload == {"n": 0, "inner": {"list": [1]}}


def test_the_processor_starts_again_after_its_loop_has_ended():
    queue, target = MessageQueue(), Target()

    async def first():
        await queue.start_retry_processor(target)
        await fill(queue, 1)
        await until(lambda: target.calls)

    asyncio.run(first())
    assert queue._retry_task.done()

    async def second():
        await fill(queue, 1)
        await queue.start_retry_processor(target)
        await until(lambda: len(target.calls) == 2)
        await queue.stop_retry_processor()

    asyncio.run(second())
    assert queue._retry_task is None


def test_what_a_closed_loop_was_sending_is_sent_again():
    queue, begun = MessageQueue(), []

    async def hang(target_id, message_type, payload):
        begun.append(payload["n"])
        await asyncio.Event().wait()

    async def first():
        await fill(queue, 2)
        await queue.start_retry_processor(hang)
        await until(lambda: begun)

    loop = asyncio.new_event_loop()
    loop.run_until_complete(first())
    left_behind = [queue._retry_task, *asyncio.all_tasks(loop)]
    loop.close()
    assert queue.counters["in_flight"] == 1

    target = Target()

    async def second():
        await queue.start_retry_processor(target)
        await until(lambda: len(target.calls) == 2)
        await queue.stop_retry_processor()

    asyncio.run(second())
    assert target.numbers() == [0, 1]
    for task in left_behind:  # their loop is closed
        task._log_destroy_pending = False
        task.get_coro().close()
    del left_behind, task
    gc.collect()
    assert queue.counters["in_flight"] == 0
    assert queue.get_queue_size() == 0
