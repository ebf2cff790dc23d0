"""The queue's memory stays what it is, whatever is done for however long."""

import asyncio
import contextlib
import json
import random
import sqlite3

import pytest
from queue_files import create_file, execute, insert_rows, put
from resident_memory import resident_bytes, slope
from stack_process import run_code

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.integration


@pytest.fixture
def shared(queue_path):
    """A queue that is used from one loop after the other."""
    made = PersistentOfflineQueue(str(queue_path), max_payload_bytes=100_000)
    yield made
    asyncio.run(made.close())


@pytest.mark.rss
def test_rss_is_flat_through_messages(shared):
    async def work(number):
        sent = await asyncio.gather(*(put(shared, f"peer {number} {each}") for each in range(2000)))
        await asyncio.gather(*(shared.mark_delivered(message_id) for message_id in sent))
        await shared.purge()

    assert slope(lambda number: asyncio.run(work(number)), rounds=3) < 3 << 20


@pytest.mark.extended
@pytest.mark.rss
@pytest.mark.slow
def test_rss_is_flat_through_lists(shared, queue_path):
    create_file(queue_path)
    insert_rows(queue_path, [{"payload": '{"text": "' + "x" * 500 + '"}'} for _ in range(300)])

    async def work(_):
        for _ in range(100):
            await shared.mark_peer_online("bob")
            await shared.records()
            await shared.get_stats()
            async for _message in shared.iter_pending("bob", batch=50):
                pass

    assert slope(lambda number: asyncio.run(work(number)), rounds=3) < 3 << 20


@pytest.mark.rss
def test_rss_is_flat_through_errors_and_cancellations(shared):
    async def work(number):
        chance = random.Random(number)
        bad = [{"payload": {1}}, {"payload": "x" * 200_000}, {"ttl_hours": 0}, {"priority": 2**70}]
        await put(shared, message_id="taken")
        for _ in range(10):
            calls = [put(shared, **{"payload": {}, **chance.choice(bad)}) for _ in range(100)]
            calls += [put(shared, payload={"n": each}, message_id="taken") for each in range(100)]
            tasks = [asyncio.ensure_future(call) for call in calls]
            tasks += [asyncio.ensure_future(put(shared)) for _ in range(100)]
            await asyncio.sleep(0)
            for task in chance.sample(tasks, 150):
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await shared.purge()

    assert slope(lambda number: asyncio.run(work(number)), rounds=3) < 3 << 20


@pytest.mark.rss
def test_rss_is_flat_through_queues_and_loops(tmp_path):
    async def use(path):
        async with PersistentOfflineQueue(str(path)) as queue:
            await asyncio.gather(*(put(queue) for _ in range(10)))

    def work(number):
        for each in range(15):
            asyncio.run(use(tmp_path / f"{number} {each}.db"))

    assert slope(work, rounds=3) < 3 << 20


@pytest.mark.rss
def test_rss_is_flat_while_the_file_cannot_be_used(tmp_path):
    path = tmp_path / "queue.db"
    path.write_bytes(b"no database" * 100)
    queue = PersistentOfflineQueue(str(path))

    async def work(_):
        for _ in range(500):
            with contextlib.suppress(sqlite3.DatabaseError):
                await put(queue)

    assert slope(lambda number: asyncio.run(work(number)), rounds=3) < 2 << 20
    asyncio.run(queue.close())


@pytest.mark.rss
@pytest.mark.slow
def test_iterating_over_a_long_backlog_keeps_a_batch_and_the_order_only(shared, queue_path):
    create_file(queue_path)
    insert_rows(queue_path, [{"payload": '"' + "x" * 2000 + '"'} for _ in range(20_000)])

    async def most_while_iterating():
        count, most = 0, 0
        async for _ in shared.iter_pending("bob", batch=100):
            count += 1
            if count % 5000 == 0:
                most = max(most, resident_bytes())
        assert count == 20_000
        return most

    asyncio.run(most_while_iterating())
    before = resident_bytes()
    # All of it would be 40 MB. The second reader may open its connection only now, with a page cache of 16 MB.
    assert asyncio.run(most_while_iterating()) - before < 20 << 20


@pytest.mark.extended
@pytest.mark.rss
@pytest.mark.slow
def test_import_and_compact_need_less_memory_than_the_file_has(queue_path, tmp_path):
    record = {"sender_id": "a", "recipient_id": "b", "message_type": "t", "payload": {"text": "x" * 100_000}}
    with (tmp_path / "lines").open("w") as lines:
        json.dump([{"message_id": str(number), **record} for number in range(1200)], lines)
    code = f"""
        from peercore import cli
        import peercore.cli.queue

        def peak():
            with open("/proc/self/status") as status:
                return next(int(line.split()[1]) << 10 for line in status if line.startswith("VmHWM"))

        before = peak()
        for command in (["import", {str(tmp_path / "lines")!r}], ["purge", "--status", "failed", "--yes", "--compact"]):
            try:
                cli.main(["queue", command[0], {str(queue_path)!r}, *command[1:]])
            except SystemExit as end:
                assert not end.code
        print(peak() - before)
    """
    assert int(run_code(code).split()[-1]) < queue_path.stat().st_size


@pytest.mark.extended
@pytest.mark.rss
@pytest.mark.slow
@pytest.mark.parametrize("journal_mode", ["delete", "wal"])
async def test_the_index_of_a_long_history_is_not_built_in_memory(open_queue, queue_path, journal_mode):
    async with open_queue() as queue:
        message_id = await put(queue)
    execute(
        queue_path,
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400000) "
        "INSERT INTO delivery_attempts (message_id) SELECT printf('%0250d', i) FROM n",  # an index of 100 MB
    )
    code = f"""
        import asyncio
        from peercore.services.persistent_offline_queue import PersistentOfflineQueue

        def peak():
            with open("/proc/self/status") as status:
                return next(int(line.split()[1]) << 10 for line in status if line.startswith("VmHWM"))

        async def fail():
            async with PersistentOfflineQueue({str(queue_path)!r}, journal_mode={journal_mode!r}) as queue:
                await queue.mark_failed({message_id!r}, "refused")

        before = peak()
        asyncio.run(fail())
        print(peak() - before)
    """
    assert int(run_code(code)) < 60 << 20
    execute(queue_path, "DROP INDEX idx_peercore_attempts")  # which fails if there is none
