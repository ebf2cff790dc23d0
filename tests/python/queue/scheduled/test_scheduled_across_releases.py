"""Stored samples of delayed messages, and older releases that share a queue with them."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from queue_files import DAY, HOUR, NOW, TIMEOUT_S, moment, put
from queue_servers import sql

from peercore.bench.baseline import load_file

ROOT = Path(__file__).parents[4]
SAMPLES = ROOT / "tests/data/queue"
RELEASED = ROOT / "build/released/0.10.0"
OLDER_WORKER = """
import asyncio, sys
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

async def main():
    arrived = asyncio.Queue()

    async def send(message):
        arrived.put_nowait(message.payload)
        return True

    async with PersistentOfflineQueue(sys.argv[1]) as queue:
        await queue.purge()
        await queue.compact()
        await queue.enqueue("alice", "bob", "note", "older", message_id="reused")
        async with DeliveryWorker(queue, send, poll_interval=float(sys.argv[2])):
            for _ in range(3):
                print(await asyncio.wait_for(arrived.get(), 60), flush=True)

asyncio.run(main())
"""
OPEN_QUEUE = """
import asyncio, sys
from peercore.services.persistent_offline_queue import create_offline_queue

asyncio.run(create_offline_queue(sys.argv[1]))
"""


def older_worker(place, poll_s):
    assert RELEASED.exists(), "run make released"
    command = [sys.executable, "-c", OLDER_WORKER, str(place), str(poll_s)]
    return subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(RELEASED)}, stdout=subprocess.PIPE, text=True)


async def check_sample(queue, wall_clock):
    assert await queue.mark_peer_online("dora") == []
    wall_clock.advance(2 * DAY)
    (message,) = await queue.mark_peer_online("dora")
    assert (message.message_id, message.payload, message.priority, message.max_retries) == ("tomorrow", "é", 1, 9)
    assert message.expires_at == moment(wall_clock.now + HOUR)
    assert (await queue.find("next year")).next_retry_at == moment(NOW + 365 * DAY)
    assert [record["message_id"] for record in await queue.records(recipient_id="dora")] == ["next year", "tomorrow"]


async def test_the_sample_file_opens_also_after_v1_2_has_used_it(open_queue, tmp_path, wall_clock):
    path = shutil.copy(SAMPLES / "scheduled.db", tmp_path)
    older = load_file(ROOT / "benchmarks/baseline/persistent_offline_queue.py").PersistentOfflineQueue(path)
    await older.enqueue("alice", "bob", "note", {})
    assert await older.mark_peer_online("dora") == []
    assert await older.cleanup_expired() == 0
    await check_sample(open_queue(path), wall_clock)


@pytest.mark.integration
async def test_the_sample_tables_open_although_their_sequence_is_behind(open_queue, queue_url, wall_clock):
    for name in ("postgres_v1.sql", "postgres_v1_scheduled.sql"):
        for statement in (SAMPLES / name).read_text().split(";\n")[:-1]:
            sql(queue_url, statement)
    await check_sample(open_queue(queue_url), wall_clock)


@pytest.mark.released
@pytest.mark.parametrize("is_on_server", [False, True])
async def test_an_older_worker_sends_a_message_only_once_it_is_moved(open_queue, queue_path, queue_url, is_on_server):
    place, poll_s = (queue_url, HOUR) if is_on_server else (queue_path, 0.05)
    queue = open_queue(place, clock=None)
    await put(queue, payload="delayed", delay=HOUR)
    await put(queue, payload="displaced", delay=HOUR, message_id="reused")
    with older_worker(place, poll_s) as older:
        assert older.stdout.readline() == "older\n"
        if is_on_server:
            sql(place, """SELECT peercore_enqueue('alice', 'bob', 'note', '"at once"')""")
        else:
            await put(queue, payload="at once")
        assert older.stdout.readline() == "at once\n"
        await open_queue(place, clock=lambda: time.time() + HOUR).get_messages_for_retry()
        assert older.stdout.readline() == "delayed\n"
        assert older.wait(TIMEOUT_S) == 0
    assert [message.payload for message in await queue.dead_letters()] == ["displaced"]


@pytest.mark.released
async def test_the_function_replaces_that_of_0_11_which_leaves_it_alone(open_queue, queue_url):
    def open_with_0_11():
        environment = {**os.environ, "PYTHONPATH": str(RELEASED.with_name("0.11.0"))}
        subprocess.run([sys.executable, "-c", OPEN_QUEUE, queue_url], env=environment, check=True, timeout=TIMEOUT_S)

    def is_current():
        return sql(queue_url, "SELECT pg_get_functiondef('peercore_enqueue'::regproc) LIKE '%peercore.notify%'")[0][0]

    open_with_0_11()
    assert not is_current()
    await open_queue(queue_url).initialize()
    open_with_0_11()
    assert is_current()
