"""Stored samples of delayed messages."""

import shutil
from pathlib import Path

import pytest
from queue_files import DAY, HOUR, NOW, moment
from queue_servers import sql

from peercore.bench.baseline import load_file

ROOT = Path(__file__).parents[4]
SAMPLES = ROOT / "tests/data/queue"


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
