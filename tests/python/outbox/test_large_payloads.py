"""A worker's memory is bounded, and a webhook's body is its stored text, on both engines."""

import asyncio
import dataclasses
import gc
import json
import sqlite3
import weakref
from collections import Counter

import pytest
import pytest_asyncio
from queue_files import HOUR, execute, put, row_of, update_row
from queue_servers import sql
from waiting import until
from webhook_receivers import Receiver, responding

from peercore.errors import DoNotRetry, PayloadTooLarge, QueueFull
from peercore.outbox.store import ClaimRequest
from peercore.queue import codec
from peercore.queue.offline_queue import QueueStore
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.message_queue import MessageQueue
from peercore.services.persistent_offline_queue import DeliveryWorker, HttpDeliveryWorker

MIB = 2**20
TEXT = {"text": 'Привет, 世界 🙂 "\n\ud800'}
AS_UTF8 = '{"text": "Привет, 世界 🙂 \\"\\n\\ud800"}'
RECORD = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note"}


@pytest.fixture(params=["file", pytest.param("postgres", marks=pytest.mark.integration)])
def queue_path(request, queue_path):
    return request.getfixturevalue("queue_url") if request.param == "postgres" else queue_path


@pytest_asyncio.fixture
async def bob():
    async with Receiver() as receiver:
        yield receiver


@pytest_asyncio.fixture
async def pool(bob):
    async with PooledConnectionManager() as pool:
        pool.register_peer("bob", bob.url)
        yield pool


async def no_headers(message, body):
    return {}


# The native sender by itself, the native sender with a message, and a task.
each_sender = pytest.mark.parametrize("headers", [None, lambda *_: {}, no_headers], ids=["plain", "sync", "async"])


async def send_due(queue, pool, **options):
    async with HttpDeliveryWorker(queue, pool, **options) as worker:
        await worker.idle()


async def stored(queue):
    return [record["payload"] for record in await queue.records()]


# -- the bound on leased bytes


@pytest.mark.parametrize("in_order", [True, False])
@pytest.mark.parametrize("named", [{}, {"bob": False, "carol": False}], ids=["scan", "named"])
@pytest.mark.parametrize("priorities", [(1, 2, 3, 4), (4, 3, 2, 1)], ids=["sorted rows", "unsorted rows"])
async def test_a_claim_stops_at_each_recipients_bytes_but_takes_its_first(queue, in_order, named, priorities):
    small = {priority: await put(queue, "bob", "я" * 49, priority=priority) for priority in priorities}  # 100 bytes
    large = [await put(queue, "carol", "x" * 5000) for _ in range(2)]
    request = ClaimRequest(30, 10, 10, "", named, in_order, bytes_per_recipient=200)
    claim = await QueueStore(queue).claim("me", request)
    assert [message.message_id for message in claim.messages] == [small[1], small[2], large[0]]
    assert sum(record["lease_owner"] == "me" for record in await queue.records()) == 3


@pytest.mark.integration
@pytest.mark.parametrize("order", ["recipient", "none"])
async def test_a_worker_holds_a_part_of_a_large_backlog_and_delivers_all_without_a_poll(open_queue, order):
    async def send(message):
        if message.recipient_id == "bob":
            await may_send.wait()
        sent.append(message.message_id)
        return True

    queue = open_queue()
    may_send, sent = asyncio.Event(), []
    ids = [await put(queue, "bob", "x" * 12 * MIB) for _ in range(9)]
    async with DeliveryWorker(queue, send, order=order, poll_interval=HOUR) as worker:
        await until(lambda: worker.stats()["claimed"])
        other = await put(queue, "carol")
        await until(lambda: worker.stats()["delivered"])
        assert worker.stats()["claimed"] <= 7  # 64 MiB, the message that crosses them, and Carol's
        may_send.set()
        await until(lambda: worker.stats()["delivered"] == 10)
    assert sent == [other, *ids] if order == "recipient" else Counter(sent) == Counter([other, *ids])


@pytest.mark.parametrize("queue_path", ["file"], indirect=True)
@pytest.mark.parametrize("count", [1, 2])
async def test_a_backlog_of_large_payloads_gets_the_index_so_that_no_claim_reads_it_all(queue, queue_path, count):
    for _ in range(count):
        await put(queue, payload="x" * MIB)
    await QueueStore(queue).claim("me", ClaimRequest(30, 1, 1, "", {}, True))
    await queue.close()
    assert len(execute(queue_path, "SELECT 1 FROM sqlite_master WHERE name = 'idx_peercore_pending'")) == count - 1


# -- UTF-8


@each_sender
async def test_text_is_stored_and_sent_as_utf_8(queue, pool, bob, headers):
    await put(queue, payload=TEXT)
    await put(queue, payload=Counter(TEXT))  # no plain type
    await queue.import_records([RECORD | {"message_id": "imported", "payload": TEXT, "priority": 9}])
    assert await stored(queue) == [AS_UTF8] * 3
    assert [message.payload for message in await queue.mark_peer_online("bob")] == [TEXT] * 3
    await send_due(queue, pool, headers=headers)
    assert [request.body for request in bob.requests] == [AS_UTF8.encode()] * 3


async def test_compat_keeps_the_escapes_and_a_repeat_in_utf_8_is_the_same_message(open_queue):
    imported = RECORD | {"message_id": "imported", "payload": TEXT}
    for queue in (open_queue(compat="v1.2"), open_queue()):
        await put(queue, payload=TEXT, message_id="plain")
        await put(queue, payload=Counter(TEXT), message_id="subclass")
        await queue.import_records([imported])
        assert await stored(queue) == [json.dumps(TEXT)] * 3


async def test_the_limits_count_bytes(open_queue):
    queue = open_queue(max_payload_bytes=100, max_bytes=150)
    with pytest.raises(PayloadTooLarge, match="102 bytes"):
        await put(queue, payload="я" * 50)
    await put(queue, payload="я" * 49)
    with pytest.raises(QueueFull):
        await put(queue, payload="я" * 25)


@pytest.mark.integration
@pytest.mark.parametrize("queue_path", ["file"], indirect=True)
@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
async def test_a_database_in_another_encoding_gets_escapes(open_queue, postgres_server, encoding):
    name = f"in_{encoding.lower()}"
    sql(postgres_server.url, f"CREATE DATABASE {name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
    queue = open_queue(f"{postgres_server.url.rpartition('/')[0]}/{name}")
    for _ in range(2):
        await put(queue, payload=TEXT, message_id="enqueued")
        await queue.import_records([RECORD | {"message_id": "imported", "payload": AS_UTF8}])
    assert await stored(queue) == [json.dumps(TEXT)] * 2


# -- the stored text


@each_sender
async def test_a_payload_with_nan_becomes_a_dead_letter_and_a_string_with_it_is_sent(queue, pool, bob, headers):
    texts = {"nan": '{"a": "NaN", "b": NaN}', "infinity": "[-Infinity]", "broken": '{"a": ', "fine": '["NaN Infinity"]'}
    await queue.import_records(RECORD | {"message_id": name, "payload": text} for name, text in texts.items())
    await send_due(queue, pool, headers=headers)
    assert [request.body for request in bob.requests] == [b'["NaN Infinity"]']
    assert [record["status"] for record in await queue.records()] == ["failed"] * 3 + ["delivered"]


@pytest.mark.parametrize("queue_path", ["file"], indirect=True)
@pytest.mark.parametrize("source", ["another program", "an import", "a delayed message"])
async def test_an_unreadable_row_among_the_queues_own_is_not_sent(queue, queue_path, wall_clock, pool, bob, source):
    if source == "a delayed message":
        await put(queue, message_id="broken", delay=1)
        execute(queue_path, "UPDATE peercore_scheduled SET payload = '{'")
        wall_clock.advance(2)
    ids = [await put(queue)]
    if source == "an import":
        await queue.import_records([RECORD | {"message_id": "broken", "payload": "{"}])
    elif source == "another program":
        update_row(queue_path, await put(queue, message_id="broken"), payload="{")
    ids.append(await put(queue))
    await send_due(queue, pool)
    assert bob.accepted == ids
    assert [record["message_id"] for record in await queue.records(status="failed")] == ["broken"]


async def test_a_payload_is_parsed_only_if_the_headers_function_reads_it(queue, pool, bob, monkeypatch):
    def headers(message, body):
        if message.message_id == second:
            seen.append(message)
            assert message.payload is message.payload
        return {}

    parsed, seen = [], []
    read_payload = codec.read_payload
    monkeypatch.setattr(codec, "read_payload", lambda text: parsed.append(text) or read_payload(text))
    _, second = await put(queue, payload=[1]), await put(queue, payload=[2])
    listed = await queue.find(second)
    parsed.clear()
    await send_due(queue, pool, headers=headers)
    assert (parsed, seen, len(bob.accepted)) == ([b"[2]"], [listed], 2)


async def test_a_send_function_and_the_hooks_get_ordinary_dataclasses(queue, pool, bob):
    def note(message, *_):
        seen.append(dict(vars(message)))
        return True

    seen = []
    expected = [dataclasses.asdict(await queue.find(await put(queue)))]
    async with DeliveryWorker(queue, note) as worker:
        await worker.idle()
    bob.handler = responding(400)
    for hook in ("on_response", "on_dead"):
        expected.append(dataclasses.asdict(await queue.find(await put(queue, max_retries=1))))
        await send_due(queue, pool, **{hook: note})
    assert seen == expected


@pytest.mark.parametrize("queue_path", ["file"], indirect=True)
@pytest.mark.parametrize("by_worker", [True, False])
async def test_a_delivery_does_not_write_a_large_payload_again(open_queue, queue_path, wall_clock, by_worker):
    wall_clock.advance(0.5)  # a time without microseconds is shorter
    queue = open_queue(journal_mode="wal")
    message_id = await put(queue, payload="x" * MIB)
    log = queue_path.with_name(f"{queue_path.name}-wal")
    before = log.stat().st_size
    if by_worker:
        async with DeliveryWorker(queue, lambda message: True) as worker:
            await worker.idle()
    else:
        await queue.mark_delivered(message_id)
    assert log.stat().st_size - before < MIB / 8
    assert [row_of(queue_path, message_id)[name] for name in ("status", "payload")] == ["delivered", f'"{"x" * MIB}"']


# -- failures leave no cycles


class Payload(dict):
    """A dict that can have a weak reference."""


@pytest.fixture
def _without_collector():
    gc.disable()
    yield
    gc.enable()


def fail_in_thread(message, *_):
    try:
        raise OSError("the cause")
    except OSError as error:
        raise DoNotRetry("failed") from error


async def fail(message, *_):
    fail_in_thread(message)


@pytest.mark.usefixtures("_without_collector")
@pytest.mark.parametrize(
    "options",
    [
        {"send": fail},
        {"send": fail_in_thread},
        {"send": fail, "on_dead": fail},
        {"headers": fail},
        {"headers": fail_in_thread},
        {"on_response": fail},
        {},
    ],
    ids=["send", "thread", "hook", "async headers", "headers", "on_response", "status"],
)
async def test_a_failed_message_is_freed_at_once(queue, pool, bob, options, monkeypatch):
    monkeypatch.setattr("peercore.queue.delivery.logger.disabled", True)  # pytest keeps the records
    bob.handler = responding(400)
    await put(queue, max_retries=1)
    messages = []
    worker = DeliveryWorker(queue, **options) if "send" in options else HttpDeliveryWorker(queue, pool, **options)
    report = worker._settings.on_result
    note = lambda message, *rest: messages.append(weakref.ref(message)) or report(message, *rest)  # noqa: E731
    worker._settings = dataclasses.replace(worker._settings, on_result=note)
    async with worker:
        await worker.idle()
        await until(lambda: messages and messages[0]() is None)


@pytest.mark.usefixtures("_without_collector")
@pytest.mark.parametrize("queue_path", ["file"], indirect=True)
async def test_a_failed_message_of_a_message_queue_is_freed_at_once(queue_path):
    queue = MessageQueue(max_retries=1, dead_letter_size=0)
    payload = Payload(n=1)
    reference = weakref.ref(payload)
    await queue.enqueue("bob", "note", payload)
    del payload
    await queue.start_retry_processor(fail)
    await until(lambda: reference() is None)
    await queue.stop_retry_processor()


@pytest.mark.usefixtures("_without_collector")
@pytest.mark.parametrize("options", [{"max_payload_bytes": 10}, {"max_bytes": 10}, {"read_only": True}], ids=str)
async def test_a_refused_payload_is_freed_at_once(open_queue, options):
    await open_queue().initialize()
    queue = open_queue(**options)
    payload = Payload(text="x" * 100)
    reference = weakref.ref(payload)
    try:
        await put(queue, payload=payload)
    except PayloadTooLarge, QueueFull, sqlite3.OperationalError:
        del payload
    await until(lambda: reference() is None)
