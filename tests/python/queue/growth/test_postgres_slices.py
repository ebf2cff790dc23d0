"""Purges on PostgreSQL, whose slices look at a bounded number of rows."""

from datetime import UTC, datetime

import pytest
from queue_files import NOW, text_of

from peercore.queue import handle
from peercore.queue.internals import QueueInternals
from peercore.queue.postgres import writes

STATUSES = ("pending", "delivered", "failed")


@pytest.fixture
async def queue(open_queue, queue_url, monkeypatch):
    """Ninety numbered messages. The first thirty are old, and a fifth are for "a"."""
    monkeypatch.setattr(handle, "_SLICE", 4)
    queue = open_queue(queue_url)
    common = {"sender_id": "me", "message_type": "note", "payload": "{}"}
    await queue.import_records(
        common
        | {"message_id": str(n), "recipient_id": "b" if n % 5 else "a", "status": STATUSES[n % 3]}
        | {"created_at": text_of(NOW if n >= 30 else 10**9)}
        for n in range(90)
    )
    return queue


async def numbers(queue, **filters):
    return [int(record["message_id"]) for record in await queue.records(**filters)]


each_window = pytest.mark.parametrize("looked_at", [3, 10, 1000])


@each_window
@pytest.mark.parametrize(
    ("filters", "is_deleted"),
    [
        ({"recipient_id": "a"}, lambda n: n % 5 == 0),
        ({"status": "delivered"}, lambda n: n % 3 == 1),
        ({"older_than": datetime(2020, 1, 1, tzinfo=UTC)}, lambda n: n < 30 and n % 3),
        ({"message_ids": [str(n) for n in range(80, 10, -2)]}, lambda n: 10 < n <= 80 and n % 2 == 0),
    ],
    ids=["recipient", "status", "age", "ids"],
)
async def test_a_purge_takes_all_that_match(queue, monkeypatch, looked_at, filters, is_deleted):
    monkeypatch.setattr(writes, "_MAX_LOOKED_AT", looked_at)
    kept = [n for n in range(90) if not is_deleted(n)]
    assert sum((await queue.purge(**filters)).values()) == 90 - len(kept)
    assert await numbers(queue) == kept


async def test_a_slice_that_finds_nothing_ends_too(queue, monkeypatch):
    monkeypatch.setattr(writes, "_MAX_LOOKED_AT", 10)
    nothing = {"status": "delivered", "recipient_id": "c", "created_before": None, "message_ids": []}
    assert await QueueInternals(queue).engine.purge(nothing, handle.BEFORE_ALL_ROWS, 100)[0] == (0, 0, 10)
