"""The native persistent queue writes v1.2's file: the same test on both."""

from __future__ import annotations

import re
import sqlite3
from typing import Any

import pytest
from offline_queue_sides import DAY, NATIVE, SCHEMA, Side, ids, moment, outcome, put


def plain(sql: str) -> str:
    return re.sub(r"\s*([(),])\s*", r"\1", " ".join(sql.split()))


async def test_schema_is_that_of_v1_2(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await put(queue)
    await queue.mark_peer_online("bob")
    await queue.get_stats()
    found = offline_queue.execute("SELECT sql FROM sqlite_master WHERE sql NOT NULL AND name NOT LIKE 'sqlite_%'")
    assert sorted(plain(sql) for (sql,) in found) == sorted(plain(each) for each in SCHEMA)


async def test_pragmas(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await put(queue)
    await queue.close()
    for name, value in {
        "journal_mode": "delete",
        "encoding": "UTF-8",
        "user_version": 0,
        "application_id": 0,
        "auto_vacuum": 0,
        "integrity_check": "ok",
    }.items():
        assert offline_queue.execute(f"PRAGMA {name}") == [(value,)]
    assert [each.name for each in offline_queue.folder.iterdir()] == ["queue.db"]


@pytest.mark.parametrize(("fraction", "length"), [(0.25, 32), (0.0, 25)])
async def test_time_texts(offline_queue: Side, fraction: float, length: int) -> None:
    offline_queue.clock.now = int(offline_queue.clock.now) + fraction
    queue = offline_queue.queue()
    delivered, failed = await put(queue), await put(queue)
    await queue.mark_delivered(delivered)
    await queue.mark_failed(failed, "busy")
    await queue.mark_peer_offline("bob")
    tail = ".250000+00:00" if fraction else "+00:00"
    assert offline_queue.rows("expires_at, delivered_at") == [
        ("2027-01-18 08:00:00" + tail, "2027-01-15 08:00:00" + tail),
        ("2027-01-18 08:00:00" + tail, None),
    ]
    assert offline_queue.rows("last_seen", "peers") == ["2027-01-15 08:00:00" + tail]
    (_, retry) = offline_queue.rows("next_retry_at")
    if offline_queue.name == NATIVE:
        assert len(retry) in (25, 32)
    else:
        assert len(retry) == length
    texts = offline_queue.rows("created_at")
    assert [re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", text) is not None for text in texts] == [True, True]
    types = "typeof(created_at), typeof(expires_at), typeof(delivered_at), typeof(next_retry_at)"
    assert offline_queue.rows(types) == [("text", "text", "text", "null"), ("text", "text", "null", "text")]


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        ({"a": 1, "b": [1, 2.5, True, None]}, '{"a": 1, "b": [1, 2.5, true, null]}'),
        ({"z": 1, "a": {"y": [], "b": {}}}, '{"z": 1, "a": {"y": [], "b": {}}}'),
        ({"s": '\n\t"\\/\0'}, '{"s": "\\n\\t\\"\\\\/\\u0000"}'),
        ({1: "int", 1.5: "float", None: "none"}, '{"1": "int", "1.5": "float", "null": "none"}'),
        ({False: "bool"}, '{"false": "bool"}'),
        ((1, (2, 3)), "[1, [2, 3]]"),
        ("text", '"text"'),
        (None, "null"),
        (-0.0, "-0.0"),
        (1e300, "1e+300"),
        (2**100, str(2**100)),
        ({"s": "\ud800"}, '{"s": "\\ud800"}'),
        ([0.1, 1e-7, 123456789012345680.0, 1e16], "[0.1, 1e-07, 1.2345678901234568e+17, 1e+16]"),
    ],
    ids=lambda value: repr(value)[:30],
)
async def test_payload_text(offline_queue: Side, payload: Any, text: str) -> None:
    queue = offline_queue.queue()
    await queue.enqueue("alice", "bob", "note", payload)
    assert offline_queue.rows("payload, typeof(payload)") == [(text, "text")]


async def test_standard_tokens_that_json_does_not_have_are_read(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await put(queue)
    offline_queue.execute("UPDATE messages SET payload = '[NaN, Infinity, -Infinity]'")
    ((message,),) = [await queue.mark_peer_online("bob")]
    assert repr(message.payload) == "[nan, inf, -inf]"


async def test_null_and_every_form_of_time_are_read(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = [await put(queue) for _ in range(4)]
    forms = ("2030-01-01 00:00:00.000001+00:00", "2030-01-01 00:00:00+00:00", "2030-01-01 00:00:00", None)
    for message_id, form in zip(sent, forms, strict=True):
        offline_queue.execute("UPDATE messages SET expires_at = ? WHERE message_id = ?", form, message_id)
    listed = await queue.mark_peer_online("bob")
    assert ids(listed) == sent
    assert [message.expires_at and moment(message.expires_at).isoformat() for message in listed] == [
        "2030-01-01T00:00:00.000001+00:00",
        "2030-01-01T00:00:00+00:00",
        "2030-01-01T00:00:00+00:00",
        None,
    ]
    offline_queue.clock.now += 10 * 366 * DAY
    assert await queue.cleanup_expired() == 3
    assert offline_queue.rows("message_id") == [sent[3]]


async def test_null_priority(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    sent = [await put(queue) for _ in range(2)]
    offline_queue.execute("UPDATE messages SET priority = NULL WHERE message_id = ?", sent[1])
    assert [(message.message_id, message.priority) for message in await queue.mark_peer_online("bob")] == [
        (sent[1], None),
        (sent[0], 5),
    ]


async def test_other_columns_and_tables_do_no_harm(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await queue.initialize()
    await queue.close()
    offline_queue.execute("ALTER TABLE messages ADD COLUMN note TEXT")
    offline_queue.execute("CREATE TABLE other (x)")
    message_id = await put(queue)
    assert ids(await queue.mark_peer_online("bob")) == [message_id]
    assert offline_queue.rows("note") == [None]


# -- errors


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"payload": {1, 2}}, TypeError),
        ({"payload": {"k": print}}, TypeError),
        ({"payload": {("t",): 1}}, TypeError),
        ({"payload": b"bytes"}, TypeError),
        ({"sender_id": None}, sqlite3.IntegrityError),
        ({"recipient_id": None}, sqlite3.IntegrityError),
        ({"message_type": None}, sqlite3.IntegrityError),
        ({"ttl_hours": 10**9}, OverflowError),
        ({"ttl_hours": 10**400}, OverflowError),
        ({"ttl_hours": "72"}, TypeError),
        ({"ttl_hours": float("nan")}, ValueError),
        ({"priority": 2**63}, OverflowError),
        ({"max_retries": 2**63}, OverflowError),
        ({"sender_id": "\ud800"}, UnicodeEncodeError),
    ],
    ids=lambda value: repr(value)[:40],
)
async def test_what_cannot_be_stored(offline_queue: Side, changes: dict[str, Any], error: type[Exception]) -> None:
    queue = offline_queue.queue()
    sent = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": {}, **changes}
    with pytest.raises(error):
        await queue.enqueue(**sent)
    await queue.initialize()
    assert offline_queue.rows("COUNT(*)") == [0]
    await put(queue)
    assert offline_queue.rows("COUNT(*)") == [1]


async def test_circular_payload(offline_queue: Side) -> None:
    payload: dict[str, Any] = {}
    payload["self"] = payload
    assert await outcome(offline_queue.queue().enqueue("alice", "bob", "note", payload)) == "ValueError"


async def test_fractional_ttl_and_empty_texts(offline_queue: Side) -> None:
    queue = offline_queue.queue()
    await queue.enqueue("", "", "", {}, ttl_hours=0.5)
    assert offline_queue.rows("sender_id, recipient_id, message_type, expires_at") == [
        ("", "", "", "2027-01-15 08:30:00.250000+00:00")
    ]
    assert len(await queue.mark_peer_online("")) == 1


async def test_what_is_no_database(offline_queue: Side) -> None:
    offline_queue.path.write_bytes(b"this is no database" * 100)
    queue = offline_queue.queue()
    for call in (queue.initialize, queue.get_stats, lambda: put(queue)):
        with pytest.raises(sqlite3.DatabaseError, match="not a database"):
            await call()
    assert offline_queue.path.read_bytes() == b"this is no database" * 100
