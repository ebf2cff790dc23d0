"""Bad arguments, files that are no queue, damaged and unreachable ones: clear errors that name the file."""

import asyncio
import contextlib
import enum
import math
import shutil
import sqlite3
from pathlib import Path

import pytest
from queue_files import (
    NOW,
    create_file,
    execute,
    insert_row,
    insert_rows,
    open_files,
    pending,
    put,
    rows_of,
    text_of,
    update_row,
)
from stack_process import run_code

from peercore.queue import codec
from peercore.services import persistent_offline_queue as module
from peercore.services.persistent_offline_queue import PersistentOfflineQueue, SchemaVersionError

SENT = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": {}}
OPTIONS = {
    "lease_seconds": [0, -1, float("nan"), "30"],
    "online_batch": [0, -5, 1.5, None],
    "busy_timeout": [-1, float("nan"), float("inf"), "5", None],
    "retry_jitter": [-0.1, 1.1, float("nan"), "0"],
    "clock": [5, "now"],
}


def calls_on(queue):
    """A call of every kind."""
    return {
        "initialize": queue.initialize,
        "enqueue": lambda: put(queue),
        "mark_peer_online": lambda: queue.mark_peer_online("bob"),
        "mark_peer_offline": lambda: queue.mark_peer_offline("bob"),
        "mark_delivered": lambda: queue.mark_delivered("id"),
        "mark_failed": lambda: queue.mark_failed("id", "error"),
        "get_messages_for_retry": queue.get_messages_for_retry,
        "cleanup_expired": queue.cleanup_expired,
        "get_stats": queue.get_stats,
        "pending": lambda: pending(queue),
        "find": lambda: queue.find("id"),
        "dead_letters": queue.dead_letters,
        "records": queue.records,
        "replay": queue.replay,
        "purge": queue.purge,
        "compact": queue.compact,
    }


# -- arguments


@pytest.mark.parametrize(("name", "value"), [(name, value) for name, values in OPTIONS.items() for value in values])
def test_options_out_of_range(queue_path, name, value):
    with pytest.raises((TypeError, ValueError), match=name):
        PersistentOfflineQueue(str(queue_path), **{name: value})
    assert list(queue_path.parent.iterdir()) == []


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("payload", print, TypeError),
        ("payload", {"k": {1}}, TypeError),
        ("payload", {("k",): 1}, TypeError),
        ("payload", {b"k": 1}, TypeError),
        ("payload", float("nan"), ValueError),
        ("payload", [{"k": float("-inf")}], ValueError),
        ("sender_id", None, sqlite3.IntegrityError),
        ("recipient_id", None, sqlite3.IntegrityError),
        ("message_type", None, sqlite3.IntegrityError),
        ("recipient_id", ["bob"], (TypeError, sqlite3.Error)),
        ("recipient_id", "\ud800", UnicodeEncodeError),
        ("priority", [1], TypeError),
        ("priority", 2**63, OverflowError),
        ("priority", -(2**63) - 1, OverflowError),
        ("max_retries", "many", ValueError),
        ("max_retries", 2**63, OverflowError),
        ("ttl_hours", 0, ValueError),
        ("ttl_hours", float("nan"), ValueError),
        ("ttl_hours", float("inf"), OverflowError),
        ("ttl_hours", 10**9, OverflowError),
        ("ttl_hours", 10**30, OverflowError),
        ("ttl_hours", "72", TypeError),
        ("ttl_hours", None, TypeError),
    ],
    ids=lambda value: repr(value)[:30],
)
async def test_messages_that_cannot_be_stored(queue, queue_path, name, value, error):
    with pytest.raises(error):
        await queue.enqueue(**{**SENT, name: value})
    await queue.enqueue(**SENT)
    assert len(rows_of(queue_path)) == 1


async def test_a_bad_message_takes_no_good_one_with_it(queue, queue_path):
    bad = [queue.enqueue(**{**SENT, name: value}) for name, value in (("payload", {1}), ("sender_id", None))]
    results = await asyncio.gather(*bad, *(put(queue) for _ in range(20)), return_exceptions=True)
    assert [type(each) for each in results[:2]] == [TypeError, sqlite3.IntegrityError]
    assert sorted(row["message_id"] for row in rows_of(queue_path)) == sorted(results[2:])


async def test_payload_that_contains_itself_or_is_too_deep(queue, queue_path):
    circular = []
    circular.append({"k": circular})
    with pytest.raises(ValueError, match=r"[Cc]ircular"):
        await put(queue, payload=circular)
    deep = {}
    for _ in range(100_000):
        deep = {"k": deep}
    with pytest.raises(ValueError, match="nested deeper than 500"):
        await put(queue, payload=deep)
    while deep:  # taken apart by hand: the collector of old Pythons would recurse
        deep = deep["k"]
    await put(queue)
    assert len(rows_of(queue_path)) == 1


async def test_what_is_accepted_can_be_read_by_everybody_however_deep(queue):
    def nested(depth):
        return [nested(depth - 1)] if depth else []

    async def read_below(frames):
        return await read_below(frames - 1) if frames else await queue.find(message_id)

    for depth in (99, 499):
        message_id = await put(queue, payload=nested(depth))
        assert repr_depth((await read_below(300)).payload) == depth
    with pytest.raises(ValueError, match="nested deeper than 500"):
        await put(queue, payload=nested(500))


def repr_depth(value):
    """How many lists are inside `value`, one in the other."""
    depth = 0
    while value:
        (value,) = value
        depth += 1
    return depth


@pytest.mark.parametrize("text", ["", "a\0b", "'; DROP TABLE messages; --", "é\U0001f600", "x" * 100_000, "%_*"])
async def test_texts_of_any_kind(queue, text):
    message_id = await queue.enqueue(text, text, text, {text: text})
    (message,) = await queue.mark_peer_online(text)
    assert (message.sender_id, message.recipient_id, message.message_type) == (text, text, text)
    assert message.payload == {text: text}
    await queue.mark_failed(message_id, text)
    assert (await queue.attempts(message_id))[0]["error_message"] == text
    assert (await queue.get_stats()).by_recipient == {text: 1}


@pytest.mark.parametrize("error", [None, "", ValueError("boom"), 5])
async def test_errors_that_are_no_text(queue, error):
    message_id = await put(queue, max_retries=1)
    try:
        assert await queue.mark_failed(message_id, error) is False
    except TypeError:
        assert (await queue.find(message_id)).status.value == "pending"


@pytest.mark.parametrize(("days", "error"), [("7", TypeError), (None, TypeError), (10**12, OverflowError)])
async def test_cleanup_of_an_odd_age(queue, days, error):
    await put(queue)
    with pytest.raises(error):
        await queue.cleanup_expired(days)
    assert (await queue.get_stats()).total_messages == 1


async def test_calls_with_the_wrong_arguments(queue):
    for call in (
        lambda: queue.enqueue("alice"),
        lambda: queue.enqueue("alice", "bob", "note", {}, 5, 72, 5, "id"),
        lambda: queue.enqueue(**SENT, colour="red"),
        lambda: queue.mark_failed("id"),
        lambda: queue.mark_peer_online(),
        lambda: queue.get_messages_for_retry(10),
    ):
        with pytest.raises(TypeError):
            await call()
    await queue.initialize()
    assert (await queue.get_stats()).total_messages == 0


def test_error_classes():
    assert issubclass(module.QueueFull, sqlite3.OperationalError)
    assert issubclass(module.MessageIdConflict, sqlite3.IntegrityError)
    assert issubclass(module.PayloadTooLarge, ValueError)
    assert issubclass(module.SchemaVersionError, sqlite3.DatabaseError)


# -- files


async def fails_untouched(queue, path, error, match):
    """Every call raises `error` with the file's name in it, and the file stays as it is."""
    before = path.read_bytes()
    for name, call in calls_on(queue).items():
        with pytest.raises(error, match=match) as caught:
            await call()
        assert str(path) in str(caught.value), name
    assert path.read_bytes() == before
    assert [each.name for each in path.parent.iterdir()] == [path.name]
    await queue.close()
    assert open_files(path.parent) == []


@pytest.mark.parametrize("content", [b"no database", b"no database" * 1000, b"\0" * 5000, b"SQLite format 3\0" * 50])
async def test_not_a_database(queue, queue_path, content):
    queue_path.write_bytes(content)
    await fails_untouched(queue, queue_path, sqlite3.DatabaseError, "database")


@pytest.mark.parametrize("kept", [100, 512, 5000])
async def test_truncated_file(queue, queue_path, kept):
    create_file(queue_path)
    insert_rows(queue_path, [{} for _ in range(100)])
    content = queue_path.read_bytes()
    queue_path.write_bytes(content[:kept])
    before = queue_path.read_bytes()
    for call in (lambda: put(queue), queue.get_stats, lambda: pending(queue)):
        with pytest.raises(sqlite3.DatabaseError) as caught:
            await call()
        assert str(queue_path) in str(caught.value)
    assert queue_path.read_bytes() == before


async def test_empty_file_is_a_new_queue(queue, queue_path):
    queue_path.write_bytes(b"")
    await put(queue)
    assert len(rows_of(queue_path)) == 1


async def test_newer_schema(queue, queue_path):
    create_file(queue_path)
    insert_row(queue_path)
    execute(queue_path, "PRAGMA user_version = 7")
    await fails_untouched(queue, queue_path, SchemaVersionError, "7")


async def test_foreign_schema(queue, queue_path):
    execute(queue_path, "CREATE TABLE messages (id INTEGER PRIMARY KEY, body TEXT)")
    await fails_untouched(queue, queue_path, SchemaVersionError, "messages")


async def test_foreign_database_without_our_tables_is_left_alone(queue, queue_path):
    execute(queue_path, "CREATE TABLE songs (title TEXT)")
    execute(queue_path, "PRAGMA application_id = 1234")
    with contextlib.suppress(SchemaVersionError):
        await put(queue)
    assert execute(queue_path, "SELECT COUNT(*) FROM songs") == [(0,)]


async def test_file_that_is_a_folder(queue_path, wall_clock):
    queue_path.mkdir()
    queue = PersistentOfflineQueue(str(queue_path), clock=wall_clock)
    for call in calls_on(queue).values():
        with pytest.raises(sqlite3.OperationalError, match="unable to open") as caught:
            await call()
        assert str(queue_path) in str(caught.value)
    await queue.close()


def test_folder_that_cannot_be_made(tmp_path):
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(OSError, match="file"):
        PersistentOfflineQueue(str(tmp_path / "file" / "queue.db"))
    with pytest.raises(OSError, match="nowhere"):
        PersistentOfflineQueue("/dev/fd/nowhere/queue.db")


async def test_folder_that_cannot_be_written():
    queue = PersistentOfflineQueue("/dev/fd/queue.db")  # not even root can create a file there
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match=r"unable to open.*/fd/queue\.db"):
            await put(queue)
    await queue.close()


async def test_a_new_file_after_the_old_one_was_deleted_and_the_queue_closed(queue, queue_path):
    await put(queue)
    await queue.close()
    queue_path.unlink()
    message_id = await put(queue)
    assert await pending(queue) == [message_id]
    await queue.close()
    shutil.rmtree(queue_path.parent)
    await queue.close()


async def test_works_again_when_what_was_wrong_is_gone(queue, queue_path):
    queue_path.write_bytes(b"no database")
    with pytest.raises(sqlite3.DatabaseError):
        await put(queue)
    queue_path.unlink()
    message_id = await put(queue)
    assert await pending(queue) == [message_id]


FULL_DISK = """
    import asyncio, resource, sqlite3, sys
    from peercore.services.persistent_offline_queue import PersistentOfflineQueue

    async def main():
        queue = PersistentOfflineQueue(sys.argv[1], journal_mode=sys.argv[2])
        acknowledged = [await queue.enqueue("alice", "bob", "note", {"n": 1}) for _ in range(10)]
        limit = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (70_000, limit[1]))
        failures = 0
        for number in range(20):
            try:
                acknowledged.append(await queue.enqueue("alice", "bob", "note", {"text": "x" * 20_000}))
            except sqlite3.OperationalError as error:
                assert sys.argv[1] in str(error), error
                failures += 1
        assert failures > 10, failures
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
        acknowledged += [await queue.enqueue("alice", "bob", "note", {"text": "x" * 20_000}) for _ in range(5)]
        pending = await queue._get_pending_messages_for_test("bob", 1000)
        assert [message.message_id for message in pending] == acknowledged
        await queue.close()

    asyncio.run(main())
    connection = sqlite3.connect(sys.argv[1])
    print(connection.execute("PRAGMA integrity_check").fetchone()[0])
    connection.close()
"""


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_full_disk_is_an_error_and_nothing_more(queue_path, mode):
    code = FULL_DISK.replace("sys.argv[1]", repr(str(queue_path))).replace("sys.argv[2]", repr(mode))
    assert run_code(code) == "ok\n"


# -- rows


CORRUPT = {
    "payload": ["", "{", "{'a': 1}", "[1,]", "\x00", b"\xff\xfe", b"{}"],
    "retry_count": ["many", None],
    "priority": ["high"],
    "max_retries": ["many"],
    "expires_at": ["tomorrow", "2027-99-99 00:00:00+00:00", b"\xff"],
    "created_at": ["yesterday"],
}


@pytest.mark.parametrize(("column", "value"), [(name, value) for name, values in CORRUPT.items() for value in values])
async def test_corrupt_row_never_raises_and_never_hides_others(queue, queue_path, column, value):
    create_file(queue_path)
    due = {"next_retry_at": text_of(NOW - 1)}
    first, corrupt, last = (insert_row(queue_path, **due) for _ in range(3))
    update_row(queue_path, corrupt, **{column: value})
    for found in (await queue.mark_peer_online("bob"), await queue.get_messages_for_retry()):
        ids = [message.message_id for message in found if message.message_id != corrupt]
        assert ids == [first, last]
    await queue.get_stats()
    with contextlib.suppress(ValueError):  # the one asked for by name cannot be left out
        await queue.find(corrupt)
    assert [record["message_id"] for record in await queue.records()] == [first, corrupt, last]
    await queue.mark_delivered(corrupt)
    assert rows_of(queue_path, "message_id = ?", corrupt)[0]["status"] == "delivered"


@pytest.mark.parametrize("value", [1_900_000_000, 1.5, "2027-01-15T09:00:00Z", "2027-01-15 11:00:00+02:00"])
async def test_times_that_others_wrote_in_another_way(queue, queue_path, value):
    create_file(queue_path)
    good, odd = insert_row(queue_path), insert_row(queue_path, expires_at=value)
    listed = [message.message_id for message in await queue.mark_peer_online("bob")]
    assert [message_id for message_id in listed if message_id != odd] == [good]
    assert (await queue.get_stats()).pending == 2


async def test_a_damaged_page_is_an_error_that_names_the_file(queue, queue_path):
    create_file(queue_path)
    insert_rows(queue_path, [{"payload": '"' + "x" * 500 + '"'} for _ in range(500)])
    content = bytearray(queue_path.read_bytes())
    half = len(content) // 2
    content[half : half + 40_000] = b"\xa5" * 40_000
    queue_path.write_bytes(content)
    with pytest.raises(sqlite3.DatabaseError, match="malformed") as caught:
        await queue._get_pending_messages_for_test("bob", 1000)
    assert str(queue_path) in str(caught.value)


def test_relative_path_does_not_follow_the_working_folder(tmp_path, monkeypatch, wall_clock):
    (tmp_path / "one").mkdir()
    (tmp_path / "two").mkdir()
    monkeypatch.chdir(tmp_path / "one")
    queue = PersistentOfflineQueue("queue.db", clock=wall_clock)
    assert queue.db_path == Path("queue.db")
    asyncio.run(put(queue))
    monkeypatch.chdir(tmp_path / "two")
    asyncio.run(put(queue))
    asyncio.run(queue.close())
    assert len(rows_of(tmp_path / "one" / "queue.db")) == 2
    assert list((tmp_path / "two").iterdir()) == []


# -- plain arguments, which skip the codec


class Name(str, enum.Enum):  # noqa: UP042  # unlike in a StrEnum, `str()` is not the value
    BOB = "bob"


TEXTS = ["", "é😀", "a\0b", "\ud800", Name.BOB, None, 7, b"bob"]
NUMBERS = [0, -1, 2**63 - 1, -(2**63), 2**63, True, 1.0, 1.5, "2", "high", None]
EDGE_CASES = {
    **dict.fromkeys(("sender_id", "recipient_id", "message_type"), TEXTS),
    **dict.fromkeys(("priority", "max_retries"), NUMBERS),
    "message_id": ["", "é" * 255, "x" * 256, "\ud800", Name.BOB, 7],
    "ttl_hours": [*NUMBERS, 1, 10**6, 10**6 + 1, 10**8],
    "payload": [None, "é", (1, 2.5), {1: True}, 2**70, math.nan, {"a": {1}}, Name.BOB],
}


@pytest.mark.parametrize("options", [{}, {"compact_json": True}, {"compat": "v1.2"}], ids=str)
@pytest.mark.parametrize("argument", EDGE_CASES)
async def test_a_value_has_the_same_result_with_and_without_the_codec(open_queue, monkeypatch, argument, options):
    async def results():
        found = []
        for value in EDGE_CASES[argument]:
            try:
                found.append(
                    await queue.enqueue(**SENT | {"message_id": "m", "payload": {"a": [1]}} | {argument: value})
                )
            except Exception as error:
                found.append(repr(error))
            found += [repr(record | {"id": 0}) for record in await queue.records()]
            await queue.purge()
        return found

    async with open_queue(clock=lambda: 1_800_000_000.5, **options) as queue:
        native = await results()
        monkeypatch.setattr(queue._engine, "enqueue_plain", lambda *arguments: None)
        assert native == await results()


async def test_plain_arguments_skip_the_codec_on_every_loop(queue, monkeypatch):
    await queue.initialize()
    with monkeypatch.context() as patch:
        patch.delattr(codec, "payload_text")
        for _ in range(2):
            await put(queue, message_id=None)
            await asyncio.to_thread(asyncio.run, put(queue, "é", priority=1, ttl_hours=1, max_retries=0))
    assert (await queue.get_stats()).by_recipient == {"bob": 2, "é": 2}
