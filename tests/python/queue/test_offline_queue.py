"""What the persistent queue offers beside v1.2's calls: ids, look-ups, dead letters, records, counters."""

import asyncio
import pickle
import sqlite3
from datetime import UTC, datetime, timedelta, timezone

import pytest
from queue_files import (
    COLUMNS,
    DAY,
    HOUR,
    NOW,
    create_file,
    created_text_of,
    execute,
    insert_row,
    insert_rows,
    moment,
    pending,
    put,
    row_of,
    rows_of,
    text_of,
)

from peercore.services.persistent_offline_queue import (
    MessageIdConflict,
    MessageStatus,
    PersistentOfflineQueue,
    QueuedMessage,
    create_offline_queue,
)

COUNTERS = {
    *("enqueued", "duplicates", "delivered", "retried", "dead", "refused_full", "dropped_oldest", "blocked"),
    *("corrupt", "commits", "largest_batch", "busy_waits", "cleaned_expired", "cleaned_delivered", "cleaned_failed"),
    "withdrawn",
}


async def collect(iterator):
    return [each async for each in iterator]


def ids(messages):
    return [each.message_id for each in messages]


# -- message ids


async def test_same_id_and_content_is_one_message(queue, queue_path):
    again = {"payload": {"b": [1, 2]}, "message_id": "order 7", "priority": 3, "max_retries": 2}
    assert [await put(queue, **again) for _ in range(3)] == ["order 7"] * 3
    assert len(rows_of(queue_path)) == 1
    assert (queue.counters["enqueued"], queue.counters["duplicates"]) == (1, 2)


async def test_same_id_at_the_same_time_is_one_message(queue, queue_path):
    sent = await asyncio.gather(*(put(queue, message_id=f"order {number % 5}") for number in range(100)))
    assert sent == [f"order {number % 5}" for number in range(100)]
    assert sorted(row["message_id"] for row in rows_of(queue_path)) == [f"order {number}" for number in range(5)]


async def test_same_id_after_delivery_is_no_second_delivery(queue, queue_path):
    await put(queue, message_id="order 7")
    await queue.mark_delivered("order 7")
    assert await put(queue, message_id="order 7") == "order 7"
    assert [row["status"] for row in rows_of(queue_path)] == ["delivered"]


async def test_same_id_in_two_queues_on_one_file(open_queue, queue_path):
    queues = [open_queue(), open_queue()]
    sent = await asyncio.gather(*(put(queues[number % 2], message_id=f"{number // 2}") for number in range(60)))
    assert len(sent) == 60
    assert len(rows_of(queue_path)) == 30


@pytest.mark.parametrize(
    "change",
    [
        {"sender_id": "eve"},
        {"recipient_id": "carol"},
        {"message_type": "order"},
        {"payload": {"n": 2}},
        {"payload": {"n": 1.0}},
        {"priority": 4},
        {"max_retries": 6},
    ],
    ids=lambda change: next(iter(change)),
)
async def test_same_id_with_other_content_is_a_conflict(queue, queue_path, change):
    sent = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": {"n": 1}}
    await queue.enqueue(**sent, message_id="order 7")
    before = rows_of(queue_path)
    with pytest.raises(MessageIdConflict, match="order 7") as caught:
        await queue.enqueue(**{**sent, **change}, message_id="order 7")
    assert isinstance(caught.value, sqlite3.IntegrityError)
    assert rows_of(queue_path) == before
    assert await queue.enqueue(**sent, ttl_hours=5, message_id="order 7") == "order 7"


async def test_a_conflict_takes_no_other_call_with_it(queue, queue_path):
    await put(queue, message_id="taken")
    calls = [put(queue, message_id="taken", payload={"n": number}) for number in range(2, 5)]
    results = await asyncio.gather(*calls, *(put(queue) for _ in range(20)), return_exceptions=True)
    assert [type(each) for each in results[:3]] == [MessageIdConflict] * 3
    assert len(rows_of(queue_path)) == 21


@pytest.mark.parametrize("message_id", [5, b"id", ["id"], ""])
async def test_ids_are_texts(queue, message_id):
    with pytest.raises((TypeError, ValueError), match="message_id"):
        await put(queue, message_id=message_id)


# -- find


async def test_find(queue):
    message_id = await put(queue, priority=2, max_retries=1)
    message = await queue.find(message_id)
    assert type(message) is QueuedMessage
    assert (message.message_id, message.recipient_id, message.payload, message.priority) == (
        *(message_id, "bob", {"n": 1}),
        2,
    )
    assert message.status is MessageStatus.PENDING
    await queue.mark_failed(message_id, "gone")
    assert (await queue.find(message_id)).status is MessageStatus.FAILED
    await queue.mark_delivered(message_id)
    assert (await queue.find(message_id)).status is MessageStatus.DELIVERED
    assert await queue.find("unknown") is None


async def test_messages_are_values(queue):
    message_id = await put(queue)
    first, second = await queue.find(message_id), await queue.find(message_id)
    assert first == second
    assert first is not second
    first.payload["n"] = 2
    assert (await queue.find(message_id)).payload == {"n": 1}
    assert pickle.loads(pickle.dumps(second)) == second


# -- iter_pending


async def test_iter_pending_is_the_order_at_the_start(queue):
    sent = [await put(queue) for _ in range(25)]
    seen = []
    async for message in queue.iter_pending("bob", batch=10):
        seen.append(message.message_id)
        if len(seen) == 5:
            await queue.mark_delivered(sent[7])
            await queue.mark_delivered(sent[20])
            await put(queue, priority=0)
    assert sent[20] not in seen
    assert [each for each in seen if each != sent[7]] == [each for each in sent if each not in (sent[7], sent[20])]


async def test_iter_pending_of_nobody_and_with_a_bad_batch(queue):
    assert await collect(queue.iter_pending("nobody")) == []
    for batch in (0, -1):
        with pytest.raises(ValueError, match="batch"):
            await collect(queue.iter_pending("bob", batch=batch))


async def test_iter_pending_may_be_left(queue):
    for _ in range(5):
        await put(queue)
    iterator = queue.iter_pending("bob", batch=2)
    async for _ in iterator:
        break
    await iterator.aclose()
    assert len(await collect(queue.iter_pending("bob", batch=2))) == 5


# -- dead letters, replay


async def dead(queue, count, recipient="bob"):
    """Put messages in and let them fail for good."""
    sent = [await put(queue, recipient, max_retries=2, ttl_hours=1) for _ in range(count)]
    for message_id in sent * 2:
        await queue.mark_failed(message_id, "gone")
    return sent


async def test_dead_letters_are_the_failed_ones_oldest_first(queue):
    bob, carol = await dead(queue, 3), await dead(queue, 2, "carol")
    await put(queue)
    assert ids(await queue.dead_letters()) == bob + carol
    assert ids(await queue.dead_letters(recipient_id="carol")) == carol
    assert ids(await queue.dead_letters(limit=2)) == bob[:2]
    assert {each.status for each in await queue.dead_letters()} == {MessageStatus.FAILED}


async def test_replay_makes_dead_letters_pending_again(queue, queue_path, wall_clock):
    sent = await dead(queue, 3)
    wall_clock.advance(5 * HOUR)
    assert await queue.replay(message_ids=sent[:2], dry_run=True) == 2
    assert len(await queue.dead_letters()) == 3
    assert await queue.replay(message_ids=[*sent[:2], "unknown"]) == 2
    assert await pending(queue) == sent[:2]
    row = row_of(queue_path, sent[0])
    assert (row["status"], row["retry_count"], row["failed_at"]) == ("pending", 0, None)
    assert row["expires_at"] > text_of(wall_clock.now)
    assert ids(await queue.get_messages_for_retry()) == sent[:2]
    assert await queue.mark_failed(sent[0], "again") is True
    assert len(await queue.attempts(sent[0])) == 3


async def test_replay_of_a_recipient_and_of_all(queue):
    await dead(queue, 2)
    carol = await dead(queue, 2, "carol")
    assert await queue.replay(recipient_id="carol") == 2
    assert await pending(queue, "carol") == carol
    assert await queue.replay() == 2
    assert await queue.replay() == 0
    assert await queue.dead_letters() == []


async def test_replay_leaves_what_has_not_failed(queue):
    delivered, waiting = await put(queue), await put(queue)
    await queue.mark_delivered(delivered)
    assert await queue.replay(message_ids=[delivered, waiting]) == 0
    assert await queue.replay(message_ids=[]) == 0
    assert (await queue.get_stats()).delivered == 1


# -- purge


async def test_purge(queue, wall_clock):
    failed = await dead(queue, 2)
    wall_clock.advance(DAY)
    delivered, waiting = await put(queue), await put(queue, "carol")
    await queue.mark_delivered(delivered)
    assert await queue.purge(dry_run=True) == {"failed": 2, "delivered": 1, "pending": 1}
    assert await queue.purge(older_than=moment(NOW + HOUR), dry_run=True) == {"failed": 2}
    assert await queue.purge(status="delivered") == {"delivered": 1}
    assert await queue.purge(recipient_id="bob", older_than=moment(NOW + HOUR)) == {"failed": 2}
    assert await queue.find(failed[0]) is None
    assert await pending(queue, "carol") == [waiting]
    assert await queue.purge() == {"pending": 1}
    assert (await queue.get_stats()).total_messages == 0


@pytest.mark.parametrize("name", ["recipient_id", "message_ids", "status", "older_than"])
async def test_a_filter_that_is_none_does_not_purge_everything(queue, name):
    await put(queue)
    with pytest.raises(ValueError, match=rf"purge\({name}=None\) would delete all"):
        await queue.purge(**{name: None})
    assert await queue.purge(**{name: None}, dry_run=True) == {"pending": 1}
    other = {"recipient_id": "bob"} if name == "status" else {"status": "pending"}
    assert await queue.purge(**{name: None}, **other) == {"pending": 1}


async def test_a_recipient_without_a_name_is_one_like_others(queue):
    """Least of all does "", from a variable that is not set, stand for everybody."""
    await dead(queue, 2)
    await queue.mark_failed(await put(queue, "", max_retries=1), "gone")
    assert len(await queue.records(recipient_id="")) == len(await queue.dead_letters(recipient_id="")) == 1
    assert await queue.replay(recipient_id="") == 1
    assert await queue.purge(status="") == {}
    assert await queue.purge(recipient_id="") == {"pending": 1}
    assert (await queue.get_stats()).failed == 2


async def test_purge_takes_what_belongs_to_the_messages_along(open_queue, queue_path):
    queue = open_queue(lease_seconds=60)
    await dead(queue, 2)
    await put(queue)
    await queue.mark_peer_online("bob")
    await queue.purge()
    assert execute(queue_path, "SELECT COUNT(*) FROM delivery_attempts") == [(0,)]
    assert execute(queue_path, "SELECT COUNT(*) FROM peercore_leases") == [(0,)]


async def test_purge_of_an_unknown_state(queue):
    await put(queue)
    assert await queue.purge(status="parked") == {}
    zone = timezone(timedelta(hours=2))
    assert await queue.purge(older_than=datetime(2020, 1, 1, tzinfo=zone)) == {}


# -- records, import


async def test_records_are_the_rows(open_queue, queue_path):
    queue = open_queue(lease_seconds=60)
    create_file(queue_path)
    insert_rows(queue_path, [{"payload": "{", "recipient_id": "carol"}, {"status": "parked"}])
    await put(queue)
    await queue.mark_peer_online("bob")
    records = await queue.records()
    assert [list(record) for record in records] == [[*COLUMNS, "failed_at", "lease_owner", "lease_until"]] * 3
    assert [{name: record[name] for name in COLUMNS} for record in records] == rows_of(queue_path)
    assert [record["lease_until"] for record in records] == [None, None, text_of(NOW + 60)]
    assert [record["payload"] for record in records] == ["{", '{"n": 1}', '{"n": 1}']


async def test_records_come_in_pages(queue):
    sent = [await put(queue, "bob" if number % 2 else "carol") for number in range(10)]
    pages, after = [], 0
    while page := await queue.records(after_id=after, limit=4):
        pages.append([record["message_id"] for record in page])
        after = page[-1]["id"]
    assert pages == [sent[:4], sent[4:8], sent[8:]]
    assert [record["message_id"] for record in await queue.records(recipient_id="bob")] == sent[1::2]
    await queue.mark_delivered(sent[3])
    assert [record["message_id"] for record in await queue.records(status="delivered")] == [sent[3]]
    some = [sent[5], sent[1], sent[5], sent[7]]
    assert [record["message_id"] for record in await queue.records(message_ids=some, limit=2)] == [sent[1], sent[5]]


async def test_records_go_into_another_file(open_queue, tmp_path):
    source, target = open_queue(), open_queue(tmp_path / "target.db")
    await dead(source, 2)
    await source.mark_delivered(await put(source, payload={"é": [1.5, None]}))
    await source.mark_failed(await put(source), "busy")
    records = await source.records()
    assert await target.import_records(records) == (4, 0)
    names = [name for name in (*COLUMNS, "failed_at") if name != "id"]
    copied = await target.records()
    assert [[each[name] for name in names] for each in copied] == [[each[name] for name in names] for each in records]
    assert await target.import_records(iter(records)) == (0, 4)
    assert await target.import_records([]) == (0, 0)


async def test_import_of_a_conflict_takes_nothing(open_queue, tmp_path):
    source, target = open_queue(), open_queue(tmp_path / "target.db")
    for number in range(3):
        await put(source, message_id=f"{number}")
    await put(target, message_id="1", payload={"other": True})
    with pytest.raises(MessageIdConflict):
        await target.import_records(await source.records())
    assert [record["message_id"] for record in await target.records()] == ["1"]


@pytest.mark.parametrize(
    "change",
    [{"message_id": None}, {"payload": None}, {"status": None}, {"priority": [1]}, {"unknown": 1}],
    ids=lambda change: next(iter(change)),
)
async def test_import_of_what_is_no_record(queue, change):
    await put(queue)
    (record,) = await queue.records()
    with pytest.raises((TypeError, ValueError, sqlite3.IntegrityError)):
        await queue.import_records([{**record, "message_id": "good"}, {**record, "message_id": "bad", **change}])
    assert len(await queue.records()) == 1


@pytest.mark.parametrize("damage", [{"payload": "{"}, {"status": "parked"}, {"retry_count": -1}], ids=str)
async def test_import_keeps_a_damaged_row_and_says_so(queue, damage, caplog):
    await put(queue)
    (record,) = await queue.records()
    assert await queue.import_records([{**record, "message_id": "damaged", **damage}]) == (1, 0)
    assert (await queue.records())[1].items() >= damage.items()
    assert f"in message 'damaged', {next(iter(damage))} is" in caplog.text
    with pytest.raises(ValueError, match="expires_at is 'soon'"):
        await queue.import_records([{**record, "message_id": "untimely", "expires_at": "soon"}])


# -- counters, attributes


async def test_counters(queue):
    assert set(queue.counters) == COUNTERS
    assert set(queue.counters.values()) == {0}
    sent = await asyncio.gather(*(put(queue, max_retries=2) for _ in range(20)))
    await queue.mark_delivered(sent[0])
    await queue.mark_failed(sent[1], "busy")
    await queue.mark_failed(sent[1], "gone")
    counters = queue.counters
    names = ("enqueued", "delivered", "retried", "dead", "corrupt", "busy_waits", "refused_full")
    assert [counters[name] for name in names] == [20, 1, 1, 1, 0, 0, 0]
    assert 0 < counters["commits"] < 24
    assert 1 < counters["largest_batch"] <= 20
    counters["enqueued"] = 0
    assert queue.counters["enqueued"] == 20


async def test_commits_are_shared_by_those_who_wait_together(queue):
    await queue.initialize()
    before = queue.counters["commits"]
    await asyncio.gather(*(put(queue) for _ in range(200)))
    assert queue.counters["commits"] - before <= 20
    assert queue.counters["largest_batch"] >= 50


async def test_context_manager_closes(queue_path, wall_clock):
    async with PersistentOfflineQueue(str(queue_path), clock=wall_clock, strict_close=True) as queue:
        assert queue._initialized is True
        await put(queue)
    with pytest.raises(sqlite3.ProgrammingError):
        await put(queue)


async def test_create_offline_queue(queue_path):
    queue = await create_offline_queue(str(queue_path))
    assert queue._initialized is True
    assert queue_path.exists()
    await queue.close()


async def test_repr_shows_the_file_and_no_content(queue, queue_path):
    await put(queue, payload={"secret": "hunter2"})
    assert "PersistentOfflineQueue" in repr(queue)
    assert str(queue_path) in repr(queue)
    assert "hunter2" not in repr(queue)


async def test_time_comes_from_the_clock_of_the_queue(queue, queue_path, wall_clock):
    wall_clock.now = NOW + 0.123456
    await put(queue)
    (row,) = rows_of(queue_path)
    assert row["created_at"] == created_text_of(NOW)
    assert row["expires_at"] == text_of(NOW + 0.123456 + 72 * HOUR)


async def test_without_a_clock_it_is_now(queue_path):
    async with PersistentOfflineQueue(str(queue_path)) as queue:
        before = datetime.now(UTC)
        message = await queue.find(await put(queue, ttl_hours=1))
        after = datetime.now(UTC)
    assert before.replace(microsecond=0) <= message.created_at <= after
    assert before <= message.expires_at - timedelta(hours=1) <= after


async def test_messages_put_in_behind_the_back_are_seen(queue, queue_path):
    await queue.initialize()
    message_id = insert_row(queue_path)
    assert await pending(queue) == [message_id]
