"""The queue's compatibility decisions, each with its default and the other side."""

import asyncio
import inspect
import json
import logging
import sqlite3
from datetime import datetime

import pytest
from queue_files import (
    COLUMNS,
    DAY,
    HOUR,
    NOW,
    TIMEOUT_S,
    columns_of,
    create_file,
    created_text_of,
    execute,
    files_of,
    insert_row,
    moment,
    pending,
    pragma,
    put,
    row_of,
    rows_of,
    schema_of,
    text_of,
    update_row,
    write_lock,
)
from waiting import until

from peercore.errors import QueueFull
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

V1_2_PARAMETERS = ["db_path"]


async def listed(queue, recipient="bob"):
    """The ids that a peer gets when it comes online."""
    return [each.message_id for each in await queue.mark_peer_online(recipient)]


def test_decision_options_are_keyword_only_and_come_after_those_of_v1_2():
    parameters = inspect.signature(PersistentOfflineQueue).parameters
    kinds = [each.kind for name, each in parameters.items() if name not in V1_2_PARAMETERS]
    assert list(parameters)[: len(V1_2_PARAMETERS)] == V1_2_PARAMETERS
    assert set(kinds) == {inspect.Parameter.KEYWORD_ONLY}
    with pytest.raises(TypeError):
        PersistentOfflineQueue("queue.db", True)


def test_decision_options_that_do_not_exist_are_named(queue_path):
    expected = r"^PersistentOfflineQueue\.__init__\(\) got an unexpected keyword argument 'lease'$"
    with pytest.raises(TypeError, match=expected):
        PersistentOfflineQueue(str(queue_path), lease=3)


@pytest.mark.parametrize("compat", ["v1.1", "", 12, True])
def test_decision_options_compat_is_v1_2_or_nothing(queue_path, compat):
    with pytest.raises((TypeError, ValueError), match="compat"):
        PersistentOfflineQueue(str(queue_path), compat=compat)


# -- schema


async def test_decision_schema_stays_that_of_v1_2_until_more_is_needed(queue, queue_path):
    create_file(queue_path)
    before = schema_of(queue_path)
    for number in range(20):
        message_id = await put(queue)
        if number % 2:
            await queue.mark_failed(message_id, "busy")
        else:
            await queue.mark_delivered(message_id)
    await queue.mark_peer_online("bob")
    await queue.cleanup_expired()
    await queue.close()
    assert schema_of(queue_path) == before


async def test_decision_schema_grows_by_nullable_columns_and_tables_only(open_queue, queue_path):
    queue = open_queue(lease_seconds=30)
    before = schema_of(create_file(queue_path))
    await put(queue)
    await queue.mark_failed(await put(queue, max_retries=1), "gone")
    await queue.mark_peer_online("bob")
    await queue.close()
    assert columns_of(queue_path) == [*COLUMNS, "failed_at"]
    added = execute(queue_path, "SELECT \"notnull\", dflt_value FROM pragma_table_info('messages') WHERE cid = 15")
    assert added == [(0, None)]
    kept = [entry for entry in schema_of(queue_path) if entry[:2] != ("table", "messages")]
    assert set(kept) >= {entry for entry in before if entry[:2] != ("table", "messages")}
    assert "peercore_leases" in [name for _, name, _, _ in kept]


# -- datetime text


async def test_decision_created_at_is_written_as_sqlite_does(queue, queue_path):
    message_id = await put(queue)
    assert row_of(queue_path, message_id)["created_at"] == created_text_of(NOW) == "2027-01-15 08:00:00"


async def test_decision_created_at_precise(open_queue, queue_path, wall_clock):
    queue = open_queue(precise_created_at=True)
    wall_clock.advance(0.25)
    first = await put(queue)
    wall_clock.advance(0.5)
    second = await put(queue)
    older = insert_row(queue_path)
    assert row_of(queue_path, first)["created_at"] == "2027-01-15 08:00:00.250000+00:00"
    assert await pending(queue) == [older, first, second]
    assert (await queue.find(second)).created_at == moment(NOW + 0.75)


# -- datetime type


async def test_decision_times_are_datetimes(queue):
    await put(queue)
    (message,) = await queue.mark_peer_online("bob")
    assert (message.created_at, message.expires_at) == (moment(NOW), moment(NOW + 72 * HOUR))
    assert message.next_retry_at is None


async def test_decision_times_as_texts(open_queue, queue_path):
    queue = open_queue(text_timestamps=True)
    await queue.mark_failed(await put(queue), "busy")
    (row,) = rows_of(queue_path)
    for message in (*await queue.mark_peer_online("bob"), *await queue._get_pending_messages_for_test("bob", 1)):
        assert [message.created_at, message.expires_at, message.next_retry_at] == [
            row[name] for name in ("created_at", "expires_at", "next_retry_at")
        ]


# -- expired messages


async def test_decision_expired_messages_are_not_returned_and_are_deleted(queue, queue_path, wall_clock):
    message_id = await put(queue, ttl_hours=1)
    wall_clock.advance(HOUR + 1)
    assert await listed(queue) == []
    assert row_of(queue_path, message_id)["status"] == "pending"
    assert await queue.cleanup_expired() == 1
    assert rows_of(queue_path) == []


async def test_decision_expired_messages_returned(open_queue, wall_clock):
    queue = open_queue(return_expired=True)
    message_id = await put(queue, ttl_hours=1)
    await queue.mark_failed(message_id, "busy")
    wall_clock.advance(HOUR + 1)
    assert await listed(queue) == await pending(queue) == [message_id]
    assert [each.message_id for each in await queue.get_messages_for_retry()] == [message_id]
    assert await queue.cleanup_expired() == 1
    assert await listed(queue) == []


# -- back-off and a peer that comes online


async def test_decision_not_due_is_returned_to_a_peer_that_comes_online(queue):
    message_id = await put(queue)
    await queue.mark_failed(message_id, "busy")
    assert await listed(queue) == [message_id]


async def test_decision_not_due_is_left_out(open_queue, wall_clock):
    queue = open_queue(respect_backoff=True)
    message_id = await put(queue)
    await queue.mark_failed(message_id, "busy")
    assert await listed(queue) == []
    wall_clock.advance(1.2)
    assert await listed(queue) == [message_id]


# -- leases


async def test_decision_lease_is_off(queue, queue_path):
    message_id = await put(queue)
    assert [await listed(queue) for _ in range(3)] == [[message_id]] * 3
    assert [name for _, name, _, _ in schema_of(queue_path) if "lease" in name] == []


async def test_decision_lease_of_so_many_seconds(open_queue, queue_path, wall_clock):
    queue = open_queue(lease_seconds=10)
    message_id = await put(queue)
    assert [await listed(queue) for _ in range(3)] == [[message_id], [], []]
    assert row_of(queue_path, message_id)["status"] == "pending"
    (record,) = await queue.records()
    assert record["lease_until"] == text_of(NOW + 10)
    assert record["lease_owner"]
    wall_clock.advance(10.5)
    assert await listed(queue) == [message_id]
    await queue.mark_failed(message_id, "busy")
    assert await listed(queue) == [message_id]  # a failure gives the lease back
    await queue.mark_delivered(message_id)
    assert execute(queue_path, "SELECT COUNT(*) FROM peercore_leases") == [(0,)]


async def test_decision_lease_without_an_end(open_queue):
    queue = open_queue(lease_seconds=1e300)
    message_id = await put(queue)
    assert [await listed(queue) for _ in range(2)] == [[message_id], []]


# -- limit


async def test_decision_batch_of_a_hundred(queue):
    sent = await asyncio.gather(*(put(queue) for _ in range(120)))
    assert await listed(queue) == sent[:100]
    assert [each.message_id async for each in queue.iter_pending("bob")] == sent


@pytest.mark.parametrize("batch", [1, 7, 500])
async def test_decision_batch_of_another_size(open_queue, batch):
    queue = open_queue(online_batch=batch)
    sent = await asyncio.gather(*(put(queue) for _ in range(120)))
    assert await listed(queue) == sent[:batch]


# -- final states


async def test_decision_final_states_are_final_but_for_a_late_acknowledgement(queue, queue_path):
    message_id = await put(queue, max_retries=1)
    assert await queue.mark_failed(message_id, "gone") is False
    assert await queue.mark_failed(message_id, "again") is False
    assert row_of(queue_path, message_id)["error_message"] == "gone"
    await queue.mark_delivered(message_id)
    assert row_of(queue_path, message_id)["status"] == "delivered"
    assert await queue.mark_failed(message_id, "late") is False
    row = row_of(queue_path, message_id)
    assert (row["status"], row["next_retry_at"], row["retry_count"]) == ("delivered", None, 0)


async def test_decision_final_states_of_v1_2(open_queue, queue_path):
    queue = open_queue(compat="v1.2")
    message_id = await put(queue, max_retries=3)
    await queue.mark_delivered(message_id)
    assert [await queue.mark_failed(message_id, "late") for _ in range(3)] == [True, True, False]
    row = row_of(queue_path, message_id)
    assert (row["status"], row["error_message"], row["retry_count"]) == ("failed", "late", 2)


# -- failed rows


async def test_decision_failed_rows_keep_their_time_and_age_out(queue, queue_path, wall_clock):
    message_id = await put(queue, max_retries=1, ttl_hours=1000)
    wall_clock.advance(20 * DAY)
    await queue.mark_failed(message_id, "gone")
    assert row_of(queue_path, message_id)["failed_at"] == text_of(NOW + 20 * DAY)
    assert row_of(queue_path, message_id)["delivered_at"] is None
    (attempt,) = await queue.attempts(message_id)
    assert (attempt["success"], attempt["error_message"]) == (False, "gone")
    assert await queue.cleanup_expired() == 0
    wall_clock.advance(8 * DAY)
    assert await queue.cleanup_expired() == 1


async def test_decision_failed_rows_kept(open_queue, queue_path, wall_clock):
    queue = open_queue(keep_failed=True)
    message_id = await put(queue, max_retries=1)
    await queue.mark_failed(message_id, "gone")
    wall_clock.advance(1000 * DAY)
    assert await queue.cleanup_expired() == 0
    assert row_of(queue_path, message_id)["status"] == "failed"


# -- journal mode


@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_decision_journal_mode_is_left_as_found(open_queue, queue_path, mode):
    create_file(queue_path)
    execute(queue_path, f"PRAGMA journal_mode={mode}")
    queue = open_queue()
    await put(queue)
    await queue.close()
    assert pragma(queue_path, "journal_mode") == mode


async def test_decision_journal_mode_of_new_files(queue, queue_path):
    await put(queue)
    await queue.close()
    assert pragma(queue_path, "journal_mode") == "delete"
    assert files_of(queue_path) == ["queue.db"]


async def test_decision_journal_mode_wal(open_queue, queue_path):
    queue = open_queue(journal_mode="wal")
    message_id = await put(queue)
    assert pragma(queue_path, "journal_mode") == "wal"
    await queue.close()
    assert files_of(queue_path) == ["queue.db"]
    assert [row["message_id"] for row in rows_of(queue_path)] == [message_id]
    back = open_queue(journal_mode="delete")
    await put(back)
    await back.close()
    assert pragma(queue_path, "journal_mode") == "delete"


@pytest.mark.parametrize("mode", ["off", "memory", "WAL2", 1, "delete; DROP TABLE messages"])
def test_decision_journal_mode_that_loses_messages(queue_path, mode):
    with pytest.raises((TypeError, ValueError), match="journal_mode"):
        PersistentOfflineQueue(str(queue_path), journal_mode=mode)


# -- busy wait


def test_decision_busy_wait_is_that_of_v1_2():
    assert inspect.signature(PersistentOfflineQueue).parameters["busy_timeout"].default == 5.0


async def test_decision_busy_wait_of_another_length(open_queue, queue_path):
    short, long = open_queue(busy_timeout=0.01), open_queue(busy_timeout=TIMEOUT_S)
    await long.initialize()
    await short.initialize()
    with write_lock(queue_path) as holder:
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            await put(short)
        waiting = asyncio.ensure_future(put(long))
        await until(lambda: long.counters["busy_waits"])
        holder.execute("ROLLBACK")
        await waiting
    assert (await short.get_stats()).pending == 1


# -- back-off


@pytest.mark.integration
async def test_decision_backoff_has_up_to_a_tenth_more(queue, queue_path):
    sent = [await put(queue) for _ in range(50)]
    for _ in range(3):
        for message_id in sent:
            await queue.mark_failed(message_id, "busy")
    delays = [row["next_retry_at"] for row in rows_of(queue_path)]
    assert all(text_of(NOW + 4) <= text <= text_of(NOW + 4.4) for text in delays)
    assert len(set(delays)) > 40


async def test_decision_backoff_without_jitter(open_queue, queue_path):
    queue = open_queue(retry_jitter=0)
    message_id = await put(queue, max_retries=20)
    delays = []
    for _ in range(11):
        await queue.mark_failed(message_id, "busy")
        delays.append(row_of(queue_path, message_id)["next_retry_at"])
    assert delays == [text_of(NOW + delay) for delay in (1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300)]


# -- order


async def test_decision_order_is_priority_time_id(queue, queue_path):
    create_file(queue_path)
    late, early = created_text_of(NOW), created_text_of(NOW - 5)
    sent = [
        insert_row(queue_path, priority=priority, created_at=created)
        for priority, created in [(5, late), (5, late), (5, early), (1, late), (9, early), (1, late)]
    ]
    assert await listed(queue) == [sent[number] for number in (3, 5, 2, 0, 1, 4)]


# -- close


async def test_decision_close_and_go_on(queue):
    first = await put(queue)
    await queue.close()
    await queue.close()
    assert await listed(queue) == [first]
    assert (await queue.get_stats()).pending == 1


async def test_decision_close_for_good(open_queue, queue_path):
    queue = open_queue(strict_close=True)
    message_id = await put(queue)
    await queue.close()
    for call in (
        queue.initialize,
        lambda: put(queue),
        lambda: queue.mark_peer_online("bob"),
        lambda: queue.mark_delivered(message_id),
        lambda: queue.mark_failed(message_id, "busy"),
        queue.get_messages_for_retry,
        queue.get_stats,
        queue.cleanup_expired,
        lambda: pending(queue),
    ):
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            await call()
    await queue.close()
    assert len(rows_of(queue_path)) == 1


# -- corrupt rows


async def test_decision_corrupt_rows_are_skipped_logged_once_and_counted(queue, queue_path, caplog):
    create_file(queue_path)
    insert_row(queue_path, payload="no json")
    good = insert_row(queue_path)
    with caplog.at_level(logging.WARNING):
        assert [await listed(queue) for _ in range(3)] == [[good]] * 3
    assert len([record for record in caplog.records if record.levelno >= logging.WARNING]) == 1
    assert queue.counters["corrupt"] >= 1


async def test_decision_corrupt_rows_raise(open_queue, queue_path):
    create_file(queue_path)
    corrupt = insert_row(queue_path, payload="no json")
    insert_row(queue_path)
    queue = open_queue(raise_on_corrupt=True)
    for call in (queue.mark_peer_online, pending_of(queue)):
        with pytest.raises(json.JSONDecodeError):
            await call("bob")
    await queue.mark_delivered(corrupt)
    assert len(await listed(queue)) == 1


def pending_of(queue):
    return lambda recipient: pending(queue, recipient)


# -- payload text


async def test_decision_payload_text_is_that_of_python(queue, queue_path):
    payload = {"a": [1, {"é": None}], "b": 2.0}
    await put(queue, payload=payload)
    assert rows_of(queue_path)[0]["payload"] == json.dumps(payload, ensure_ascii=False)


async def test_decision_payload_text_compact(open_queue, queue_path):
    queue = open_queue(compact_json=True)
    payload = {"a": [1, {"é": None}], "b": 2.0}
    await put(queue, payload=payload)
    text = rows_of(queue_path)[0]["payload"]
    assert json.loads(text) == payload
    assert len(text.encode()) < len(json.dumps(payload))
    assert " " not in text
    (message,) = await queue.mark_peer_online("bob")
    assert message.payload == payload


# -- time to live


async def test_decision_ttl_has_to_be_positive(queue):
    for ttl_hours in (0, -5):
        with pytest.raises(ValueError, match="ttl_hours"):
            await put(queue, ttl_hours=ttl_hours)


async def test_decision_ttl_of_v1_2(open_queue, queue_path):
    queue = open_queue(compat="v1.2")
    for ttl_hours in (0, -5):
        message_id = await put(queue, ttl_hours=ttl_hours)
        assert row_of(queue_path, message_id)["expires_at"] == text_of(NOW + ttl_hours * HOUR)


# -- compat


async def test_decision_options_compat_picks_every_side_of_v1_2(open_queue, queue_path, wall_clock):
    queue = open_queue(compat="v1.2")
    expired, failed = await put(queue, ttl_hours=1), await put(queue, max_retries=1)
    await queue.mark_failed(failed, "gone")
    await queue.mark_failed(expired, "busy")
    assert row_of(queue_path, expired)["next_retry_at"] == text_of(NOW + 1)
    await queue.mark_peer_offline("bob")
    wall_clock.advance(HOUR + 1)
    (message,) = await queue.get_messages_for_retry()
    assert [type(each) for each in (message.created_at, message.expires_at, message.next_retry_at)] == [str] * 3
    assert await listed(queue) == [expired]
    wall_clock.advance(100 * DAY)
    assert await queue.cleanup_expired() == 1
    assert [row["message_id"] for row in rows_of(queue_path)] == [failed]
    corrupt = insert_row(queue_path, payload="{")
    with pytest.raises(json.JSONDecodeError):
        await queue.mark_peer_online("bob")
    update_row(queue_path, corrupt, payload="{}")
    await queue.close()
    assert await listed(queue) == [corrupt]


async def test_arguments_win_over_compat_even_with_the_values_of_the_defaults(open_queue, wall_clock):
    queue = open_queue(compat="v1.2", max_messages=2, text_timestamps=False)
    ids = [await put(queue), await put(queue)]
    with pytest.raises(QueueFull):
        await put(queue)
    for message_id in ids:
        await queue.mark_failed(message_id, "busy")
    wall_clock.advance(1)
    await queue.mark_peer_offline("bob")
    assert [type(each.created_at) for each in await queue.get_messages_for_retry()] == [datetime] * 2
    assert len(await queue.get_messages_for_retry(limit=1)) == 1
    assert await queue.get_messages_for_retry(include_offline=False) == []
