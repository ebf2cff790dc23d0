"""Two processes on one file at the same time, of either kind: messages go both ways and none is lost or doubled."""

import contextlib
import itertools

import pytest
from queue_files import execute, rows_of
from queue_process import BASELINE, NATIVE, SIDES, QueueProcess

PAIRS = [pair for pair in itertools.product(SIDES, SIDES) if NATIVE in pair]


@pytest.fixture
def processes(queue_path):
    """Starts processes on the file, and ends them."""
    with contextlib.ExitStack() as stack:
        yield lambda *sides: [stack.enter_context(QueueProcess(side, queue_path)) for side in sides]


@pytest.mark.integration
@pytest.mark.parametrize("sides", PAIRS)
def test_messages_go_both_ways_while_both_are_alive(processes, queue_path, sides):
    first, second = processes(*sides)
    for round_number in range(3):
        first.start("put_many", "second", 20, f"round {round_number}")
        second.start("put_many", "first", 20, f"round {round_number}")
        to_second, to_first = first.result(), second.result()
        first.start("deliver_until", "first", 20)
        second.start("deliver_until", "second", 20)
        assert (first.result(), second.result()) == (to_first, to_second)
    for process in (first, second):
        stats = process.call("get_stats")
        assert (stats["total_messages"], stats["delivered"], stats["by_recipient"]) == (120, 120, {})
    assert execute(queue_path, "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.integration
@pytest.mark.parametrize("sides", PAIRS)
def test_a_receiver_gets_what_a_sender_is_still_writing(processes, sides):
    sender, receiver = processes(*sides)
    receiver.call("initialize")
    receiver.start("deliver_until", "bob", 60)
    sender.start("put_many", "bob", 60, "live")
    received = receiver.result()
    assert received == sender.result()


@pytest.mark.integration
@pytest.mark.parametrize("sides", PAIRS)
def test_each_sees_what_the_other_changed(processes, queue_path, sides):
    first, second = processes(*sides)
    message_id = first.call("enqueue", "alice", "bob", "note", {"é": [1, None]}, priority=2, max_retries=3)
    (message,) = second.call("mark_peer_online", "bob")
    assert (message["message_id"], message["payload"], message["priority"]) == (message_id, {"é": [1, None]}, 2)
    assert second.call("mark_failed", message_id, "busy") is True
    (again,) = first.call("mark_peer_online", "bob")
    assert again["retry_count"] == 1
    assert first.call("mark_failed", message_id, "busy") is True
    assert second.call("mark_failed", message_id, "gone") is False
    assert first.call("get_stats")["failed"] == 1
    second.call("mark_peer_offline", "bob")
    first.call("mark_delivered", message_id)
    assert second.call("get_stats")["delivered"] == 1
    assert rows_of(queue_path)[0]["error_message"] == "gone"
    assert execute(queue_path, "SELECT peer_id, status FROM peers") == [("bob", "offline")]


def test_failures_counted_in_two_processes_are_all_counted(processes, queue_path):
    first, second = processes(NATIVE, NATIVE)
    message_id = first.call("enqueue", "alice", "bob", "note", {}, max_retries=1000)
    for process in (first, second):
        process.start("fail_many", message_id, 50)
    assert [process.result() for process in (first, second)] == [[True] * 50] * 2
    assert rows_of(queue_path)[0]["retry_count"] == 100
    assert execute(queue_path, "SELECT COUNT(*) FROM delivery_attempts") == [(100,)]


@pytest.mark.integration
def test_four_writers_at_once(processes, queue_path):
    writers = processes(NATIVE, BASELINE, NATIVE, NATIVE)
    for number, writer in enumerate(writers):
        writer.start("put_many", f"peer {number}", 50, "together")
    sent = [writer.result() for writer in writers]
    for number, ids in enumerate(sent):
        assert [row["message_id"] for row in rows_of(queue_path, "recipient_id = ?", f"peer {number}")] == ids
    assert execute(queue_path, "PRAGMA integrity_check") == [("ok",)]


def test_v1_2_goes_on_with_a_file_that_has_everything_of_ours(processes, queue_path, tmp_path):
    """Leases, failure times and the index for long backlogs are there; v1.2 neither minds nor destroys them."""
    import asyncio

    from peercore.services.persistent_offline_queue import PersistentOfflineQueue

    async def use_everything():
        async with PersistentOfflineQueue(str(queue_path), lease_seconds=3600) as queue:
            sent = [await queue.enqueue("alice", "bob", "note", {"n": 1}, max_retries=1) for _ in range(4)]
            await queue.mark_failed(sent[0], "gone")
            await queue.mark_peer_online("bob")
            await asyncio.gather(*(queue.enqueue("alice", "crowd", "note", {}) for _ in range(3000)))
            await queue.mark_peer_online("crowd")
            return sent

    sent = asyncio.run(use_everything())
    (old,) = processes(BASELINE)
    assert [message["message_id"] for message in old.call("mark_peer_online", "bob")] == sent[1:]
    assert old.call("mark_failed", sent[1], "gone too") is False
    old.call("mark_delivered", sent[2])
    late = old.call("enqueue", "alice", "bob", "note", {})
    stats = old.call("get_stats")
    assert (stats["total_messages"], stats["failed"], stats["delivered"]) == (3005, 2, 1)
    (ours,) = processes(NATIVE)
    assert [message["message_id"] for message in ours.call("dead_letters")] == sent[:2]
    assert [message["message_id"] for message in ours.call("mark_peer_online", "bob")] == [late]
