"""Queue files that earlier versions wrote (tests/data/queue): opened by this one, and by v1.2's plain Python."""

from __future__ import annotations

import json
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest
from queue_files import HOUR, NOW

from peercore.bench.baseline import load_file
from peercore.bench.queue_disk import rows_of
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

ROOT = Path(__file__).parents[3]
FILES = ROOT / "tests" / "data" / "queue"
V1_2 = load_file(ROOT / "benchmarks" / "baseline" / "persistent_offline_queue.py")
PENDING_IN_V1_2 = {"bob": [2, 1], "carol": [5, 6, 7], "dave": [8, 11, 13]}
PENDING_IN_0_2 = {"bob": [102, 101], "carol": [105], "dave": ["order-66"], "frank": [107], "erin": []}


def name(number: int | str) -> str:
    return number if isinstance(number, str) else f"00000000-0000-4000-8000-{number:012d}"


def padded_payload(message_id: str) -> dict[str, str]:
    return {"id": message_id, "text": "grün 🌲 " * (1 if message_id == "small" else 800)}


def copy_of(file: str, folder: Path) -> Path:
    return Path(shutil.copy(FILES / file, folder))


@pytest.mark.parametrize(("file", "pending"), [("v1_2.db", PENDING_IN_V1_2), ("peercore_0_2.db", PENDING_IN_0_2)])
async def test_what_is_pending_comes_in_order(file: str, pending: dict, tmp_path: Path) -> None:
    async with PersistentOfflineQueue(copy_of(file, tmp_path)) as queue:
        for recipient, numbers in pending.items():
            found = [message.message_id for message in await queue.mark_peer_online(recipient)]
            assert found == [name(number) for number in numbers]


async def test_v1_2_s_rows_are_read_as_v1_2_meant_them(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(copy_of("v1_2.db", tmp_path)) as queue:
        carol = {message.message_id: message for message in await queue.mark_peer_online("carol")}
        assert carol[name(5)].retry_count == 2
        assert repr(carol[name(6)].payload) == "{'nan': nan, 'up': inf, 'down': -inf}"
        assert carol[name(7)].next_retry_at == datetime(2026, 11, 21, 16, 37, 37, tzinfo=UTC)
        dave = {message.message_id: message for message in await queue.mark_peer_online("dave")}
        assert dave[name(8)].max_retries == 5
        assert dave[name(11)].expires_at is None
        assert dave[name(13)].payload == ["a", "list"]
        stats = await queue.get_stats()
        assert (stats.total_messages, stats.delivered, stats.failed) == (13, 1, 1)
        assert queue.counters["corrupt"] >= 1
        (failed,) = await queue.dead_letters()
        assert failed.message_id == name(4)
    peer = rows_of(tmp_path / "v1_2.db", "SELECT status, endpoint, metadata FROM peers WHERE peer_id = 'carol'")
    assert peer == [("online", "https://carol.example:8443", '{"version": "1.2"}')]


async def test_our_own_rows_keep_what_v1_2_does_not_know(tmp_path: Path) -> None:
    async with PersistentOfflineQueue(copy_of("peercore_0_2.db", tmp_path)) as queue:
        (failed,) = await queue.dead_letters()
        assert failed.message_id == name(104)
        assert [attempt["error_message"] for attempt in await queue.attempts(name(104))] == [
            "timeout",
            "connection refused",
        ]
        gina = await queue.mark_peer_online("gina")
        assert [message.payload["option"] for message in gina] == ["compact_json", "precise_created_at"]
        assert gina[1].created_at.microsecond == 138127


async def test_v1_2_reads_and_changes_our_file(tmp_path: Path) -> None:
    path = copy_of("peercore_0_2.db", tmp_path)
    old = V1_2.PersistentOfflineQueue(str(path))
    erin = await old.mark_peer_online("erin")
    assert [message.message_id for message in erin] == [name(106)], "a lease is no business of v1.2's"
    await old.mark_delivered(name(106))
    assert await old.mark_failed(name(101), "timeout") is True
    added = await old.enqueue("alice", "bob", "chat", {"by": "v1.2"})
    async with PersistentOfflineQueue(path) as queue:
        assert [message.message_id for message in await queue.mark_peer_online("bob")] == [
            name(102),
            name(101),
            added,
        ]
        assert (await queue.get_stats()).delivered == 2
    assert json.loads(rows_of(path, "SELECT payload FROM messages ORDER BY id DESC LIMIT 1")[0][0]) == {"by": "v1.2"}


async def test_padded_rows_are_whole_in_every_state_and_can_be_delivered(tmp_path: Path) -> None:
    states = {"small": "pending", "pending": "pending", "delivered": "delivered", "failed": "failed"}
    async with PersistentOfflineQueue(copy_of("padded.db", tmp_path)) as queue:
        found = {each["message_id"]: (each["status"], json.loads(each["payload"])) for each in await queue.records()}
        assert found == {message_id: (status, padded_payload(message_id)) for message_id, status in states.items()}
        assert [attempt["error_message"] for attempt in await queue.attempts("failed")] == ["timeout"]

        assert await queue.replay() == 1
        pending = await queue.mark_peer_online("bob")
        assert [message.payload for message in pending] == list(map(padded_payload, ["small", "pending", "failed"]))
        for message in pending:
            await queue.mark_delivered(message.message_id)
        assert (await queue.get_stats()).delivered == 4


async def test_v1_2_reads_and_changes_a_padded_file(tmp_path: Path) -> None:
    path = copy_of("padded.db", tmp_path)
    old = V1_2.PersistentOfflineQueue(str(path))
    pending = await old.mark_peer_online("bob")
    assert [message.payload for message in pending] == list(map(padded_payload, ["small", "pending"]))
    await old.mark_delivered("pending")
    added = await old.enqueue("alice", "bob", "note", padded_payload("by v1.2"))
    async with PersistentOfflineQueue(path) as queue:
        assert [message.message_id for message in await queue.mark_peer_online("bob")] == ["small", added]


async def test_a_file_with_the_index_of_retries_is_delivered_after_v1_2_has_changed_it(tmp_path: Path) -> None:
    path = copy_of("retries.db", tmp_path)
    assert rows_of(path, "SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_retries'") == [(1,)]
    old = V1_2.PersistentOfflineQueue(str(path))
    await old.mark_delivered("0")
    added = await old.enqueue("alice", "bob", "note", {}, priority=2, ttl_hours=500_000)
    sent = []

    async def send(message) -> bool:
        sent.append(message.message_id)
        return True

    queue = PersistentOfflineQueue(path, clock=lambda: NOW + HOUR)
    async with queue, DeliveryWorker(queue, send, order="none", concurrency=1) as worker:
        await worker.idle()
    assert sent[:2] == ["urgent", added]
    assert sorted(map(int, sent[2:])) == list(range(1, 120))
