"""The native persistent queue behaves as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in offline_queue_differences.py and nowhere else.
"""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import inspect
import shutil
import uuid
from pathlib import Path
from typing import Any

import pytest
from offline_queue_sides import BASELINE, DAY, HOUR, NATIVE, Side, ids, moment, put, side

MESSAGE_FIELDS = [
    *("message_id", "sender_id", "recipient_id", "message_type", "payload", "priority"),
    *("created_at", "expires_at", "status", "retry_count", "max_retries", "next_retry_at"),
]
STATS_FIELDS = ["total_messages", "pending", "delivered", "failed", "by_recipient"]
SIGNATURES = {
    "initialize": [],
    "enqueue": [
        "sender_id",
        "recipient_id",
        "message_type",
        "payload",
        ("priority", 5),
        ("ttl_hours", 72),
        ("max_retries", 5),
    ],
    "mark_peer_online": ["peer_id"],
    "mark_peer_offline": ["peer_id"],
    "mark_delivered": ["message_id"],
    "mark_failed": ["message_id", "error"],
    "get_messages_for_retry": [],
    "cleanup_expired": [("max_age_days", 7)],
    "get_stats": [],
    "close": [],
    "_get_pending_messages_for_test": ["recipient_id", "limit"],
}


def positional(function: Any) -> list[Any]:
    """The parameters a v1.2 caller can pass in order: names, with their default where there is one."""
    kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return [
        name if each.default is each.empty else (name, each.default)
        for name, each in inspect.signature(function).parameters.items()
        if each.kind in kinds and name != "self"
    ]


# -- types


def test_enums(offline_queue: Side) -> None:
    module = offline_queue.module
    assert issubclass(module.MessageStatus, enum.Enum)
    assert {each.name: each.value for each in module.MessageStatus} == {
        "PENDING": "pending",
        "DELIVERED": "delivered",
        "FAILED": "failed",
    }
    assert {each.name: each.value for each in module.PeerStatus} == {
        "ONLINE": "online",
        "OFFLINE": "offline",
        "UNKNOWN": "unknown",
    }


def test_dataclasses(offline_queue: Side) -> None:
    message, stats = offline_queue.module.QueuedMessage, offline_queue.module.QueueStats
    assert [field.name for field in dataclasses.fields(message)] == MESSAGE_FIELDS
    assert [field.name for field in dataclasses.fields(message) if field.default is not dataclasses.MISSING] == [
        "next_retry_at"
    ]
    assert [field.name for field in dataclasses.fields(stats)] == STATS_FIELDS
    made = message(*range(11))
    assert made.next_retry_at is None
    assert made == message(**dict(zip(MESSAGE_FIELDS, range(11), strict=False)))
    assert dataclasses.astuple(made) == (*range(11), None)
    assert dataclasses.replace(made, priority="x").priority == "x"
    assert dataclasses.asdict(stats(4, 3, 2, 1, {"a": 3})) == dict(
        zip(STATS_FIELDS, (4, 3, 2, 1, {"a": 3}), strict=True)
    )
    assert repr(stats(4, 3, 2, 1, {})).endswith(
        "QueueStats(total_messages=4, pending=3, delivered=2, failed=1, by_recipient={})"
    )
    assert message.__match_args__ == tuple(MESSAGE_FIELDS)


# -- methods


def test_constructor(offline_queue: Side) -> None:
    path = offline_queue.folder / "new" / "deeper" / "queue.db"
    queue = offline_queue.queue(path)
    assert type(queue.db_path) is type(path)
    assert queue.db_path == path
    assert queue._initialized is False
    assert isinstance(queue._lock, asyncio.Lock)
    assert path.parent.is_dir()
    assert not path.exists()
    assert positional(offline_queue.module.PersistentOfflineQueue) == [("db_path", "data/offline_queue.db")]
    assert positional(offline_queue.module.create_offline_queue) == [("db_path", "data/offline_queue.db")]


@pytest.mark.parametrize("name", SIGNATURES)
def test_methods(offline_queue: Side, name: str) -> None:
    queue = offline_queue.queue()
    for method in (getattr(type(queue), name), getattr(queue, name)):
        assert positional(method) == SIGNATURES[name]
        assert inspect.iscoroutinefunction(method)


def test_constructor_makes_the_default_folder(offline_queue: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(offline_queue.folder)
    queue = offline_queue.module.PersistentOfflineQueue()
    assert queue.db_path == Path("data/offline_queue.db")
    assert [str(each) for each in Path().rglob("*")] == ["data"]


async def test_initialize_creates_the_file_once(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    assert await queue.initialize() is None
    assert queue._initialized is True
    assert offline_queue.rows("COUNT(*)") == [0]
    assert await queue.initialize() is None
    made = await offline_queue.module.create_offline_queue(str(offline_queue.folder / "other.db"))
    offline_queue.made.append(made)
    assert type(made) is offline_queue.module.PersistentOfflineQueue
    assert made._initialized is True


async def test_enqueue_returns_the_id_of_one_row(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    message_id = await queue.enqueue("alice", "bob", "note", {"n": 1})
    assert message_id == str(uuid.UUID(message_id))
    assert uuid.UUID(message_id).version == 4
    assert offline_queue.rows(
        "message_id, sender_id, recipient_id, message_type, payload, priority, status, retry_count, max_retries, "
        "next_retry_at, delivered_at, error_message"
    ) == [(message_id, "alice", "bob", "note", '{"n": 1}', 5, "pending", 0, 5, None, None, None)]


async def test_messages_read_back(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    payload = {"text": "über\n\0", "list": [1, 2.5, None, True], "nested": {"k": "v"}, "big": 2**70}
    message_id = await queue.enqueue(
        sender_id="alice",
        recipient_id="bob",
        message_type="note",
        payload=payload,
        priority=2,
        ttl_hours=1,
        max_retries=3,
    )
    (message,) = await queue._get_pending_messages_for_test("bob", 10)
    assert type(message) is offline_queue.module.QueuedMessage
    shown = {name: getattr(message, name) for name in MESSAGE_FIELDS if name not in ("created_at", "expires_at")}
    assert shown == {
        "message_id": message_id,
        "sender_id": "alice",
        "recipient_id": "bob",
        "message_type": "note",
        "payload": payload,
        "priority": 2,
        "status": offline_queue.module.MessageStatus.PENDING,
        "retry_count": 0,
        "max_retries": 3,
        "next_retry_at": None,
    }
    assert message.status is offline_queue.module.MessageStatus.PENDING
    assert [type(shown[name]) for name in ("priority", "retry_count", "max_retries")] == [int] * 3
    assert moment(message.expires_at).timestamp() == offline_queue.clock.now + HOUR
    assert moment(message.created_at).microsecond == 0


async def test_mark_peer_online_lists_at_most_100_that_stay_pending(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = await asyncio.gather(*(put(queue) for _ in range(105)))
    await put(queue, "carol")
    for _ in range(2):
        listed = await queue.mark_peer_online("bob")
        assert isinstance(listed, list)
        assert len(listed) == 100
        assert set(ids(listed)) <= set(sent)
    assert await queue.mark_peer_online("nobody") == []
    assert (await queue.get_stats()).pending == 106
    assert offline_queue.rows("peer_id, status, last_heartbeat, endpoint, metadata", "peers") == [
        (peer, "online", None, None, None) for peer in ("bob", "nobody")
    ]


async def test_peers_are_kept_with_the_time(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    assert await queue.mark_peer_offline("bob") is None
    assert offline_queue.rows("peer_id, status, last_seen", "peers") == [
        ("bob", "offline", "2027-01-15 08:00:00.250000+00:00")
    ]
    offline_queue.clock.now += 1.75
    await queue.mark_peer_online("bob")
    assert offline_queue.rows("peer_id, status, last_seen", "peers") == [("bob", "online", "2027-01-15 08:00:02+00:00")]


async def test_limit_of_the_test_helper(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = [await put(queue) for _ in range(5)]
    for limit, expected in ((0, []), (3, sent[:3]), (10, sent), (-1, sent)):
        assert ids(await queue._get_pending_messages_for_test("bob", limit)) == expected


async def test_order(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = [await put(queue, priority=priority) for priority in (9, 1, 5, 5, -3)]
    expected = [sent[4], sent[1], sent[2], sent[3], sent[0]]
    assert ids(await queue.mark_peer_online("bob")) == expected
    offline_queue.execute("UPDATE messages SET created_at = '2020-01-01 00:00:00' WHERE message_id = ?", sent[3])
    expected = [sent[4], sent[1], sent[3], sent[2], sent[0]]
    assert ids(await queue.mark_peer_online("bob")) == expected
    for each in sent:
        await queue.mark_failed(each, "busy")
    offline_queue.clock.now += HOUR
    priorities = [message.priority for message in await queue.get_messages_for_retry()]
    assert priorities == [-3, 1, 5, 5, 9]


async def test_retry_list_is_what_is_due_of_every_recipient(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    first, second, third = [await put(queue, recipient) for recipient in ("bob", "carol", "bob")]
    assert await queue.get_messages_for_retry() == []
    await queue.mark_failed(first, "busy")
    await queue.mark_failed(second, "busy")
    await queue.mark_failed(second, "busy")
    assert await queue.get_messages_for_retry() == []
    offline_queue.clock.now += 1.5
    assert ids(await queue.get_messages_for_retry()) == [first]
    offline_queue.clock.now += 1
    due = await queue.get_messages_for_retry()
    assert sorted(ids(due)) == sorted([first, second])
    assert {message.message_id: message.retry_count for message in due} == {first: 1, second: 2}
    await queue.mark_delivered(first)
    assert ids(await queue.get_messages_for_retry()) == [second]
    assert third in ids(await queue.mark_peer_online("bob"))


async def test_cleanup_deletes_expired_and_old_delivered(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    old, _short, kept = [await put(queue, ttl_hours=ttl) for ttl in (1, 1, 24 * 30)]
    await queue.mark_delivered(old)
    assert await queue.cleanup_expired() == 0
    offline_queue.clock.now += 2 * HOUR
    assert await queue.cleanup_expired() == 1
    offline_queue.clock.now += 6 * DAY
    assert await queue.cleanup_expired() == 0
    assert await queue.cleanup_expired(max_age_days=5) == 1
    assert offline_queue.rows("message_id") == [kept]


async def test_stats(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    empty = await queue.get_stats()
    assert type(empty) is offline_queue.module.QueueStats
    assert dataclasses.asdict(empty) == dict(zip(STATS_FIELDS, (0, 0, 0, 0, {}), strict=True))
    sent = [await put(queue, recipient, max_retries=1) for recipient in ("bob", "bob", "carol", "dave", "bob")]
    await queue.mark_delivered(sent[0])
    await queue.mark_failed(sent[3], "gone")
    offline_queue.execute("UPDATE messages SET status = 'parked' WHERE message_id = ?", sent[4])
    stats = await queue.get_stats()
    assert dataclasses.astuple(stats) == (5, 2, 1, 1, {"bob": 1, "carol": 1})
    assert type(stats.by_recipient) is dict


async def test_a_row_of_another_status_is_counted_and_never_listed_or_deleted(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, ttl_hours=1)
    offline_queue.execute("UPDATE messages SET status = 'parked', next_retry_at = '2020-01-01 00:00:00'")
    offline_queue.clock.now += 100 * DAY
    assert await queue.cleanup_expired(0) == 0
    assert await queue.mark_peer_online("bob") == []
    assert await queue.get_messages_for_retry() == []
    assert offline_queue.rows("message_id, status") == [(message_id, "parked")]


async def test_close_leaves_the_queue_usable(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    first = await put(queue)
    assert await queue.close() is None
    assert await queue.close() is None
    second = await put(queue)
    assert ids(await queue.mark_peer_online("bob")) == [first, second]


# -- retries


async def test_unknown_ids(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    assert await queue.mark_failed("unknown", "error") is False
    assert await queue.mark_delivered("unknown") is None
    assert offline_queue.rows("COUNT(*)") == [0]


@pytest.mark.parametrize(
    ("max_retries", "answers"),
    [
        (3, [True, True, False]),
        (5, [True, True, True, True, False]),
        (2, [True, False]),
        (1, [False]),
        (0, [False]),
        (-4, [False]),
    ],
)
async def test_max_retries_is_the_number_of_failures(
    offline_queue: Side, max_retries: int, answers: list[bool]
) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, max_retries=max_retries)
    for number, answer in enumerate(answers):
        assert await queue.mark_failed(message_id, f"error {number}") is answer
        last = not answer
        expected = (
            number if last else number + 1,
            "failed" if last else "pending",
            f"error {number}" if last else None,
        )
        assert offline_queue.rows("retry_count, status, error_message") == [expected]
    assert (await queue.get_stats()).failed == 1


async def test_final_failure_leaves_count_and_schedule(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, max_retries=2)
    assert await queue.mark_failed(message_id, "first") is True
    (before,) = offline_queue.rows("retry_count, next_retry_at")
    assert await queue.mark_failed(message_id, "last") is False
    assert offline_queue.rows("retry_count, next_retry_at") == [before]
    assert offline_queue.rows("error_message, delivered_at") == [("last", None)]


async def test_delays_double_to_300_s(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, max_retries=100)
    delays = []
    for _ in range(12):
        await queue.mark_failed(message_id, "busy")
        (text,) = offline_queue.rows("next_retry_at")
        delays.append(moment(text).timestamp() - offline_queue.clock.now)
    expected = [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300]
    if offline_queue.name == NATIVE:
        assert all(least <= delay <= least * 1.1 for least, delay in zip(expected, delays, strict=True))
    else:
        assert delays == expected


async def test_delays_of_very_many_failures(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, max_retries=10**6)
    offline_queue.execute("UPDATE messages SET retry_count = 5000")
    assert await queue.mark_failed(message_id, "busy") is True
    (text,) = offline_queue.rows("next_retry_at")
    assert 300 <= moment(text).timestamp() - offline_queue.clock.now <= 330


async def test_delivered_from_pending_and_failed(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = [await put(queue, max_retries=1) for _ in range(2)]
    await queue.mark_failed(sent[1], "gone")
    for message_id in sent:
        assert await queue.mark_delivered(message_id) is None
    assert offline_queue.rows("status, delivered_at") == [("delivered", "2027-01-15 08:00:00.250000+00:00")] * 2


# -- call sequences


async def test_callers_of_the_test_helper(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await queue.initialize()
    await queue.enqueue("alice", "bob", "note", {"key": "value"})
    listed = await queue._get_pending_messages_for_test("bob", 10)
    assert len(listed) == 1
    assert listed[0].payload["key"] == "value"


async def test_several_instances_share_the_file(offline_queue: Side) -> None:
    first, second = offline_queue.queue(), offline_queue.queue()
    one, two = await put(first), await put(second)
    for queue in (first, second):
        assert ids(await queue.mark_peer_online("bob")) == [one, two]
    await first.mark_delivered(one)
    assert ids(await second.mark_peer_online("bob")) == [two]
    assert (await second.get_stats()).by_recipient["bob"] == 1


async def test_the_folder_can_be_deleted_right_after_close(offline_queue: Side) -> None:
    folder = offline_queue.folder / "short lived"
    queues = [offline_queue.queue(folder / "queue.db") for _ in range(3)]
    await asyncio.gather(*(put(queue) for queue in queues for _ in range(5)))
    for queue in queues:
        await queue.close()
    shutil.rmtree(folder)
    assert not folder.exists()


async def test_truth(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    assert queue
    assert await queue.get_stats()


async def test_many_calls_at_once(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = await asyncio.gather(*(put(queue, f"peer {number % 7}") for number in range(70)))
    assert len(set(sent)) == 70
    await asyncio.gather(*(queue.mark_delivered(message_id) for message_id in sent[::2]))
    stats = await queue.get_stats()
    assert (stats.total_messages, stats.pending, stats.delivered) == (70, 35, 35)
    assert sum(stats.by_recipient.values()) == 35


@pytest.mark.parametrize("writer", [BASELINE, NATIVE])
async def test_a_file_goes_on_under_the_other_side(offline_queue: Side, writer: str) -> None:
    """What either side has written, the other reads and changes."""
    other = side(writer, offline_queue.folder)
    sent = [await put(other.queue(), max_retries=2) for _ in range(3)]
    await other.made[-1].mark_failed(sent[0], "first")
    await other.made[-1].mark_peer_online("bob")
    await other.close()
    queue = offline_queue.queue()
    assert ids(await queue.mark_peer_online("bob")) == sent
    assert await queue.mark_failed(sent[0], "last") is False
    await queue.mark_delivered(sent[1])
    await queue.close()
    stats = await other.made[-1].get_stats()
    assert dataclasses.astuple(stats) == (3, 1, 1, 1, {"bob": 1})
    assert ids(await other.made[-1].mark_peer_online("bob")) == [sent[2]]
    await other.close()


async def test_priorities_of_any_type_are_kept_and_ordered_as_sqlite_does(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    for priority in ("high", 2.0, 1.5, " 1", True, None, float("-inf"), "1e1"):
        await put(queue, priority=priority)
    found = [message.priority for message in await queue.mark_peer_online("bob")]
    assert repr(found) == repr([None, float("-inf"), 1, 1, 1.5, 2, 10, "high"])


@pytest.mark.parametrize(("given", "kept", "retries"), [("3", 3, 2), (2.5, 2.5, 2), (float("inf"), float("inf"), 8)])
async def test_max_retries_of_any_numeric_type(offline_queue: Side, given: Any, kept: Any, retries: int) -> None:
    queue = offline_queue.queue()
    message_id = await put(queue, max_retries=given)
    assert (await queue.mark_peer_online("bob"))[0].max_retries == kept
    assert sum([await queue.mark_failed(message_id, "no answer") for _ in range(8)]) == retries
