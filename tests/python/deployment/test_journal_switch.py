"""Running writers keep working when another process changes their file's journal mode, or tries to."""

import asyncio
import sqlite3
from contextlib import ExitStack

import pytest
from queue_files import put

from peercore.base.database import Database
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from tests.python.deployment.test_live_backups import TABLES, back_up, count_from_outside, from_outside, insert
from tests.python.queue.queue_process import NATIVE, QueueProcess

pytestmark = pytest.mark.integration

WRITERS = 3


async def switch_with_peercore(path, mode):
    """Return whether the switch has succeeded."""
    try:
        async with PersistentOfflineQueue(path, journal_mode=mode, busy_timeout=5 if mode == "wal" else 0.1) as queue:
            await queue.get_stats()
    except sqlite3.OperationalError:
        return False
    return True


async def switch_with_sqlite3(path, mode):
    return from_outside(path, f"PRAGMA journal_mode = {mode}") == mode


@pytest.fixture(params=[switch_with_peercore, switch_with_sqlite3])
def switch(request):
    return request.param


@pytest.fixture
def path(tmp_path):
    return tmp_path / "queue.db"


def start_writers(processes, path):
    """Start processes that have stored one message each."""
    writers = [processes.enter_context(QueueProcess(NATIVE, path)) for _ in range(WRITERS)]
    write_together(writers, 1)
    return writers


def write_together(writers, count):
    for writer in writers:
        writer.start("put_many", "bob", count, "writer")
    for writer in writers:
        assert len(writer.result()) == count


async def test_every_writer_follows_a_switch_to_wal_and_keeps_the_file_there(path, switch):
    with ExitStack() as processes:
        writers = start_writers(processes, path)
        assert await switch(path, "wal")
        for writer in writers * 2:
            writer.call("put_many", "bob", 1, "writer")
        assert not await switch(path, "delete")
        write_together(writers, 5)
    assert from_outside(path, "PRAGMA journal_mode") == "wal"
    assert count_from_outside(path) == str(8 * WRITERS)

    assert await switch(path, "delete")
    with ExitStack() as processes:
        write_together(start_writers(processes, path), 1)
    assert from_outside(path, "PRAGMA journal_mode") == "delete"
    assert count_from_outside(path) == str(10 * WRITERS)
    assert from_outside(path, "PRAGMA integrity_check") == "ok"


async def test_idle_writers_allow_a_switch_back_and_do_not_undo_a_switch_when_they_close(path, switch):
    with ExitStack() as processes:
        writers = start_writers(processes, path)
        assert await switch(path, "wal")
        assert await switch(path, "delete")
        write_together(writers, 2)
        assert await switch(path, "wal")
    assert from_outside(path, "PRAGMA journal_mode") == "wal"
    assert count_from_outside(path) == str(3 * WRITERS)


async def test_busy_writers_lose_no_call_to_a_switch(path):
    with ExitStack() as processes:
        writers = start_writers(processes, path)
        writing = asyncio.create_task(asyncio.to_thread(write_together, writers, 40))
        async with PersistentOfflineQueue(path, journal_mode="wal", busy_timeout=60) as switching:
            await switching.get_stats()
        await writing
        write_together(writers, 1)
    assert count_from_outside(path) == str(42 * WRITERS)


async def test_compacting_can_be_the_first_write_after_a_switch(path):
    with ExitStack() as processes:
        writers = start_writers(processes, path)
        assert await switch_with_sqlite3(path, "wal")
        for writer in writers:
            writer.call("compact")
    assert from_outside(path, "PRAGMA journal_mode") == "wal"


async def test_queues_of_one_process_follow_a_switch(path):
    async with PersistentOfflineQueue(path) as first, PersistentOfflineQueue(path) as second:
        await asyncio.gather(put(first), put(second))
        assert await switch_with_sqlite3(path, "wal")
        await asyncio.gather(put(first), put(second))
    assert count_from_outside(path) == "4"


@pytest.mark.parametrize("write", [put, PersistentOfflineQueue.compact])
async def test_a_queue_without_a_busy_timeout_follows_a_switch(path, write):
    async with PersistentOfflineQueue(path, busy_timeout=0) as queue:
        await put(queue)
        assert await switch_with_sqlite3(path, "wal")
        await write(queue)
        await put(queue)
    assert count_from_outside(path) == ("3" if write is put else "2")


async def test_a_database_of_the_mesh_follows_a_switch_and_guards_its_log(tmp_path):
    database = Database(tmp_path / "a.db", 1, TABLES, has_log=False)
    await database.open()
    assert await switch_with_sqlite3(database.path, "wal")
    await insert(database)
    back_up(tmp_path)
    assert count_from_outside(database.path, "numbers") == "1"
    await insert(database)
    assert count_from_outside(database.path, "numbers") == "2"
    database.close()
