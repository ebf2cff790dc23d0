"""Calls that go through a queue's history in slices or pages, and must neither miss a row nor read it again."""

import itertools
import re
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from queue_files import execute, put

from peercore.bench.baseline import load_file
from peercore.queue import handle
from peercore.queue.records import pages

LONG_AGO = "2001-01-01 00:00:00+00:00"
KINDS = [
    {"status": "pending", "expires_at": LONG_AGO},
    {"status": "pending"},
    {"status": "delivered", "delivered_at": LONG_AGO},
    {"status": "failed", "failed_at": LONG_AGO},
    {"status": "delivered", "delivered_at": "2999-01-01 00:00:00+00:00", "expires_at": LONG_AGO},
]


async def fill(queue, kinds, payload="{}"):
    """The messages are numbered, and go to "a" and "b" in turn."""
    common = {"sender_id": "me", "message_type": "note", "payload": payload}
    await queue.import_records(
        {"message_id": str(number), "recipient_id": "ab"[number % 2], **common, **kind}
        for number, kind in enumerate(kinds)
    )


def numbers(records):
    return [int(record["message_id"]) for record in records]


async def test_a_cleanup_takes_every_kind_and_logs_the_undelivered_once(queue, monkeypatch, caplog):
    monkeypatch.setattr(handle, "_SLICE", 4)
    await fill(queue, KINDS * 10)
    assert [await queue.cleanup_expired(), await queue.cleanup_expired()] == [30, 0]
    assert numbers(await queue.records()) == [number for number in range(50) if number % 5 in (1, 4)]
    (line,) = caplog.messages
    assert line.endswith(": 10 undelivered messages have expired and were deleted")


async def test_a_purge_in_slices_takes_all_that_match(queue, monkeypatch):
    monkeypatch.setattr(handle, "_SLICE", 2)
    await fill(queue, KINDS * 10)
    assert await queue.purge(recipient_id="a") == {"pending": 10, "delivered": 10, "failed": 5}
    assert numbers(await queue.records()) == list(range(1, 50, 2))


async def test_the_pages_of_a_recipient_have_every_status_in_order(queue):
    await fill(queue, [*KINDS, {"status": "archived"}, {"status": ""}] * 10)
    found = [record async for page in pages(queue, 3, recipient_id="a") for record in page]
    assert numbers(found) == list(range(0, 70, 2))


@pytest.mark.parametrize("by_another", [False, True])
async def test_a_replayed_message_is_the_oldest_to_drop(open_queue, by_another):
    queue = open_queue(max_messages=2, on_full="drop_oldest")
    await fill(queue, [{"status": "failed"}, {}, {}])
    newest = await put(queue, "a")
    await queue.mark_delivered(newest)
    await (open_queue() if by_another else queue).replay()
    await put(queue, "a")
    assert [await queue.find(key) is not None for key in "012"] == [False, False, True]


@pytest.mark.integration
@pytest.mark.parametrize("call", ["cleanup_expired", "purge"])
async def test_large_messages_are_not_deleted_in_one_transaction(open_queue, queue_path, call):
    def commits():
        return int.from_bytes(queue_path.read_bytes()[24:28], "big")  # the change counter in SQLite's header

    queue = open_queue()
    await fill(queue, [KINDS[2]] * 80, f'"{"x" * 500_000}"')
    before = commits()
    await getattr(queue, call)()
    assert await queue.records() == []
    assert commits() - before == 2


async def test_the_file_is_free_for_a_whole_poll_after_a_slow_slice(queue, monkeypatch):
    monkeypatch.setattr(handle, "_SLICE", 2)
    await fill(queue, [KINDS[2]] * 7)
    monkeypatch.setattr(handle, "time", SimpleNamespace(monotonic=itertools.count().__next__))  # a second for each
    began = time.monotonic()
    assert await queue.cleanup_expired() == 7
    assert time.monotonic() - began >= 3 * 0.1


def bytes_read():
    return int(re.search(r"rchar: (\d+)", Path("/proc/self/io").read_text())[1])


@pytest.mark.integration
@pytest.mark.parametrize("call", ["cleanup_expired", "purge", "enqueue"])
async def test_the_rows_that_stay_are_not_read_again_and_again(open_queue, queue_path, monkeypatch, call):
    monkeypatch.setattr(handle, "_SLICE", 2)
    monkeypatch.setattr(handle, "_MAX_SLICE", 2)
    queue = open_queue(max_messages=1, on_full="drop_oldest")
    old = {**KINDS[2], "created_at": LONG_AGO}
    await fill(queue, [KINDS[4]] * 12_000 + [old] * 40, f'"{"x" * 3500}"')  # more than SQLite's cache holds
    before = bytes_read()
    if call == "enqueue":
        for _ in range(20):
            await put(queue, "a")
    elif call == "purge":
        assert await queue.purge(older_than=datetime(2002, 1, 1, tzinfo=UTC)) == {"delivered": 40}
    else:
        assert await queue.cleanup_expired() == 40
    assert bytes_read() - before < 4 * queue_path.stat().st_size


def failures(count, error="404 Not Found"):
    return {"status": "failed", "attempts": [{"attempted_at": LONG_AGO, "error_message": error}] * count}


@pytest.mark.integration
@pytest.mark.parametrize("is_older_file", [False, True])
@pytest.mark.parametrize("call", ["attempts", "purge"])
async def test_the_attempts_of_other_messages_are_not_read(open_queue, queue_path, call, is_older_file):
    async def use(queue, message_id):
        if call == "attempts":
            assert len(await queue.attempts(message_id)) == 2
        else:
            assert await queue.purge(message_ids=[message_id]) == {"failed": 1}
            assert await queue.attempts(message_id) == []

    async with open_queue() as queue:
        await fill(queue, [failures(2)] * 2 + [failures(500, "x" * 1000)] * 10)
    if is_older_file:
        execute(queue_path, "DROP INDEX idx_peercore_attempts")
        async with open_queue() as queue:
            await use(queue, "0")
            await put(queue)
    before = bytes_read()
    await use(open_queue(), "1")
    assert bytes_read() - before < queue_path.stat().st_size / 10


async def test_v1_2_shares_a_file_with_the_index_of_attempts(queue, queue_path):
    await fill(queue, [failures(2000) | KINDS[0]])
    await put(queue)
    baseline = load_file(Path(__file__).parents[3] / "benchmarks/baseline/persistent_offline_queue.py")
    assert await baseline.PersistentOfflineQueue(str(queue_path)).cleanup_expired() >= 1
    await fill(queue, [{"message_id": "old", **KINDS[2]}])
    await queue.cleanup_expired()
    assert await queue.attempts("0") == []
    execute(queue_path, "DROP INDEX idx_peercore_attempts")  # which fails if there is none
