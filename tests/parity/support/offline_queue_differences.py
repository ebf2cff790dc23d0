"""Where the native persistent queue differs from v1.2 on purpose: what each gives, and why.

Everything not listed here is the same on both sides; the parity tests hold the two to that. Each entry is a scenario
that runs on the baseline, the native queue and the native one with ``compat="v1.2"``, with the result of each.
"""

from __future__ import annotations

import asyncio
import sqlite3
from typing import Any

from difference import Difference
from offline_queue_sides import DAY, HOUR, Side, outcome, put

_ESCAPED = r'"\u00e9\ud83d\ude00\u007f"'


async def _expired(side: Side) -> Any:
    queue = side.queue()
    message_id = await put(queue, ttl_hours=1)
    await queue.mark_failed(message_id, "busy")
    side.clock.now += 2 * HOUR
    return len(await queue.mark_peer_online("bob")), len(await queue.get_messages_for_retry())


async def _times(side: Side) -> Any:
    queue = side.queue()
    await queue.mark_failed(await put(queue), "busy")
    (message,) = await queue.mark_peer_online("bob")
    return [type(value).__name__ for value in (message.created_at, message.expires_at, message.next_retry_at)]


async def _failed_rows(side: Side) -> Any:
    queue = side.queue()
    await queue.mark_failed(await put(queue, max_retries=1), "gone")
    side.clock.now += 30 * DAY
    return await queue.cleanup_expired()


async def _offline_recipients(side: Side) -> Any:
    queue = side.queue()
    for recipient in ("bob", "carol"):
        await queue.mark_failed(await put(queue, recipient), "busy")
    await queue.mark_peer_offline("carol")
    side.clock.now += 5
    return [message.recipient_id for message in await queue.get_messages_for_retry()]


async def _long_retry_list(side: Side) -> Any:
    queue = side.queue()
    await queue.initialize()
    side.execute(
        "WITH RECURSIVE number(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM number WHERE n < 1005) "
        "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, next_retry_at) "
        "SELECT n, 'alice', 'bob', 'note', '{}', '2020-01-01 00:00:00+00:00' FROM number"
    )
    return len(await queue.get_messages_for_retry())


async def _final_states(side: Side) -> Any:
    queue = side.queue()
    delivered, failed = await put(queue), await put(queue, max_retries=1)
    await queue.mark_delivered(delivered)
    await queue.mark_failed(failed, "first")
    answers = [await queue.mark_failed(message_id, "again") for message_id in (delivered, failed)]
    return answers, side.rows("retry_count, error_message")


async def _attempts(side: Side) -> Any:
    queue = side.queue()
    await queue.mark_failed(await put(queue), "busy")
    return side.rows("success, error_message", "delivery_attempts")


async def _peer_row(side: Side) -> Any:
    queue = side.queue()
    await queue.initialize()
    side.execute(
        "INSERT INTO peers VALUES ('bob', 'offline', NULL, '2020-01-01 00:00:00+00:00', 'http://bob', '{\"a\": 1}')"
    )
    await queue.mark_peer_online("bob")
    return side.rows("last_heartbeat, endpoint, metadata", "peers")


async def _corrupt_row(side: Side) -> Any:
    queue = side.queue()
    corrupt, _ = await put(queue), await put(queue)
    side.execute("UPDATE messages SET payload = '{' WHERE message_id = ?", corrupt)
    listed = await outcome(queue.mark_peer_online("bob"))
    return listed if isinstance(listed, str) else len(listed)


async def _null_max_retries(side: Side) -> Any:
    queue = side.queue()
    message_id = await put(queue)
    side.execute("UPDATE messages SET max_retries = NULL")
    return await outcome(queue.mark_failed(message_id, "busy"))


async def _new_instance(side: Side) -> Any:
    return await outcome(side.queue()._get_pending_messages_for_test("bob", 1))


async def _ttl(side: Side) -> Any:
    queue = side.queue()
    await queue.initialize()
    for ttl_hours in (0, -1):
        await outcome(put(queue, ttl_hours=ttl_hours))
    return side.rows("COUNT(*)")


async def _foreign_table(side: Side) -> Any:
    side.execute("CREATE TABLE messages (id INTEGER, text TEXT)")
    answer = await outcome(side.queue().initialize())
    side.execute("DROP TABLE messages")
    return answer


async def _text_beyond_ascii(side: Side) -> Any:
    await side.queue().enqueue("alice", "bob", "note", "é\U0001f600\x7f")
    return side.rows("payload")[0]


async def _nan(side: Side) -> Any:
    queue = side.queue()
    await outcome(queue.enqueue("alice", "bob", "note", {"n": float("nan")}))
    await queue.initialize()
    return side.rows("payload")


async def _second_loop(side: Side) -> Any:
    queue = side.queue()

    async def many() -> None:
        await asyncio.gather(*(put(queue) for _ in range(3)))

    def in_a_thread() -> Any:
        try:
            return asyncio.run(many())
        except RuntimeError as error:
            return type(error).__name__

    # The lock of an asyncio lock is bound to a loop by the first wait for it.
    await many()
    return await asyncio.to_thread(in_a_thread)


async def _attribute_of_an_error(side: Side) -> Any:
    side.path.mkdir()
    queue = side.queue()
    try:
        await queue.initialize()
    except sqlite3.OperationalError as error:
        return str(side.path) in str(error)
    finally:
        side.path.rmdir()


async def _lock(side: Side) -> Any:
    """A caller that waits while another operation is under way, seen from the lock that v1.2 holds meanwhile."""
    queue = side.queue()
    await queue.initialize()
    tasks = [asyncio.ensure_future(put(queue)) for _ in range(3)]
    await asyncio.sleep(0)
    held = queue._lock.locked()
    await asyncio.gather(*tasks)
    return held


_SCHEMA_ERROR = "SchemaVersionError"

DIFFERENCES = (
    Difference("expired", "what nobody may receive is not handed out", _expired, (1, 1), (0, 0), (1, 1)),
    Difference("times", "as annotated", _times, ["str"] * 3, ["datetime"] * 3, ["str"] * 3),
    Difference("failed rows age", "the file stays bounded", _failed_rows, 0, 1, 0),
    Difference(
        "offline recipients", "nobody is there", _offline_recipients, ["bob", "carol"], ["bob"], ["bob", "carol"]
    ),
    Difference("retry list", "memory stays bounded", _long_retry_list, 1005, 1000, 1005),
    Difference(
        "final states",
        "no way out of a final state by failing",
        _final_states,
        ([True, False], [(1, None), (0, "again")]),
        ([False, False], [(0, None), (0, "first")]),
        ([True, False], [(1, None), (0, "again")]),
    ),
    Difference("attempts", "the error is kept", _attempts, [], [(0, "busy")], [(0, "busy")]),
    Difference(
        "peer row",
        "what others wrote stays",
        _peer_row,
        [(None, None, None)],
        [("2020-01-01 00:00:00+00:00", "http://bob", '{"a": 1}')],
        [("2020-01-01 00:00:00+00:00", "http://bob", '{"a": 1}')],
    ),
    Difference("corrupt row", "one row stops nobody else's", _corrupt_row, "JSONDecodeError", 1, "JSONDecodeError"),
    Difference("NULL max_retries", "the column's default", _null_max_retries, "TypeError", True, True),
    Difference("test helper", "it makes the tables", _new_instance, "OperationalError", [], []),
    Difference("ttl", "stored dead", _ttl, [2], [0], [2]),
    Difference("foreign table", "a clear error", _foreign_table, "OperationalError", _SCHEMA_ERROR, _SCHEMA_ERROR),
    Difference("NaN", "it is no JSON", _nan, ['{"n": NaN}'], [], []),
    Difference("text", "UTF-8 is shorter", _text_beyond_ascii, _ESCAPED, '"é\U0001f600\x7f"', _ESCAPED),
    Difference("second loop", "it works", _second_loop, "RuntimeError", None, None),
    Difference("file in the message", "the error says where", _attribute_of_an_error, False, True, True),
    Difference("held lock", "readers do not wait for writers", _lock, True, False, False),
)
