"""DeliveryWorker: what wakes it, how it sleeps, and waiting until it is idle."""

from __future__ import annotations

import asyncio
import time

import pytest
from delivery_waiting import Gate
from fake_delivery_queue import FakeDeliveryQueue
from waiting import until

from peercore.outbox.store import Claim
from peercore.queue.delivery import DeliveryWorker


@pytest.fixture
def queue():
    return FakeDeliveryQueue()


async def accept(message):
    await asyncio.sleep(0)
    return True


async def test_what_this_process_stores_is_sent_at_once(queue):
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        key = queue.put("a")
        await until(lambda: queue.statuses()[key] == "delivered")


async def test_what_others_store_is_found_by_looking(queue):
    async with DeliveryWorker(queue, accept, poll_interval=0.01) as worker:
        await worker.idle()
        key = queue.put("a", quiet=True)
        await until(lambda: queue.statuses()[key] == "delivered")


async def test_polls_are_spaced_by_the_time_that_a_scan_spends_on_waiting_recipients(queue, monkeypatch):
    scans = []

    async def claim(owner, request):
        if request.after:
            return Claim([], "", None)
        scans.append(time.monotonic())
        await asyncio.sleep(0.03)
        return Claim([], ">a thousand postponed recipients", None)

    monkeypatch.setattr(queue, "claim", claim)
    async with DeliveryWorker(queue, accept, poll_interval=0.1):
        await until(lambda: len(scans) >= 4)
    assert scans[3] - scans[0] > 0.5


async def test_a_retry_is_sent_when_it_is_due():
    queue = FakeDeliveryQueue(clock=time.time, retry_s=0.05)
    key = queue.put("a")
    answers = [False]
    async with DeliveryWorker(queue, lambda message: not answers or answers.pop(), poll_interval=3600):
        await until(lambda: queue.statuses()[key] == "delivered")


async def test_a_peer_marked_online_has_its_messages_at_once_whatever_the_back_off(queue):
    keys = [queue.put("a") for _ in range(5)]
    other = queue.put("b")
    reachable = []

    async def send(message):
        return bool(reachable)

    async with DeliveryWorker(queue, send, poll_interval=3600, per_recipient=2) as worker:
        await until(lambda: worker.stats()["retried"] == 2)
        reachable.append(True)
        queue.mark_online("a")
        await until(lambda: all(queue.statuses()[key] == "delivered" for key in keys))
        assert queue.statuses()[other] == "pending"


async def test_a_peer_marked_offline_is_not_tried_until_it_is_online(queue):
    key = queue.put("a")
    queue.offline.add("a")
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        assert queue.statuses()[key] == "pending"
        queue.mark_online("a")
        await until(lambda: queue.statuses()[key] == "delivered")


async def test_news_from_another_thread_wake_it_as_well(queue):
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        key = queue.put("a", quiet=True)
        await asyncio.to_thread(queue.tell, "a", False)
        await until(lambda: queue.statuses()[key] == "delivered")


async def test_an_idle_worker_looks_no_more_often_than_it_polls(queue):
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        queue.put("a")
        await worker.idle()
        before = list(queue.calls)
        for _ in range(100):
            await asyncio.sleep(0)
        assert queue.calls == before


async def test_a_lone_message_costs_one_claim_and_one_change(queue):
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        queue.calls.clear()
        key = queue.put("a")
        await until(lambda: queue.statuses()[key] == "delivered" and worker.stats()["in_flight"] == 0)
        for _ in range(20):
            await asyncio.sleep(0)
    assert queue.calls == ["claim", "complete"]


async def test_a_message_costs_no_look_at_others_that_wait(queue):
    for number in range(50):
        queue.put(f"offline{number}")
        queue.offline.add(f"offline{number}")
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        queue.claimed_for.clear()
        keys = [queue.put("a"), queue.put("offline7")]
        await until(lambda: queue.statuses()[keys[0]] == "delivered" and worker.stats()["in_flight"] == 0)
    assert queue.claimed_for == [{"a": False, "offline7": False}]


async def test_a_failure_costs_no_look_at_others_either():
    queue = FakeDeliveryQueue(clock=time.time, retry_s=3600)
    async with DeliveryWorker(queue, lambda message: False, poll_interval=3600) as worker:
        await worker.idle()
        queue.claimed_for.clear()
        queue.put("a")
        await until(lambda: worker.stats()["retried"] == 1 and worker.stats()["in_flight"] == 0)
        await until(lambda: len(queue.claimed_for) == 2)
    assert queue.claimed_for == [{"a": False}] * 2, "the second one tells when the retry is due"


async def test_retries_that_fall_due_one_after_the_other_are_looked_for_together():
    class SlowQueue(FakeDeliveryQueue):
        async def claim(self, owner, request):
            await asyncio.sleep(0 if request.named else 0.02)
            return await super().claim(owner, request)

    queue = SlowQueue(clock=time.time)
    for number in range(40):
        queue.rows[queue.put(f"peer{number}")].due = time.time() + 0.1 + number * 0.005
    async with DeliveryWorker(queue, accept, poll_interval=3600, concurrency=100) as worker:
        await until(lambda: worker.stats()["delivered"] == 40)
    assert queue.claimed_for.count({}) <= 4, "not one after the other all the time, which would be 10"


async def test_what_others_store_is_found_although_there_is_news_all_the_time(queue):
    async with DeliveryWorker(queue, accept, poll_interval=0.02) as worker:
        await worker.idle()
        key = queue.put("others", quiet=True)
        await until(lambda: queue.put("a") and queue.statuses()[key] == "delivered")


async def test_expired_messages_are_cleaned_up_when_asked_for(queue):
    async with DeliveryWorker(queue, accept, cleanup_interval=0.01) as worker:
        await until(lambda: worker.stats()["cleaned"] >= 2)
    assert queue.cleaned >= 2


# -- idle


async def test_idle_waits_for_sends_in_progress_and_their_hooks(queue):
    gate = Gate()
    done = []
    queue.put("a")
    async with DeliveryWorker(queue, gate.send, on_delivered=done.append) as worker:
        waiting = asyncio.create_task(worker.join())
        await until(lambda: gate.inside)
        assert not waiting.done()
        gate.open()
        await waiting
        assert len(done) == 1


async def test_idle_needs_a_running_worker(queue):
    gate = Gate()
    worker = DeliveryWorker(queue, gate.send)
    with pytest.raises(RuntimeError, match="does not run"):
        await worker.idle()
    queue.put("a")
    await worker.start()
    waiting = asyncio.create_task(worker.idle())
    await asyncio.sleep(0)
    stopping = asyncio.create_task(worker.stop())
    gate.open()
    with pytest.raises(RuntimeError, match="was stopped"):
        await waiting
    await stopping


async def test_a_cancelled_idle_leaves_nothing(queue):
    gate = Gate()
    queue.put("a")
    async with DeliveryWorker(queue, gate.send) as worker:
        waiting = asyncio.create_task(worker.idle())
        await until(lambda: gate.inside)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert worker._outbox._idle_waiters == []
        gate.open()
