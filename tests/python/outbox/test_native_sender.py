"""Webhooks are sent without a task, and every attempt that does not simply succeed is handed over to one."""

import asyncio
import gc
import os
import random
import socket
import threading
import weakref
from collections import Counter
from contextvars import ContextVar
from functools import partial

import pytest
import pytest_asyncio
from aiohttp import web
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from queue_files import HOUR, execute, put, row_of, update_row
from waiting import until
from webhook_receivers import Receiver, accept, responding, stall

from peercore._core import Lease
from peercore.outbox.outbox import Outbox
from peercore.pool.error_import import import_errors
from peercore.queue.messages import QueuedMessage
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker, PersistentOfflineQueue
from tests.servers.scripted import ScriptedServer, send
from tests.servers.scripted import request as read_request


@pytest_asyncio.fixture
async def bob():
    async with Receiver() as receiver:
        yield receiver


@pytest_asyncio.fixture
async def pool(bob):
    async with PooledConnectionManager() as pool:
        pool.register_peer("bob", bob.url, failure_threshold=1000)
        yield pool


@pytest.fixture
def tasks(monkeypatch):
    """The ids of the messages that got a task."""
    ids = []
    deliver = Outbox._deliver

    def note(self, lease, *rest):
        ids.append(lease.message.message_id)
        return deliver(self, lease, *rest)

    monkeypatch.setattr(Outbox, "_deliver", note)
    return ids


def lease_count(path):
    return execute(path, "SELECT count(*) FROM peercore_leases")[0][0]


async def put_many(queue, count):
    return [await put(queue) for _ in range(count)]


async def send_due(queue, pool, **options):
    async with HttpDeliveryWorker(queue, pool, **options) as worker:
        await worker.idle()
    return worker.stats()


# -- deliveries


@pytest.mark.parametrize("order", ["recipient", "none"])
@pytest.mark.parametrize("signs", [False, True])
async def test_a_delivery_needs_no_task_and_without_headers_no_message(queue, pool, tasks, monkeypatch, order, signs):
    ids = await put_many(queue, 20)
    made = []
    initialize = QueuedMessage.__init__
    monkeypatch.setattr(QueuedMessage, "__init__", lambda *fields: made.append(initialize(*fields)))
    stats = await send_due(queue, pool, order=order, headers=(lambda message, body: {"A": "b"}) if signs else None)
    assert (stats["delivered"], tasks, len(made)) == (20, [], len(ids) if signs else 0)
    assert (await pool.get_metrics("bob"))["successful_requests"] == 20


@pytest.mark.parametrize("signs", [False, True])
async def test_a_traced_delivery_needs_no_task_and_begins_a_trace(queue, pool, bob, tasks, monkeypatch, signs):
    spans = []
    provider, processor = TracerProvider(shutdown_on_exit=False), SpanProcessor()
    processor.on_end = spans.append
    provider.add_span_processor(processor)
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", provider)
    await put_many(queue, 3)
    with provider.get_tracer("shop").start_as_current_span("startup", end_on_exit=False):
        await send_due(queue, pool, headers=(lambda message, body: {"A": "b"}) if signs else None)
    assert [(span.parent, span.attributes["http.response.status_code"] // 100) for span in spans] == [(None, 2)] * 3
    sent = [request.headers["traceparent"].split("-")[2] for request in bob.requests]
    assert (sent, tasks) == ([f"{span.context.span_id:016x}" for span in spans], [])


@pytest.mark.parametrize(
    "stored",
    [
        '{"a":1,"b":[1.50,1e2,null]}',
        ' {"a": 1, "a": 2}\n',
        '{"name": "Zoë \\u00eb \\ud83d"}',
        '{"large": 123456789012345678901234567890}',
        '"text"',
        "[" * 400 + "]" * 400,
    ],
    ids=["compact", "repeated key", "not ASCII", "large number", "no object", "deep"],
)
async def test_the_body_is_the_stored_text(queue, queue_path, pool, bob, stored):
    update_row(queue_path, await put(queue), payload=stored)
    await send_due(queue, pool)
    assert [request.body for request in bob.requests] == [stored.encode()]


async def test_a_recipient_that_is_not_utf_8_fails_only_its_own_message(queue, queue_path, pool, bob):
    odd, plain = await put_many(queue, 2)
    execute(queue_path, "UPDATE messages SET recipient_id = CAST(x'ff' AS TEXT) WHERE message_id = ?", odd)
    stats = await send_due(queue, pool)
    assert (bob.accepted, stats["retried"]) == ([plain], 1)


async def test_a_busy_recipients_record_shares_its_commit_with_the_next_claim(queue, pool, bob, monkeypatch):
    monkeypatch.setattr("peercore.outbox.outbox._MAX_BATCH_WAIT_S", HOUR)
    ids = await put_many(queue, 80)
    commits = []
    await send_due(queue, pool, headers=lambda *_: commits.append(queue.counters["commits"]) or {}, poll_interval=HOUR)
    assert bob.accepted == ids
    # A transaction waits only 2 ms for the claim, which a busy machine can exceed.
    assert min(commits[first] - commits[first - 1] for first in range(8, 80, 8)) == 1


async def test_deliveries_are_recorded_although_the_claim_beside_them_fails(queue, queue_path, pool, bob):
    async def refuse_leases(request):
        bob.handler = accept
        execute(queue_path, "CREATE TRIGGER refuse BEFORE INSERT ON peercore_leases BEGIN SELECT RAISE(ABORT, ''); END")
        return web.Response()

    bob.handler = refuse_leases
    ids = await put_many(queue, 12)
    async with HttpDeliveryWorker(queue, pool, poll_interval=HOUR) as worker:
        await until(lambda: worker.stats()["queue_errors"] and worker.stats()["delivered"] == 8)
        assert (await queue.get_stats()).delivered == 8
        execute(queue_path, "DROP TRIGGER refuse")
        await until(lambda: worker.stats()["delivered"] == 12)
    assert bob.accepted == ids


async def test_a_worker_keeps_nothing_of_delivered_messages(queue, pool):
    async with HttpDeliveryWorker(queue, pool) as worker:
        await put_many(queue, 20)
        await worker.idle()
        gc.collect()
        assert not [each for each in gc.get_objects() if isinstance(each, Lease) and worker._outbox.owns(each.owner)]
    outbox = weakref.ref(worker._outbox)
    del worker
    await asyncio.sleep(0)
    gc.collect()
    assert outbox() is None


# -- the hand-over


async def test_a_failure_continues_the_same_attempt_in_the_same_context(queue, pool, bob, tasks):
    current = ContextVar("current", default="none")
    seen = []

    def headers(message, body):
        seen.append(current.get())
        current.set(message.message_id)
        return {}

    bob.handler = responding(400)
    ids = await put_many(queue, 2)
    await send_due(queue, pool, order="none", headers=headers, on_response=lambda *_: seen.append(current.get()))
    assert (seen[:2], sorted(seen[2:]), sorted(tasks)) == (["none"] * 2, sorted(ids), sorted(ids))
    assert len(bob.requests) == (await pool.get_metrics("bob"))["total_requests"] == 2


@pytest.mark.parametrize("failure", [503, "disconnect"])
async def test_scattered_failures_that_arrive_together_do_not_open_the_breaker(queue, pool, failure):
    await import_errors()  # failures that wait for this import are not counted
    writers = []

    async def serve(reader, writer):
        await reader.readuntil(b"}")
        writers.append(writer)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        pool.register_peer("carol", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", failure_threshold=3)
        for _ in range(8):
            await queue.enqueue("alice", "carol", "note", {}, max_retries=1)
        async with HttpDeliveryWorker(queue, pool, order="none") as worker:
            await until(lambda: len(writers) == 8)
            for writer, status in zip(writers, [200, failure] * 4, strict=True):  # in one iteration of the loop
                if status != "disconnect":
                    writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status)
                writer.write_eof()  # unlike `close`, it acts at once
                writer.close()
            await worker.idle()
    assert (worker.stats()["delivered"], worker.stats()["dead"]) == (4, 4)
    assert (await pool.get_circuit_states())["carol"] == "closed"


async def test_an_awaitable_from_a_synchronous_headers_function_is_awaited(queue, pool, bob):
    await put(queue)
    await send_due(queue, pool, headers=lambda message, body: asyncio.sleep(0, {"Signature": "late"}))
    assert [request.headers["Signature"] for request in bob.requests] == ["late"]


async def test_a_request_that_python_makes_goes_to_the_url_that_its_headers_registered(queue, pool, bob, monkeypatch):
    def register(message, body):
        pool.register_peer("carol", f"{bob.url}/{message.payload}")
        return {}

    monkeypatch.setattr(pool, "_post_once", partial(PooledConnectionManager._post_once, pool))  # not native
    for number in range(8):
        await put(queue, "carol", str(number))
    await send_due(queue, pool, headers=register, order="none")
    assert sorted((each.target, each.body) for each in bob.requests) == [(f"/{n}", b'"%d"' % n) for n in range(8)]


@pytest.mark.parametrize("how", ["time is up", "stop is cancelled"])
async def test_an_abort_ends_the_requests_and_releases_their_messages_untried(queue, queue_path, pool, bob, how):
    bob.handler = stall
    ids = await put_many(queue, 12)
    worker = HttpDeliveryWorker(queue, pool, order="none", drain_timeout=0 if how == "time is up" else None)
    await worker.start()
    await until(lambda: len(bob.requests) == 8)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: not worker.running)
    if how == "stop is cancelled":
        stopping.cancel()
    await until(lambda: "stopped" in repr(worker))
    assert (lease_count(queue_path), [row_of(queue_path, each)["retry_count"] for each in ids]) == (0, [0] * 12)
    bob.handler = accept
    assert (await send_due(queue, pool, order="none"))["delivered"] == 12, "the requests have left their connections"


async def test_a_stop_waits_for_the_responses_and_records_them(queue, pool, bob):
    may_respond = asyncio.Event()

    async def respond_late(request):
        await may_respond.wait()
        return web.Response()

    bob.handler = respond_late
    ids = await put_many(queue, 3)
    worker = HttpDeliveryWorker(queue, pool)
    await worker.start()
    await until(lambda: bob.requests)
    stopping = asyncio.create_task(worker.stop())
    await until(lambda: worker.stats()["released"] == 2)
    assert not stopping.done()
    may_respond.set()
    await stopping
    assert (bob.accepted, (await queue.get_stats()).delivered) == (ids[:1], 1)


async def test_a_2xx_whose_body_is_incomplete_is_a_delivery(queue, pool):
    script = [read_request(), send(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nonly a part"), read_request()]
    with ScriptedServer(script) as server:
        pool.register_peer("carol", server.url)
        await put(queue, "carol")
        assert (await send_due(queue, pool))["delivered"] == 1


async def test_a_request_whose_lease_is_lost_is_cancelled(queue, queue_path, pool, bob):
    bob.handler = stall
    message_id = await put(queue)
    async with HttpDeliveryWorker(queue, pool, lease_seconds=0.1) as worker:
        await until(lambda: bob.requests)
        execute(queue_path, "UPDATE peercore_leases SET owner = 'another', until = '2999-01-01'")
        await until(lambda: worker.stats()["lost_leases"] and not worker.stats()["in_flight"])
    assert (worker.stats()["lost_leases"], row_of(queue_path, message_id)["retry_count"]) == (1, 0)


@pytest.mark.parametrize("how", ["unregister", "stop", "stop from another thread"])
async def test_a_request_ends_with_its_peer_or_its_pool(queue, pool, bob, how):
    bob.handler = stall
    await put(queue)
    async with HttpDeliveryWorker(queue, pool) as worker:
        await until(lambda: bob.requests)
        if how == "unregister":
            pool.unregister_peer("bob")
        elif how == "stop":
            await pool.stop()
        else:
            await asyncio.to_thread(asyncio.run, pool.stop())
        await until(lambda: worker.stats()["retried"])


# -- a headers function that calls back


async def test_a_recall_from_another_thread_keeps_the_next_requests_from_starting(queue, pool, bob):
    def headers(message, body):
        thread = threading.Thread(target=asyncio.run, args=(queue.mark_peer_offline("bob"),))
        thread.start()
        thread.join()
        return {}

    ids = await put_many(queue, 8)
    await send_due(queue, pool, order="none", headers=headers)
    assert bob.accepted == ids[:1]


async def test_headers_may_abort_the_worker(queue, queue_path, pool, bob):
    calls = []

    def headers(message, body):
        calls.append(message.message_id)
        if len(calls) == 3:
            worker._outbox.life.abort()  # as a stop does, if the function runs the event loop
        return {}

    bob.handler = stall
    ids = await put_many(queue, 8)
    worker = HttpDeliveryWorker(queue, pool, order="none", headers=headers)
    await worker.run()
    assert (calls, lease_count(queue_path), worker.stats()["retried"]) == (ids[:3], 0, 0)


async def test_no_request_starts_after_slow_headers_have_used_up_the_lease(queue, pool, wall_clock):
    calls = []

    def headers(message, body):
        calls.append(worker.stats()["claimed"])
        if len(calls) == 1:
            wall_clock.advance(31)
        return {}

    await put_many(queue, 3)
    async with HttpDeliveryWorker(queue, pool, order="none", headers=headers) as worker:
        await worker.idle()
    assert calls[0] == 3 < min(calls[1:]), "the others were claimed again"


@pytest.mark.parametrize("seed", range(4))
async def test_every_message_ends_once_whatever_the_headers_function_and_the_server_do(queue, queue_path, pool, seed):
    chance = random.Random(seed)
    names = [f"peer {number}" for number in range(5)]

    async def respond(request):
        await asyncio.sleep(chance.choice([0, 0, 0.002]))
        return web.Response(status=chance.choice([200, 200, 200, 400]))

    def headers(message, body):
        action = chance.randrange(12)
        if action == 0:
            pool.unregister_peer(chance.choice(names))  # ends the requests that are in flight to it
        elif action == 1:
            raise ValueError("no key")
        elif action == 2:
            gc.collect(0)
        elif action == 3:
            worker._outbox.life.abort()
        pool.register_peer(message.recipient_id, receiver.url, failure_threshold=1000)
        return asyncio.sleep(0, {}) if action == 4 else {}

    async with Receiver(respond) as receiver:
        ids = await asyncio.gather(*(put(queue, chance.choice(names), max_retries=1) for _ in range(60)))
        worker = HttpDeliveryWorker(queue, pool, headers=headers, order=chance.choice(["none", "recipient"]))
        while (await queue.get_stats()).pending:
            async with worker:
                await until(lambda: not worker.running or worker.stats()["delivered"] + worker.stats()["dead"] == 60)
            assert lease_count(queue_path) == 0
    statuses = {each: row_of(queue_path, each)["status"] for each in ids}
    assert Counter(statuses.values()) == {"delivered": worker.stats()["delivered"], "failed": worker.stats()["dead"]}
    assert {each for each in ids if statuses[each] == "delivered"} <= set(receiver.accepted)


# -- the process


def test_a_loop_that_ends_during_a_request_releases_its_message(queue_path):
    async def start_only():
        await put(queue)
        await worker.start()
        await until(lambda: worker.stats()["in_flight"])

    with socket.create_server(("127.0.0.1", 0)) as silent:
        queue, pool = PersistentOfflineQueue(str(queue_path)), PooledConnectionManager()
        pool.register_peer("bob", f"http://127.0.0.1:{silent.getsockname()[1]}")
        worker = HttpDeliveryWorker(queue, pool)
        asyncio.run(start_only())
    assert (lease_count(queue_path), worker.stats()["released"]) == (0, 1)
    asyncio.run(queue.close())


@pytest.mark.parametrize(("ending", "leases_left"), [(SystemExit, 1), (KeyboardInterrupt, 0)])
def test_headers_that_end_the_program_are_called_once_and_let_it_clean_up(queue_path, ending, leases_left):
    events = []

    def headers(message, body):
        events.append("headers")
        raise ending

    async def main():
        try:
            async with PersistentOfflineQueue(str(queue_path)) as queue, PooledConnectionManager() as pool:
                await put_many(queue, 8)
                await HttpDeliveryWorker(queue, pool, order="none", headers=headers).run()
        finally:
            events.append("cleaned up")

    with pytest.raises(ending):
        asyncio.run(main())
    assert (events, lease_count(queue_path)) == (["headers", "cleaned up"], leases_left)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
async def test_a_forked_child_leaves_the_parents_requests_alone(queue, pool, bob):
    async def fork_and_accept(request):
        if (child := os.fork()) == 0:
            worker._outbox._http.close()
            gc.collect()
            os._exit(0)
        assert (await asyncio.to_thread(os.waitpid, child, 0))[1] == 0
        return web.Response()

    bob.handler = fork_and_accept
    ids = await put_many(queue, 2)
    async with HttpDeliveryWorker(queue, pool) as worker:
        await worker.idle()
    assert (bob.accepted, worker.stats()["retried"]) == (ids, 0)
