"""What waits in memory moves to the queue on disk when the processor stops, with the real queue."""

import asyncio
import sqlite3

import pytest
from waiting import until

from peercore.queue import retry_queue
from peercore.services.message_queue import ExponentialBackoff, MessageQueue
from peercore.services.persistent_offline_queue import PersistentOfflineQueue


async def unreachable(*_):
    return False


async def fill(queue, count, targets=1):
    for number in range(count):
        await queue.enqueue(f"t{number % targets}", "m", {"n": number})


async def stored(disk, recipient_id):
    return [message async for message in disk.iter_pending(recipient_id)]


async def test_what_waits_is_on_disk_after_the_stop_in_its_order(tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await fill(queue, 450, targets=3)
        await queue.start_retry_processor(unreachable)
        while queue.get_stats()["failed"] < 3:
            await asyncio.sleep(0)
        await queue.stop_retry_processor()
        assert queue.get_queue_size() == 0
        assert (await disk.get_stats()).by_recipient == {"t0": 150, "t1": 150, "t2": 150}
        for target in range(3):
            found = await stored(disk, f"t{target}")
            assert [message.payload["n"] for message in found] == list(range(target, 450, 3))
            assert {(message.sender_id, message.message_type, message.retry_count) for message in found} == {
                ("me", "m", 0)
            }


@pytest.mark.parametrize("answers", [True, False])
async def test_what_waits_behind_another_callers_send_is_handed_over_too(answers, tmp_path, monkeypatch):
    monkeypatch.setattr(retry_queue, "_GRACE_S", 60.0 if answers else 0.1)
    gate = asyncio.Event()

    async def slow(*_):
        await gate.wait()
        return False

    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await queue.start_retry_processor(unreachable)
        sending = asyncio.create_task(queue.send_or_queue(slow, "t0", "m", {"n": 0}))
        await until(lambda: queue.counters["in_flight"] == 1)
        for number in range(1, 4):
            await queue.enqueue("t0", "m", {"n": number})
        stopping = asyncio.create_task(queue.stop_retry_processor())
        if answers:
            await asyncio.sleep(0.1)
            gate.set()
        await stopping
        assert [message.payload["n"] for message in await stored(disk, "t0")] == [0, 1, 2, 3]
        gate.set()
        assert await sending is False
        assert queue.get_queue_size() == 0


async def test_what_is_enqueued_during_the_stop_is_handed_over_too(tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await fill(queue, 3)
        stopping = asyncio.create_task(queue.stop_retry_processor())
        await asyncio.sleep(0)
        assert queue._store.owners(), "the first ones are on their way"
        await queue.enqueue("t0", "m", {"n": 3})
        assert not stopping.done()
        await stopping
        assert [message.payload["n"] for message in await stored(disk, "t0")] == [0, 1, 2, 3]


async def test_a_function_that_sends_at_once_may_stop_the_processor(tmp_path):
    """The hand-over waits for the message that it is sending, so the function must not wait for the hand-over."""

    async def send(*_):
        await queue.stop_retry_processor()
        return True

    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await queue.enqueue("t1", "m", {"n": 0})
        assert await queue.send_or_queue(send, "t0", "m", {"n": 1})
        await queue._stopping
        assert (await disk.get_stats()).by_recipient == {"t1": 1}


async def test_a_hook_may_stop_the_processor_and_everything_is_handed_over(tmp_path):
    async def hook(letter):
        await queue.stop_retry_processor()
        told.append(letter.message.payload["n"])

    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        told = []
        queue = MessageQueue(1, persistent=disk, sender_id="me", on_discard=hook, concurrency=1)
        await fill(queue, 5, targets=5)
        await queue.start_retry_processor(unreachable)
        await until(lambda: told)
        await queue.stop_retry_processor()
        assert (told, queue.get_queue_size()) == ([0], 0)
        assert (await disk.get_stats()).pending == 4


async def test_a_failing_disk_leaves_everything_in_memory_and_the_next_stop_moves_it(tmp_path, caplog):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(str(path), busy_timeout=0.05) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await fill(queue, 3)
        other = sqlite3.connect(path)
        other.execute("BEGIN EXCLUSIVE")
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            await queue.hand_over()
        await queue.stop_retry_processor()
        assert queue.get_queue_size() == 3
        assert "3 messages could not be handed over" in caplog.text
        other.rollback()
        other.close()
        await queue.stop_retry_processor()
        assert queue.get_queue_size() == 0
        assert [message.payload["n"] for message in await stored(disk, "t0")] == [0, 1, 2]


@pytest.mark.parametrize("steps", range(6))
async def test_cancelled_at_any_point_nothing_is_lost_and_nothing_doubled(steps, tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await fill(queue, 250)
        moving = asyncio.create_task(queue.hand_over())
        for _ in range(steps):
            await asyncio.sleep(0)
        moving.cancel()
        await asyncio.gather(moving, return_exceptions=True)
        await queue.hand_over()
        assert queue.get_queue_size() == 0
        assert sorted(message.payload["n"] for message in await stored(disk, "t0")) == list(range(250))


async def test_messages_that_are_no_json_stay(tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await queue.enqueue("t0", "m", {"set": {1}})
        await fill(queue, 2)
        with pytest.raises(TypeError):
            await queue.hand_over()
        assert [message.payload for message in queue._queue] == [{"set": {1}}]
        assert len(await stored(disk, "t0")) == 2


async def test_messages_that_arrive_during_the_hand_over_are_sent_after_it(tmp_path):
    sent = []

    async def send(target_id, message_type, payload):
        sent.append(payload["n"])
        return payload["n"] > 0

    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(backoff=ExponentialBackoff(initial_delay=60), persistent=disk, sender_id="me")
        await queue.start_retry_processor(send)
        await queue.enqueue("t0", "m", {"n": 0})
        await until(lambda: queue.get_stats()["failed"] == 1)
        moving = asyncio.create_task(queue.hand_over())
        await asyncio.sleep(0)
        await queue.enqueue("t0", "m", {"n": 1})
        assert await moving == 1
        await until(lambda: sent == [0, 1])
        await queue.stop_retry_processor()


async def test_messages_that_arrive_during_the_hand_over_stay_in_memory(tmp_path):
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as disk:
        queue = MessageQueue(persistent=disk, sender_id="me")
        await fill(queue, 2)
        moving = asyncio.create_task(queue.hand_over())
        await asyncio.sleep(0)
        await queue.enqueue("t0", "m", {"n": 9})
        assert await moving == 2
        assert [message.payload["n"] for message in queue._queue] == [9]
        assert await queue.hand_over() == 1
