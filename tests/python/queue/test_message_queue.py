"""MessageQueue: its compatibility with v1.2's callers, its options, views and limits."""

import asyncio
import logging
from collections import deque, namedtuple
from datetime import UTC, datetime, timedelta, timezone

import pytest
import virtual_time
from stack_process import run_code

from peercore.services import message_queue as module
from peercore.services.message_queue import ExponentialBackoff, MessageQueue, QueuedMessage

Pair = namedtuple("Pair", "first second")


def message(number, target_id="t", **fields):
    return QueuedMessage(target_id, "m", {"n": number}, **fields)


def numbers(messages):
    return [each.payload["n"] for each in messages]


async def answer(target_id, message_type, payload):
    return payload.get("answer", True)


# -- the back-off


def test_spellings_of_the_backoff():
    backoff = ExponentialBackoff(base_delay=1.0, max_delay=30.0, exponential_base=2.0)
    assert [backoff.get_delay(count) for count in (0, 1, 2, 5, 50)] == [1.0, 2.0, 4.0, 30.0, 30.0]
    assert (backoff.initial_delay, backoff.multiplier, backoff.jitter_percent) == (1.0, 2.0, 0.0)
    assert (backoff.base_delay, backoff.exponential_base) == (1.0, 2.0)
    backoff.base_delay, backoff.exponential_base = 0.5, 3.0
    assert (backoff.initial_delay, backoff.multiplier, backoff.get_delay(1)) == (0.5, 3.0, 1.5)


def test_spellings_decide_the_jitter():
    assert ExponentialBackoff().jitter_percent == 0.2
    assert ExponentialBackoff(1.0, 60.0, 2.0).jitter_percent == 0.2
    assert ExponentialBackoff(base_delay=1.0).jitter_percent == 0.0
    assert ExponentialBackoff(exponential_base=3.0).jitter_percent == 0.0
    assert ExponentialBackoff(base_delay=1.0, jitter_percent=0.2).jitter_percent == 0.2


def test_cap_after_or_before_the_jitter():
    inside = [ExponentialBackoff().get_delay(9) for _ in range(300)]
    assert 48.0 <= min(inside) < max(inside) <= 60.0
    for v1_2 in (ExponentialBackoff(cap_before_jitter=True), ExponentialBackoff(compat="v1.2")):
        assert 60.0 < max(v1_2.get_delay(9) for _ in range(300)) <= 72.0


def test_backoff_refuses_a_number_under_both_names():
    with pytest.raises(TypeError, match="initial_delay and base_delay"):
        ExponentialBackoff(1.0, base_delay=1.0)
    with pytest.raises(TypeError, match="multiplier and exponential_base"):
        ExponentialBackoff(multiplier=2.0, exponential_base=2.0)
    with pytest.raises(ValueError, match="compat"):
        ExponentialBackoff(compat="v1.3")


@pytest.mark.parametrize(
    ("fields", "count", "expected"),
    [
        ({"initial_delay": 0.0}, 2000, 0.1),
        ({"initial_delay": -5.0}, 3, 0.1),
        ({"multiplier": 1.0}, 10**400, 1.0),
        ({"multiplier": 0.5}, 10**400, 0.1),
        ({"max_delay": 0.01}, 3, 0.1),
        ({"max_delay": float("nan")}, 3, 8.0),
        ({"initial_delay": float("nan")}, 3, 0.1),
        ({}, -2, 0.25),
    ],
)
def test_backoff_always_gives_a_delay(fields, count, expected):
    assert ExponentialBackoff(**fields, jitter_percent=0.0).get_delay(count) == expected


# -- the queue


def test_max_retries_alias_is_read_only():
    queue = MessageQueue()
    assert queue._max_retries == queue.max_retries == 3
    queue.max_retries = 5
    assert queue._max_retries == 5
    with pytest.raises(AttributeError):
        queue._max_retries = 3


async def test_in_flight_messages_are_put_back_in_front_in_order():
    queue, begun = MessageQueue(concurrency=2), []

    async def hang(target_id, *_):
        begun.append(target_id)
        await asyncio.Event().wait()

    for number in range(4):
        await queue.enqueue(f"t{number}", "m", {"n": number})
    await queue.start_retry_processor(hang)
    while len(begun) < 2:
        await asyncio.sleep(0)
    assert numbers(queue._queue) == [2, 3]
    await queue.stop_retry_processor()
    assert numbers(queue._queue) == [0, 1, 2, 3]


async def test_queue_is_a_view_of_the_waiting_messages():
    queue = MessageQueue()
    view = queue._queue
    assert not view
    for number in range(3):
        await queue.enqueue(f"t{number}", "m", {"n": number})
    assert (len(view), numbers(view), numbers(reversed(view))) == (3, [0, 1, 2], [2, 1, 0])
    assert (view[0].payload, view[-1].payload, numbers(view[1:])) == ({"n": 0}, {"n": 2}, [1, 2])
    assert view[1] in view
    assert view == list(queue._queue)
    assert repr(view) == repr(list(view))
    for index in (3, -4):
        with pytest.raises(IndexError):
            view[index]


async def test_the_view_changes_the_queue_as_a_deque_would():
    queue, plain = MessageQueue(), deque()
    for operation in (
        lambda it: it.extend(message(number) for number in range(5)),
        lambda it: it.popleft(),
        lambda it: it.pop(),
        lambda it: it.remove(it[1]),
        lambda it: it.append(message(9, "other")),
    ):
        operation(queue._queue)
        operation(plain)
        assert numbers(queue._queue) == numbers(plain)
    await queue._process_queue(answer)
    assert queue.get_stats()["sent"] == 3
    queue._queue = [message(1), message(2)]
    assert numbers(queue._queue) == [1, 2]
    queue._queue.clear()
    assert queue.get_queue_size() == 0
    for take in (queue._queue.popleft, queue._queue.pop):
        with pytest.raises(IndexError):
            take()
    with pytest.raises(ValueError, match="no such message"):
        queue._queue.remove(message(1))


def test_arguments_win_over_compat():
    queue = MessageQueue(compat="v1.2", max_queue_size=3, concurrency=16)
    assert (queue.max_queue_size, queue.concurrency, queue.send_in_thread) == (3, 16, False)


async def test_compat_v1_2_is_unbounded_sequential_and_in_v1_2_order():
    queue = MessageQueue(max_retries=2, compat="v1.2")
    assert (queue.max_queue_size, queue.backoff.cap_before_jitter) == (None, True)
    calls, at_once = [], 0

    async def send(target_id, message_type, payload):
        nonlocal at_once
        at_once += 1
        assert at_once == 1
        await asyncio.sleep(0)
        calls.append((target_id, payload["n"]))
        at_once -= 1
        return payload["n"] != 0

    for number in range(3):
        await queue.enqueue("a", "m", {"n": number})
    await queue.enqueue("b", "m", {"n": 3})
    await queue._process_queue(send)
    assert calls == [("a", 0), ("a", 1), ("a", 2), ("b", 3)]
    await queue.enqueue("b", "m", {"n": 4})
    queue._queue[0].next_retry_at = None
    await queue._process_queue(send)
    assert calls[4:] == [("a", 0), ("b", 4)]
    assert queue.get_stats() == {"queued": 5, "sent": 4, "failed": 2, "discarded": 1}


# -- options


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"max_queue_size": 0}, ValueError),
        ({"max_queue_size": 1.5}, TypeError),
        ({"concurrency": 0}, ValueError),
        ({"dead_letter_size": -1}, ValueError),
        ({"on_full": "block"}, ValueError),
        ({"sender_id": "me"}, ValueError),
        ({"persistent": object()}, ValueError),
        ({"compat": "v1.3"}, ValueError),
    ],
)
def test_options_out_of_range(options, error):
    with pytest.raises(error, match=str(next(iter(options)))):
        MessageQueue(**options)


async def test_hand_over_needs_somewhere_to_go():
    with pytest.raises(ValueError, match="persistent="):
        await MessageQueue().hand_over()


async def test_drop_oldest_keeps_what_is_being_sent():
    queue, gate = MessageQueue(max_queue_size=2, on_full="drop_oldest"), asyncio.Event()

    async def slow(*_):
        await gate.wait()
        return True

    await queue.enqueue("t", "m", {"n": 0})
    round_ = asyncio.create_task(queue._process_queue(slow))
    await asyncio.sleep(0)
    for number in range(1, 5):
        await queue.enqueue("t", "m", {"n": number})
    assert numbers(queue._queue) == [3, 4]
    gate.set()
    await round_
    assert queue.get_stats() == {"queued": 5, "sent": 1, "failed": 0, "discarded": 2}


async def test_dropping_a_message_in_back_off_frees_its_target():
    queue = MessageQueue(max_queue_size=1, on_full="drop_oldest")
    await queue.enqueue("t", "m", {"n": 0, "answer": False})
    await queue._process_queue(answer)
    await queue.enqueue("t", "m", {"n": 1})
    assert await queue._process_queue(answer) is None
    assert queue.get_stats()["sent"] == 1


@pytest.mark.parametrize("value", [(), (7,), (1, 2, 3), ("x", {}), ("x", None), [("a", [1])], {(1, 2): Pair(1, {})}])
async def test_a_payload_with_tuples_arrives_as_it_was(value):
    queue, got = MessageQueue(), []
    await queue.enqueue("t", "m", {"v": value})
    await queue._process_queue(lambda *arguments: got.append(arguments[2]))
    assert repr(got) == repr([{"v": value}])


async def test_a_value_that_cannot_be_copied_is_sent_as_it_is():
    queue, got, generator = MessageQueue(), [], (each for each in ())
    await queue.enqueue("t", "m", {"generator": generator})
    await queue._process_queue(lambda *arguments: got.append(arguments[2]))
    assert got == [{"generator": generator}]


@pytest.mark.parametrize("wrap", [lambda inner: {"a": inner}, lambda inner: (inner,)], ids=["dicts", "tuples"])
async def test_a_payload_nested_too_deep_is_a_value_error(wrap):
    queue, payload = MessageQueue(), {}
    for _ in range(100_000):
        payload = wrap(payload)
    with pytest.raises(ValueError, match="nested too deep"):
        await queue.enqueue("t", "m", payload)
    assert queue.get_stats()["queued"] == 0


async def test_a_payload_that_contains_itself_is_not_copied_until_the_stack_is_full():
    copies = []

    class Attachment:
        def __deepcopy__(self, _):
            copies.append(self)
            return self

    payload = {"file": Attachment()}
    payload["self"] = payload
    with pytest.raises(ValueError, match="contains itself"):
        await MessageQueue().enqueue("t", "m", payload)
    assert len(copies) <= 1000


# -- times


def test_retries_follow_the_back_off_and_the_dates_show_it():
    async def main(clock):
        queue, times = MessageQueue(backoff=ExponentialBackoff(jitter_percent=0), clock=clock), []

        async def refuse(*_):
            times.append(clock() - virtual_time.EPOCH)
            return False

        await queue.start_retry_processor(refuse)
        await queue.enqueue("t", "m", {"n": 0})
        await asyncio.sleep(1)
        shown = queue._queue[0].next_retry_at
        assert shown.tzinfo is UTC
        assert shown.timestamp() - virtual_time.EPOCH == pytest.approx(2.0, abs=1e-3)
        await asyncio.sleep(20)
        assert times == pytest.approx([0.0, 2.0, 6.0], abs=1e-3)
        assert queue.get_stats() == {"queued": 1, "sent": 0, "failed": 3, "discarded": 1}
        await queue.stop_retry_processor()

    virtual_time.run(main)


def test_processing_tells_when_the_next_one_is_due():
    async def main(clock):
        queue = MessageQueue(backoff=ExponentialBackoff(jitter_percent=0), clock=clock)
        assert await queue._process_queue(answer) is None
        await queue.enqueue("late", "m", {"n": 0, "answer": False})
        await asyncio.sleep(1)
        assert await queue._process_queue(answer) is None  # those that fail in this round do not count
        await asyncio.sleep(1)
        await queue.enqueue("later", "m", {"n": 1, "answer": False})
        epoch = await queue._process_queue(answer)
        assert epoch == queue._queue[0].next_retry_at.timestamp() == pytest.approx(virtual_time.EPOCH + 3, abs=1e-3)

    virtual_time.run(main)


@pytest.mark.parametrize("zone", [UTC, timezone(timedelta(hours=5)), None])
async def test_dates_changed_by_hand_count(zone):
    queue, calls = MessageQueue(), []

    async def send(*arguments):
        calls.append(arguments)
        return True

    now = datetime.now(UTC)
    for number, date in enumerate((now + timedelta(hours=1), now - timedelta(hours=1))):
        shown = date.astimezone(zone) if zone is not None else date.replace(tzinfo=None)
        queue._queue.append(message(number, f"t{number}", next_retry_at=shown))
    epoch = await queue._process_queue(send)
    assert [payload["n"] for *_, payload in calls] == [1]
    assert epoch == pytest.approx(now.timestamp() + 3600)
    queue._queue[0].next_retry_at = None
    assert await queue._process_queue(send) is None
    assert len(calls) == 2


def test_steps_of_the_wall_clock_neither_hasten_nor_delay_a_retry(monkeypatch):
    queue = MessageQueue(backoff=ExponentialBackoff(5.0, jitter_percent=0))
    monotonic, wall = [100.0], [1e9]
    queue._store.now, queue._wall = lambda: monotonic[0], lambda: wall[0]
    calls = []

    async def refuse(*_):
        calls.append(monotonic[0])
        return False

    async def main():
        await queue.enqueue("t", "m", {})
        await queue._process_queue(refuse)
        wall[0] += 3600
        await queue._process_queue(refuse)
        wall[0] -= 7200
        monotonic[0] += 10.1
        await queue._process_queue(refuse)

    asyncio.run(main())
    assert calls == [100.0, 110.1]


# -- overrides, names, logging


def test_an_overridden_process_queue_is_what_the_processor_runs():
    async def main(clock):
        times = []

        class Counting(MessageQueue):
            async def _process_queue(self, send_func):
                times.append(clock() - virtual_time.EPOCH)
                if len(times) == 2:
                    raise LookupError("in the override")
                await super()._process_queue(send_func)
                return None if len(times) < 4 else clock() + 10

        queue = Counting(clock=clock)
        await queue.start_retry_processor(answer)
        await asyncio.sleep(3)
        await queue.enqueue("t", "m", {})
        await asyncio.sleep(0.1)
        assert queue.get_stats()["sent"] == 1
        assert times[:3] == pytest.approx([0.0, 1.0, 3.0], abs=1e-3)  # after an error 5 s, unless woken
        await asyncio.sleep(30)
        await queue.stop_retry_processor()
        assert times[3:6] == pytest.approx([4.0, 14.0, 24.0], abs=1e-3)

    virtual_time.run(main)


async def test_a_patched_process_queue_is_honoured(monkeypatch):
    queue, rounds = MessageQueue(), []

    async def count(self, send_func):
        rounds.append(send_func)

    monkeypatch.setattr(MessageQueue, "_process_queue", count)
    await queue.start_retry_processor(answer)
    while not rounds:
        await asyncio.sleep(0)
    await queue.stop_retry_processor()
    assert rounds == [answer]


def test_repr_shows_numbers_and_no_contents():
    assert repr(MessageQueue()) == "<MessageQueue waiting=0 in_flight=0 sent=0 discarded=0>"
    assert repr(ExponentialBackoff()) == (
        "ExponentialBackoff(initial_delay=1.0, max_delay=60.0, multiplier=2.0, jitter_percent=0.2)"
    )


async def test_log_lines_cannot_be_forged_by_names(caplog):
    queue = MessageQueue(max_retries=1)
    await queue.enqueue("evil\nINFO forged", "m", {"answer": False})
    with caplog.at_level(logging.DEBUG):
        await queue._process_queue(answer)
    assert [record.name for record in caplog.records] == ["services.peer_service"]
    assert "\n" not in caplog.records[0].getMessage()


async def test_lock_is_there_for_callers_that_take_it():
    queue = MessageQueue()
    async with queue._lock:
        await queue.enqueue("t", "m", {})
    assert queue._lock is queue._lock


def test_importing_configures_nothing():
    printed = run_code("""
        import logging, threading
        import peercore.services.message_queue as module
        print(logging.root.handlers, module.logger.name, module.logger.handlers, threading.active_count())
    """)
    assert printed == "[] services.peer_service [] 1\n"


def test_public_names_say_where_they_are():
    for name in ("QueuedMessage", "ExponentialBackoff", "MessageQueue", "DeadLetter"):
        assert getattr(module, name).__module__ == "peercore.services.message_queue"
        assert name in module.__all__
