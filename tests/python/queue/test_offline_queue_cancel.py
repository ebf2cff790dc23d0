"""Random cancellations: no slot, thread or handle stays behind, and every message is wholly in or wholly out."""

import asyncio
import gc
import random
import shutil
import time
import warnings
from unittest import mock

import pytest
from queue_files import TIMEOUT_S, open_files, open_handle_count, put, row_of, rows_of, thread_count, write_lock
from waiting import until

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

TOGETHER = 200


def random_call(queue, chance, known):
    """A call of a random kind, and the id of the message that it stores, if it is one that does."""
    message_id = f"{len(known)}-{chance.random()}"
    kind = chance.randrange(10)
    if kind < 5:
        return message_id, put(queue, f"peer {chance.randrange(5)}", message_id=message_id)
    other = chance.choice(known or ["unknown"])
    calls = [
        lambda: queue.mark_delivered(other),
        lambda: queue.mark_failed(other, "busy"),
        lambda: queue._get_pending_messages_for_test("peer 1", 5),
        lambda: queue.get_messages_for_retry(limit=5),
        lambda: queue.find(other),
    ]
    return None, calls[kind - 5]()


async def cancel_at_random(queue, chance, count):
    """Start calls, cancel each after a random number of turns of the loop; acknowledged ids and all ids."""
    acknowledged, known = [], []
    for _ in range(count // TOGETHER):
        made = [random_call(queue, chance, known) for _ in range(TOGETHER)]
        tasks = [asyncio.ensure_future(call) for _, call in made]
        for task in chance.sample(tasks, len(tasks)):
            task.cancel()
            if chance.random() < 0.1:
                await asyncio.sleep(0)
        results = await asyncio.gather(*tasks, return_exceptions=True)
        named = [(message_id, result) for (message_id, _), result in zip(made, results, strict=True) if message_id]
        known += [message_id for message_id, _ in named]
        acknowledged += [message_id for message_id, result in named if isinstance(result, str)]
        unexpected = [each for each in results if isinstance(each, Exception)]
        assert unexpected == []
    return acknowledged, known


async def check_outcomes(queue, path, acknowledged, known):
    """What was acknowledged is there; whether the rest is can be told by `find`, and by asking again."""
    stored = [row["message_id"] for row in rows_of(path)]
    assert len(stored) == len(set(stored))
    assert set(acknowledged) <= set(stored) <= set(known)
    for message_id in known[-50:]:
        assert (await queue.find(message_id) is not None) == (message_id in stored)
    return stored


async def soak_cancellations(path, count, seed, **options):
    async with PersistentOfflineQueue(str(path), max_messages=None, **options) as queue:
        await put(queue, message_id="first")
        await cancel_at_random(queue, random.Random(seed), 4 * TOGETHER)
        threads, handles = thread_count(), open_handle_count()
        acknowledged, known = await cancel_at_random(queue, random.Random(seed + 1), count)
        known_before = list({row["message_id"] for row in rows_of(path)} - set(known))
        assert thread_count() <= threads
        assert open_handle_count() <= handles + 2
        await check_outcomes(queue, path, acknowledged, known + known_before)
        # Nothing is stuck: whole batches still go through.
        assert (
            len(await asyncio.wait_for(asyncio.gather(*(put(queue) for _ in range(TOGETHER))), TIMEOUT_S)) == TOGETHER
        )


def cancel_and_clean(folder, count, seed, **options):
    """The whole life of a queue under cancellations; afterwards nothing of it is left."""
    folder.mkdir()
    threads, handles = thread_count(), open_handle_count()
    asyncio.run(soak_cancellations(folder / "queue.db", count, seed, **options))
    assert open_files(folder) == []
    shutil.rmtree(folder)
    gc.collect()
    assert thread_count() <= threads + 2  # those of the loop's executor, which the checks with sqlite3 do not use
    assert open_handle_count() <= handles


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_cancellations_leave_nothing_behind(tmp_path, mode):
    cancel_and_clean(tmp_path / "queue", 5_000, seed=1, journal_mode=mode)


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_cancellations_leave_nothing_behind_for_long(tmp_path, mode):
    cancel_and_clean(tmp_path / "queue", 100_000, seed=2, journal_mode=mode)


async def test_cancelled_before_the_first_step_does_nothing(queue, queue_path):
    await queue.initialize()
    tasks = [asyncio.ensure_future(put(queue)) for _ in range(100)]
    for task in tasks:
        task.cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert {type(each) for each in results} == {asyncio.CancelledError}
    assert rows_of(queue_path) == []


async def test_cancelled_while_the_file_is_locked_is_withdrawn(open_queue, queue_path):
    queue = open_queue(busy_timeout=TIMEOUT_S)
    await queue.initialize()
    with write_lock(queue_path) as holder:
        first = asyncio.ensure_future(put(queue, message_id="holds the writer"))
        await until(lambda: queue.counters["busy_waits"] > 0)
        later = [asyncio.ensure_future(put(queue, message_id=f"later {number}")) for number in range(20)]
        await asyncio.sleep(0)
        for task in later:
            task.cancel()
        results = await asyncio.gather(*later, return_exceptions=True)
        holder.execute("ROLLBACK")
        await asyncio.wait_for(first, TIMEOUT_S)
    assert {type(each) for each in results} == {asyncio.CancelledError}
    assert [row["message_id"] for row in rows_of(queue_path)] == ["holds the writer"]
    assert queue.counters["withdrawn"] == 20


async def cancel_too_late(queue, path, message_id):
    """Enqueue a message and cancel the call when the message is on disk, before the loop has heard of that."""
    call = asyncio.ensure_future(put(queue, message_id=message_id))
    await asyncio.sleep(0)
    while row_of(path, message_id) is None:
        time.sleep(0.001)  # noqa: ASYNC251  # the loop must not turn
    call.cancel()
    await asyncio.gather(call, return_exceptions=True)


async def test_find_waits_again_for_a_call_that_was_cancelled_while_it_waited(queue, queue_path, monkeypatch):
    change, waits = queue._write, []

    async def meanwhile(operation):
        waits.append(operation(mock.call))
        await change(operation)
        if len(waits) == 1:
            await cancel_too_late(queue, queue_path, "second")

    await queue.initialize()
    monkeypatch.setattr(queue, "_write", meanwhile)
    await cancel_too_late(queue, queue_path, "first")
    for _ in range(3):
        assert await queue.find("first")
    assert waits == [mock.call.open()] * 2


async def test_a_message_whose_call_was_cancelled_too_late_is_sent_at_once(queue, queue_path):
    async with DeliveryWorker(queue, lambda message: True, poll_interval=3600) as worker:
        await worker.idle()
        await cancel_too_late(queue, queue_path, "late")
        await until(lambda: row_of(queue_path, "late")["status"] == "delivered")


async def test_timeouts_of_callers(open_queue, queue_path):
    queue = open_queue(busy_timeout=TIMEOUT_S)
    await queue.initialize()
    with write_lock(queue_path), pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(put(queue, message_id="order 7"), 0.01)
    assert await put(queue, message_id="order 7") == "order 7"
    assert len(rows_of(queue_path)) == 1


async def test_a_shielded_call_finishes_though_its_waiter_is_gone(queue, queue_path):
    inner = asyncio.ensure_future(put(queue))
    outer = asyncio.ensure_future(asyncio.wait_for(asyncio.shield(inner), TIMEOUT_S))
    await asyncio.sleep(0)
    outer.cancel()
    await asyncio.gather(outer, return_exceptions=True)
    message_id = await inner
    assert [row["message_id"] for row in rows_of(queue_path)] == [message_id]


async def test_cancelled_iteration_lets_go(queue):
    await asyncio.gather(*(put(queue) for _ in range(20)))

    async def read():
        return [message async for message in queue.iter_pending("bob", batch=1)]

    for turns in range(15):
        task = asyncio.ensure_future(read())
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    assert len(await read()) == 20


async def test_calls_that_are_never_awaited_do_nothing(queue, queue_path):
    await queue.initialize()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        call = put(queue)
        inner = queue.enqueue("alice", "bob", "note", {})
        del call, inner
        gc.collect()
    assert {each.category for each in caught} == {RuntimeWarning}
    queue.enqueue("alice", "bob", "note", {}).close()
    assert rows_of(queue_path) == []


@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_find_tells_how_a_cancelled_call_ended(open_queue, queue_path, mode):
    """What it says right after the cancellation stays true."""
    queue = open_queue(journal_mode=mode)
    await queue.initialize()
    told = {}
    for number in range(300):
        task = asyncio.ensure_future(put(queue, message_id=f"{number}"))
        for _ in range(number % 30):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        told[f"{number}"] = await queue.find(f"{number}") is not None
    stored = {row["message_id"] for row in rows_of(queue_path)}
    assert {message_id for message_id, there in told.items() if there} == stored
