"""Faults of v1.2's persistent queue that are gone."""

import asyncio
import contextlib
import json
import logging
import sqlite3
import threading

import pytest
from queue_files import (
    DAY,
    HOUR,
    NOW,
    TIMEOUT_S,
    create_file,
    execute,
    insert_row,
    insert_rows,
    moment,
    open_files,
    pending,
    put,
    row_of,
    rows_of,
    text_of,
    update_row,
    write_lock,
)
from waiting import until

from peercore.services.persistent_offline_queue import (
    MessageIdConflict,
    MessageStatus,
    QueueFull,
    SchemaVersionError,
)

LOGGER = "services.persistent_offline_queue"


async def test_expired_messages_are_never_returned(queue, wall_clock):
    short, long = await put(queue, ttl_hours=1), await put(queue, ttl_hours=2)
    for message_id in (short, long):
        await queue.mark_failed(message_id, "busy")
    wall_clock.advance(1.5 * HOUR)
    assert [each.message_id for each in await queue.mark_peer_online("bob")] == [long]
    assert [each.message_id for each in await queue.get_messages_for_retry()] == [long]
    assert [each.message_id async for each in queue.iter_pending("bob")] == [long]
    assert await pending(queue) == [long]


async def test_failed_rows_age_out_by_their_failure(queue, wall_clock):
    failed = await put(queue, max_retries=1, ttl_hours=24 * 60)
    wall_clock.advance(30 * DAY)
    await queue.mark_failed(failed, "gone")
    assert await queue.cleanup_expired() == 0
    wall_clock.advance(6.9 * DAY)
    assert await queue.cleanup_expired() == 0
    wall_clock.advance(0.2 * DAY)
    assert await queue.cleanup_expired() == 1
    assert rows_of(queue.db_path) == []


async def test_rows_that_v1_2_failed_age_out_by_their_creation(queue, queue_path, wall_clock):
    create_file(queue_path)
    insert_row(queue_path, status="failed", error_message="gone")
    wall_clock.advance(6.9 * DAY)
    assert await queue.cleanup_expired() == 0
    wall_clock.advance(0.2 * DAY)
    assert await queue.cleanup_expired() == 1


async def test_times_are_aware_datetimes(queue, queue_path, wall_clock):
    await queue.mark_failed(await put(queue, ttl_hours=2), "busy")
    insert_row(queue_path, expires_at="2027-02-01 00:00:00", next_retry_at="2027-01-15 08:00:07+00:00")
    ours, theirs = await queue.mark_peer_online("bob")
    assert ours.created_at == theirs.created_at == moment(NOW)
    assert ours.expires_at == moment(NOW + 2 * HOUR)
    assert theirs.next_retry_at == moment(NOW + 7)
    assert ours.created_at < ours.next_retry_at < ours.expires_at < theirs.expires_at
    for message in (ours, theirs):
        assert {value.utcoffset().total_seconds() for value in (message.created_at, message.expires_at)} == {0.0}


async def test_messages_of_one_second_come_in_the_order_they_were_put_in(queue):
    sent = [await put(queue) for _ in range(30)]
    assert await pending(queue) == sent
    assert [each.message_id for each in await queue.mark_peer_online("bob")] == sent


async def test_the_retry_list_has_the_same_order(queue, wall_clock):
    sent = [await put(queue, "bob" if number % 3 else "carol") for number in range(30)]
    for message_id in reversed(sent):
        await queue.mark_failed(message_id, "busy")
    wall_clock.advance(10)
    assert [each.message_id for each in await queue.get_messages_for_retry()] == sent


async def test_what_a_reconnecting_peer_gets_is_a_choice(open_queue, wall_clock):
    queue, patient = open_queue(), open_queue(respect_backoff=True)
    waiting, ready = await put(queue), await put(queue)
    await queue.mark_failed(waiting, "busy")
    assert [each.message_id for each in await queue.mark_peer_online("bob")] == [waiting, ready]
    assert [each.message_id for each in await patient.mark_peer_online("bob")] == [ready]
    wall_clock.advance(2)
    assert [each.message_id for each in await patient.mark_peer_online("bob")] == [waiting, ready]


async def test_a_lease_keeps_others_off(open_queue, wall_clock, queue_path):
    first, second, plain = open_queue(lease_seconds=30), open_queue(lease_seconds=30), open_queue()
    sent = [await put(first) for _ in range(3)]
    assert [each.message_id for each in await first.mark_peer_online("bob")] == sent
    for queue in (first, second, plain):
        assert await queue.mark_peer_online("bob") == []
        assert await pending(queue) == []
    assert [row["status"] for row in rows_of(queue_path)] == ["pending"] * 3
    wall_clock.advance(29)
    assert await second.mark_peer_online("bob") == []
    wall_clock.advance(2)
    assert [each.message_id for each in await second.mark_peer_online("bob")] == sent


async def test_the_retry_list_is_leased_as_well(open_queue, wall_clock):
    first, second = open_queue(lease_seconds=30), open_queue(lease_seconds=30)
    message_id = await put(first)
    await first.mark_failed(message_id, "busy")
    wall_clock.advance(2)
    assert [each.message_id for each in await first.get_messages_for_retry()] == [message_id]
    assert await first.get_messages_for_retry() == []
    assert await second.get_messages_for_retry() == []
    assert await second.mark_peer_online("bob") == []
    wall_clock.advance(31)
    assert [each.message_id for each in await second.get_messages_for_retry()] == [message_id]


async def test_more_than_a_hundred_pending_can_be_read(open_queue):
    queue = open_queue()
    sent = await asyncio.gather(*(put(queue, priority=number % 3) for number in range(350)))
    expected = sorted(sent, key=lambda message_id: sent.index(message_id) % 3)
    assert [each.message_id for each in await queue.mark_peer_online("bob")] == expected[:100]
    assert [each.message_id async for each in queue.iter_pending("bob", batch=40)] == expected
    assert len(await open_queue(online_batch=300).mark_peer_online("bob")) == 300


async def test_messages_that_were_never_tried_are_delivered(queue):
    from peercore.services.persistent_offline_queue import DeliveryWorker

    sent = [await put(queue) for _ in range(3)]
    received = []

    async def send(message):
        received.append(message.message_id)
        return True

    async with DeliveryWorker(queue, send):
        await until(lambda: len(received) == 3)
    assert received == sent
    assert (await queue.get_stats()).delivered == 3


async def test_the_retry_list_is_bounded_and_leaves_absent_recipients_out(queue, wall_clock):
    for recipient in ("bob", "carol", "dave"):
        for _ in range(4):
            await queue.mark_failed(await put(queue, recipient), "busy")
    await queue.mark_peer_offline("carol")
    wall_clock.advance(2)
    assert {each.recipient_id for each in await queue.get_messages_for_retry()} == {"bob", "dave"}
    assert len(await queue.get_messages_for_retry(limit=3)) == 3
    assert len(await queue.get_messages_for_retry(include_offline=True)) == 12
    assert len(await queue.get_messages_for_retry(limit=None)) == 8


async def test_a_failure_leads_out_of_no_final_state(queue, queue_path):
    delivered, failed = await put(queue), await put(queue, max_retries=1)
    await queue.mark_delivered(delivered)
    await queue.mark_failed(failed, "first")
    before = rows_of(queue_path)
    for message_id in (delivered, failed):
        assert await queue.mark_failed(message_id, "again") is False
    assert rows_of(queue_path) == before


async def test_a_late_acknowledgement_counts_and_an_unknown_one_changes_nothing(queue, queue_path, wall_clock):
    failed, delivered = await put(queue, max_retries=1), await put(queue)
    await queue.mark_failed(failed, "gone")
    await queue.mark_delivered(delivered)
    wall_clock.advance(5)
    assert await queue.mark_delivered("unknown") is None
    assert await queue.mark_delivered(failed) is None
    assert await queue.mark_delivered(delivered) is None
    assert [(row["status"], row["delivered_at"]) for row in rows_of(queue_path)] == [
        ("delivered", text_of(NOW + 5)),
        ("delivered", text_of(NOW)),
    ]


async def test_every_failure_is_recorded(queue, wall_clock):
    message_id = await put(queue, max_retries=3)
    for number in range(3):
        await queue.mark_failed(message_id, f"error {number}")
        wall_clock.advance(10)
    attempts = await queue.attempts(message_id)
    assert [(each["success"], each["error_message"]) for each in attempts] == [
        (False, f"error {number}") for number in range(3)
    ]
    assert [each["attempted_at"][:19] for each in attempts] == [text_of(NOW + 10 * number)[:19] for number in range(3)]
    assert await queue.attempts("unknown") == []


async def test_a_peer_keeps_what_others_wrote_about_it(queue, queue_path):
    await queue.initialize()
    about = ("2020-01-01 00:00:00+00:00", "http://bob", '{"a": 1}')
    execute(queue_path, "INSERT INTO peers VALUES ('bob', 'unknown', NULL, ?, ?, ?)", *about)
    for mark, status in ((queue.mark_peer_online, "online"), (queue.mark_peer_offline, "offline")):
        await mark("bob")
        assert execute(queue_path, "SELECT * FROM peers") == [("bob", status, text_of(NOW), *about)]


async def test_a_corrupt_row_stops_nobody(queue, queue_path, wall_clock, caplog):
    create_file(queue_path)
    due = {"next_retry_at": text_of(NOW), "retry_count": 1}
    good = insert_row(queue_path, **due)
    corrupt = insert_row(queue_path, payload="{", **due)
    other = insert_row(queue_path, recipient_id="carol", **due)
    with caplog.at_level(logging.WARNING, LOGGER):
        for _ in range(2):
            assert [each.message_id for each in await queue.mark_peer_online("bob")] == [good]
            assert [each.message_id for each in await queue.get_messages_for_retry()] == [good, other]
    assert queue.counters["corrupt"] >= 1
    records = [record for record in caplog.records if record.name == LOGGER and corrupt in record.getMessage()]
    assert len(records) == 1


async def test_null_max_retries_is_the_columns_default(queue, queue_path):
    create_file(queue_path)
    message_id = insert_row(queue_path, max_retries=None)
    (message,) = await queue.mark_peer_online("bob")
    assert message.max_retries == 5
    assert [await queue.mark_failed(message_id, "busy") for _ in range(5)] == [True] * 4 + [False]


async def test_connections_are_few_and_end_with_close(queue, queue_path):
    held = set()
    for number in range(40):
        message_id = await put(queue)
        await asyncio.gather(queue.mark_peer_online("bob"), queue.get_stats(), queue.mark_failed(message_id, "busy"))
        if number > 3:
            held.add(len([name for name in open_files(queue_path.parent) if name == str(queue_path)]))
    assert max(held) - min(held) <= 3
    assert max(held) <= 8
    await queue.close()
    assert open_files(queue_path.parent) == []


async def test_no_failure_is_lost_between_two_writers(open_queue, queue_path):
    queues = [open_queue(), open_queue()]
    message_id = await put(queues[0], max_retries=1000)
    answers = await asyncio.gather(*(queues[number % 2].mark_failed(message_id, "busy") for number in range(60)))
    assert answers == [True] * 60
    assert row_of(queue_path, message_id)["retry_count"] == 60
    assert len(await queues[0].attempts(message_id)) == 60


async def test_a_writer_waits_as_long_as_it_is_told(open_queue, queue_path):
    patient, hasty = open_queue(busy_timeout=TIMEOUT_S), open_queue(busy_timeout=0.02)
    await patient.initialize()
    await hasty.initialize()
    with write_lock(queue_path) as holder:
        waiting = asyncio.ensure_future(put(patient))
        with pytest.raises(sqlite3.OperationalError, match="database is locked") as caught:
            await put(hasty)
        assert str(queue_path) in str(caught.value)
        await until(lambda: patient.counters["busy_waits"] > 0)
        assert not waiting.done()
        holder.execute("ROLLBACK")
        message_id = await asyncio.wait_for(waiting, TIMEOUT_S)
    assert [row["message_id"] for row in rows_of(queue_path)] == [message_id]
    await put(hasty)


async def test_readers_do_not_wait_for_writers(open_queue, queue_path):
    queue = open_queue(busy_timeout=TIMEOUT_S)
    message_id = await put(queue)
    with write_lock(queue_path) as holder:
        waiting = asyncio.ensure_future(put(queue, "carol"))
        await until(lambda: queue.counters["busy_waits"] > 0)
        assert await asyncio.wait_for(pending(queue), TIMEOUT_S) == [message_id]
        assert (await asyncio.wait_for(queue.get_stats(), TIMEOUT_S)).pending == 1
        assert (await asyncio.wait_for(queue.find(message_id), TIMEOUT_S)).message_id == message_id
        assert not waiting.done()
        holder.execute("ROLLBACK")
        await asyncio.wait_for(waiting, TIMEOUT_S)


async def test_a_cancelled_call_is_wholly_in_or_wholly_out(open_queue, queue_path):
    queue = open_queue(busy_timeout=TIMEOUT_S)
    await queue.initialize()
    with write_lock(queue_path) as holder:
        waiting = asyncio.ensure_future(put(queue, message_id="cancelled while it waits"))
        await until(lambda: queue.counters["busy_waits"] > 0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        holder.execute("ROLLBACK")
    found = await queue.find("cancelled while it waits")
    assert (found is None) == (row_of(queue_path, "cancelled while it waits") is None)
    for ticks in range(20):
        task = asyncio.ensure_future(put(queue, message_id=f"after {ticks}"))
        for _ in range(ticks):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    for ticks in range(20):
        before = await queue.find(f"after {ticks}")
        assert await put(queue, message_id=f"after {ticks}") == f"after {ticks}"
        assert before is None or before.payload == {"n": 1}
    assert len(rows_of(queue_path, "message_id LIKE 'after%'")) == 20


async def test_the_test_helper_makes_the_tables(queue, queue_path):
    assert await queue._get_pending_messages_for_test("bob", 10) == []
    assert rows_of(queue_path) == []


@pytest.mark.parametrize("ttl_hours", [0, -1, -0.5, 0.0])
async def test_a_time_to_live_of_nothing_is_refused(queue, queue_path, ttl_hours):
    with pytest.raises(ValueError, match="ttl_hours"):
        await put(queue, ttl_hours=ttl_hours)
    await queue.initialize()
    assert rows_of(queue_path) == []


async def test_there_are_limits(open_queue):
    queue = open_queue(max_messages_per_recipient=2)
    for _ in range(2):
        await put(queue)
    with pytest.raises(QueueFull):
        await put(queue)
    await put(queue, "carol")
    assert queue.counters["refused_full"] == 1


async def test_the_caller_may_name_the_message(queue, queue_path):
    assert [await put(queue, message_id="order 7") for _ in range(2)] == ["order 7"] * 2
    with pytest.raises(MessageIdConflict):
        await put(queue, payload={"n": 2}, message_id="order 7")
    assert [row["payload"] for row in rows_of(queue_path)] == ['{"n": 1}']
    assert queue.counters["duplicates"] == 1


async def test_messages_that_fail_together_are_not_due_together(queue, queue_path):
    sent = await asyncio.gather(*(put(queue) for _ in range(100)))
    await asyncio.gather(*(queue.mark_failed(message_id, "busy") for message_id in sent))
    due = [row["next_retry_at"] for row in rows_of(queue_path)]
    assert len(set(due)) > 90
    assert all(text_of(NOW + 1) <= text <= text_of(NOW + 1.1) for text in due)


@pytest.mark.parametrize("max_retries", [0, 1])
async def test_max_retries_counts_attempts_and_says_so(queue, max_retries):
    message_id = await put(queue, max_retries=max_retries)
    assert await queue.mark_failed(message_id, "gone") is False
    text = " ".join((type(queue).enqueue.__doc__ or "").split())
    assert "max_retries" in text
    assert "attempts" in text or "failures" in text


async def test_cleanup_says_what_it_deleted_and_the_file_can_shrink(queue, queue_path, wall_clock):
    expired, failed, delivered = 3, 4, 5
    kinds = ["expired"] * expired + ["failed"] * failed + ["delivered"] * delivered
    big = {"text": "x" * 20_000}
    sent = await asyncio.gather(*(put(queue, payload=big, max_retries=1, ttl_hours=1) for _ in kinds))
    for kind, message_id in zip(kinds, sent, strict=True):
        if kind == "failed":
            await queue.mark_failed(message_id, "gone")
        elif kind == "delivered":
            await queue.mark_delivered(message_id)
    wall_clock.advance(8 * DAY)
    assert await queue.cleanup_expired() == 12
    names = ("cleaned_expired", "cleaned_failed", "cleaned_delivered")
    assert [queue.counters[name] for name in names] == [expired, failed, delivered]
    before = queue_path.stat().st_size
    await queue.compact()
    assert queue_path.stat().st_size < before / 2
    await put(queue)


async def test_cleanup_takes_all_attempts_of_what_is_gone(queue, queue_path, wall_clock):
    kept = await put(queue)
    await queue.mark_failed(kept, "busy")
    await put(queue, ttl_hours=1)
    many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) SELECT 'gone' FROM n"
    execute(queue_path, f"INSERT INTO delivery_attempts (message_id) {many}")
    wall_clock.advance(2 * HOUR)
    assert await queue.cleanup_expired() == 1
    assert execute(queue_path, "SELECT message_id FROM delivery_attempts") == [(kept,)]


async def test_cleanup_can_run_by_itself(queue, queue_path, wall_clock):
    from peercore.services.persistent_offline_queue import DeliveryWorker

    await put(queue, ttl_hours=1)
    wall_clock.advance(2 * HOUR)
    async with DeliveryWorker(queue, lambda message: True, cleanup_interval=0.001, dead_letter_expired=False):
        await until(lambda: queue.counters["cleaned_expired"] == 1)
    assert rows_of(queue_path) == []


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE messages (id INTEGER, text TEXT)",
        "CREATE TABLE messages (id INTEGER PRIMARY KEY, message_id TEXT, sender_id TEXT, recipient_id TEXT)",
        "CREATE VIEW messages AS SELECT 1 AS message_id",
    ],
)
async def test_an_incompatible_table_is_a_clear_error(queue, queue_path, sql):
    execute(queue_path, sql)
    before = queue_path.read_bytes()
    for call in (queue.initialize, queue.get_stats, lambda: put(queue)):
        with pytest.raises(SchemaVersionError, match=r"messages|table") as caught:
            await call()
        assert str(queue_path) in str(caught.value)
        assert isinstance(caught.value, sqlite3.DatabaseError)
    assert queue_path.read_bytes() == before


async def test_statistics_are_one_snapshot(queue, queue_path):
    create_file(queue_path)
    insert_rows(queue_path, [{"recipient_id": f"peer {number}"} for number in range(20)])
    await queue.initialize()  # it needs the write lock, which `flip` hardly ever lets go of
    stop = threading.Event()

    def flip():
        with contextlib.closing(sqlite3.connect(queue_path, timeout=TIMEOUT_S, isolation_level=None)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            states = ["delivered", "failed", "pending"]
            while not stop.is_set():
                states.append(states.pop(0))
                connection.execute("UPDATE messages SET status = ?", (states[0],))

    thread = threading.Thread(target=flip)
    thread.start()
    try:
        seen = {tuple(vars(await queue.get_stats()).values())[:4] for _ in range(200)}
        counted = [await queue.get_stats() for _ in range(50)]
    finally:
        stop.set()
        thread.join()
    assert seen <= {(20, 20, 0, 0), (20, 0, 20, 0), (20, 0, 0, 20)}
    assert all(sum(stats.by_recipient.values()) == stats.pending for stats in counted)


@pytest.mark.parametrize("number", [float("nan"), float("inf"), float("-inf")])
async def test_numbers_that_json_does_not_have_are_refused_and_read(queue, queue_path, number):
    for payload in (number, [number], {"k": {"deep": [1, number]}}):
        with pytest.raises(ValueError, match="JSON"):
            await put(queue, payload=payload)
    await queue.initialize()
    insert_row(queue_path, payload=json.dumps({"n": number}))
    (message,) = await queue.mark_peer_online("bob")
    assert repr(message.payload) == repr({"n": number})


def test_one_queue_works_on_several_loops(queue_path, wall_clock):
    from peercore.services.persistent_offline_queue import PersistentOfflineQueue

    queue = PersistentOfflineQueue(str(queue_path), clock=wall_clock)

    async def many():
        return await asyncio.gather(*(put(queue) for _ in range(10)))

    async def in_both():
        return [*await many(), *await asyncio.to_thread(lambda: asyncio.run(many()))]

    sent = [*asyncio.run(many()), *asyncio.run(in_both())]
    assert sorted(row["message_id"] for row in rows_of(queue_path)) == sorted(sent)
    asyncio.run(queue.close())


async def test_failed_is_a_state_of_its_own(queue, queue_path):
    message_id = await put(queue, max_retries=1)
    await queue.mark_failed(message_id, "gone")
    (message,) = await queue.dead_letters()
    assert (message.message_id, message.status) == (message_id, MessageStatus.FAILED)
    update_row(queue_path, message_id, status="pending")
    assert await queue.dead_letters() == []
