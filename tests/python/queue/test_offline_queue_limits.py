"""Limits on payloads, rows and bytes, and what happens when the queue is full."""

import asyncio
import sqlite3

import pytest
from queue_files import HOUR, TIMEOUT_S, create_file, insert_rows, pending, put, rows_of
from waiting import until

from peercore.services.persistent_offline_queue import PayloadTooLarge, PersistentOfflineQueue, QueueFull

LIMITS = ["max_payload_bytes", "max_messages_per_recipient", "max_bytes_per_recipient", "max_messages", "max_bytes"]


def payload_of(size):
    """A payload whose JSON text has `size` bytes."""
    return "x" * (size - 2)


@pytest.mark.parametrize("name", LIMITS)
@pytest.mark.parametrize(("value", "error"), [(0, ValueError), (-1, ValueError), ("5", TypeError), (1.5, TypeError)])
def test_limits_are_positive_numbers_or_none(queue_path, name, value, error):
    with pytest.raises(error, match=name):
        PersistentOfflineQueue(str(queue_path), **{name: value})
    PersistentOfflineQueue(str(queue_path), **{name: None})


@pytest.mark.parametrize("policy", ["", "drop", None, 1, "ERROR"])
def test_policies_are_those_that_exist(queue_path, policy):
    with pytest.raises((TypeError, ValueError), match="on_full"):
        PersistentOfflineQueue(str(queue_path), on_full=policy)


async def test_payload_bytes(open_queue, queue_path):
    queue = open_queue(max_payload_bytes=100)
    await put(queue, payload=payload_of(100))
    for too_large in (payload_of(101), {"é": "é" * 46}, ["x" * 10**6]):
        with pytest.raises(PayloadTooLarge, match="larger") as caught:
            await put(queue, payload=too_large)
        assert isinstance(caught.value, ValueError)
    assert len(rows_of(queue_path)) == 1


async def test_default_payload_limit(queue, queue_path):
    await put(queue, payload=payload_of(16 * 2**20))
    with pytest.raises(PayloadTooLarge):
        await put(queue, payload=payload_of(16 * 2**20 + 1))
    assert [len(row["payload"]) for row in rows_of(queue_path)] == [16 * 2**20]


# -- error


FULL = {
    "per recipient": ({"max_messages_per_recipient": 3}, 10, {"carol": True}),
    "bytes per recipient": ({"max_bytes_per_recipient": 1000}, 300, {"carol": True}),
    "in all": ({"max_messages": 3}, 10, {"carol": False}),
    "bytes in all": ({"max_bytes": 1000}, 300, {"carol": False}),
}


@pytest.mark.parametrize("name", FULL)
async def test_error_when_full(open_queue, queue_path, name):
    limits, size, others = FULL[name]
    queue = open_queue(**limits)
    sent = [await put(queue, payload=payload_of(size)) for _ in range(3)]
    with pytest.raises(QueueFull) as caught:
        await put(queue, payload=payload_of(size))
    assert isinstance(caught.value, sqlite3.OperationalError)
    assert (len(rows_of(queue_path)), queue.counters["refused_full"]) == (3, 1)
    for recipient, allowed in others.items():
        if allowed:
            await put(queue, recipient, payload=payload_of(size))
        else:
            with pytest.raises(QueueFull):
                await put(queue, recipient, payload=payload_of(size))
    await queue.mark_delivered(sent[0])
    await put(queue, payload=payload_of(size))
    await queue.mark_failed(sent[1], "busy")
    with pytest.raises(QueueFull):
        await put(queue, payload=payload_of(size))


async def test_a_batch_is_admitted_one_by_one(open_queue, queue_path):
    queue = open_queue(max_messages_per_recipient=7)
    results = await asyncio.gather(*(put(queue) for _ in range(20)), return_exceptions=True)
    assert [isinstance(each, str) for each in results] == [True] * 7 + [False] * 13
    assert {type(each) for each in results[7:]} == {QueueFull}
    assert [row["message_id"] for row in rows_of(queue_path)] == results[:7]


async def test_a_known_id_needs_no_room(open_queue):
    queue = open_queue(max_messages=1)
    await put(queue, message_id="order 7")
    assert await put(queue, message_id="order 7") == "order 7"
    assert queue.counters["refused_full"] == 0


async def test_what_is_in_the_file_counts(open_queue, queue_path):
    create_file(queue_path)
    insert_rows(queue_path, [{}, {}, {"status": "delivered"}, {"recipient_id": "carol"}])
    queue = open_queue(max_messages_per_recipient=3)
    await put(queue)
    with pytest.raises(QueueFull):
        await put(queue)


async def until_it(outcome, call):
    """Repeat the call until it is refused, or until it is not: others' changes are counted within about a second."""

    async def repeat():
        refused = None
        while refused is not (outcome == "refuses"):
            try:
                await call()
                refused = False
            except QueueFull:
                refused = True

    await asyncio.wait_for(repeat(), TIMEOUT_S)


async def test_what_another_queue_changes_counts_soon(open_queue, queue_path):
    queue, other = open_queue(max_messages_per_recipient=5000), open_queue()
    await put(queue)
    await asyncio.gather(*(put(other) for _ in range(5000)))
    await until_it("refuses", lambda: put(queue))
    await put(queue, "carol")
    before = len(await pending(queue))
    assert before < 15_000
    await other.purge(recipient_id="bob")
    await until_it("accepts", lambda: put(queue))


@pytest.mark.parametrize("policy", ["error", "block"])
async def test_expired_messages_keep_nobody_out(open_queue, wall_clock, policy):
    queue = open_queue(max_messages_per_recipient=2, on_full=policy)
    for _ in range(2):
        await put(queue, ttl_hours=1)
    wall_clock.advance(2 * HOUR)
    message_id = await asyncio.wait_for(put(queue), 5)
    assert await pending(queue) == [message_id]
    assert (queue.counters["cleaned_expired"], queue.counters["refused_full"]) == (2, 0)


# -- drop_oldest


async def test_drop_oldest(open_queue, queue_path):
    queue = open_queue(max_messages_per_recipient=3, on_full="drop_oldest")
    other = await put(queue, "carol")
    sent = [await put(queue) for _ in range(5)]
    assert await pending(queue) == sent[2:]
    assert await pending(queue, "carol") == [other]
    assert queue.counters["dropped_oldest"] == 2
    assert len(rows_of(queue_path, "status = 'pending'")) == 4


async def test_drop_oldest_makes_room_in_bytes(open_queue):
    queue = open_queue(max_bytes=1000, on_full="drop_oldest")
    sent = [await put(queue, payload=payload_of(100)) for _ in range(10)]
    big = await put(queue, payload=payload_of(550))
    left = await pending(queue)
    assert left[-1] == big
    assert left[:-1] == sent[len(sent) - len(left) + 1 :]
    assert len(left) <= 5
    with pytest.raises(QueueFull, match="larger"):
        await put(queue, payload=payload_of(1001))
    assert await pending(queue) == left


@pytest.mark.parametrize("limit", ["max_bytes", "max_bytes_per_recipient"])
async def test_nothing_is_dropped_for_a_message_that_is_refused(open_queue, limit):
    queue = open_queue(on_full="drop_oldest", lease_seconds=3600, **{limit: 1000})
    await put(queue, payload=payload_of(600))
    await queue.mark_peer_online("bob")  # a leased message is never dropped
    small = await put(queue, payload=payload_of(100))
    with pytest.raises(QueueFull):
        await put(queue, payload=payload_of(600))
    assert await pending(queue) == [small]


# -- block


async def test_block_waits_for_room(open_queue):
    queue = open_queue(max_messages_per_recipient=2, on_full="block")
    first, _ = await put(queue), await put(queue)
    waiting = [asyncio.ensure_future(put(queue, payload={"n": number})) for number in range(3)]
    await until(lambda: queue.counters["blocked"] == 3)
    await put(queue, "carol")
    assert not any(task.done() for task in waiting)
    await queue.mark_delivered(first)
    third = await asyncio.wait_for(waiting[0], TIMEOUT_S)
    assert not waiting[1].done()
    await queue.mark_delivered(third)
    await asyncio.wait_for(waiting[1], TIMEOUT_S)
    await queue.purge(recipient_id="bob")
    await asyncio.wait_for(waiting[2], TIMEOUT_S)
    assert len(await pending(queue)) == 1


async def test_block_sees_what_expires_meanwhile(open_queue):
    queue = open_queue(max_messages=1, on_full="block")
    await put(queue, ttl_hours=0.2 / 3600)
    message_id = await asyncio.wait_for(put(queue), TIMEOUT_S)
    assert await pending(queue) == [message_id]
    assert queue.counters["blocked"] == 1


async def test_block_ends_with_a_cancellation_that_takes_no_room(open_queue, queue_path):
    queue = open_queue(max_messages=1, on_full="block")
    first = await put(queue)
    waiting = [asyncio.ensure_future(put(queue, message_id=f"waits {number}")) for number in range(5)]
    await until(lambda: queue.counters["blocked"] == 5)
    for task in waiting[:4]:
        task.cancel()
    await asyncio.gather(*waiting[:4], return_exceptions=True)
    await queue.mark_delivered(first)
    assert await asyncio.wait_for(waiting[4], TIMEOUT_S) == "waits 4"
    assert [row["message_id"] for row in rows_of(queue_path)] == [first, "waits 4"]
    assert queue.counters["withdrawn"] == 4


async def test_block_sees_the_room_that_another_queue_makes(open_queue):
    queue, other = open_queue(max_messages=1, on_full="block"), open_queue()
    first = await put(queue)
    waiting = asyncio.ensure_future(put(queue))
    await until(lambda: queue.counters["blocked"] == 1)
    await other.mark_delivered(first)
    await asyncio.wait_for(waiting, TIMEOUT_S)


async def test_block_does_not_wait_for_what_never_fits(open_queue):
    queue = open_queue(max_bytes=100, on_full="block")
    with pytest.raises(QueueFull, match="larger"):
        await asyncio.wait_for(put(queue, payload=payload_of(101)), TIMEOUT_S)


async def test_close_ends_those_who_wait_for_room(open_queue, queue_path):
    queue = open_queue(max_messages=1, on_full="block")
    await put(queue)
    waiting = asyncio.ensure_future(put(queue))
    await until(lambda: queue.counters["blocked"] == 1)
    await asyncio.wait_for(queue.close(), TIMEOUT_S)
    with pytest.raises(sqlite3.Error):
        await asyncio.wait_for(waiting, TIMEOUT_S)
    assert len(rows_of(queue_path)) == 1


async def test_other_work_goes_on_while_some_wait_for_room(open_queue):
    queue = open_queue(max_messages_per_recipient=1, on_full="block")
    await put(queue)
    waiting = [asyncio.ensure_future(put(queue)) for _ in range(50)]
    await until(lambda: queue.counters["blocked"] == 50)
    sent = await asyncio.wait_for(asyncio.gather(*(put(queue, f"{number}") for number in range(50))), TIMEOUT_S)
    assert len(set(sent)) == 50
    assert (await queue.get_stats()).by_recipient["bob"] == 1
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
