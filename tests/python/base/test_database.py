"""The SQLite file on its thread."""

import asyncio
import errno
import sqlite3
import threading
from contextlib import closing

import pytest

from peercore.base.database import Database

TABLES = ["numbers (value PRIMARY KEY)", "CREATE INDEX falling ON numbers (value DESC)"]


@pytest.fixture
async def database(tmp_path):
    made = Database(tmp_path / "a.db", 2, TABLES)
    await made.open()
    yield made
    made.close()


@pytest.fixture
def other_writer(tmp_path):
    """A connection that holds the write lock of `a.db`, which has its tables but no log yet."""
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.executescript(f"CREATE TABLE {TABLES[0]}; PRAGMA user_version = 1; BEGIN IMMEDIATE")
        yield db


def insert(database, *values):
    return database.transact(lambda db: db.executemany("INSERT INTO numbers VALUES (?)", zip(values)).rowcount)


def hold(database):
    release = threading.Event()
    database.transact(lambda db: release.wait(30))
    return release.set


async def test_waiting_calls_share_one_commit_and_keep_their_order(database):
    statements = []
    await database.transact(lambda db: db.set_trace_callback(statements.append))
    release = hold(database)
    writes = [insert(database, -each) for each in range(50)]
    release()
    assert await asyncio.gather(*writes) == [1] * 50
    assert statements.count("COMMIT") <= 2
    assert await database.read("SELECT -value FROM numbers ORDER BY rowid") == list(zip(range(50)))


async def test_a_full_disk_and_a_locked_file_have_an_errno(tmp_path):
    path = tmp_path / "database or disk is full.db"  # the message, which has the name, does not count
    database = Database(path, 1, TABLES)
    await database.open(is_exclusive=True)
    with pytest.raises(OSError, match="UNIQUE") as duplicate:
        await insert(database, 1, 1)
    await database.read("PRAGMA max_page_count = 1")
    with pytest.raises(OSError, match=r"^the file .* cannot be used: database or disk is full$") as full:
        await insert(database, bytes(100_000))
    with pytest.raises(OSError, match="locked") as locked:
        Database(path).open_now(lambda db: db.execute("SELECT * FROM numbers"))
    database.close()
    assert [each.value.errno for each in (duplicate, full, locked)] == [None, errno.ENOSPC, errno.EBUSY]


async def test_failed_work_leaves_nothing_and_spares_the_rest(database):
    release = hold(database)
    writes = [insert(database, 1), insert(database, 2, 1), database.transact(lambda db: 1 / 0), insert(database, 3)]
    release()
    outcomes = await asyncio.gather(*writes, return_exceptions=True)
    assert list(map(type, outcomes)) == [int, OSError, ZeroDivisionError, int]
    assert await database.read("SELECT value FROM numbers ORDER BY 1") == [(1,), (3,)]


async def test_neither_cancelling_nor_closing_loses_a_write(database):
    insert(database, 1).cancel()
    database.close()
    with pytest.raises(OSError, match="closed"):
        await insert(database, 2)
    await database.open()
    assert await database.read("SELECT value FROM numbers") == [(1,)]


@pytest.mark.integration
async def test_files_are_private_and_shrink(database, tmp_path):
    await insert(database, bytes(4 << 20))
    await database.read("DELETE FROM numbers")
    for each in range(100):
        await insert(database, each)
    assert {each.stat().st_mode & 0o777 for each in tmp_path.glob("a.db*")} == {0o600}
    assert sum(each.stat().st_size for each in tmp_path.glob("a.db*")) < 1 << 20


async def test_a_later_version_and_a_damaged_file_are_refused(database, tmp_path):
    with pytest.raises(OSError, match="version 2, and this release reads version 1"):
        await Database(database.path, 1, TABLES).open()
    (tmp_path / "b.db").write_text("not a database" * 100)
    with pytest.raises(OSError, match=r"b\.db in .* not a database"):
        await Database(tmp_path / "b.db", 1, TABLES).open()


async def test_several_make_one_file_at_once(tmp_path):
    databases = [Database(tmp_path / "a.db", 1, TABLES) for _ in range(4)]
    await asyncio.gather(*(each.open() for each in databases))
    assert await asyncio.gather(*map(insert, databases, range(4), strict=False)) == [1] * 4
    for each in databases:
        each.close()


async def test_the_switch_to_a_log_waits_for_another_writer(tmp_path, other_writer):
    asyncio.get_running_loop().call_later(0.2, other_writer.commit)
    with closing(Database(tmp_path / "a.db", 1, TABLES)) as database:
        await database.open()
        assert await database.read("PRAGMA journal_mode") == [("wal",)]


async def test_the_switch_to_a_log_gives_up_on_a_writer_that_never_ends(tmp_path, other_writer, monkeypatch):
    monkeypatch.setattr("peercore.base.database._BUSY_TIMEOUT_S", 0.05)
    with pytest.raises(OSError, match="database is locked") as locked:
        await Database(tmp_path / "a.db", 1, TABLES).open()
    assert locked.value.errno == errno.EBUSY
