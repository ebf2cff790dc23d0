"""What a call reads of a queue file that holds many large messages in every state."""

import asyncio
import json
import re
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest
from queue_files import DAY, HOUR, NOW, put, text_of

from peercore.errors import QueueFull
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

pytestmark = pytest.mark.integration

COUNT = 120
CHAT = json.dumps("x" * 250_000)
STATE_BYTES = COUNT * len(CHAT)  # almost twice SQLite's cache
FEW_BYTES = STATE_BYTES / 8
STATES = {
    "delivered": {"status": "delivered", "delivered_at": text_of(NOW - DAY), "expires_at": text_of(NOW - HOUR)},
    "failed": {"status": "failed", "failed_at": text_of(NOW - DAY), "expires_at": text_of(NOW - HOUR)},
    "postponed": {"next_retry_at": text_of(NOW + 300)},
    "due": {"next_retry_at": text_of(NOW - 1), "recipient_id": "away"},
    "scheduled": {"status": "scheduled", "next_retry_at": text_of(NOW + DAY)},
}
LONG_AGO = datetime(2001, 1, 1, tzinfo=UTC)


def bytes_read():
    return int(re.search(r"rchar: (\d+)", Path("/proc/self/io").read_text())[1])


@pytest.fixture(scope="module")
def grown_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("grown") / "queue.db"
    common = {"sender_id": "me", "recipient_id": "bob", "message_type": "chat", "payload": CHAT}
    common["created_at"] = text_of(NOW - 2 * DAY)

    async def fill():
        async with PersistentOfflineQueue(str(path)) as queue:
            await queue.mark_peer_offline("away")
            for state, columns in STATES.items():
                await queue.import_records(common | columns | {"message_id": f"{state} {n}"} for n in range(COUNT))

    asyncio.run(fill())
    yield path
    path.unlink()


@pytest.fixture
def queue_path(queue_path, grown_file):
    queue_path.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(grown_file, queue_path)
    yield queue_path
    queue_path.unlink()


async def cost_of(call):
    before = bytes_read()
    await call()
    return bytes_read() - before


async def cost_once_adapted(queue, call):
    """The queue may build an index after each of the first two calls. It does so between two writes."""
    for _ in range(2):
        await call()
        for _ in range(2):
            await queue.mark_peer_offline("away")
    return await cost_of(call)


async def test_a_call_about_a_few_messages_reads_only_those(queue):
    calls = {
        "dead_letters": lambda: queue.dead_letters(limit=1),
        "no dead_letters": lambda: queue.dead_letters(recipient_id="away"),
        **{status: lambda s=status: queue.records(status=s, limit=1) for status in ("failed", "pending", "scheduled")},
        "unknown status": lambda: queue.records(status="archived"),
        "recipient": lambda: queue.records(recipient_id="away", limit=1),
        "unknown recipient": lambda: queue.records(recipient_id="nobody"),
        "get_stats": queue.get_stats,
        "count": lambda: queue.purge(dry_run=True),
        "count of dead letters": lambda: queue.replay(dry_run=True),
        "replay": lambda: queue.replay(recipient_id="away"),
        "purge": lambda: queue.purge(message_ids=["failed 7", "scheduled 7"]),
    }
    costs = {name: await cost_of(call) for name, call in calls.items()}
    assert {name: cost for name, cost in costs.items() if cost > FEW_BYTES} == {}


@pytest.mark.parametrize("name", ["mark_peer_online", "respect_backoff", "get_messages_for_retry", "iter_pending"])
async def test_a_list_of_pending_messages_gets_an_index(open_queue, name):
    queue = open_queue(online_batch=1, respect_backoff=name == "respect_backoff")

    async def call():
        if name == "get_messages_for_retry":
            return [each.message_id for each in await queue.get_messages_for_retry(limit=1, include_offline=True)]
        if name == "iter_pending":
            return [(await anext(queue.iter_pending("bob", batch=1))).message_id]
        return [each.message_id for each in await queue.mark_peer_online("bob")]

    expected = {"respect_backoff": [], "get_messages_for_retry": ["due 0"]}.get(name, ["postponed 0"])
    assert await call() == expected
    assert await cost_once_adapted(queue, call) < FEW_BYTES
    assert await call() == expected


@pytest.mark.parametrize(("order", "delivered"), [("none", 3), ("recipient", 0)])
async def test_a_worker_reads_neither_the_history_nor_the_postponed_messages(queue, order, delivered):
    async with DeliveryWorker(queue, lambda message: True, order=order, poll_interval=HOUR) as worker:

        async def job():
            await put(queue, "bob")
            await worker.idle()

        assert await cost_once_adapted(queue, job) < FEW_BYTES
    assert worker.stats()["delivered"] == delivered
    await queue.close()
    async with DeliveryWorker(queue, lambda message: True, order=order, poll_interval=HOUR) as worker:
        assert await cost_of(worker.idle) < FEW_BYTES


@pytest.mark.parametrize("limit", ["max_bytes", "max_bytes_per_recipient"])
async def test_a_limit_on_bytes_stays_exact_beside_another_writer_without_reading_the_backlog(open_queue, limit):
    stored = STATE_BYTES * (3 if limit == "max_bytes" else 2)
    queue, other = open_queue(**{limit: stored + 2 * len("{}")}), open_queue()
    before = bytes_read()
    await put(queue, "bob", {})
    await put(other, "bob", {})
    with pytest.raises(QueueFull):
        await put(queue, "bob", {})
    await other.mark_delivered("postponed 0")
    await put(queue, "bob", {})
    assert bytes_read() - before < FEW_BYTES


async def test_the_oldest_message_is_dropped_without_reading_the_history(open_queue):
    queue = open_queue(max_messages=3 * COUNT, on_full="drop_oldest")
    assert await cost_of(lambda: put(queue)) < FEW_BYTES
    assert await queue.find("postponed 0") is None


@pytest.mark.parametrize(
    ("call", "result"),
    [
        pytest.param(lambda queue: queue.cleanup_expired(), 0, id="cleanup_expired"),
        pytest.param(lambda queue: queue.purge(older_than=LONG_AGO), {}, id="purge"),
    ],
)
async def test_a_pass_through_the_history_lets_enqueues_through(queue, call, result):
    running = asyncio.ensure_future(call(queue))
    costs = []
    while not running.done():
        costs.append(await cost_of(lambda: put(queue)))
    assert await running == result
    assert max(costs) < STATE_BYTES


async def test_a_count_by_age_adds_up_its_slices(queue):
    counts = await queue.purge(older_than=datetime.fromtimestamp(NOW, UTC), dry_run=True)
    assert counts == {"delivered": COUNT, "failed": COUNT}


async def test_no_worker_can_see_a_part_of_a_replay(queue):
    replay = asyncio.ensure_future(queue.replay())
    seen = set()
    while not replay.done():
        seen.add((await queue.purge(status="failed", dry_run=True)).get("failed", 0))
    assert await replay == COUNT
    assert seen <= {0, COUNT}
