"""A DeliveryWorker sends a recipient's next message while it records a delivery."""

import asyncio

import pytest
from delivery_waiting import assert_nothing_left
from fake_delivery_queue import FakeDeliveryQueue, locked
from waiting import until

from peercore.queue.delivery import DeliveryWorker


class SlowRecords(FakeDeliveryQueue):
    """Has ten messages for one recipient, and records nothing until `may_record` is set."""

    def __init__(self):
        super().__init__()
        self.keys = [self.put("bob") for _ in range(10)]
        self.may_record = asyncio.Event()
        self.sent, self.suspects = [], []
        self.most_unrecorded = 0

    async def claim(self, *args, **kwargs):
        return (await super().claim(*args, **kwargs))._replace(suspects=self.suspects)

    async def record(self, *args):
        await self.may_record.wait()
        return await super().record(*args)

    async def record_deliveries(self, deliveries):
        await self.may_record.wait()
        await super().record_deliveries(deliveries)

    async def send(self, message):
        self.sent.append(message.message_id)
        unrecorded = sum(self.rows[key].status == "pending" for key in self.sent)
        self.most_unrecorded = max(self.most_unrecorded, unrecorded)
        return True


@pytest.mark.parametrize(
    ("options", "repeats"),
    [
        ({"per_recipient": 4}, 4),
        ({"per_recipient": 4, "concurrency": 1}, 4),
        ({"per_recipient": 4, "order": "none"}, 4),
        ({"per_recipient": 1}, 1),
        ({"on_delivered": lambda message: None}, 1),
    ],
)
async def test_how_many_messages_a_crash_could_repeat(options, repeats):
    queue = SlowRecords()
    async with DeliveryWorker(queue, queue.send, **options) as worker:
        await until(lambda: len(queue.sent) >= repeats)
        queue.may_record.set()
        await worker.idle()
    assert queue.sent == queue.keys
    assert queue.most_unrecorded == repeats


async def test_a_clean_stop_records_all_that_was_sent_although_the_queue_fails():
    queue = SlowRecords()
    queue.fail["complete"] = locked(2)
    async with DeliveryWorker(queue, queue.send, per_recipient=4, drain_timeout=None) as worker:
        await until(lambda: len(queue.sent) == 4)
        assert worker.stats()["waiting"] == 0
        asyncio.get_running_loop().call_soon(queue.may_record.set)
    assert list(queue.statuses().values()) == ["delivered"] * 4 + ["pending"] * 6
    assert_nothing_left(queue)


async def test_nothing_overlaps_in_a_batch_that_a_worker_died_with():
    queue = SlowRecords()
    queue.suspects.append((queue.keys[0], False))
    queue.may_record.set()
    async with DeliveryWorker(queue, queue.send) as worker:
        await worker.idle()
    assert queue.sent == queue.keys
    assert queue.most_unrecorded == 1
