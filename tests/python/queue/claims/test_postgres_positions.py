"""Claims on PostgreSQL that go on behind the previous one, and the order that they keep."""

import asyncio
import contextlib
import math
import subprocess
from types import SimpleNamespace

import asyncpg
import pytest
from postgres_claimer import FILL, Claimer, filled
from queue_files import put
from queue_servers import USER, new_schema, sql, tool

from benchmarks.servers import postgres
from peercore.bench.child_environment import without_preload
from peercore.queue.postgres import positions

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def server():
    """Any other transaction, even that of an automatic ANALYZE, could hold the horizon back."""
    with postgres("--fsync=off", "--autovacuum=off") as running:
        yield running


@pytest.fixture
def queue_url(server):
    return new_schema(server)


@pytest.fixture
def queue_path(queue_url):
    return queue_url


@pytest.fixture
def wall_clock():
    return None


@contextlib.asynccontextmanager
async def connected(url):
    connection = await asyncpg.connect(url)
    try:
        yield connection
    finally:
        await connection.close()


@pytest.fixture(autouse=True)
def endless_period(monkeypatch):
    """Claims may go on behind each other for as long as a test takes."""
    monkeypatch.setattr(positions, "_PERIOD_S", math.inf)


def add_at_head(url):
    """Store message 0 ahead of all others, as an import can."""
    sql(url, FILL.replace("2026", "2025"), "bob", 0, 0)


async def resuming(queue, url, **options):
    """Return a claimer that has had two batches of the messages 1 to 8. Message 0 has appeared at the head between."""
    claimer = Claimer(await filled(queue, url, 8), **options)
    assert await claimer.next_batch() == [1, 2]
    add_at_head(url)
    assert await claimer.next_batch() == [3, 4]
    return claimer


@pytest.mark.parametrize("in_order", [True, False])
@pytest.mark.parametrize("size", [2, 3, 10])
async def test_no_message_overtakes_one_that_was_committed_before_its_enqueue(queue, queue_url, in_order, size):
    claimer = await resuming(queue, queue_url, in_order=in_order)
    claimer.request = claimer.request._replace(per_recipient=size)
    sql(queue_url, FILL, "bob", 9, 30)
    sent = await claimer.drain()
    assert sorted(sent) == [0, *range(5, 31)]
    assert sent.index(0) < sent.index(9)


@pytest.mark.parametrize("has_savepoints", [False, True])
@pytest.mark.parametrize("is_oldest", [False, True], ids=["newest transaction", "oldest transaction"])
async def test_a_transaction_that_commits_late_keeps_its_order(queue, queue_url, has_savepoints, is_oldest):
    await queue.initialize()
    async with connected(queue_url) as late, late.transaction():
        if is_oldest:
            await late.execute("SELECT pg_current_xact_id()")
        sql(queue_url, FILL, "bob", 1, 8)
        # The worker's position will lie between this transaction's first message and its others.
        for statement, first, last in [(FILL.replace("2026", "2025"), 101, 101), (FILL, 102, 105)]:
            async with late.transaction() if has_savepoints else contextlib.nullcontext():
                await late.execute(statement, "bob", first, last)
        sql(queue_url, FILL, "bob", 9, 10)
        claimer = Claimer(queue)
        assert await claimer.next_batch() == [1, 2]
    assert [each for each in await claimer.drain() if each > 100] == [101, 102, 103, 104, 105]


async def test_an_open_transaction_does_not_send_claims_back_to_the_head(queue, queue_url):
    async with connected(queue_url) as other, other.transaction():
        await other.execute("SELECT pg_current_xact_id()")
        claimer = await resuming(queue, queue_url)
        assert await claimer.next_batch() == [5, 6]


def skip_to_transaction(server, next_id):
    """Restart a server as if it had run so many transactions. Its rows are frozen, and keep their transactions' ids."""
    sql(server.url, "VACUUM FREEZE")
    data, how = server.folder / "data", {"env": without_preload(), "user": USER, "cwd": "/", "check": True}
    subprocess.run([tool("pg_ctl"), "stop", "-D", data], **how)
    server.kill()
    subprocess.run([tool("pg_resetwal"), "-x", str(next_id), "-u", str(next_id), data], **how)
    commit_log = data / f"pg_xact/{next_id >> 20:04X}"  # a file has two bits for each of 2^20 transactions
    subprocess.run(["truncate", "--size=256K", commit_log], **how)
    server.start()


async def test_frozen_rows_and_the_wraparound_of_transaction_ids_change_no_order(open_queue):
    with postgres("--fsync=off", "--autovacuum=off") as server:
        url = server.url
        await (await filled(open_queue(url), url, 6, "carol")).close()
        skip_to_transaction(server, 2**32 - 50)
        queue = open_queue(url)
        await queue.initialize()
        sql(url, FILL, "bob", 11, 16)
        async with connected(url) as late, late.transaction():
            await late.execute(FILL.replace("2026", "2025"), "bob", 101, 101)  # whose id is the horizon
            claimer = Claimer(queue)
            assert await claimer.next_batch() == [11, 12]
            while sql(url, "SELECT pg_current_xact_id() < '4294967296'") == [(True,)]:
                pass
            async with late.transaction():  # a savepoint, with an id after the wraparound
                await late.execute(FILL, "bob", 102, 105)
        assert await claimer.drain() == [13, 14, 15, 16, 101, 102, 103, 104, 105]
        assert await Claimer(queue, recipients=["carol"]).drain() == [1, 2, 3, 4, 5, 6]
        await queue.close()


async def test_a_skipped_message_is_sent_when_no_whole_batch_is_left(queue, queue_url):
    claimer = await resuming(queue, queue_url)
    assert [await claimer.next_batch() for _ in range(3)] == [[5, 6], [7, 8], [0]]


async def test_a_skipped_message_is_sent_when_the_period_ends(queue, queue_url, monkeypatch):
    claimer = await resuming(queue, queue_url)
    monkeypatch.setattr(positions, "time", SimpleNamespace(monotonic=lambda: math.inf))
    assert await claimer.next_batch() == [0, 5]


async def test_without_order_a_retry_is_not_skipped_once_it_is_due(queue, queue_url):
    claimer = await resuming(queue, queue_url, in_order=False)
    sql(queue_url, "UPDATE peercore_messages SET next_retry_at = now() + interval '0.5 s' WHERE payload = '0'")
    assert await claimer.next_batch() == [5, 6]
    await asyncio.sleep(0.6)
    assert await claimer.next_batch() == [0, 7]


async def test_a_replayed_message_is_not_skipped(queue, queue_url):
    claimer = await resuming(queue, queue_url)
    sql(queue_url, "UPDATE peercore_messages SET status = 'failed' WHERE payload = '0'")
    assert await queue.replay() == 1
    assert await claimer.next_batch() == [0, 5]


async def test_an_urgent_message_is_not_skipped(queue, queue_url):
    claimer = await resuming(queue, queue_url)
    await put(queue, payload="urgent", priority=1)
    assert await claimer.next_batch() == ["urgent", 0]


@pytest.mark.parametrize("cause", ["released", "lost"])
async def test_with_order_an_undelivered_message_of_the_last_batch_is_not_skipped(queue, queue_url, cause):
    claimer = Claimer(await filled(queue, queue_url, 8))
    assert await claimer.next_batch() == [1, 2]
    if cause == "released":
        await claimer.engine.release("me", [claimer.held.pop(0).message_id])[0]
    else:
        sql(queue_url, "UPDATE peercore_messages SET lease_owner = NULL, lease_until = NULL WHERE payload = '1'")
    assert await claimer.next_batch(lost=["1"] if cause == "lost" else []) == [1, 3]


async def test_each_recipient_has_a_position_of_its_own(queue, queue_url):
    claimer = Claimer(await filled(queue, queue_url, 6), recipients=("carol", "bob"))
    sql(queue_url, FILL, "carol", 11, 20)
    assert await claimer.next_batch() == [11, 12, 1, 2]
    assert await claimer.next_batch() == [13, 14, 3, 4]
    sql(queue_url, "UPDATE peercore_messages SET status = 'pending' WHERE payload IN ('1', '11')")
    assert await claimer.next_batch() == [15, 16, 5, 6]
    assert await claimer.next_batch() == [17, 18, 1]
