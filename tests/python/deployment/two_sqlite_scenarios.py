"""Applications that open their queue's file with `sqlite3`. Usage: two_sqlite_scenarios.py SCENARIO FILE JOURNAL."""

import asyncio
import ctypes
import fcntl
import os
import sqlite3
import struct
import sys
from contextlib import closing
from pathlib import Path

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

MESSAGES_PER_WRITER = 40
OFD_OWNER = -1
_FLOCK = struct.Struct("hhqqi4x")


def lock_owner(file):
    """Return the pid that has a lock on an open file, OFD_OWNER, or None."""
    found = fcntl.fcntl(file, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
    kind, *_, pid = _FLOCK.unpack(found)
    return None if kind == fcntl.F_UNLCK else pid


def connect(path):
    return closing(sqlite3.connect(path, timeout=60, isolation_level=None))


def put(queue):
    return queue.enqueue("alice", "bob", "note", {"text": "x" * 300})


def open_files(path):
    return [link for link in Path("/proc/self/fd").iterdir() if os.path.realpath(link).startswith(path)]


async def write(path, journal):
    async with PersistentOfflineQueue(path, journal_mode=journal) as queue:
        for _ in range(MESSAGES_PER_WRITER):
            await put(queue)
            await queue.get_stats()


async def share_the_file(path, journal):
    """Two queues write, while the application keeps opening the file to read and write."""

    def use_file():
        with connect(path) as db:
            db.execute("SELECT count(*) FROM messages").fetchall()
            db.execute("INSERT INTO visits VALUES (1)")

    with connect(path) as db:
        db.execute("CREATE TABLE visits (x)")
    writers = asyncio.gather(write(path, journal), write(path, journal))
    visits = 0
    while not writers.done():
        await asyncio.to_thread(use_file)
        visits += 1
        await asyncio.sleep(0.002)  # SQLite's locks are not fair
    await writers
    with connect(path) as db:
        assert db.execute("SELECT count(*) FROM visits").fetchall() == [(visits,)]


async def close_during_a_transaction(path, journal):
    queue = PersistentOfflineQueue(path, journal_mode=journal)
    await put(queue)
    locked = [path, f"{path}-shm"] if journal == "wal" else [path]
    probes = [os.open(each, os.O_RDONLY) for each in locked]
    with connect(path) as db:
        db.execute("BEGIN IMMEDIATE")
        await queue.close()
        for probe in probes:
            assert lock_owner(probe) == os.getpid()
    for probe in probes:
        os.close(probe)

    async with PersistentOfflineQueue(path) as queue:
        await put(queue)
    assert not open_files(path)


async def fork_and_write(path, journal):
    """The child writes through a queue of its own, and so does the parent."""
    async with PersistentOfflineQueue(path, journal_mode=journal) as queue:
        await queue.get_stats()
        child = await asyncio.to_thread(_fork_writer, path, journal)
        for _ in range(MESSAGES_PER_WRITER):
            await put(queue)
    _, status = await asyncio.to_thread(os.waitpid, child, 0)
    assert status == 0


def _fork_writer(path, journal):
    child = os.fork()
    if child == 0:
        try:
            asyncio.run(write(path, journal))
            os._exit(0)
        finally:
            os._exit(1)
    return child


async def die_before_the_child(path, journal):
    """Fork as a C library does, which leaves the queue's file open. The child lives until its input ends."""
    queue = PersistentOfflineQueue(path, journal_mode=journal)
    await put(queue)
    if ctypes.PyDLL(None).fork() == 0:
        os.write(1, b"forked\n")
        os.read(0, 1)
    os._exit(0)


async def print_lock_kind(path, journal):
    async with PersistentOfflineQueue(path, journal_mode=journal) as queue:
        await put(queue)
        owner = lock_owner(os.open(path, os.O_RDONLY))
        print({OFD_OWNER: "ofd", os.getpid(): "posix"}[owner])


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))
