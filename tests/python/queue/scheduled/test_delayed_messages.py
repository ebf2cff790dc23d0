"""`enqueue(delay=)`, in a file and on PostgreSQL."""

import asyncio
import json
import math
import sqlite3
from datetime import timedelta

import pytest
from queue_command import LATER, LONG_AGO, call
from queue_files import DAY, HOUR, NOW, execute, is_url, moment, pending, put, text_of
from queue_servers import sql
from waiting import until

from peercore.errors import MessageIdConflict, PayloadTooLarge, QueueFull
from peercore.queue import handle
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.messages import MessageStatus, QueueStats
from peercore.queue.records import pages

RECORD = {"message_id": "a", "sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": "{}"}


@pytest.fixture(params=["file", pytest.param("server", marks=pytest.mark.integration)])
def queue_path(request, tmp_path):
    return tmp_path / "queue.db" if request.param == "file" else request.getfixturevalue("queue_url")


async def statuses(queue):
    return {record["message_id"]: record["status"] for record in await queue.records()}


async def online(queue, peer="bob"):
    return [message.message_id for message in await queue.mark_peer_online(peer)]


async def reuse_id(queue, path, message_id, payload=None):
    """Store a message as an older release does, which does not see the scheduled ones."""
    temporary = await put(queue, payload=payload)
    run, table = (sql, "peercore_messages") if is_url(path) else (execute, "messages")
    run(path, f"UPDATE {table} SET message_id = '{message_id}' WHERE message_id = '{temporary}'")


@pytest.mark.parametrize("delay", [DAY, timedelta(days=1)])
async def test_a_message_waits_across_a_restart_and_holds_nothing_back(open_queue, wall_clock, delay):
    async with open_queue() as queue:
        later = await put(queue, delay=delay)
        at_once = await put(queue, delay=0)
    queue = open_queue()
    wall_clock.now = NOW + DAY - 0.001
    assert await online(queue) == [at_once]
    assert await queue.get_messages_for_retry() == []
    assert await queue.get_stats() == QueueStats(1, 1, 0, 0, {"bob": 1})
    wall_clock.now = NOW + DAY
    assert await online(queue) == [at_once, later]


@pytest.mark.parametrize("lease_seconds", [None, 30])
async def test_a_due_message_is_like_a_new_one_however_late_it_is_moved(open_queue, wall_clock, lease_seconds):
    queue = open_queue(lease_seconds=lease_seconds)
    options = {"priority": "high", "ttl_hours": 1, "max_retries": 2}
    delayed = await put(queue, "b\0b", delay=60, **options)
    wall_clock.advance(30 * DAY)
    assert await queue.cleanup_expired() == 0
    assert await open_queue(read_only=True).get_messages_for_retry() == []
    assert await queue.get_messages_for_retry() == []
    new = await queue.find(await put(queue, "b\0b", **options))
    assert vars(await queue.find(delayed)) == vars(new) | {"message_id": delayed}


async def test_messages_join_in_the_order_of_their_due_times(queue, wall_clock):
    for message_id, delay in {"a": 3, "c": 1, "b": 1, "d": 2}.items():
        await put(queue, message_id=message_id, delay=delay)
    wall_clock.advance(3)
    assert await online(queue) == ["c", "b", "d", "a"]


async def test_a_crowd_of_due_messages_hides_no_other_recipients(queue, wall_clock):
    await queue.mark_peer_offline("away")
    await asyncio.gather(*(put(queue, "away", delay=1) for _ in range(2100)))
    for_bob, for_carol = await put(queue, "bob", delay=2), await put(queue, "carol", delay=2)
    wall_clock.advance(2)
    assert await online(queue) == [for_bob]
    assert (await queue.get_stats()).pending == 1001
    async with DeliveryWorker(queue, lambda _: True, poll_interval=HOUR) as worker:
        await worker.idle()
        assert (await queue.find(for_carol)).status is MessageStatus.DELIVERED


async def test_idle_workers_wake_up_and_send_each_message_once(open_queue):
    queue, other, sent = open_queue(clock=None), open_queue(clock=None), []
    one, two = (
        DeliveryWorker(each, lambda m: not sent.append(m.message_id), poll_interval=HOUR) for each in (queue, other)
    )
    async with one, two:
        await one.idle()
        await put(queue, delay=DAY)
        soon = [await put(queue, f"peer {number % 3}", delay=0.1) for number in range(10)]
        await until(lambda: len(sent) >= len(soon))
    assert sorted(sent) == sorted(soon)


async def test_a_message_that_becomes_due_during_its_recipients_send_needs_no_poll(queue, wall_clock):
    sent, may_finish = [], asyncio.Event()

    async def send(message):
        sent.append(message.message_id)
        return await may_finish.wait()

    ids = [await put(queue), await put(queue, delay=10)]
    async with DeliveryWorker(queue, send, poll_interval=HOUR) as worker:
        await until(lambda: sent)
        wall_clock.advance(10)
        ids.insert(1, await put(queue, "carol"))  # its claim moves the delayed message into the queue
        await until(lambda: len(sent) == 2 and not worker._outbox._wakeup.done())  # its scan has ended
        may_finish.set()
        await until(lambda: len(sent) == 3)
    assert sent == ids


async def test_bad_delays_are_rejected(queue):
    for delay in (-1, math.nan, math.inf, 367 * DAY, timedelta(seconds=-1), timedelta.max):
        with pytest.raises(ValueError, match="delay"):
            await put(queue, delay=delay)
    for delay in ("5", True, moment(NOW)):
        with pytest.raises(TypeError, match="delay"):
            await put(queue, delay=delay)
    with pytest.raises(OverflowError):
        await put(queue, delay=2 * DAY, ttl_hours=(253402300799 - NOW - DAY) / HOUR)
    assert await statuses(queue) == {}


async def test_the_delay_is_not_part_of_the_content(open_queue):
    queue = open_queue(max_messages=2)  # a duplicate needs no room
    await put(queue, message_id="later", delay=366 * DAY)
    await put(queue, message_id="now")
    for each in (queue, open_queue()):
        for message_id in ("later", "now"):
            for delay in (None, 5):
                assert await put(each, message_id=message_id, delay=delay) == message_id
                with pytest.raises(MessageIdConflict):
                    await put(each, payload="other", message_id=message_id, delay=delay)
    assert await pending(queue) == ["now"]
    found = await queue.find("later")
    assert (found.status, found.next_retry_at) == (MessageStatus.PENDING, moment(NOW + 366 * DAY))


async def test_a_running_queue_notices_the_first_delayed_message_of_another(queue, open_queue):
    await put(queue)
    assert await queue.find("a") is None
    await put(open_queue(), message_id="a", delay=DAY)
    assert await queue.find("a") is not None
    with pytest.raises(MessageIdConflict):
        await put(queue, message_id="a", payload="other")


async def test_an_id_that_an_older_release_has_reused_blocks_nothing(open_queue, queue_path, wall_clock):
    queue, long_id = open_queue(), "x" * 255
    for message_id in ("other", long_id, "same", "free"):
        await put(queue, message_id=message_id, delay=1)
    await reuse_id(queue, queue_path, "same")
    for message_id in ("other", "other~1", long_id):
        await reuse_id(queue, queue_path, message_id, "older")
    wall_clock.advance(1)
    assert await online(queue) == ["same", "other", "other~1", long_id, "free"]
    dead = {message.message_id: message.payload for message in await queue.dead_letters()}
    assert dead == {"other~1~1": {"n": 1}, f"{long_id}~2": {"n": 1}}
    assert "id other is taken" in (await queue.attempts("other~1~1"))[0]["error_message"]
    assert (queue.counters["dead"], queue.counters["duplicates"]) == (2, 1)
    assert await queue.records(status="scheduled") == []


async def run_worker(queue):
    async with DeliveryWorker(queue, lambda _: True) as worker:
        await worker.idle()


@pytest.mark.parametrize("promote", [online, run_worker, lambda queue: queue.get_messages_for_retry()])
async def test_a_dead_letter_from_a_reused_id_is_logged_once(queue, queue_path, wall_clock, caplog, promote):
    await put(queue, message_id="a", delay=1)
    await reuse_id(queue, queue_path, "a", "older")
    wall_clock.advance(1)
    for _ in range(2):
        await promote(queue)
        assert caplog.text.count("1 delayed message(s) became dead letters") == 1


@pytest.mark.parametrize(
    "limit",
    [{"max_messages": 2}, {"max_messages_per_recipient": 2}, {"max_bytes": 16}, {"max_bytes_per_recipient": 16}],
)
async def test_scheduled_messages_count_towards_the_limits(open_queue, wall_clock, limit):
    stored = [await put(open_queue(**limit), delay=1) for _ in range(2)]
    queue = open_queue(max_payload_bytes=10, **limit)
    for delay in (None, 1):
        with pytest.raises(QueueFull):
            await put(queue, delay=delay)
    with pytest.raises(PayloadTooLarge):
        await put(queue, payload="x" * 10, delay=1)
    wall_clock.advance(1)
    assert await online(queue) == stored
    await queue.mark_delivered(stored[0])
    await put(queue)


@pytest.mark.parametrize("limit", ["max_messages", "max_messages_per_recipient"])
async def test_the_oldest_message_is_dropped_whether_or_not_it_is_scheduled(open_queue, limit):
    queue, stored = open_queue(on_full="drop_oldest", **{limit: 2}), []
    for delay in (9, 1, None, 5, None, None):
        stored.append(await put(queue, delay=delay))
        assert list(await statuses(queue)) == stored[-2:]


async def test_purge_selects_scheduled_messages(queue, wall_clock, monkeypatch):
    monkeypatch.setattr(handle, "_SLICE", 2)
    await put(queue, delay=DAY)
    wall_clock.advance(10)
    stored = [await put(queue, recipient, delay=DAY) for recipient in ["bob"] * 8 + ["carol"]]
    await put(queue)
    assert await queue.purge(dry_run=True) == {"pending": 1, "scheduled": 10}
    assert await queue.purge(status="pending") == {"pending": 1}
    assert await queue.purge(status="scheduled", older_than=moment(NOW + 5)) == {"scheduled": 1}
    assert await queue.purge(message_ids=stored[:3]) == {"scheduled": 3}
    assert await queue.purge(recipient_id="carol") == {"scheduled": 1}
    assert await queue.purge(status="scheduled") == {"scheduled": 5}
    assert await statuses(queue) == {}


async def test_a_purge_by_age_keeps_unsent_messages(queue, wall_clock):
    await queue.mark_delivered(await put(queue, message_id="sent"))
    await put(queue, message_id="old")
    await put(queue, message_id="waiting", delay=DAY)
    await put(queue, message_id="due", delay=1)
    wall_clock.advance(HOUR)
    cutoff = moment(NOW + 60)
    assert await queue.purge(older_than=cutoff, dry_run=True) == {"delivered": 1}
    assert await queue.purge(older_than=cutoff) == {"delivered": 1}
    assert await queue.purge(older_than=cutoff, status="pending") == {"pending": 1}
    assert await queue.purge(older_than=cutoff, recipient_id="bob", message_ids=["waiting"]) == {}
    assert await statuses(queue) == {"waiting": "scheduled", "due": "scheduled"}
    assert await online(queue) == ["due"]
    assert await queue.purge(older_than=cutoff, status="pending") == {}  # its age counts from when it joined the queue
    assert await queue.purge(older_than=cutoff, status="scheduled", dry_run=True) == {"scheduled": 1}


async def test_a_message_that_falls_due_during_a_purge_is_deleted(queue, wall_clock, monkeypatch):
    async def promote_first(filter_):
        await online(queue)
        return await purge(filter_)

    purge = queue._purge
    monkeypatch.setattr(queue, "_purge", promote_first)
    message_id = await put(queue, delay=1)
    wall_clock.advance(1)
    assert await queue.purge(message_ids=[message_id]) == {"scheduled": 0, "pending": 1}


async def test_a_listing_misses_no_message_that_falls_due_meanwhile(queue, wall_clock):
    stored = {await put(queue, delay=number % 2) for number in range(12)}
    wall_clock.advance(1)
    listed = set()
    async for page in pages(queue, 3):
        listed |= {record["message_id"] for record in page}
        await online(queue)
    assert listed == stored


async def test_retries_are_returned_although_a_full_disk_stops_the_move(queue, wall_clock, monkeypatch, caplog):
    def fail(_at):
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorname = "SQLITE_FULL"
        raise error

    await put(queue, delay=1)
    await queue.mark_failed(failed := await put(queue), "busy")
    wall_clock.advance(2)
    monkeypatch.setattr(queue._engine, "promote", fail)
    monkeypatch.setattr(queue._engine, "promote_next", fail, raising=False)  # only a file has it
    assert [message.message_id for message in await queue.get_messages_for_retry()] == [failed]
    assert "disk is full" in caplog.text


async def test_a_failed_move_changes_nothing(queue, queue_path, wall_clock):
    message_id = await put(queue, delay=1)
    trigger = "CREATE TRIGGER refuse BEFORE DELETE ON peercore_scheduled"
    if is_url(queue_path):
        sql(queue_path, "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'refused'; END$$")
        sql(queue_path, f"{trigger} EXECUTE FUNCTION refuse()")
    else:
        execute(queue_path, f"{trigger} BEGIN SELECT raise(FAIL, 'refused'); END")
    wall_clock.advance(1)
    with pytest.raises(sqlite3.Error, match="refused"):
        await online(queue)
    assert await statuses(queue) == {message_id: "scheduled"}


async def test_an_import_takes_scheduled_records(queue, wall_clock, caplog):
    record = RECORD | {"status": "Scheduled", "next_retry_at": NOW + 5}
    assert await queue.import_records([record, record]) == (1, 1)
    assert await queue.import_records([RECORD]) == (0, 1)
    with pytest.raises(MessageIdConflict):
        await queue.import_records([RECORD | {"payload": "1"}])
    await queue.import_records([RECORD | {"message_id": "of another program", "status": "scheduled"}])
    assert "next_retry_at" in caplog.text
    assert await online(queue) == []
    wall_clock.advance(5)
    assert await online(queue) == ["a"]
    assert (await queue.find("a")).expires_at is None
    assert await queue.purge(status="scheduled") == {"scheduled": 1}


async def test_the_commands_show_and_copy_a_delay(open_queue, queue_path, tmp_path, wall_clock, capsys):
    async def output(*words):
        assert await asyncio.to_thread(call, *words) == 0
        return capsys.readouterr().out

    source, lines = tmp_path / "source.db", tmp_path / "lines"
    await put(open_queue(source), message_id="a", delay=DAY, ttl_hours=1)
    lines.write_text(await output("export", source))
    await output("import", queue_path, lines)
    assert await output("export", queue_path) == lines.read_text()
    listing = await output("ls", queue_path, "--status", "scheduled")
    assert "scheduled" in listing
    assert text_of(NOW + DAY)[:19] in listing
    stats = json.loads(await output("stats", queue_path, "--json"))
    assert stats.items() >= {"total_messages": 1, "scheduled": 1, "pending": 0, "other": 0}.items()
    wall_clock.advance(2 * DAY)
    (message,) = await open_queue().mark_peer_online("bob")
    assert message.expires_at == moment(wall_clock.now + HOUR)


@pytest.fixture
def command(queue_path, capsys):
    """Run a subcommand on the queue, and return what it has printed."""

    async def command(name, *words):
        assert await asyncio.to_thread(call, name, queue_path, *words) == 0
        return capsys.readouterr()

    return command


async def test_only_the_purge_command_skips_old_unsent_messages(queue, command):
    old = RECORD | {"created_at": LONG_AGO}
    await queue.import_records([old, old | {"message_id": "b", "status": "scheduled", "next_retry_at": LATER}])
    for name in ("ls", "export"):
        assert len((await command(name, "--older-than", "1d", "--json")).out.splitlines()) == 2
    for words in (["--dry-run"], ["--yes"]):
        assert "0 messages" in (await command("purge", "--older-than", "1d", *words)).out
    assert "1 message (1 pending)" in (await command("purge", "--older-than", "1d", "--status", "pending")).out
    assert await statuses(queue) == {"b": "scheduled"}
    await command("purge", "--older-than", "1d", "--status", "scheduled", "--yes")
    assert await statuses(queue) == {}


async def test_an_export_of_pending_messages_warns_of_the_delayed_ones(queue, command):
    await put(queue)
    assert (await command("export", "--status", "pending")).err == ""
    for recipient in ("bob", "bob", "carol"):
        await put(queue, recipient, delay=DAY)
    printed = await command("export", "--status", "PENDING")
    assert json.loads(printed.out)["status"] == "pending"
    assert "leaves out 3 messages with a delay" in printed.err
    assert "leaves out 1 message with" in (await command("export", "--status", "pending", "--recipient", "carol")).err
    for words in ([], ["--status", "scheduled"], ["--status", "failed"], ["--status", "pending", "--recipient", "dan"]):
        assert (await command("export", *words)).err == ""
