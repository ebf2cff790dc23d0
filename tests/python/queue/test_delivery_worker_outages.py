"""DeliveryWorker on a real queue when a peer or a worker fails: postponing, recalling sends, and crash recovery."""

import asyncio
import concurrent.futures
import contextlib
import math
import threading
from datetime import UTC, datetime

import pytest
from delivery_waiting import TIMEOUT_S, Gate
from queue_files import HOUR, pending, put
from waiting import until

from peercore.errors import DoNotRetry, RetryLater
from peercore.outbox.store import ClaimRequest, SendResult, generation
from peercore.pool.errors import StatusError
from peercore.queue.offline_queue import QueueStore
from peercore.services.connection_pool import CircuitBreakerOpenError, PooledConnectionManager
from peercore.services.persistent_offline_queue import DeliveryWorker

both_orders = pytest.mark.parametrize("order", ["recipient", "none"])
STOPPERS = {
    "offline": lambda queue: queue.mark_peer_offline("bob"),
    "purge": lambda queue: queue.purge(recipient_id="bob"),
}
both_stoppers = pytest.mark.parametrize("stop_sends", STOPPERS.values(), ids=STOPPERS)


def raising(error):
    async def send(message):
        raise error

    return send


async def send_due(queue, send, **options):
    """Run a worker until nothing is due, and return its counters."""
    async with DeliveryWorker(queue, send, **options) as worker:
        await asyncio.wait_for(worker.idle(), TIMEOUT_S)
    return worker.stats()


async def put_many(queue, count, recipient="bob", **options):
    return await asyncio.gather(*(put(queue, recipient, **options) for _ in range(count)))


async def claim_as_another_worker(queue):
    return await QueueStore(queue).claim("another", ClaimRequest(30, 16, 16, "", {}, False))


# -- RetryLater and DoNotRetry


@pytest.mark.parametrize(("seconds", "delay"), [(0, 0.1), (20, 20), (3600, 300), (math.inf, 300)])
async def test_retry_later_uses_no_attempt_and_survives_a_restart(open_queue, wall_clock, caplog, seconds, delay):
    failures = []
    async with open_queue() as queue:
        first, _ = await put_many(queue, 2, max_retries=1)
        stats = await send_due(queue, raising(RetryLater(seconds)), on_failed=lambda *call: failures.append(call))
    assert (stats["postponed"], stats["retried"], failures) == (1, 0, [])
    assert f"postponed by {delay:.1f} s" in caplog.text

    queue = open_queue()
    assert (await queue.find(first)).retry_count == 0
    assert await queue.attempts(first) == []
    wall_clock.advance(delay - 0.05)
    assert (await send_due(queue, bool))["claimed"] == 0
    wall_clock.advance(0.1)
    assert (await send_due(queue, bool))["delivered"] == 2


@both_orders
async def test_a_postponed_message_is_sent_when_due_without_a_poll(open_queue, order):
    errors = [RetryLater(0)]

    def send(message):
        if errors:
            raise errors.pop()
        return True

    queue = open_queue(clock=None)
    await put(queue, max_retries=1)
    async with DeliveryWorker(queue, send, order=order, poll_interval=3600) as worker:
        await until(lambda: worker.stats()["delivered"])


async def test_a_postponed_message_still_expires(queue, wall_clock):
    await put(queue, ttl_hours=0.01, max_retries=1)
    await send_due(queue, raising(RetryLater(60)))
    wall_clock.advance(61)
    assert (await send_due(queue, bool))["claimed"] == 0
    assert len(await queue.dead_letters()) == 1


async def test_do_not_retry_makes_a_dead_letter_at_once(queue):
    errors = []
    message_id = await put(queue)
    await send_due(queue, raising(DoNotRetry("no such user")), on_dead=lambda _, error: errors.append(error))
    assert errors == ["DoNotRetry: no such user"]
    assert [message.message_id for message in await queue.dead_letters()] == [message_id]


@pytest.mark.parametrize("error", [OSError(), DoNotRetry(), RetryLater(5)], ids=repr)
async def test_a_worker_that_lost_its_lease_leaves_the_message_to_the_new_owner(queue, wall_clock, error):
    async def send(message):
        wall_clock.advance(2 * HOUR)
        await claim_as_another_worker(queue)
        raise error

    dead = []
    await put(queue, max_retries=1)
    stats = await send_due(queue, send, concurrency=1, lease_seconds=HOUR, on_dead=lambda *call: dead.append(call))
    (row,) = await queue.records()
    assert (row["status"], row["lease_owner"], row["next_retry_at"]) == ("pending", "another", None)
    assert (stats["lost_leases"], stats["dead"], dead) == (1, 0, [])


# -- sending through the connection pool


@contextlib.asynccontextmanager
async def pool_to_bob(responses, **peer_options):
    """Yield a pool whose peer sends `responses` (a status and any headers), and then only 200."""

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        head = responses.pop(0) if responses else "200 OK"
        writer.write(f"HTTP/1.1 {head}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, PooledConnectionManager() as pool:
        pool.register_peer("bob", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", **peer_options)
        yield pool


def posting(pool, raise_for_status=True):
    async def send(message):
        await pool.post("bob", "/inbox", raise_for_status=raise_for_status)
        return True

    return send


@both_orders
async def test_a_backlog_survives_an_open_circuit_breaker(queue, wall_clock, order):
    await put_many(queue, 10, max_retries=2)
    async with pool_to_bob(["503 Unavailable"], failure_threshold=1, recovery_timeout=HOUR) as pool:
        for _ in range(4):
            await send_due(queue, posting(pool), order=order, concurrency=1)
            wall_clock.advance(10)
    assert sum(row["retry_count"] for row in await queue.records()) == 1
    assert (await send_due(queue, bool, order=order))["delivered"] == 10


@pytest.mark.parametrize("raise_for_status", [None, True])
async def test_a_429_postpones_the_message_for_its_retry_after(queue, wall_clock, raise_for_status):
    message_id = await put(queue)
    async with pool_to_bob(["429 Slow Down\r\nRetry-After: 90"]) as pool:
        await send_due(queue, posting(pool, raise_for_status))
    message = await queue.find(message_id)
    assert message.retry_count == 0
    assert message.next_retry_at.timestamp() - wall_clock() == pytest.approx(90)


@pytest.mark.parametrize(("redirect", "counter"), [(303, "retried"), (307, "postponed")])
async def test_a_429_counts_if_the_post_was_handled_before_a_redirect(queue, redirect, counter):
    await put(queue)
    async with pool_to_bob([f"{redirect} Moved\r\nLocation: /next", "429 Slow Down\r\nRetry-After: 90"]) as pool:
        assert (await send_due(queue, posting(pool)))[counter] == 1


@pytest.mark.parametrize("compat", [None, "v1.2"])
async def test_a_dead_peer_yields_a_dead_letter_before_the_message_expires(open_queue, wall_clock, compat):
    events = []
    hooks = {"on_failed": lambda *_: events.append("failed"), "on_dead": lambda *_: events.append("dead")}
    queue = open_queue(compat=compat)
    await put(queue, ttl_hours=1, max_retries=2)
    for counter in ("postponed", "postponed", "retried", "dead"):
        assert (await send_due(queue, raising(CircuitBreakerOpenError()), **hooks))[counter] == 1
        wall_clock.advance(HOUR / 4)
    assert events == ["failed", "failed", "failed", "dead"]


async def test_a_malformed_status_error_is_an_ordinary_failure(queue):
    await put(queue)
    assert (await send_due(queue, raising(StatusError(429, headers="not a mapping"))))["retried"] == 1


# -- mark_peer_offline and purge


@both_orders
@both_stoppers
async def test_claimed_sends_are_stopped_and_other_recipients_go_on(queue, order, stop_sends):
    gate = Gate()
    await put_many(queue, 20)
    await put_many(queue, 3, "carol")
    async with DeliveryWorker(queue, gate.send, order=order, concurrency=2) as worker:
        await until(lambda: len(gate.inside) == 2)
        await queue.mark_peer_online("bob")  # must not override the later offline mark
        await stop_sends(queue)
        gate.open()
        await worker.idle()
        assert worker.stats()["delivered"] == 1 + 3
        assert not any(row["lease_owner"] or row["retry_count"] for row in await queue.records())
        await queue.mark_peer_online("bob")
        await worker.idle()
    assert (await queue.get_stats()).pending == 0


@both_stoppers
async def test_sends_of_a_claim_in_progress_are_stopped(queue, monkeypatch, stop_sends):
    real_claim = QueueStore.claim

    async def claim(store, owner, request):
        result = await real_claim(store, owner, request)
        if result.messages:
            await stop_sends(queue)
        return result

    await put_many(queue, 3)
    monkeypatch.setattr(QueueStore, "claim", claim)
    assert (await send_due(queue, bool))["delivered"] == 0


@both_stoppers
async def test_sends_that_wait_for_a_thread_are_stopped(queue, stop_sends):
    started = threading.Event()
    stopped = threading.Event()

    def send(message):
        started.set()
        return stopped.wait(TIMEOUT_S)

    asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(1))
    await put_many(queue, 5)
    async with DeliveryWorker(queue, send, order="none") as worker:
        await until(started.is_set)
        await stop_sends(queue)
        stopped.set()
        await worker.idle()
    assert (worker.stats()["delivered"], worker.stats()["retried"]) == (1, 0)


@both_stoppers
async def test_sends_are_stopped_from_another_thread_while_the_loop_is_busy(queue, stop_sends):
    async def send(message):
        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            thread.submit(asyncio.run, stop_sends(queue)).result()
        return True

    await put_many(queue, 5)
    assert (await send_due(queue, send, order="none"))["delivered"] == 1


@both_orders
@pytest.mark.parametrize("by", ["message_ids", "older_than"])
async def test_the_messages_that_a_purge_spares_are_sent_in_order_without_a_poll(queue, wall_clock, order, by):
    purged = await put(queue, priority=3)
    wall_clock.advance(10)
    spared = [await put(queue, priority=priority) for priority in (1, 2, 4, 5)]
    filters = {"message_ids": [purged], "older_than": datetime.fromtimestamp(wall_clock() - 5, UTC)}
    sent = []

    async def send(message):
        if not sent:
            await queue.purge(status="pending", **{by: filters[by]})
        sent.append(message.message_id)
        return True

    async with DeliveryWorker(queue, send, order=order, concurrency=1, poll_interval=3600):
        await until(lambda: spared[-1] in sent)
    assert sent == spared


@both_orders
@pytest.mark.parametrize("delay", [0, 0.05], ids=["at once", "after the next claim"])
@pytest.mark.parametrize("elsewhere", [False, True], ids=["same queue object", "another queue object"])
async def test_the_running_send_of_a_purged_message_does_not_deliver_its_replacement(
    queue, open_queue, wall_clock, order, delay, elsewhere
):
    purger = open_queue() if elsewhere else queue
    await queue.enqueue("alice", "bob", "note", {"text": "old"}, message_id="reused")
    reported = []

    async def send(message):
        if message.payload["text"] == "old":
            await purger.purge(message_ids=["reused"])
            wall_clock.advance(0.001)
            await purger.enqueue("alice", "bob", "note", {"text": "new"}, message_id="reused")
            await asyncio.sleep(delay)
        return True

    def report(message):
        reported.append(message.payload["text"])

    async with DeliveryWorker(queue, send, order=order, on_delivered=report, poll_interval=0.01):
        await until(lambda: len(reported) == 2)
    assert sorted(reported) == ["new", "old"]
    assert await pending(queue) == []


async def test_a_late_delivery_spares_a_replacement_that_is_stored_just_before_its_write(queue, wall_clock):
    sent = await queue.find(await put(queue, message_id="reused"))
    store = QueueStore(queue)
    writes = []

    async def write(operation):
        writes.append(operation)
        if len(writes) == 2:  # the first one has found that the lease is gone
            await queue.purge(message_ids=["reused"])
            wall_clock.advance(0.001)
            await put(queue, message_id="reused")
        return await queue._write(operation)

    store._write = write
    await store.record("former owner", sent, SendResult())
    assert len(writes) == 2
    assert await pending(queue) == ["reused"]


@pytest.mark.parametrize("text_timestamps", [False, True])
@pytest.mark.parametrize(
    "result",
    [SendResult(), SendResult("no"), SendResult("no", final=True), SendResult("no", postpone_s=60)],
    ids=["delivered", "failed", "rejected", "postponed"],
)
async def test_a_result_without_a_lease_changes_only_the_sent_message(open_queue, wall_clock, text_timestamps, result):
    queue = open_queue(text_timestamps=text_timestamps)
    purged = await queue.find(await put(queue, message_id="reused"))
    await queue.purge(message_ids=["reused"])
    wall_clock.advance(0.001)
    replacement = await queue.find(await put(queue, message_id="reused"))

    await QueueStore(queue).record_unleased("reused", generation(purged), result)
    assert await queue.find("reused") == replacement
    await QueueStore(queue).record_unleased("reused", generation(replacement), result)
    assert await queue.find("reused") != replacement


async def test_purge_deletes_only_the_given_ids(queue, monkeypatch):
    monkeypatch.setattr("peercore.queue.handle._SLICE", 2)
    kept, *ids = await put_many(queue, 8)
    await queue.mark_delivered(ids[0])
    assert await queue.purge(message_ids=[]) == {}
    assert await queue.purge(message_ids=iter(())) == {}
    assert await queue.purge(message_ids=["", "unknown"]) == {}
    assert await queue.purge(message_ids=ids, recipient_id="carol") == {}
    with pytest.raises(TypeError, match="list of ids"):
        await queue.purge(message_ids=kept)
    assert await queue.purge(message_ids=ids + ids, dry_run=True) == {"pending": 6, "delivered": 1}
    assert await queue.purge(message_ids=reversed(ids)) == {"pending": 6, "delivered": 1}
    assert await pending(queue) == [kept]


# -- crashes


async def test_an_unordered_worker_keeps_its_concurrency_after_one_crash(queue, wall_clock):
    for recipient in "abcd":
        await put_many(queue, 8, recipient)
    await claim_as_another_worker(queue)
    wall_clock.advance(31)
    gate = Gate()
    async with DeliveryWorker(queue, gate.send, order="none") as worker:
        await until(lambda: gate.inside)
        in_flight = worker.stats()["in_flight"]
        gate.open()
        await worker.idle()
    assert in_flight == 15  # the last slot is kept for a further recipient
    assert worker.stats()["delivered"] == 32
