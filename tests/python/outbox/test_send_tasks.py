"""Sends that start eagerly still have their own task, context, timeout and cancellation."""

import asyncio
import contextvars

import pytest
from queue_files import HOUR, put

from peercore.outbox import send_tasks
from peercore.services.persistent_offline_queue import DeliveryWorker

tenant = contextvars.ContextVar("tenant", default="starter")


async def put_for_each(queue, recipients):
    return await asyncio.gather(*(put(queue, recipient) for recipient in recipients))


@pytest.mark.parametrize("suspends", [False, True])
async def test_each_send_has_its_own_task_and_context(queue, suspends):
    tasks = set()
    seen = []

    async def send(message):
        tasks.add(asyncio.current_task())
        before = tenant.get()
        tenant.set(message.message_id)
        if suspends:
            await asyncio.sleep(0)
        seen.append((before, tenant.get()))
        return True

    ids = await put_for_each(queue, "aabbcc")
    async with DeliveryWorker(queue, send, poll_interval=HOUR) as worker:
        await worker.idle()
    assert sorted(seen) == [("starter", each) for each in sorted(ids)]
    assert len(tasks) == 6
    assert all(task.done() for task in tasks)


async def test_a_timeout_cancels_only_its_own_send(queue):
    async def send(message):
        if message.recipient_id == "b":
            await asyncio.Event().wait()
        return True

    await put_for_each(queue, "abc")
    async with DeliveryWorker(queue, send, poll_interval=HOUR, send_timeout=0.01) as worker:
        await worker.idle()
    assert [worker.stats()[name] for name in ("delivered", "timed_out")] == [2, 1]


async def test_a_stop_from_a_send_waits_for_the_others_of_its_group(queue):
    async def send(message):
        if message.recipient_id == "a":
            await worker.stop()
        else:
            await asyncio.sleep(0.01)
        return True

    await put_for_each(queue, "abc")
    worker = DeliveryWorker(queue, send, poll_interval=HOUR)
    await worker.run()
    assert (await queue.get_stats()).delivered == 3


async def test_the_loop_gets_its_turn_between_sends_that_block(queue, monkeypatch):
    monkeypatch.setattr(send_tasks, "_MAX_TURN_S", 0.0)
    events = []

    async def send(message):
        events.append("sent")
        asyncio.get_running_loop().call_soon(events.append, "other work")
        return True

    await put_for_each(queue, "aaa")
    async with DeliveryWorker(queue, send, poll_interval=HOUR) as worker:
        await worker.idle()
    assert events == ["sent", "other work"] * 3
