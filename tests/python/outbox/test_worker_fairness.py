"""Failing and stalled messages do not keep a DeliveryWorker from the others, on both engines."""

import asyncio

import pytest
from queue_files import HOUR, put
from waiting import until

from peercore.errors import RetryLater
from peercore.outbox.store import ALONE, ClaimRequest
from peercore.queue.offline_queue import QueueStore
from peercore.services.persistent_offline_queue import DeliveryWorker

LEASE_S = 1000


@pytest.fixture(params=["file", pytest.param("postgres", marks=pytest.mark.integration)])
def queue_path(request, queue_path):
    return request.getfixturevalue("queue_url") if request.param == "postgres" else queue_path


@pytest.mark.parametrize("failures", [0, 2], ids=["new message", "retry"])
async def test_retries_that_are_always_due_do_not_starve_a_later_message(queue, wall_clock, failures):
    async def send(message):
        wall_clock.advance(1)
        if message.message_id == later:
            attempts.append(message)
            if len(attempts) > failures:
                return True
        raise RetryLater(1)

    attempts = []
    await asyncio.gather(*(put(queue) for _ in range(30)))
    later = await put(queue)
    async with DeliveryWorker(queue, send, order="none", per_recipient=4, lease_seconds=HOUR) as worker:
        await until(lambda: worker.stats()["delivered"] or worker.stats()["postponed"] > 1000)
    assert worker.stats()["delivered"] == 1


async def test_scans_do_not_give_all_leases_to_a_stalled_recipient(queue):
    async def send(message):
        if message.recipient_id == "bob":
            await asyncio.Event().wait()
        return True

    await asyncio.gather(*(put(queue) for _ in range(30)))
    options = {"concurrency": 4, "per_recipient": 2, "poll_interval": 0.001, "drain_timeout": 0}
    async with DeliveryWorker(queue, send, order="none", **options) as worker:
        for count in range(1, 11):
            await put(queue, "carol")
            await until(lambda count=count: worker.stats()["delivered"] == count)
        assert worker.stats()["waiting"] <= 2


@pytest.mark.parametrize("slow_recipients", [2, 4, 5, 15])
async def test_slow_recipients_leave_a_slot_for_one_without_a_running_send(queue, slow_recipients):
    async def send(message):
        if message.recipient_id != "fast":
            await asyncio.Event().wait()
        return True

    await asyncio.gather(*(put(queue, f"slow {n % slow_recipients}") for n in range(12 * slow_recipients)))
    async with DeliveryWorker(queue, send, order="none", poll_interval=HOUR, drain_timeout=0) as worker:
        await until(lambda: worker.stats()["in_flight"] >= 14)
        await asyncio.gather(*(put(queue, "fast") for _ in range(20)))
        await until(lambda: worker.stats()["delivered"] == 20)


class Crashing:
    """Plays a process in which the sends to "stalled…" and "z poison" are in flight until it dies."""

    def __init__(self, queue, wall_clock):
        self.queue = queue
        self.wall_clock = wall_clock
        self.sent = []

    async def send(self, message):
        self.sent.append(message.recipient_id)
        if message.recipient_id.startswith(("stalled", "z poison")):
            await asyncio.Event().wait()
        return True

    def worker(self):
        return DeliveryWorker(self.queue, self.send, lease_seconds=LEASE_S, poll_interval=0.005, drain_timeout=0)

    async def leave_leases(self, leases):
        """Put back the leases that a crash would have left, since a stop releases them, and let them expire."""
        store = QueueStore(self.queue)
        claim = await store.claim("crashed", ClaimRequest(LEASE_S, 100, 1, "", {}, True))
        for message in claim.messages:
            if mark := leases.get(message.recipient_id):
                await store.renew("crashed", [message], LEASE_S, mark)
        self.wall_clock.advance(LEASE_S + 1)
        self.sent.clear()

    async def marks(self):
        rows = await self.queue.records(status="pending")
        return {row["recipient_id"]: "/" + row["lease_owner"].rpartition("/")[2] for row in rows}

    async def wait_for_sends(self, count):
        await until(lambda: len(self.sent) >= count)


async def test_stalled_suspects_share_one_halt_and_a_poison_message_is_still_the_only_one_blamed(queue, wall_clock):
    process = Crashing(queue, wall_clock)
    stalled = [f"stalled {number}" for number in range(4)]
    for recipient in (*stalled, "well", "z poison"):
        await put(queue, recipient, max_retries=1)
    await process.leave_leases({})

    async with process.worker() as worker:
        await process.wait_for_sends(1)
        await put(queue, "new")
        assert process.sent == stalled[:1]
        wall_clock.advance(10)
        await process.wait_for_sends(7)
        await until(lambda: worker.stats()["delivered"] == 2)
        marks = await process.marks()
    assert set(marks.values()) == {"/suspect"}
    await process.leave_leases(marks)

    async with process.worker() as worker:
        for count in range(1, 5):
            await process.wait_for_sends(count)
            wall_clock.advance(10)
        await process.wait_for_sends(5)
        await put(queue, "new")
        await until(lambda: worker.stats()["delivered"])
        marks = await process.marks()
    assert [recipient for recipient, mark in marks.items() if mark == ALONE] == ["z poison"]
