"""The queue's file, its worker and a node's spill on a full disk, and with a clock that is set back."""

import asyncio
import contextlib
import os
import sqlite3

import pytest
from node_pairs import identity
from small_disk import small_disk
from waiting import until

from peercore import Node
from peercore.errors import DoNotRetry, RetryLater
from peercore.node.spill import Spill
from peercore.outbox.sender import Undeliverable
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.integration


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        yield disk


async def store(queue, count, recipients="ab", size=300):
    rows = [(recipient, {"n": n, "pad": "x" * size}) for n in range(count) for recipient in recipients]
    await asyncio.gather(*(queue.enqueue("s", recipient, "t", payload) for recipient, payload in rows))


@pytest.mark.parametrize("order", ["recipient", "none"])
@pytest.mark.parametrize("journal_mode", ["delete", "wal"])
@pytest.mark.parametrize("fills_at", [0, 30])
async def test_a_worker_delivers_everything_once_and_records_it_when_there_is_room(disk, order, journal_mode, fills_at):
    got = []

    async def send(message):
        got.append((message.recipient_id, message.payload["n"]))
        if len(got) == fills_at:
            disk.fill()
        return True

    async with PersistentOfflineQueue(str(disk.folder / "q.db"), journal_mode=journal_mode) as queue:
        await store(queue, 150)
        if not fills_at:
            disk.fill()
        async with DeliveryWorker(queue, send, order=order, concurrency=1 + fills_at) as worker:
            await worker.idle()
            assert sorted(got) == [(each, n) for each in "ab" for n in range(150)]
            assert order == "none" or [n for each, n in got if each == "a"] == list(range(150))
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                await queue.enqueue("s", "a", "t", {"pad": "x" * 2_000_000}, message_id="refused")
            disk.free()
            await store(queue, 1, "c")
            await worker.idle()
        assert await queue.find("refused") is None
        assert len(got) == worker.stats()["delivered"] == (await queue.get_stats()).delivered == 301


async def test_retries_dead_letters_and_offline_marks_hold_on_a_disk_that_was_full_from_the_start(disk):
    tried = []

    async def send(message):
        tried.append((message.recipient_id, message.payload["n"]))
        if tried[-1] == ("a", 1):
            raise Undeliverable("never")
        return len(tried) > 1

    async with PersistentOfflineQueue(str(disk.folder / "q.db")) as queue:
        await store(queue, 3)
        await queue.mark_peer_offline("b")
    disk.fill()
    async with queue:
        async with DeliveryWorker(queue, send, lease_seconds=0.3) as worker:
            await until(lambda: worker.stats()["delivered"] == 2)
            await worker.idle()
            disk.free()
        stats = await queue.get_stats()
    assert tried == [("a", 0), ("a", 0), ("a", 1), ("a", 2)]
    assert (stats.delivered, stats.failed, stats.by_recipient) == (2, 1, {"b": 3})
    assert worker.stats()["queue_errors"] > 0


async def test_a_postponement_holds_on_a_full_disk(disk, open_queue, wall_clock):
    async def send(message):
        raise RetryLater(60)

    async with open_queue(disk.folder / "q.db") as queue:
        await store(queue, 1, "a")
    disk.fill()
    async with DeliveryWorker(queue, send) as worker:
        for seconds, postponed in [(0, 1), (59, 1), (2, 2)]:
            wall_clock.advance(seconds)
            await worker.idle()
            assert (worker.stats()["postponed"], worker.stats()["retried"]) == (postponed, 0)
    assert worker.stats()["queue_errors"] > 0


@pytest.mark.parametrize("error", [DoNotRetry("never"), RetryLater(60)], ids=["rejected", "postponed"])
@pytest.mark.parametrize("during_send", [True, False], ids=["during the send", "after the send"])
async def test_a_failure_on_a_full_disk_spares_a_message_that_reuses_the_id(disk, error, during_send):
    async def replace():
        disk.free()
        async with PersistentOfflineQueue(disk.folder / "q.db") as other:
            await other.purge(message_ids=["reused"])
            await other.enqueue("s", "b", "t", {}, message_id="reused")

    async def send(message):
        if during_send and message.recipient_id == "a":
            await replace()
        raise error

    async with PersistentOfflineQueue(disk.folder / "q.db") as queue:
        await queue.enqueue("s", "a", "t", {}, message_id="reused")
        await queue.mark_peer_offline("b")
    disk.fill()
    async with queue:
        async with DeliveryWorker(queue, send, poll_interval=60) as worker:
            await worker.idle()
            if not during_send:
                await replace()
        replacement = await queue.find("reused")
    assert (replacement.status.value, replacement.next_retry_at) == ("pending", None)


async def test_a_delivery_on_a_full_disk_is_recorded_although_send_has_changed_the_message(disk):
    async def send(message):
        message.created_at = message.created_at.isoformat()
        return True

    async with PersistentOfflineQueue(disk.folder / "q.db") as queue:
        await store(queue, 1, "a")
        disk.fill()
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()
            disk.free()
        assert worker.stats()["delivered"] == (await queue.get_stats()).delivered == 1


@pytest.mark.parametrize("lease_seconds", [None, 30])
async def test_due_messages_do_not_hide_the_backlog_on_a_full_disk(disk, open_queue, wall_clock, caplog, lease_seconds):
    async with open_queue(disk.folder / "q.db", lease_seconds=lease_seconds) as queue:
        waiting = await queue.enqueue("s", "a", "t", {})
        await queue.mark_peer_online("a")
        await queue.mark_failed(failed := await queue.enqueue("s", "b", "t", {}), "busy")
        delayed = [await queue.enqueue("s", "c", "t", "x" * 20_000, delay=1) for _ in range(30)]
        disk.fill()
        wall_clock.advance(60)
        assert [message.message_id for message in await queue.mark_peer_online("a")] == [waiting]
        assert [message.message_id for message in await queue.get_messages_for_retry()] == [failed]
        assert "cannot be moved" in caplog.text
        disk.free()
        assert [message.message_id for message in await queue.mark_peer_online("c")] == delayed


@pytest.mark.parametrize("mover", ["worker", "mark_peer_online", "get_messages_for_retry"])
async def test_deleting_makes_room_for_a_crowd_of_due_messages(disk, open_queue, wall_clock, mover):
    async with open_queue(disk.folder / "q.db") as queue:
        await store(queue, 20, "a", size=10_000)
        delayed = await asyncio.gather(*(queue.enqueue("s", "b", "t", "x" * 1500, delay=1) for _ in range(250)))
        disk.fill()
        await queue.purge(recipient_id="a")
        wall_clock.advance(1)
        sent = []
        if mover == "worker":
            async with DeliveryWorker(queue, lambda m: not sent.append(m.message_id), poll_interval=3600) as worker:
                await worker.idle()
        else:
            for _ in range(3):
                await (queue.mark_peer_online("b") if mover == "mark_peer_online" else queue.get_messages_for_retry())
            sent = [message.message_id async for message in queue.iter_pending("b")]
        assert sent == delayed


async def test_deleting_makes_room_on_a_full_disk(disk):
    async with PersistentOfflineQueue(str(disk.folder / "q.db")) as queue:
        await store(queue, 5, size=200_000)
        disk.fill()
        assert await queue.purge(recipient_id="a") == {"pending": 5}
        await store(queue, 2, size=200_000)
        assert (await queue.get_stats()).by_recipient == {"a": 2, "b": 7}


@pytest.mark.parametrize("method", ["purge", "cleanup_expired"])
async def test_more_rows_than_fit_the_journal_are_deleted_on_a_full_disk(disk, wall_clock, open_queue, method):
    async with open_queue(disk.folder / "q.db") as queue:
        for _ in range(20):
            await store(queue, 25, size=1000)
    wall_clock.advance(100 * 3600)
    async with queue:
        await store(queue, 1, "c")
        disk.fill()
        assert await getattr(queue, method)() in (1000, {"pending": 1001})
        await store(queue, 1, size=200_000)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_spill_that_has_filled_its_disk_has_room_again_after_delivery(disk, restarts):
    got = []

    async def send(peer_id, message_type, payload, options):
        got.append(payload[0])
        return True

    async with PersistentOfflineQueue(str(disk.folder / "q.db")) as queue:
        spill, count = Spill("s", queue, send), 0
        await spill.open()
        with contextlib.suppress(sqlite3.OperationalError):
            while True:
                await spill.store("a", "note", [count, bytes(100_000)])
                count += 1
        disk.fill()
        if restarts:
            spill = Spill("s", queue, send)
            await spill.open()
        await spill.start(lambda _: True)
        await until(lambda: not spill.has_backlog("a"))
        await spill.store("a", "note", [count, bytes(100_000)])
        await until(lambda: not spill.has_backlog("a"))
        await spill.stop(5)
        assert (await queue.get_stats()).pending == 0
    assert got == list(range(count + 1))


async def test_a_spill_on_a_full_disk_refuses_more_and_sends_what_it_has(disk, tmp_path_factory):
    address, got = f"unix://{tmp_path_factory.mktemp('s')}/socket", []
    async with PersistentOfflineQueue(str(disk.folder / "q.db")) as queue:
        async with Node(identity(1), None, queue_policy="spill", queue=queue) as sender:
            await sender._spill.stop(0)  # so that nothing leaves before the disk is full
            for number in range(40):
                await sender._spill.store(identity(2).peer_id, "note", number)
            disk.fill()
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                await sender.send(identity(2).peer_id, "note", os.urandom(100_000))
        sender.add_peer(identity(2).peer_id, address)
        async with Node(identity(2), address) as receiver:
            receiver.on("note", lambda message: got.append(message.payload))
            async with sender:
                await until(lambda: got and not sender._spill.has_backlog(receiver.peer_id))
                assert await sender.send(receiver.peer_id, "note", 40)
                await until(lambda: 40 in got)
                disk.free()
        assert got == list(range(41))
        assert (await queue.get_stats()).pending == 0


@pytest.mark.parametrize("precise", [False, True])
async def test_a_clock_that_is_set_back_changes_no_order(open_queue, wall_clock, precise):
    for number, step in enumerate([3600, 0, -3600, 1, -60, 7200]):
        if number in (0, 3):
            queue = open_queue(precise_created_at=precise)
        wall_clock.advance(step)
        for recipient in "ab":
            await queue.enqueue("s", recipient, "t", {"n": number})
    assert [each.payload["n"] for each in await queue.mark_peer_online("b")] == list(range(6))


@pytest.mark.parametrize(
    ("options", "mode"), [({}, 0o600), ({"journal_mode": "wal"}, 0o600), ({"compat": "v1.2"}, 0o644)]
)
async def test_a_new_file_and_its_journals_are_for_their_owner(tmp_path, options, mode):
    umask = os.umask(0o022)
    try:
        async with PersistentOfflineQueue(str(tmp_path / "q.db"), **options) as queue:
            await store(queue, 1)
            modes = [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()]
    finally:
        os.umask(umask)
    assert len(modes) > 1
    assert set(modes) == {mode}


async def test_a_postponement_on_a_full_disk_is_stored_later_and_leases_are_used_again(disk):
    leases = []

    async def send(message):
        if message.recipient_id == "busy":
            raise RetryLater(120)
        (row,) = await queue.records(message_ids=[message.message_id])
        leases.append(row["lease_owner"])
        return True

    async with PersistentOfflineQueue(str(disk.folder / "q.db")) as queue:
        postponed = await queue.enqueue("s", "busy", "t", {})
        await queue.close()  # gives up the space that is reserved for the journal
        disk.fill()
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()
            assert (await queue.find(postponed)).next_retry_at is None
            disk.free()
            await worker.idle()
            await store(queue, 1, "a")
            await worker.idle()
        assert (await queue.find(postponed)).next_retry_at is not None
    assert worker.stats()["postponed"] == 1
    assert [owner is not None for owner in leases] == [True]
