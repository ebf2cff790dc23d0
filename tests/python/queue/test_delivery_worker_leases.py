"""DeliveryWorker: leases kept and lost, several workers on one queue, a file that fails and recovers."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
import time

import pytest
from delivery_waiting import TIMEOUT_S, Gate
from fake_delivery_queue import FakeDeliveryQueue, locked
from waiting import until

from peercore.outbox.store import ClaimRequest
from peercore.queue.delivery import DeliveryWorker

LOGGER = "services.persistent_offline_queue"


@pytest.fixture(autouse=True)
def _short_store_backoff(monkeypatch):
    monkeypatch.setattr("peercore.outbox.store_calls.backoff_s", lambda failures: 0.002)


@pytest.fixture
def queue():
    return FakeDeliveryQueue()


@pytest.fixture
def timed_queue():
    """On the machine's clock."""
    return FakeDeliveryQueue(clock=time.time)


async def accept(message):
    await asyncio.sleep(0)
    return True


def steal(queue, *keys, owner="thief"):
    """Another worker has taken these over, as it may once their leases have run out."""
    for key in keys:
        queue.rows[key].owner, queue.rows[key].until = owner, queue._clock() + 3600


# -- kept


async def test_leases_are_kept_for_as_long_as_a_send_takes(wall_clock):
    gate, queue = Gate(), FakeDeliveryQueue(clock=wall_clock)
    keys = [queue.put("a") for _ in range(3)]
    async with DeliveryWorker(queue, gate.send, lease_seconds=0.06) as worker:
        await until(lambda: gate.inside)
        for _ in range(3):
            wall_clock.advance(0.04)
            await until(lambda: queue.rows[keys[0]].until > wall_clock() + 0.05)
        assert queue.leases() == keys, "all that was claimed"
        gate.open()
        await worker.idle()
    assert worker.stats()["lost_leases"] == 0


async def test_one_change_renews_all(queue):
    gate = Gate()
    for number in range(30):
        queue.put(f"peer{number % 10}")
    async with DeliveryWorker(queue, gate.send, lease_seconds=0.06) as worker:
        await until(lambda: "renew" in queue.calls)
        assert queue.calls.count("renew") == 1
        assert len(queue.leases()) == 30
        gate.open()
        await worker.idle()


async def test_nothing_is_renewed_when_nothing_is_held(timed_queue):
    async with DeliveryWorker(timed_queue, accept, lease_seconds=0.003) as worker:
        await worker.idle()
        await asyncio.sleep(0.02)
    assert "renew" not in timed_queue.calls


async def test_a_renewal_that_fails_is_repeated_soon(timed_queue):
    gate = Gate()
    timed_queue.put("a")
    timed_queue.fail["renew"] = locked(1)
    async with DeliveryWorker(timed_queue, gate.send, lease_seconds=0.3) as worker:
        await until(lambda: timed_queue.calls.count("renew") >= 2)
        gate.open()
        await worker.idle()
    assert (worker.stats()["lost_leases"], worker.stats()["queue_errors"]) == (0, 1)


# -- lost


async def test_a_send_whose_lease_was_lost_is_cancelled_and_not_a_failure(queue):
    gate = Gate()
    key = queue.put("a")
    async with DeliveryWorker(queue, gate.send, lease_seconds=0.03) as worker:
        await until(lambda: gate.inside)
        steal(queue, key)
        await until(lambda: gate.cancelled == [key])
        await worker.idle()
        assert worker.stats()["lost_leases"] == 1
    assert queue.rows[key].errors == []
    assert queue.rows[key].owner == "thief"


async def test_what_was_lost_before_its_turn_is_not_sent(queue):
    gate = Gate()
    first, second, third = queue.put("a"), queue.put("a"), queue.put("a")
    async with DeliveryWorker(queue, gate.send, lease_seconds=0.03) as worker:
        await until(lambda: gate.inside)
        steal(queue, second)
        await until(lambda: worker.stats()["lost_leases"] == 1)
        gate.open()
        await worker.idle()
    assert queue.statuses() == {first: "delivered", second: "pending", third: "pending"}
    assert queue.rows[third].owner is None, "it would have overtaken the second"


async def test_what_was_lost_while_another_send_kept_the_loop_is_not_sent(queue):
    sent = []

    async def send(message):
        sent.append((message.recipient_id, message.message_id in queue.leases()))
        if message.recipient_id == "a":
            queue._clock.advance(60)
        return True

    for name in "abc":
        queue.put(name)
    async with DeliveryWorker(queue, send, lease_seconds=30) as worker:
        await worker.idle()
        assert worker.stats()["released"] == 2
    assert sent == [("a", True), ("b", True), ("c", True)]


async def test_a_message_claimed_again_by_the_same_worker_is_sent_once(queue):
    """Its lease ran out during a plain send, and the next look into the file brought it once more."""
    release, sent = threading.Event(), []

    def send(message):
        sent.append(message.message_id)
        return release.wait(TIMEOUT_S)

    first, second = queue.put("a"), queue.put("a")
    times = {"lease_seconds": 3600, "poll_interval": 0.005}
    async with DeliveryWorker(queue, send, **times) as worker:
        await until(lambda: sent)
        queue._clock.advance(4000)
        await until(lambda: len(queue.leased_by) > 2)
        assert {owner.rsplit("/")[-1] for _, owner in queue.leased_by} == {"1", "2"}
        release.set()
        await worker.idle()
    assert sent == [first, second]
    assert queue.statuses() == {first: "delivered", second: "delivered"}


@pytest.mark.parametrize("answer", [True, False])
async def test_a_plain_send_whose_lease_was_lost_ends_by_itself(queue, answer):
    release = threading.Event()
    key = queue.put("a")

    def send(message):
        release.wait(TIMEOUT_S)
        return answer

    async with DeliveryWorker(queue, send, lease_seconds=0.03) as worker:
        await until(lambda: worker.stats()["in_flight"])
        steal(queue, key)
        await until(lambda: worker.stats()["lost_leases"] == 1)
        release.set()
        await worker.idle()
        assert worker.stats()["lost_leases"] == 1
    assert queue.statuses()[key] == ("delivered" if answer else "pending"), "a late acknowledgement is true"
    assert queue.rows[key].errors == []


async def test_a_failure_of_a_message_that_another_has_changes_nothing(queue):
    key = queue.put("a")

    async def send(message):
        steal(queue, key)
        return False

    async with DeliveryWorker(queue, send) as worker:
        await worker.idle()
        assert (worker.stats()["lost_leases"], worker.stats()["retried"]) == (1, 0)
    assert queue.rows[key].owner == "thief"


async def test_a_claim_that_took_longer_than_its_leases_is_not_acted_on(queue):
    sent = []

    async def send(message):
        sent.append(queue._clock())
        return True

    queue.put("a")
    worker = DeliveryWorker(queue, send, lease_seconds=10)
    await worker.start()
    queue.gate = asyncio.Event()
    await until(lambda: queue.calls[-1] == "claim")
    queue._clock.advance(60)
    asked_again = queue._clock()
    queue.gate.set()
    await worker.idle()
    await worker.stop()
    assert sent == [asked_again]
    assert worker.stats()["claimed"] == 2


# -- several workers


async def test_workers_share_a_queue_and_never_a_message(queue):
    sent = []

    async def send(message):
        sent.append(message.message_id)
        await asyncio.sleep(0.001)
        return True

    keys = [queue.put(f"peer{number % 9}") for number in range(200)]
    workers = [DeliveryWorker(queue, send, concurrency=3, per_recipient=4) for _ in range(4)]
    await asyncio.gather(*(worker.start() for worker in workers))
    await until(lambda: set(queue.statuses().values()) == {"delivered"})
    await asyncio.gather(*(worker.stop() for worker in workers))
    assert sorted(sent) == sorted(keys)
    assert sum(worker.stats()["delivered"] for worker in workers) == len(keys)
    assert queue.leases() == []


async def test_what_a_dead_worker_held_is_delivered_when_its_leases_run_out(queue):
    keys = [queue.put("a") for _ in range(3)]
    await queue.claim(
        "dead", ClaimRequest(lease_s=30, recipients=10, per_recipient=10, after="", named={}, in_order=True)
    )
    async with DeliveryWorker(queue, accept, poll_interval=0.005) as worker:
        await worker.idle()
        assert queue.statuses() == dict.fromkeys(keys, "pending")
        queue._clock.advance(31)
        await until(lambda: set(queue.statuses().values()) == {"delivered"})


# -- the file fails


@pytest.mark.parametrize("operation", ["claim", "complete", "fail", "release"])
async def test_a_locked_file_is_logged_once_and_tried_again(queue, caplog, operation):
    good, bad, behind = queue.put("a"), queue.put("b", max_retries=2), queue.put("b")
    queue.fail[operation] = locked(3)

    async def send(message):
        return message.message_id != bad

    async with DeliveryWorker(queue, send, name="mail") as worker:
        await until(lambda: queue.statuses()[good] == "delivered" and worker.stats()["retried"] == 1)
        await worker.idle()
        assert worker.stats()["queue_errors"] == 3
    lines = [record.getMessage() for record in caplog.records if record.name == LOGGER]
    assert len(lines) == 2
    assert lines[0].startswith("mail: the queue cannot ")
    assert lines[0].endswith("(OperationalError: database is locked: queue.db); trying again until it can")
    assert lines[1] == "mail: the queue works again"
    assert queue.statuses()[behind] == "pending"


@pytest.mark.parametrize(
    "error",
    [
        sqlite3.OperationalError("database or disk is full"),
        asyncio.CancelledError("of the queue's own"),
    ],
    ids=repr,
)
@pytest.mark.parametrize("operation", ["claim", "complete", "renew", "cleanup", "release", "fail"])
async def test_no_error_of_the_queue_ends_the_worker(timed_queue, operation, error):
    timed_queue.retry_s = 0.01
    timed_queue.fail[operation] = [error]
    key, later = timed_queue.put("a"), timed_queue.put("a")
    answers = [False]

    async def send(message):
        await asyncio.sleep(0.03)
        return not answers or answers.pop()

    async with DeliveryWorker(
        timed_queue, send, lease_seconds=0.03, cleanup_interval=0.01, poll_interval=0.02
    ) as worker:
        await until(lambda: timed_queue.statuses() == {key: "delivered", later: "delivered"})
        await until(lambda: worker.stats()["queue_errors"] == 1)
        assert worker.running


async def test_one_line_for_an_outage_of_everything(queue, caplog):
    for number in range(20):
        queue.put(f"peer{number}")
    queue.fail["complete"] = locked(10_000)
    queue.fail["cleanup"] = locked(10_000)
    async with DeliveryWorker(queue, accept, cleanup_interval=0.01) as worker:
        await until(lambda: all(len(errors) < 9_998 for errors in queue.fail.values()))
        queue.fail.clear()
        await worker.idle()
        await until(lambda: queue.cleaned)
    lines = [record.getMessage() for record in caplog.records]
    assert [line.split(": ")[1].startswith("the queue cannot") for line in lines] == [True, False]


async def test_renewals_that_failed_until_nothing_was_left_do_not_hide_the_next_outage(queue, caplog):
    gate = Gate()
    queue.put("a")
    queue.fail["renew"] = locked(10_000)
    async with DeliveryWorker(queue, gate.send, lease_seconds=0.03) as worker:
        await until(lambda: "cannot renew leases" in caplog.text)
        gate.open()
        await worker.idle()
        await until(lambda: not worker._outbox._calls.failing)
        queue.fail["claim"] = locked(1)
        await worker.idle()
    assert "cannot claim messages" in caplog.text
