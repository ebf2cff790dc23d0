"""One queue on several event loops, in threads, on uvloop, on closed loops; and what is left for the collector."""

import asyncio
import contextvars
import gc
import resource
import sqlite3
import threading
import weakref

import pytest
import uvloop
from node_pairs import pair
from queue_files import (
    TIMEOUT_S,
    WallClock,
    open_files,
    open_handle_count,
    pending,
    put,
    rows_of,
    thread_count,
    write_lock,
)
from waiting import until

from peercore.services.persistent_offline_queue import PersistentOfflineQueue


@pytest.fixture
def shared(queue_path):
    """A queue that belongs to no loop in particular."""
    made = PersistentOfflineQueue(str(queue_path), clock=WallClock(), busy_timeout=TIMEOUT_S)
    yield made
    asyncio.run(made.close())


def in_threads(*functions):
    """Run the functions at the same time, one per thread; their results."""
    results = {}

    def run(number, function):
        results[number] = function()

    threads = [threading.Thread(target=run, args=each) for each in enumerate(functions)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT_S)
    return [results[number] for number in range(len(functions))]


async def many(queue, count, recipient="bob"):
    return await asyncio.gather(*(put(queue, recipient) for _ in range(count)))


def test_loops_in_several_threads_at_once(shared, queue_path):
    asyncio.run(shared.initialize())
    sent = in_threads(*(lambda number=number: asyncio.run(many(shared, 100, f"{number}")) for number in range(4)))
    for number, ids in enumerate(sent):
        assert [row["message_id"] for row in rows_of(queue_path, "recipient_id = ?", f"{number}")] == ids


def test_loops_one_after_the_other(shared, queue_path):
    for _ in range(20):
        asyncio.run(many(shared, 5))
    assert len(rows_of(queue_path)) == 100


def test_uvloop_beside_asyncio(shared, queue_path):
    def on_uvloop():
        loop = uvloop.new_event_loop()
        try:
            return loop.run_until_complete(many(shared, 100))
        finally:
            loop.close()

    first, second = in_threads(on_uvloop, lambda: asyncio.run(many(shared, 100)))
    assert {row["message_id"] for row in rows_of(queue_path)} == {*first, *second}


def test_a_loop_closed_under_waiting_calls_stops_nobody(shared, queue_path):
    asyncio.run(put(shared))
    loop = asyncio.new_event_loop()
    with write_lock(queue_path) as holder:
        task = loop.create_task(put(shared))
        loop.run_until_complete(until(lambda: shared.counters["busy_waits"] > 0))
        task._log_destroy_pending = False
        loop.close()
        holder.execute("ROLLBACK")
    sent = asyncio.run(many(shared, 10))
    assert [row["message_id"] for row in rows_of(queue_path)][-10:] == sent
    del task
    gc.collect()


def test_many_loops_leave_no_handles(shared):
    asyncio.run(many(shared, 3))
    gc.collect()
    before = open_handle_count(), thread_count()
    for _ in range(30):
        asyncio.run(many(shared, 3))
    gc.collect()
    assert open_handle_count() <= before[0]
    assert thread_count() <= before[1]  # a thread of an earlier test may have ended


def test_loops_that_only_run_until_a_call_is_done_leave_no_handles(shared):
    asyncio.run(many(shared, 3))
    gc.collect()
    before = open_handle_count()
    for _ in range(10):
        loop = asyncio.new_event_loop()
        loop.run_until_complete(many(shared, 3))
        loop.close()
        del loop
    gc.collect()
    assert open_handle_count() == before


def test_run_coroutine_threadsafe(shared, queue_path):
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    sent = [asyncio.run_coroutine_threadsafe(put(shared), loop) for _ in range(20)]
    ids = [each.result(TIMEOUT_S) for each in sent]
    loop.call_soon_threadsafe(loop.stop)
    thread.join(TIMEOUT_S)
    loop.close()
    assert [row["message_id"] for row in rows_of(queue_path)] == ids


def test_close_from_another_loop_while_calls_are_under_way(shared, queue_path):
    asyncio.run(put(shared))
    with write_lock(queue_path) as holder:

        def write():
            return asyncio.run(put(shared))

        def close():
            while not shared.counters["busy_waits"]:
                pass
            holder_gone.wait(TIMEOUT_S)
            asyncio.run(shared.close())

        def release():
            while not shared.counters["busy_waits"]:
                pass
            holder_gone.set()

        holder_gone = threading.Event()
        threads = [threading.Thread(target=each) for each in (write, close)]
        for thread in threads:
            thread.start()
        release()
        holder.execute("ROLLBACK")
        for thread in threads:
            thread.join(TIMEOUT_S)
    assert len(rows_of(queue_path)) == 2
    assert open_files(queue_path.parent) == []


async def test_closing_a_queue_leaves_other_users_of_the_loop_working(open_queue, queue_path, tmp_path):
    locked = open_queue(busy_timeout=TIMEOUT_S)
    other = PersistentOfflineQueue(str(tmp_path / "other.db"))
    await put(locked)
    with write_lock(queue_path) as holder:
        call = asyncio.ensure_future(put(locked))
        await put(other)
        await other.close()
        holder.execute("ROLLBACK")
    await asyncio.wait_for(call, TIMEOUT_S)
    async with pair() as (left, right):
        right.on("echo", lambda message: message.payload)
        await locked.close()
        assert await left.request(right.peer_id, "echo", 1) == 1


async def test_closing_the_last_queue_closes_its_descriptors_while_the_loop_runs(queue_path):
    gc.collect()
    before = open_handle_count()
    async with PersistentOfflineQueue(str(queue_path)) as queue:
        await put(queue)
    await until(lambda: open_handle_count() <= before)


async def test_close_waits_for_calls_under_way(queue, queue_path):
    calls = [asyncio.ensure_future(put(queue)) for _ in range(100)]
    await asyncio.sleep(0)
    await queue.close()
    sent = await asyncio.gather(*calls)
    assert [row["message_id"] for row in rows_of(queue_path)] == sent


async def test_close_waits_again_after_one_that_was_cancelled(open_queue, queue_path):
    queue = open_queue()
    await put(queue)
    with write_lock(queue_path) as holder:
        call = asyncio.ensure_future(put(queue))
        await until(lambda: queue.counters["busy_waits"] > 0)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(queue.close(), 0.01)
        again = [asyncio.ensure_future(queue.close()) for _ in range(2)]
        await asyncio.sleep(0.05)
        assert not any(each.done() for each in again)
        holder.execute("ROLLBACK")
        await asyncio.gather(*again)
    assert open_files(queue_path.parent) == []
    assert [row["message_id"] for row in rows_of(queue_path)][1:] == [await call]
    assert queue.counters["enqueued"] == 2


async def test_the_loop_stays_free_while_the_file_is_locked(open_queue, queue_path):
    queue = open_queue(busy_timeout=TIMEOUT_S)
    await put(queue)
    turns = 0
    with write_lock(queue_path) as holder:
        call = asyncio.ensure_future(put(queue))
        await until(lambda: queue.counters["busy_waits"] > 0)
        for _ in range(1000):
            await asyncio.sleep(0)
            turns += not call.done()
        holder.execute("ROLLBACK")
    await call
    assert turns == 1000


async def test_context_variables_of_the_caller(queue):
    variable = contextvars.ContextVar("variable", default="outside")

    async def call(value):
        variable.set(value)
        await put(queue)
        return variable.get()

    values = [str(number) for number in range(20)]
    assert await asyncio.gather(*(asyncio.ensure_future(call(value)) for value in values)) == values
    assert variable.get() == "outside"


async def test_payload_is_taken_at_the_call(queue):
    await queue.initialize()
    payload = {"list": [1]}
    call = asyncio.ensure_future(put(queue, payload=payload))
    await asyncio.sleep(0)
    payload["list"].append(2)
    assert (await queue.find(await call)).payload == {"list": [1]}


# -- the collector


def test_queues_that_nobody_closes_are_collected(tmp_path):
    gc.collect()
    before = open_handle_count(), thread_count()
    for number in range(10):
        queue = PersistentOfflineQueue(str(tmp_path / f"{number}.db"))
        asyncio.run(put(queue))
        queue.me = queue
        gone = weakref.ref(queue)
        del queue
        gc.collect()
        assert gone() is None
    assert open_handle_count() <= before[0]
    assert thread_count() <= before[1]  # a thread of an earlier test may have ended
    assert open_files(tmp_path) == []


async def test_results_are_collected(queue):
    class Payload(dict):
        pass

    payload = Payload(n=1)
    gone = weakref.ref(payload)
    await put(queue, payload=payload)
    del payload
    gc.collect()
    assert gone() is None
    before = len(gc.get_objects())
    for _ in range(50):
        await queue.mark_peer_online("bob")
        await pending(queue)
    gc.collect()
    assert len(gc.get_objects()) - before < 50


async def test_no_file_descriptor_left_is_an_error_of_sqlite(queue_path):
    queue = PersistentOfflineQueue(queue_path)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(sqlite3.OperationalError, match="Too many open files"):
            await queue.initialize()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    async with queue:
        assert await queue.enqueue("alice", "bob", "note", {})
