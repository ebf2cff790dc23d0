"""A DeliveryWorker takes few commits for a lone message, and saves more by prefetching recipients."""

import asyncio
import math
import signal
import sqlite3
import subprocess
import sys
import time

import pytest
from queue_files import HOUR, TIMEOUT_S, execute, pending, put, row_of, write_lock
from small_disk import small_disk
from waiting import until

from peercore.outbox import outbox
from peercore.services.persistent_offline_queue import DeliveryWorker

both_engines = pytest.mark.parametrize(
    "queue_path", ["file", pytest.param("postgres", marks=pytest.mark.integration)], indirect=True
)


@pytest.fixture
def queue_path(request, queue_path):
    return request.getfixturevalue("queue_url") if getattr(request, "param", "file") == "postgres" else queue_path


@pytest.fixture(autouse=True)
def all_sends_are_fast(monkeypatch):
    """Keep the machine's load from deciding whether a worker prefetches."""
    monkeypatch.setattr(outbox, "_FAST_SEND_S", math.inf)
    monkeypatch.setattr(outbox, "_MAX_PREFETCH_WAIT_S", HOUR)


class Receiver:
    """Collects the ids of the sends. After `fast` of them, sends hang until `resume` is set."""

    def __init__(self, fast=math.inf):
        self.ids = []
        self.fast = fast
        self.resume = asyncio.Event()

    async def send(self, message):
        self.ids.append(message.message_id)
        if len(self.ids) > self.fast:
            await self.resume.wait()
        return True


def make_worker(queue, send, **options):
    return DeliveryWorker(queue, send, poll_interval=HOUR, **options)


async def put_one_each(queue, recipients):
    return await asyncio.gather(*(put(queue, f"peer {number:04}") for number in range(recipients)))


def lease_count(path):
    return execute(path, "SELECT count(*) FROM peercore_leases")[0][0]


# -- one message through an idle worker


@pytest.mark.parametrize("order", ["recipient", "none"])
async def test_two_commits_precede_the_send_and_have_stored_the_message_and_its_lease(queue, queue_path, order):
    commits = []
    stored = []

    async def send(message):
        commits.append(queue.counters["commits"] - before)
        stored.append((row_of(queue_path, message.message_id)["status"], lease_count(queue_path)))
        return True

    async with make_worker(queue, send, order=order) as worker:
        await worker.idle()
        for _ in range(10):
            before = queue.counters["commits"]
            await put(queue)
            await worker.idle()
    assert min(commits) == 2  # the scans of `idle` may add some
    assert stored == [("pending", 1)] * 10


async def test_nothing_is_sent_while_the_enqueue_cannot_commit(queue, queue_path):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        with write_lock(queue_path):
            enqueue = asyncio.create_task(put(queue))
            await until(lambda: queue.counters["busy_waits"])
            assert receiver.ids == []
        await until(lambda: receiver.ids)
    assert receiver.ids == [await enqueue]


async def in_task_group(call):
    async with asyncio.TaskGroup() as group:
        group.create_task(call)


async def awaited_after_its_start(call):
    task = asyncio.create_task(call)
    await asyncio.sleep(0)  # an eager task factory has the same effect
    await task


@pytest.mark.parametrize(
    "wrap",
    [
        pytest.param(lambda call: call, id="directly"),
        asyncio.create_task,
        asyncio.gather,
        asyncio.shield,
        pytest.param(lambda call: asyncio.wait_for(call, 60), id="wait_for"),
        awaited_after_its_start,
        in_task_group,
    ],
)
async def test_the_caller_of_enqueue_resumes_before_the_send(queue, wrap):
    events = []

    async def send(message):
        events.append("sent")
        return True

    async with make_worker(queue, send) as worker:
        await worker.idle()
        for _ in range(5):
            await wrap(put(queue))
            events.append("resumed")
            await worker.idle()
    assert events == ["resumed", "sent"] * 5


async def test_concurrent_enqueues_are_sent_by_priority(queue):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        ids = await asyncio.gather(*(put(queue, priority=priority) for priority in (9, 5, 1)))
        await worker.idle()
    assert receiver.ids == ids[::-1]


@pytest.mark.parametrize(
    "hold_back",
    [
        lambda queue, _: queue.mark_peer_offline("bob"),
        lambda queue, message_id: queue.mark_delivered(message_id),
        lambda queue, message_id: queue.mark_failed(message_id, "refused"),
    ],
    ids=["mark_peer_offline", "mark_delivered", "mark_failed"],
)
async def test_the_call_that_directly_follows_an_enqueue_can_prevent_the_send(queue, queue_path, hold_back):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        await hold_back(queue, await put(queue, "bob"))
        await worker.idle()
        assert receiver.ids == []
        assert lease_count(queue_path) == 0


@pytest.mark.parametrize(("priority", "overtakes"), [(1, True), (5, False), (9, False)])
async def test_an_urgent_message_overtakes_the_one_enqueued_directly_before(queue, priority, overtakes):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        first = await put(queue, priority=5)
        second = await put(queue, priority=priority)
        await worker.idle()
    assert receiver.ids == ([second, first] if overtakes else [first, second])


async def test_a_claim_that_fails_is_repeated(queue, queue_path):
    receiver = Receiver()
    first = await put(queue)
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        execute(queue_path, "CREATE TRIGGER refuse BEFORE INSERT ON peercore_leases BEGIN SELECT RAISE(ABORT, ''); END")
        second = await put(queue)
        await until(lambda: worker.stats()["queue_errors"])
        execute(queue_path, "DROP TRIGGER refuse")
        await worker.idle()
    assert receiver.ids == [first, second]


async def test_an_enqueue_that_had_to_wait_for_room_still_wakes_the_worker(open_queue):
    queue = open_queue(max_messages=1, on_full="block")
    await queue.mark_peer_offline("carol")
    blocker = await put(queue, "carol")
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        enqueue = asyncio.create_task(put(queue))
        await until(lambda: queue.counters["blocked"])
        await queue.mark_delivered(blocker)
        await until(lambda: receiver.ids)
    assert receiver.ids == [await enqueue]


@pytest.mark.parametrize("is_stored", [False, True])
async def test_a_cancelled_enqueue_is_sent_only_if_it_was_stored(queue, queue_path, is_stored):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        with write_lock(queue_path) as lock:
            enqueue = asyncio.create_task(put(queue, message_id="cancelled"))
            await until(lambda: queue.counters["busy_waits"])
            if is_stored:
                lock.execute("ROLLBACK")
                block_until_stored(queue_path, "cancelled")
            enqueue.cancel()
            await asyncio.wait([enqueue])
        await worker.idle()
    assert enqueue.cancelled()
    assert receiver.ids == (["cancelled"] if is_stored else [])
    assert await pending(queue) == []
    assert lease_count(queue_path) == 0


def block_until_stored(path, message_id):
    """Block the loop, so that the enqueue does not learn of its commit."""
    deadline = time.monotonic() + TIMEOUT_S
    while row_of(path, message_id) is None:
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.mark.parametrize("iterations", range(4))
async def test_a_worker_that_stops_during_an_enqueue_leaves_no_lease(queue, queue_path, iterations):
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
        enqueue = asyncio.create_task(put(queue))
        for _ in range(iterations):
            await asyncio.sleep(0)
    assert [await enqueue] == await pending(queue)
    assert receiver.ids == []
    assert lease_count(queue_path) == 0


@both_engines
async def test_two_idle_workers_send_each_message_once(queue):
    receiver = Receiver()
    ids = []
    async with make_worker(queue, receiver.send) as first, make_worker(queue, receiver.send) as second:
        for recipients in (1, 1, 100):
            await asyncio.gather(first.idle(), second.idle())
            ids.extend(await put_one_each(queue, recipients))
            await until(lambda: len(receiver.ids) >= len(ids))
    assert sorted(receiver.ids) == sorted(ids)


# -- many recipients


@both_engines
async def test_fast_sends_take_few_claims(queue):
    ids = await put_one_each(queue, 480)
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
    assert receiver.ids == ids
    assert worker._outbox._claims <= 15  # 30 without prefetching


async def test_a_slot_is_free_while_its_delivery_is_recorded(queue, queue_path):
    await put_one_each(queue, 20)
    receiver = Receiver(fast=1)
    async with make_worker(queue, receiver.send, concurrency=1) as worker:
        await until(lambda: len(receiver.ids) == 2)
        with write_lock(queue_path):
            receiver.resume.set()
            await until(lambda: len(receiver.ids) > 2)
            assert worker.stats()["delivered"] == 1


@both_engines
async def test_the_lease_limit_and_the_order_hold_when_prefetched_recipients_have_backlogs(queue):
    await put_one_each(queue, 30)
    backlogs = {f"rear {number}": [] for number in range(8)}
    await asyncio.gather(*(put(queue, recipient, {"n": n}) for recipient in backlogs for n in range(10)))
    leases = []
    recipients = []

    async def send(message):
        stats = worker.stats()
        leases.append(stats["claimed"] - stats["delivered"])
        recipients.append(stats["recipients_active"])
        backlogs.get(message.recipient_id, []).append(message.payload["n"])
        return True

    async with make_worker(queue, send, concurrency=2, per_recipient=8) as worker:
        await until(lambda: len(leases) == 110)
    assert max(recipients) > 2
    assert max(leases) <= 2 * 8
    assert list(backlogs.values()) == [list(range(10))] * 8


async def test_slow_sends_are_not_prefetched_so_a_second_worker_gets_the_rest(queue, open_queue, monkeypatch):
    monkeypatch.undo()
    ids = await put_one_each(queue, 40)
    slow = Receiver(fast=4)
    other = Receiver()

    async def send(message):
        await asyncio.sleep(0.02)
        return await slow.send(message)

    async with make_worker(queue, send, concurrency=4) as first:
        await until(lambda: len(slow.ids) == 8)
        async with make_worker(open_queue(), other.send) as second:
            await second.idle()
        slow.resume.set()
    assert first.stats()["claimed"] == 8
    assert other.ids == ids[8:]


@both_engines
async def test_a_second_worker_gets_the_prefetched_messages_when_sends_turn_slow(queue, open_queue, monkeypatch):
    monkeypatch.setattr(outbox, "_MAX_PREFETCH_WAIT_S", 0.01)
    ids = await put_one_each(queue, 20)
    slow = Receiver(fast=1)
    other = Receiver()
    async with make_worker(queue, slow.send, concurrency=1) as first:
        await until(lambda: first.stats()["released"])
        async with make_worker(open_queue(), other.send) as second:
            await second.idle()
        slow.resume.set()
    assert other.ids == ids[2:]


async def test_released_recipients_are_claimed_again_and_coming_online_still_ends_their_backoff(queue, monkeypatch):
    monkeypatch.setattr(outbox, "_MAX_PREFETCH_WAIT_S", 0.01)
    ids = await put_one_each(queue, 10)
    await asyncio.gather(*(queue.mark_failed(message_id, "offline") for message_id in ids))
    receiver = Receiver(fast=1)
    async with make_worker(queue, receiver.send, concurrency=1) as worker:
        await worker.idle()
        for number in range(10):  # `mark_peer_online` would not announce them all in one iteration
            queue._notify(f"peer {number:04}", True)
        await until(lambda: worker.stats()["released"])
        receiver.resume.set()
        await until(lambda: len(receiver.ids) == 10)
    assert sorted(receiver.ids) == sorted(ids)


async def test_a_stopping_worker_releases_what_it_has_prefetched(queue, queue_path):
    await put_one_each(queue, 20)
    receiver = Receiver(fast=2)
    async with make_worker(queue, receiver.send, concurrency=1) as worker:
        await until(lambda: len(receiver.ids) == 3)
        receiver.resume.set()
    assert worker.stats()["released"] > 0
    assert (await queue.get_stats()).delivered == len(receiver.ids) == 3
    assert lease_count(queue_path) == 0


# -- crashes and full disks

KILLED_IN_A_SEND = """
import asyncio, os, signal, sys
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

async def main(path, count, fatal):
    async def send(message):
        if message.message_id == fatal:
            os.kill(os.getpid(), signal.SIGKILL)
        print(message.message_id, flush=True)
        return True

    queue = PersistentOfflineQueue(path)
    async with DeliveryWorker(queue, send, concurrency=4, per_recipient=8) as worker:
        await worker.idle()
        await asyncio.gather(*(queue.enqueue("a", str(n), "t", {}, message_id=str(n)) for n in range(int(count))))
        await worker.idle()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.integration
@pytest.mark.parametrize(("count", "fatal"), [(1, 0), (100, 50)])
async def test_kill_9_loses_nothing_and_repeats_only_leased_messages(queue, queue_path, wall_clock, count, fatal):
    command = [sys.executable, "-c", KILLED_IN_A_SEND, str(queue_path), str(count), str(fatal)]
    killed = await asyncio.to_thread(subprocess.run, command, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
    assert killed.returncode == -signal.SIGKILL
    leases = lease_count(queue_path)
    assert 1 <= leases <= 4 * 8

    wall_clock.now = time.time() + HOUR
    receiver = Receiver()
    async with make_worker(queue, receiver.send) as worker:
        await worker.idle()
    sent = killed.stdout.split() + receiver.ids
    assert set(sent) == {str(number) for number in range(count)}
    assert len(sent) < count + leases
    assert execute(queue_path, "SELECT DISTINCT status, retry_count FROM messages") == [("delivered", 0)]


@pytest.mark.integration
async def test_a_full_disk_repeats_no_prefetched_message_and_sends_no_rejected_one(open_queue, tmp_path):
    receiver = Receiver(fast=20)
    with small_disk(tmp_path / "disk") as disk:
        async with open_queue(disk.folder / "queue.db") as queue:
            ids = await put_one_each(queue, 200)
            async with make_worker(queue, receiver.send) as worker:
                await until(lambda: len(receiver.ids) == 20 + 16)  # every slot hangs
                await queue.close()  # gives up the space that is reserved for the journal
                disk.fill()
                receiver.resume.set()
                await worker.idle()
                with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                    await put(queue, payload={"pad": "x" * 2_000_000})
                await worker.idle()
                disk.free()
                ids.append(await put(queue))
                await until(lambda: len(receiver.ids) >= len(ids))
            assert worker.stats()["queue_errors"] > 0
            assert sorted(receiver.ids) == sorted(ids)
            assert (await queue.get_stats()).delivered == len(ids)
