"""A MessageQueue's processor among tasks, loops, threads and processes."""

import asyncio
import contextlib
import gc
import os
import threading

import pytest
import uvloop
from message_queue_peer import Peer
from virtual_time import run as run_in_virtual_time
from waiting import until

from peercore.services.message_queue import ExponentialBackoff, MessageQueue, QueuedMessage


async def test_rounds_at_once_send_nothing_twice():
    queue, calls = MessageQueue(), []

    async def send(target_id, message_type, payload):
        calls.append(payload["n"])
        await asyncio.sleep(0)
        return True

    for number in range(100):
        await queue.enqueue(f"t{number % 7}", "m", {"n": number})
    await queue.start_retry_processor(send)
    await asyncio.gather(*(queue._process_queue(send) for _ in range(5)))
    await until(lambda: queue.get_stats()["sent"] == 100)
    await queue.stop_retry_processor()
    assert sorted(calls) == list(range(100))


async def test_the_processor_sends_what_a_round_beside_it_has_left():
    queue, peer, gates = MessageQueue(), Peer(), {"quick": asyncio.Event(), "slow": asyncio.Event()}

    async def wait(target_id, message_type, payload):
        return await gates[target_id].wait()

    for target in gates:
        await queue.enqueue(target, "m", {"n": 0})
    round_ = asyncio.create_task(queue._process_queue(wait))
    await until(lambda: queue.counters["in_flight"] == 2)
    await queue.start_retry_processor(peer.coroutine)
    for target in gates:
        await queue.enqueue(target, "m", {"n": 1})
    await asyncio.sleep(0.01)  # the processor has looked, and found nothing that it may send
    gates["quick"].set()
    await until(lambda: [call[0] for call in peer.calls] == ["quick"])
    round_.cancel()
    await until(lambda: [call[0] for call in peer.calls] == ["quick", "slow", "slow"])
    await queue.stop_retry_processor()


async def test_the_processor_sends_what_was_behind_a_message_taken_out_by_hand():
    queue, peer = MessageQueue(backoff=ExponentialBackoff(initial_delay=60)), Peer()

    async def send(target_id, message_type, payload):
        return payload["n"] > 0 and await peer.coroutine(target_id, message_type, payload)

    await queue.start_retry_processor(send)
    await queue.enqueue("t", "m", {"n": 0})
    await queue.enqueue("t", "m", {"n": 1})
    await until(lambda: queue.get_stats()["failed"] == 1)
    await asyncio.sleep(0.01)  # the processor waits for the end of the back-off
    queue._queue.popleft()
    await until(lambda: len(peer.calls) == 1)
    await queue.stop_retry_processor()


def test_other_loops_and_threads_enqueue_while_the_processor_runs():
    queue, calls = MessageQueue(), []

    async def send(target_id, message_type, payload):
        calls.append((target_id, payload["n"]))
        return True

    async def produce(target_id):
        for number in range(200):
            await queue.enqueue(target_id, "m", {"n": number})
            await asyncio.sleep(0)

    async def main():
        await queue.start_retry_processor(send)
        threads = [threading.Thread(target=lambda n=n: asyncio.run(produce(f"t{n}"))) for n in range(3)]
        for thread in threads:
            thread.start()
        await until(lambda: len(calls) == 600)
        for thread in threads:
            thread.join()
        await queue.stop_retry_processor()

    asyncio.run(main())
    for target in range(3):
        assert [number for to, number in calls if to == f"t{target}"] == list(range(200))
    assert queue.get_stats() == {"queued": 600, "sent": 600, "failed": 0, "discarded": 0}


def test_the_processor_of_another_loop_can_be_stopped():
    queue, begun, stopped = MessageQueue(), threading.Event(), threading.Event()

    async def hang(*_):
        begun.set()
        await asyncio.Event().wait()

    async def process():
        await queue.enqueue("t", "m", {})
        await queue.start_retry_processor(hang)
        while not stopped.is_set():
            await asyncio.sleep(0.005)
        await until(lambda: len(asyncio.all_tasks()) == 1)  # the loop takes a few turns to end them

    thread = threading.Thread(target=lambda: asyncio.run(process()))
    thread.start()
    begun.wait()
    asyncio.run(queue.stop_retry_processor())
    assert (queue.get_queue_size(), queue.counters["in_flight"], queue._retry_task) == (1, 0, None)
    stopped.set()
    thread.join()


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_works_on_every_loop(new_loop):
    peer, queue = Peer(), MessageQueue(backoff=ExponentialBackoff(0.1, jitter_percent=0))

    async def main():
        await queue.start_retry_processor(peer.coroutine)
        await queue.enqueue("t", "m", {})
        await until(lambda: queue.get_stats()["sent"] == 1)
        await queue.stop_retry_processor()

    loop = new_loop()
    try:
        loop.run_until_complete(main())
    finally:
        loop.close()
    assert len(peer.calls) == 1


def test_eager_tasks_make_no_difference():
    peer, queue = Peer(), MessageQueue()

    async def main():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        await queue.start_retry_processor(peer.coroutine)
        for number in range(40):
            await queue.enqueue(f"t{number % 4}", "m", {"n": number})
        await until(lambda: queue.get_stats()["sent"] == 40)
        await queue.stop_retry_processor()

    asyncio.run(main())
    assert len(peer.calls) == 40


def test_an_eager_sender_may_stop_the_processor():
    peer, queue = Peer(), MessageQueue()

    async def send(*_):
        await queue.stop_retry_processor()
        return True

    async def main():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        for _ in range(2):
            await queue.enqueue("t", "m", {})
        await queue.start_retry_processor(send)
        await until(lambda: queue.get_stats()["sent"] == 1)
        await queue.start_retry_processor(peer.coroutine)
        await until(lambda: queue.get_stats()["sent"] == 2)
        await queue.stop_retry_processor()

    asyncio.run(main())
    assert len(peer.calls) == 1


@contextlib.contextmanager
def holding(lock):
    """Let another thread hold the lock."""
    held, release = threading.Event(), threading.Event()

    def hold():
        with lock:
            held.set()
            release.wait()

    thread = threading.Thread(target=hold)
    thread.start()
    held.wait()
    try:
        yield
    finally:
        release.set()
        thread.join()


def in_child(check):
    """Exit status of a forked child: 0 if `check()` holds there."""
    child = os.fork()
    if child == 0:
        os._exit(0 if check() else 1)
    return os.waitpid(child, 0)[1]


def test_a_forked_child_has_the_waiting_messages_and_no_processor():
    queue, begun = MessageQueue(), []

    async def hang(*_):
        begun.append(True)
        await asyncio.Event().wait()

    async def main():
        for number in range(2):
            await queue.enqueue("t", "m", {"n": number})
        await queue.start_retry_processor(hang)
        await until(lambda: begun)
        with holding(queue._store.lock):
            status = in_child(lambda: queue._retry_task is None and [m.payload["n"] for m in queue._queue] == [1])
        await queue.stop_retry_processor()
        return status

    assert asyncio.run(main()) == 0
    assert queue.get_queue_size() == 2


def test_a_stop_that_is_cancelled_leaves_everything_in_the_queue():
    async def main(clock):
        queue, release = MessageQueue(clock=clock), asyncio.Event()

        async def stubborn(*_):
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await release.wait()
                raise

        await queue.enqueue("t", "m", {})
        await queue.start_retry_processor(stubborn)
        task = queue._retry_task
        await asyncio.sleep(1)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(queue.stop_retry_processor(), 5)
        release.set()
        await asyncio.wait([task])
        assert queue.get_queue_size() == 1

    run_in_virtual_time(main)


def test_start_is_a_no_op_while_running_and_stop_when_stopped():
    async def main(clock):
        queue = MessageQueue(clock=clock)
        await queue.stop_retry_processor()
        await queue.start_retry_processor(Peer().coroutine)
        first = queue._retry_task
        await queue.start_retry_processor(Peer().coroutine)
        assert queue._retry_task is first
        await queue.stop_retry_processor()
        assert first.cancelled()
        assert queue._retry_task is None
        await queue.stop_retry_processor()

    run_in_virtual_time(main)


def test_an_answer_that_comes_after_the_processor_was_given_up_still_counts():
    queue, begun, release = MessageQueue(), threading.Event(), threading.Event()

    async def slow(*_):
        begun.set()
        while not release.is_set():
            try:
                await asyncio.sleep(0.001)
            except asyncio.CancelledError:
                continue  # a send that cannot be stopped
        return True

    async def process():
        await queue.enqueue("t", "m", {"n": 0})
        await queue.start_retry_processor(slow)
        await until(lambda: queue.get_stats()["sent"] == 1)

    thread = threading.Thread(target=lambda: asyncio.run(process()))
    thread.start()
    begun.wait()
    asyncio.run(queue.stop_retry_processor())
    assert queue.get_queue_size() == 1
    release.set()
    thread.join()
    assert (queue.get_queue_size(), queue.get_stats()["sent"]) == (0, 1)


async def test_a_call_cancelled_in_the_hook_leaves_nothing_claimed():
    told = asyncio.Event()

    async def hook(letter):
        told.set()
        await asyncio.Event().wait()

    queue = MessageQueue(max_queue_size=1, on_full="drop_oldest", on_discard=hook)
    await queue.enqueue("t", "m", {"n": 0})
    sending = asyncio.create_task(queue.send_or_queue(Peer().coroutine, "t", "m", {"n": 1}))
    await told.wait()
    sending.cancel()
    with pytest.raises(asyncio.CancelledError):
        await sending
    peer = Peer()
    await queue._process_queue(peer.coroutine)
    assert [payload["n"] for _, _, payload, _ in peer.calls] == [1]


def messages_alive():
    gc.collect()
    return sum(type(each) is QueuedMessage for each in gc.get_objects())


async def test_dropped_messages_are_freed_while_one_to_their_target_is_being_sent():
    queue, gate = MessageQueue(max_queue_size=10, on_full="drop_oldest", dead_letter_size=0), asyncio.Event()

    async def slow(*_):
        return await gate.wait()

    before = messages_alive()
    await queue.enqueue("t", "m", {})
    round_ = asyncio.create_task(queue._process_queue(slow))
    await until(lambda: queue.counters["in_flight"] == 1)
    for number in range(1000):
        await queue.enqueue("t", "m", {"n": number})
    assert messages_alive() - before == 11
    gate.set()
    await round_


async def test_delivered_messages_are_freed_without_a_processor():
    queue, peer, before = MessageQueue(), Peer(), messages_alive()
    await queue.enqueue("waiting", "m", {})
    for number in range(1000):
        assert await queue.send_or_queue(peer.coroutine, "t", "m", {"n": number})
    assert messages_alive() - before == 1
    assert list(queue._store._lanes) == ["waiting"]


async def test_nothing_stays_behind_of_many_messages():
    queue, peer = MessageQueue(), Peer()
    for number in range(5000):
        await queue.enqueue(f"t{number % 500}", "m", {"n": number})
    queue._queue.clear()
    for number in range(5000):
        await queue.enqueue(f"t{number % 500}", "m", {"n": number})
    await queue._process_queue(peer.coroutine)
    store = queue._store
    assert (len(peer.calls), store.waiting, store.in_flight, store._lanes, store._timers) == (5000, {}, 0, {}, [])


async def test_a_running_processor_follows_a_new_concurrency_and_a_replaced_round():
    queue, gate, rounds = MessageQueue(concurrency=1), asyncio.Event(), []

    async def send(*_):
        return await gate.wait()

    async def count_round(send_func):
        rounds.append(send_func)

    await queue.start_retry_processor(send)
    await queue.enqueue("a", "m", {})
    await until(lambda: queue.counters["in_flight"] == 1)
    queue.concurrency = 2
    await queue.enqueue("b", "m", {})
    await until(lambda: queue.counters["in_flight"] == 2)
    queue._process_queue = count_round
    await queue.enqueue("c", "m", {})
    gate.set()
    await until(lambda: rounds)
    await queue.stop_retry_processor()
    assert (queue.get_stats()["sent"], queue.get_queue_size()) == (2, 1)


def test_ctrl_c_inside_a_send_does_not_interrupt_the_cleanup_again():
    queue, cleaned = MessageQueue(), []

    async def send(*_):
        raise KeyboardInterrupt

    async def main():
        await queue.enqueue("t", "m", {})
        await queue.start_retry_processor(send)
        try:
            await asyncio.Event().wait()
        finally:
            await queue.stop_retry_processor()
            cleaned.append(queue.get_queue_size())

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())
    assert cleaned == [1]
