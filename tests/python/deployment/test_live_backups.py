"""A process copies its own live databases, as a backup task does, and thereby drops SQLite's POSIX locks."""

import asyncio
import contextlib
import os
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from queue_files import execute, files_of, open_files, pending, put
from stack_process import python, run_code

from peercore import Mesh
from peercore.base.database import Database
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from tests.python.queue.queue_process import BASELINE, QueueProcess

pytestmark = pytest.mark.integration

NOBODY = 65534
TABLES = ["numbers (value)"]


def back_up(folder):
    for path in folder.rglob("*"):
        with contextlib.suppress(IsADirectoryError, FileNotFoundError):
            path.read_bytes()


def from_outside(path, sql):
    """Run a statement in another process, as the sqlite3 shell would. Return its first value, or its error."""
    code = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=0)
try:
    print(db.execute(sys.argv[2]).fetchone()[0])
except sqlite3.Error as error:
    print(error)
db.close()
"""
    return python("-c", code, path, sql).stdout.strip()


def count_from_outside(path, table="messages"):
    return from_outside(path, f"SELECT count(*) FROM {table}")


def insert(database):
    return database.transact(lambda db: db.execute("INSERT INTO numbers VALUES (1)").rowcount)


async def assert_survives_a_backup(queue, path):
    """The queue has one message. The next one must be in the files, where a restart after a kill would find it."""
    back_up(path.parent)
    assert count_from_outside(path) == "1"
    await put(queue)
    assert count_from_outside(path) == "2"
    assert len(await pending(queue)) == 2


# -- queues


@pytest.mark.parametrize("journal", ["delete", "wal"])
async def test_a_queue_keeps_later_messages_and_closes_cleanly(tmp_path, journal):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(path, journal_mode=journal) as queue:
        await put(queue)
        await assert_survives_a_backup(queue, path)
        await queue.compact()
    assert files_of(path) == ["queue.db"]
    assert open_files(tmp_path) == []


@pytest.mark.parametrize("journal", ["delete", "wal"])
async def test_backups_during_commits_let_no_second_writer_in(tmp_path, journal):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(path, journal_mode=journal, busy_timeout=60) as queue:
        with QueueProcess(BASELINE, path) as other:
            writing = asyncio.create_task(asyncio.to_thread(other.call, "put_many", "bob", 50, "other"))
            count = 0
            while not writing.done():
                storing = asyncio.create_task(put(queue))
                await asyncio.sleep(0.0005)
                back_up(tmp_path)
                await storing
                count += 1
            count += len(await writing)
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    assert count_from_outside(path) == str(count)


async def test_a_queue_behind_a_symbolic_link(tmp_path):
    (tmp_path / "link.db").symlink_to(path := tmp_path / "queue.db")
    async with PersistentOfflineQueue(tmp_path / "link.db", journal_mode="wal") as queue:
        await put(queue)
        await assert_survives_a_backup(queue, path)


async def test_a_queue_whose_file_another_process_switches_to_wal(tmp_path):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(path) as queue:
        await queue.get_stats()
        assert from_outside(path, "PRAGMA journal_mode = WAL") == "wal"
        await put(queue)
        await assert_survives_a_backup(queue, path)


async def test_a_queue_after_other_connections_of_its_process_have_closed(tmp_path):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(path, journal_mode="wal") as queue:
        async with PersistentOfflineQueue(path) as other:
            await put(other)
        execute(path, "SELECT * FROM messages")
        await assert_survives_a_backup(queue, path)


async def test_a_closed_queue_leaves_the_applications_connection_its_locks(tmp_path):
    path = tmp_path / "queue.db"
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as application:
        async with PersistentOfflineQueue(path, journal_mode="wal") as queue:
            await put(queue)
            application.execute("SELECT * FROM messages").fetchall()
        assert count_from_outside(path) == "1"
        application.execute("DELETE FROM messages")
        assert count_from_outside(path) == "0"
    assert files_of(path) == ["queue.db"]


async def test_the_journal_mode_can_be_changed_back_and_forth(tmp_path):
    path = tmp_path / "queue.db"
    for journal in ("wal", "delete", "wal", "delete"):
        async with PersistentOfflineQueue(path, journal_mode=journal) as queue:
            await put(queue)
            await queue.get_stats()
            back_up(tmp_path)
        assert from_outside(path, "PRAGMA journal_mode") == journal
    assert count_from_outside(path) == "4"


async def test_a_reader_that_may_not_write_keeps_no_descriptor():
    with tempfile.TemporaryDirectory() as name:  # another user cannot reach tmp_path
        path = Path(name, "queue.db")
        async with PersistentOfflineQueue(path, journal_mode="wal") as queue:
            await put(queue)
        path.chmod(0o444)  # noqa: ASYNC240
        path.parent.chmod(0o777)
        user = os.geteuid()
        os.seteuid(user or NOBODY)
        try:
            async with PersistentOfflineQueue(path, read_only=True) as reader:
                assert (await reader.get_stats()).pending == 1
        finally:
            os.seteuid(user)
        assert open_files(path.parent) == []


# -- the databases of the mesh and of groups


async def test_a_shared_database_keeps_later_writes_and_closes_cleanly(tmp_path):
    database, other = (Database(tmp_path / "a.db", 1, TABLES) for _ in range(2))
    await database.open()
    await other.open()
    other.close()
    back_up(tmp_path)
    assert count_from_outside(database.path, "numbers") == "0"
    await insert(database)
    assert count_from_outside(database.path, "numbers") == "1"
    database.close()
    assert files_of(database.path) == ["a.db"]
    assert open_files(tmp_path) == []


@pytest.mark.parametrize("has_log", [True, False])
async def test_a_backup_during_a_commit_lets_no_second_writer_in(tmp_path, has_log):
    database = Database(tmp_path / "a.db", 1, TABLES, has_log=has_log)
    await database.open()
    responses = []

    def interfere(statement):
        if statement == "COMMIT":
            back_up(tmp_path)
            responses.append(from_outside(database.path, "BEGIN IMMEDIATE"))

    await database.transact(lambda db: db.set_trace_callback(interfere))
    await insert(database)
    assert responses == ["database is locked"]
    assert from_outside(database.path, "PRAGMA journal_mode") == ("wal" if has_log else "delete")
    database.close()


@pytest.mark.parametrize("has_log", [True, False])
async def test_a_backup_before_the_commit_lets_no_second_writer_in(tmp_path, has_log):
    database = Database(tmp_path / "a.db", 1, TABLES, has_log=has_log)
    await database.open()
    responses = []

    def work(db):
        db.executemany("INSERT INTO numbers VALUES (?)", [(1,)])
        back_up(tmp_path)
        responses.append(from_outside(database.path, "BEGIN IMMEDIATE"))

    await database.transact(work)
    assert responses == ["database is locked"]
    database.close()
    assert count_from_outside(database.path, "numbers") == "1"


@pytest.mark.parametrize("is_new", [True, False])
async def test_an_exclusive_database_stays_locked_until_it_closes(tmp_path, is_new):
    database = Database(tmp_path / "a.db", 1, TABLES)
    if not is_new:
        await database.open(is_exclusive=True)
        database.close()
    await database.open(is_exclusive=True)
    back_up(tmp_path)
    assert count_from_outside(database.path, "numbers") == "database is locked"
    await insert(database)
    database.close()
    assert files_of(database.path) == ["a.db"]
    assert open_files(tmp_path) == []
    assert count_from_outside(database.path, "numbers") == "1"


async def test_no_log_of_a_member_is_deleted(tmp_path):
    async with Mesh(tmp_path / "state", create=True, listen=None) as mesh:
        await (await mesh.space("project")).append("decision", "ship it")
        await mesh.groups.create("team")
        logs = {path: path.stat().st_ino for path in tmp_path.rglob("*.db-wal")}
        assert {"groups.db-wal", "spaces.db-wal"} <= {path.name for path in logs}
        back_up(tmp_path)
        for path in tmp_path.rglob("*.db"):
            count_from_outside(path, "sqlite_master")
        assert {path: path.stat().st_ino for path in tmp_path.rglob("*.db-wal")} == logs


# -- forks

OPEN_BOTH = """
import asyncio, os, sys, warnings
from pathlib import Path
from peercore.base.database import Database
warnings.filterwarnings("ignore", "This process", DeprecationWarning)  # forks beside threads on purpose
databases = [Database(Path(name), 1, ["numbers (value)"]) for name in ("shared.db", "exclusive.db")]

async def open_both():
    for database in databases:
        await database.open(is_exclusive=database.path.stem == "exclusive")

async def insert():
    for database in databases:
        await database.transact(lambda db: db.execute("INSERT INTO numbers VALUES (1)").rowcount)

asyncio.run(open_both())
asyncio.run(insert())
"""


@pytest.mark.parametrize("ending", ["pass", "[database.close() for database in databases]"], ids=["exit", "close"])
def test_a_child_that_ends_leaves_its_parents_logs_alone(tmp_path, ending):
    forking = f"""
if not (child := os.fork()):
    {ending}
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
asyncio.run(insert())
os._exit(0)
"""
    run_code(OPEN_BOTH + forking, cwd=tmp_path)
    assert [count_from_outside(tmp_path / name, "numbers") for name in ("shared.db", "exclusive.db")] == ["2", "2"]


def test_a_child_does_not_keep_the_locks_of_its_dead_parent(tmp_path):
    forking = """
if not os.fork():
    print("forked", flush=True)
    sys.stdin.read()
os._exit(0)
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", OPEN_BOTH + forking], cwd=tmp_path, **pipes) as parent:
        assert parent.stdout.readline() == b"forked\n"
        assert parent.wait() == 0
        for name in ("shared.db", "exclusive.db"):
            assert from_outside(tmp_path / name, "PRAGMA journal_mode = DELETE") == "delete"


async def test_a_queue_is_protected_again_after_a_fork(tmp_path):
    path = tmp_path / "queue.db"
    async with PersistentOfflineQueue(path, journal_mode="wal") as queue:
        await put(queue)
        child = await asyncio.create_subprocess_exec(sys.executable, "-c", "", preexec_fn=os.getpid)  # a real fork
        await child.wait()
        await queue.get_stats()
        await assert_survives_a_backup(queue, path)
