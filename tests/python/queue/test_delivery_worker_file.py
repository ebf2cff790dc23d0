"""DeliveryWorker on the real queue: order, dead letters and replay, crashes, several workers on one file."""

from __future__ import annotations

import asyncio
import random
import sqlite3
import sys
import textwrap
import time

import pytest
from delivery_waiting import TIMEOUT_S, Gate
from queue_files import (
    HOUR,
    execute,
    insert_row,
    is_url,
    open_files,
    pending,
    put,
    row_of,
    rows_of,
    update_row,
    write_lock,
)
from queue_servers import records_of
from stack_process import run_code
from waiting import until

from peercore.outbox.store import ClaimRequest
from peercore.queue.offline_queue import QueueStore
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


async def accept(message):
    await asyncio.sleep(0)
    return True


def live_leases(path):
    """Message ids that the file says are leased."""
    if is_url(path):
        return [record["message_id"] for record in records_of(path) if record["lease_owner"]]
    if not execute(path, "SELECT 1 FROM sqlite_master WHERE name = 'peercore_leases'"):
        return []
    sql = "SELECT m.message_id FROM peercore_leases l JOIN messages m ON m.id = l.message ORDER BY m.id"
    return [row[0] for row in execute(path, sql)]


async def deliver_all(queue, send=accept, **options):
    async with DeliveryWorker(queue, send, **options) as worker:
        await asyncio.wait_for(worker.idle(), TIMEOUT_S)
        return worker.stats()


async def test_each_recipient_gets_everything_in_order(queue, queue_path):
    chance = random.Random(4)
    await asyncio.gather(
        *(put(queue, f"peer{number % 7}", {"n": number}, priority=chance.randint(1, 3)) for number in range(300))
    )
    expected = {f"peer{number}": await pending(queue, f"peer{number}") for number in range(7)}
    got = {}

    async def send(message):
        got.setdefault(message.recipient_id, []).append(message.message_id)
        return True

    stats = await deliver_all(queue, send, concurrency=4, per_recipient=5)
    assert got == expected
    assert (stats["claimed"], stats["delivered"]) == (300, 300)
    assert {row["status"] for row in rows_of(queue_path)} == {"delivered"}
    assert live_leases(queue_path) == []


async def test_records_that_are_brought_back_are_sent_at_once(queue, queue_path):
    message_id = await put(queue)
    records = await queue.records()
    await queue.purge()
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        await queue.import_records(records)
        await until(lambda: row_of(queue_path, message_id)["status"] == "delivered")


async def test_what_is_behind_an_unreadable_message_is_sent_without_a_poll(queue, queue_path):
    keys = [await put(queue) for _ in range(10)]
    update_row(queue_path, keys[0], payload="{")
    stats = await deliver_all(queue, per_recipient=3, poll_interval=3600)
    assert (stats["delivered"], stats["corrupt"]) == (9, 1)


async def test_a_recipient_given_as_a_number_wakes_the_worker_too(queue):
    async with DeliveryWorker(queue, accept, poll_interval=3600) as worker:
        await worker.idle()
        await queue.enqueue("alice", 7, "note", {})
        await until(lambda: worker.stats()["delivered"] == 1)


async def test_what_is_sent_is_the_message_as_it_was_stored(queue):
    seen = []
    payload = {"text": "ü", "list": [1, None, {"deep": 2.5}]}
    key = await put(queue, "bob", payload, priority=2, max_retries=7)

    await deliver_all(queue, lambda message: seen.append(message) or True)
    (message,) = seen
    assert (message.message_id, message.sender_id, message.recipient_id) == (key, "alice", "bob")
    assert (message.payload, message.priority, message.max_retries) == (payload, 2, 7)


async def test_enqueue_and_mark_peer_online_wake_the_worker(queue, queue_path, wall_clock):
    reachable = []

    async def send(message):
        return bool(reachable)

    async with DeliveryWorker(queue, send, poll_interval=3600) as worker:
        await worker.idle()
        key = await put(queue)
        await until(lambda: worker.stats()["retried"] == 1)
        assert row_of(queue_path, key)["next_retry_at"] is not None
        reachable.append(True)
        await queue.mark_peer_online("bob")
        await until(lambda: worker.stats()["delivered"] == 1)
    assert row_of(queue_path, key)["status"] == "delivered"


async def test_a_peer_that_is_marked_offline_is_left_alone(queue, queue_path):
    await queue.mark_peer_offline("bob")
    key = await put(queue)
    stats = await deliver_all(queue)
    assert (stats["claimed"], row_of(queue_path, key)["status"]) == (0, "pending")


@pytest.mark.slow
async def test_a_retry_follows_when_it_is_due(open_queue, queue_path):
    queue = open_queue(clock=None, retry_jitter=0.0)
    key = await put(queue)
    answers = [False]
    started = time.monotonic()
    async with DeliveryWorker(queue, lambda message: not answers or answers.pop(), poll_interval=3600):
        await until(lambda: row_of(queue_path, key)["status"] == "delivered")
    assert time.monotonic() - started >= 0.99


async def test_a_retry_does_not_wait_for_a_clock_that_was_set_back(queue, wall_clock):
    answers = [False]
    wall_clock.advance(HOUR)
    await put(queue)
    await put(queue)
    async with DeliveryWorker(queue, lambda message: not answers or answers.pop(), poll_interval=0.01) as worker:
        await until(lambda: worker.stats()["retried"] == 1)
        wall_clock.advance(-HOUR)
        await until(lambda: worker.stats()["delivered"] == 2)


async def test_a_recipient_that_is_no_text_blocks_no_other(queue, queue_path):
    await queue.initialize()
    insert_row(queue_path, recipient_id=b"bob")  # what v1.2 makes of bytes
    async with DeliveryWorker(queue, accept) as worker:
        await asyncio.wait_for(worker.idle(), TIMEOUT_S)
        await put(queue, "alice")
        await until(lambda: worker.stats()["delivered"] == 1)


async def test_dead_letters_are_listed_with_every_reason_and_replayed(queue, wall_clock):
    key = await put(queue, max_retries=3)
    behind = await put(queue)
    reasons = [ConnectionError("refused"), False, ValueError("bad")]
    heard = []

    async def send(message):
        if message.message_id == key and reasons:
            reason = reasons.pop(0)
            if isinstance(reason, Exception):
                raise reason
            return reason
        return True

    hooks = {"on_failed": lambda _, error: heard.append(("failed", error)), "on_dead": lambda _, e: heard.append(e)}
    async with DeliveryWorker(queue, send, poll_interval=0.005, **hooks) as worker:
        for attempts in (1, 2):
            await until(lambda attempts=attempts: worker.stats()["retried"] == attempts)
            wall_clock.advance(10)
        await until(lambda: worker.stats()["delivered"] == 1)
        assert heard == [("failed", "ConnectionError: refused"), ("failed", "send returned False"), "ValueError: bad"]
        assert [letter.message_id for letter in await queue.dead_letters()] == [key]
        texts = [attempt["error_message"] for attempt in await queue.attempts(key)]
        assert texts == ["ConnectionError: refused", "send returned False", "ValueError: bad"]
        assert (await queue.find(behind)).status.value == "delivered"
        assert await queue.replay(message_ids=[key]) == 1
        await until(lambda: worker.stats()["delivered"] == 2)
    assert (await queue.find(key)).status.value == "delivered"


async def test_a_corrupt_row_does_not_stop_the_others(queue, queue_path):
    broken, good = await put(queue), await put(queue)
    update_row(queue_path, broken, payload="{not json")
    stats = await deliver_all(queue)
    assert (stats["corrupt"], stats["delivered"]) == (1, 1)
    assert row_of(queue_path, good)["status"] == "delivered"
    assert row_of(queue_path, broken)["status"] == "failed"


async def test_what_expires_while_it_waits_its_turn_is_not_sent(queue, queue_path, wall_clock):
    first = await put(queue)
    second = await put(queue, ttl_hours=1)
    sent = []

    async def send(message):
        sent.append(message.message_id)
        wall_clock.advance(2 * HOUR)
        return True

    options = {"lease_seconds": 4 * HOUR, "cleanup_interval": 0.01, "dead_letter_expired": False}
    async with DeliveryWorker(queue, send, **options) as worker:
        await worker.idle()
        assert sent == [first]
        assert worker.stats()["expired"] == 1
        await until(lambda: worker.stats()["cleaned"] == 1)
    assert row_of(queue_path, second) is None


@pytest.mark.parametrize("text", [False, True], ids=["datetime", "text"])
async def test_expired_messages_are_sent_where_the_queue_returns_them(open_queue, wall_clock, text):
    queue = open_queue(return_expired=True, text_timestamps=text)
    await put(queue, ttl_hours=1)
    wall_clock.advance(2 * HOUR)
    assert (await deliver_all(queue))["delivered"] == 1


async def test_workers_on_one_file_never_share_a_message(open_queue, queue_path):
    queues = [open_queue() for _ in range(3)]
    keys = await asyncio.gather(*(put(queues[0], f"peer{number % 11}") for number in range(150)))
    sent, flying = [], set()

    async def send(message):
        assert message.recipient_id not in flying, "one at a time to a recipient, across all workers"
        flying.add(message.recipient_id)
        sent.append(message.message_id)
        await asyncio.sleep(0.001)
        flying.remove(message.recipient_id)
        return True

    workers = [DeliveryWorker(each, send, concurrency=3, per_recipient=4, poll_interval=0.01) for each in queues]
    await asyncio.gather(*(worker.start() for worker in workers))
    await until(lambda: sum(worker.stats()["delivered"] for worker in workers) == len(keys))
    await asyncio.gather(*(worker.stop() for worker in workers))
    assert sorted(sent) == sorted(keys)
    assert live_leases(queue_path) == []


async def test_what_v1_2_enqueues_is_found_by_looking(queue, queue_path):
    await queue.initialize()
    async with DeliveryWorker(queue, accept, poll_interval=0.01):
        execute(
            queue_path,
            "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload) VALUES (?, ?, ?, ?, ?)",
            *("from-v1.2", "alice", "bob", "note", "{}"),
        )
        await until(lambda: row_of(queue_path, "from-v1.2")["status"] == "delivered")


async def test_leases_are_in_the_file_while_sending_and_gone_after_stop(queue, queue_path):
    keys = [await put(queue) for _ in range(3)]
    gate = Gate()
    worker = DeliveryWorker(queue, gate.send, drain_timeout=0)
    await worker.start()
    await until(lambda: gate.inside)
    assert live_leases(queue_path) == keys
    assert await pending(queue) == [], "leased messages are in no list"
    await worker.stop()
    assert live_leases(queue_path) == []
    assert await pending(queue) == keys
    assert [await queue.attempts(key) for key in keys] == [[], [], []]


async def test_a_long_send_keeps_its_lease_from_other_workers(open_queue, queue_path, wall_clock):
    gate, others = Gate(), []
    mine, theirs = open_queue(), open_queue()
    key = await put(mine)
    async with DeliveryWorker(mine, gate.send, lease_seconds=0.15) as worker:
        await until(lambda: gate.inside)

        async def note(message):
            others.append(message.message_id)
            return True

        async with DeliveryWorker(theirs, note, poll_interval=0.01):
            for _ in range(5):
                before = await mine.records()
                wall_clock.advance(0.1)
                while await mine.records() == before:  # until the lease is renewed
                    await asyncio.sleep(0.01)
            assert others == []
            gate.open()
            await worker.idle()
    assert row_of(queue_path, key)["status"] == "delivered"
    assert others == []


CRASHING = """
    import asyncio, sys
    from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

    async def send(message):
        print(message.message_id, flush=True)
        await asyncio.Event().wait()

    async def main():
        queue = PersistentOfflineQueue(sys.argv[1])
        async with DeliveryWorker(queue, send, lease_seconds=1.0, per_recipient=2):
            await asyncio.Event().wait()

    asyncio.run(main())
"""


@pytest.mark.slow
async def test_what_a_killed_worker_was_sending_is_sent_again(queue, queue_path, wall_clock):
    wall_clock.now = time.time()  # the child has the real clock
    keys = [await put(queue, recipient) for recipient in ("a", "a", "a", "b")]
    command = [sys.executable, "-c", textwrap.dedent(CRASHING), str(queue_path)]
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    started = {(await process.stdout.readline()).decode().strip() for _ in range(2)}
    process.kill()
    await process.wait()
    assert started == {keys[0], keys[3]}
    assert live_leases(queue_path) == [keys[0], keys[1], keys[3]]
    sent = []

    async def send(message):
        sent.append(message.message_id)
        return True

    async with DeliveryWorker(queue, send, poll_interval=0.02) as worker:
        await worker.idle()
        assert not set(sent) & {keys[0], keys[1], keys[3]}, "not before the leases have run out"
        wall_clock.now = time.time() + 2
        await until(lambda: len(sent) == 4)
        await worker.idle()
    assert [key for key in sent if key != keys[3]] == keys[:3]
    assert live_leases(queue_path) == []


POISONED = """
    import asyncio, os, sys, time
    from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

    async def send(message):
        if message.payload["fatal"]:
            await asyncio.sleep(0)
            {exit}(70)
        await asyncio.sleep(0.02)
        return True

    async def main(path, order, start):
        async with PersistentOfflineQueue(path, clock=lambda: time.time() + 100 * int(start)) as queue:
            dead = lambda message, error: print(message.message_id, error)
            async with DeliveryWorker(queue, send, order=order, on_dead=dead) as worker:
                await worker.idle()

    asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.integration
@pytest.mark.parametrize(("order", "exit_"), [("recipient", "os._exit"), ("none", "os._exit"), ("none", "sys.exit")])
async def test_a_message_that_kills_its_worker_is_given_up_and_no_other(open_queue, queue_path, order, exit_):
    queue = open_queue(clock=None)
    await put(queue, "a", {"fatal": False}, max_retries=1)
    poison = await put(queue, "b", {"fatal": True}, max_retries=2)
    for recipient in "bc":
        await put(queue, recipient, {"fatal": False}, max_retries=1)
    code = textwrap.dedent(POISONED.format(exit=exit_))
    ends = []
    for start in range(4):  # with the others, twice alone, and not again
        command = [sys.executable, "-c", code, str(queue_path), order, str(start)]
        process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        printed, _ = await process.communicate()
        ends.append(process.returncode)
    assert ends == [70, 70, 70, 0]
    assert printed.decode() == f"{poison} the worker died or hung while sending this message\n"
    assert [row["status"] for row in rows_of(queue_path)] == ["delivered", "failed", "delivered", "delivered"]
    assert len(await queue.attempts(poison)) == 2


@pytest.mark.integration
async def test_a_poison_message_is_isolated_in_an_unordered_backlog(open_queue, queue_path):
    queue = open_queue(clock=None)
    ids = await asyncio.gather(*(put(queue, "ab"[n % 2], {"fatal": n == 9}, max_retries=1) for n in range(40)))
    code = textwrap.dedent(POISONED.format(exit="os._exit"))
    for start in range(4):  # twice with the others, alone, and not again
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, str(queue_path), "none", str(start))
        await process.wait()
    assert [message.message_id for message in await queue.dead_letters()] == [ids[9]]
    assert (await queue.get_stats()).delivered == 39


@pytest.mark.integration
async def test_a_poison_message_is_found_among_more_suspects_than_are_isolated(open_queue, queue_path):
    queue = open_queue(clock=None)
    ids = await asyncio.gather(*(put(queue, f"{n:02}", {"fatal": n == 30}, max_retries=1) for n in range(40)))
    await QueueStore(queue).claim("crashed", ClaimRequest(30, len(ids), 1, "", {}, True))
    code = textwrap.dedent(POISONED.format(exit="os._exit"))
    ends = []
    for start in "123":  # with other suspects, alone, and not again
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, str(queue_path), "recipient", start)
        ends.append(await process.wait())
    assert ends == [70, 70, 0]
    assert [message.message_id for message in await queue.dead_letters()] == [ids[30]]
    assert (await queue.get_stats()).delivered == 39


@pytest.mark.integration
async def test_a_fatal_message_is_found_behind_deliveries_that_were_not_recorded(open_queue, queue_path):
    queue = open_queue(clock=None)
    for number in range(12):
        await put(queue, "a", {"fatal": number == 9}, max_retries=1)
    code = textwrap.dedent(POISONED.format(exit="os._exit")).replace("sleep(0.02)", "sleep(0)")
    for start in range(4):  # overlapped, one by one, alone, and not again
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", code, str(queue_path), "recipient", str(start)
        )
        await process.wait()
    assert [row["status"] for row in rows_of(queue_path)] == ["delivered"] * 9 + ["failed"] + ["delivered"] * 2


@pytest.mark.integration
@pytest.mark.parametrize("everything", [False, True], ids=["one task", "every task"])
def test_a_cancellation_at_any_turn_leaves_no_lease_in_the_file(tmp_path, everything):
    async def scenario(queue, turn, chance):
        worker = DeliveryWorker(queue, lambda message: message.recipient_id != "bad", drain_timeout=0.05)
        task = asyncio.create_task(deliver(worker))
        for _ in range(turn):
            await asyncio.sleep(0)
        tasks = [each for each in asyncio.all_tasks() if each is not asyncio.current_task()]
        for chosen in tasks if everything else chance.sample(tasks, k=min(1, len(tasks))):
            chosen.cancel()
        await asyncio.wait([task])
        await worker.stop()

    async def deliver(worker):
        await worker.start()
        await worker.idle()
        await worker.stop()

    async def main(turn):
        path = tmp_path / f"{turn}.db"
        async with PersistentOfflineQueue(str(path)) as queue:
            await asyncio.gather(*(put(queue, name) for name in ("good", "good", "bad", "bad")))
            await scenario(queue, turn, random.Random(turn))
            assert live_leases(path) == []
            assert len(await pending(queue, "bad")) == 2
            async with DeliveryWorker(queue, accept) as second:
                await queue.mark_peer_online("bad")
                await until(lambda: {row["status"] for row in rows_of(path)} == {"delivered"})
                await second.idle()
        assert open_files(tmp_path) == []

    for turn in (*range(8), *range(8, 100, 12), 200, 400, 800):
        asyncio.run(main(turn))


def test_a_loop_torn_down_without_stop_leaves_no_lease(tmp_path):
    path = tmp_path / "queue.db"

    async def main():
        queue = PersistentOfflineQueue(str(path))
        for number in range(20):
            await put(queue, f"peer{number % 5}")
        gate = Gate()
        await DeliveryWorker(queue, gate.send).start()
        await until(lambda: len(gate.inside) == 5)

    asyncio.run(main())
    assert live_leases(path) == []
    assert {row["status"] for row in rows_of(path)} == {"pending"}


FULL_DISK = """
    import asyncio, resource, sqlite3
    from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

    async def main():
        async with PersistentOfflineQueue(PATH) as queue:
            async with DeliveryWorker(queue, lambda message: True) as worker:
                await worker.idle()                      # nothing has been there yet
            resource.setrlimit(resource.RLIMIT_FSIZE, (200_000, limit[1]))
            stored = 0
            try:
                while True:
                    await queue.enqueue("alice", "bob", "note", {"text": "x" * 900})
                    stored += 1
            except sqlite3.OperationalError:
                pass
            async with DeliveryWorker(queue, lambda message: True) as worker:
                await asyncio.wait_for(worker.idle(), 60)
                print(stored > 50, worker.stats()["delivered"] == stored)

    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    asyncio.run(main())
    resource.setrlimit(resource.RLIMIT_FSIZE, limit)     # a build for coverage writes large files at the exit
"""


def test_a_queue_that_has_filled_the_disk_is_emptied(queue_path):
    assert run_code(FULL_DISK.replace("PATH", repr(str(queue_path)))) == "True True\n"


async def test_a_file_that_another_process_holds_is_waited_for(open_queue, queue_path, caplog):
    queue = open_queue(busy_timeout=0.01)
    async with DeliveryWorker(queue, accept, name="mail") as worker:
        await worker.idle()
        with write_lock(queue_path):
            next(iter(queue._watchers))("bob", False)  # there may be news
            await until(lambda: worker.stats()["queue_errors"] >= 2)
        later = await put(queue)
        await until(lambda: row_of(queue_path, later)["status"] == "delivered")
    cannot, works = caplog.messages
    assert cannot.startswith("mail: the queue cannot claim messages (OperationalError: database is locked")
    assert works == "mail: the queue works again"


async def test_a_queue_that_is_closed_under_it_is_opened_again(queue, queue_path):
    async with DeliveryWorker(queue, accept) as worker:
        await worker.idle()
        await queue.close()
        key = await put(queue)
        await until(lambda: row_of(queue_path, key)["status"] == "delivered")


async def test_a_queue_that_is_closed_for_good_is_an_outage(open_queue, queue_path, caplog):
    queue = open_queue(strict_close=True)
    await put(queue)
    worker = DeliveryWorker(queue, accept, poll_interval=0.005, drain_timeout=0.05)
    await worker.start()
    await worker.idle()
    await queue.close()
    await until(lambda: worker.stats()["queue_errors"] >= 2)
    assert worker.running
    await worker.stop()
    assert len([line for line in caplog.messages if "the queue was closed" in line]) == 1


async def test_start_says_what_is_wrong_with_the_file(tmp_path):
    path = tmp_path / "no.db"
    path.write_text("certainly no database, but long enough to be looked at" * 100)
    worker = DeliveryWorker(PersistentOfflineQueue(str(path)), accept)
    with pytest.raises(sqlite3.DatabaseError):
        await worker.start()
    assert not worker.running


def test_two_loops_one_after_the_other(tmp_path):
    async def main(worker, queue, expected):
        await put(queue)
        async with worker:
            await worker.idle()
        assert worker.stats()["delivered"] == expected
        await queue.close()

    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    worker = DeliveryWorker(queue, accept)
    for expected in (1, 2):
        asyncio.run(main(worker, queue, expected))
    assert open_files(tmp_path) == []
