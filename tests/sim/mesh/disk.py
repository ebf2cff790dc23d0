"""A host's disk: real files, whose syncs take virtual time. It can fill up, and lose what was not synced."""

from __future__ import annotations

import _sqlite3
import asyncio
import ctypes
import errno
import os
import shutil
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from peercore.base import database
from peercore.base.platform import files
from tests.sim.mesh.world import World, running_loop

WRITEBACK_S = 30.0
"""How long Linux may keep what nobody has synced."""
_SYNC_S, _SIZE = 0.002, 1 << 40
_SYNCHRONOUS_FULL = 2


class Disk:
    """What a host keeps over all lives of its process."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.is_full, self.sync_s = world, False, _SYNC_S
        self._dice = world.dice(f"disk of {name}")
        self._connections: dict[str, sqlite3.Connection] = {}  # by the path of their file
        self._synced: dict[int, bytes] = {}  # by inode
        self._written_back: dict[str, bytes] = {}  # by the path within the folder

    def time_of_a_sync(self) -> float:
        """Return a time with a long tail."""
        return self.sync_s * self._dice.lognormvariate(0, 0.7)

    def write_back(self, folder: Path) -> None:
        """Let the kernel write what nobody has synced."""
        self._written_back = {name: path.read_bytes() for name, path in self._files_at_risk(folder).items()}

    def forget(self) -> None:
        """Free the simulator's copies of the files. Afterwards it cannot simulate a loss of power."""
        self._synced.clear()
        self._written_back.clear()

    def copy(self, folder: Path, to: Path, *, only_synced: bool = False) -> None:
        """Copy a folder as it is at this instant, or as a loss of power would leave it."""
        shutil.copytree(folder, to)
        for name in self._files_at_risk(folder) if only_synced else ():
            if name in self._written_back:
                (to / name).write_bytes(self._written_back[name])
            else:
                (to / name).unlink()

    def restore(self, folder: Path, backup: Path) -> None:
        """Replace a whole folder."""
        shutil.rmtree(folder)
        self.write_back(backup.rename(folder))

    def _files_at_risk(self, folder: Path) -> dict[str, Path]:
        """SQLite's own syncs cannot be seen from here, so its word is taken for them."""
        unsynced = tuple(path for path, connection in self._connections.items() if not _syncs_each_commit(connection))
        found = {}
        for path in sorted(folder.rglob("*")):
            is_database = ".db" in path.name
            if path.is_file() and (str(path).startswith(unsynced) if is_database else not self._is_synced(path)):
                found[str(path.relative_to(folder))] = path
        return found

    def _is_synced(self, path: Path) -> bool:
        return path.read_bytes() in self._synced.values()


def _syncs_each_commit(connection: sqlite3.Connection) -> bool:
    with suppress(sqlite3.ProgrammingError):  # it is closed
        return connection.execute("PRAGMA synchronous").fetchone()[0] >= _SYNCHRONOUS_FULL
    return True


class _Thread:
    """Stands in for the thread of a `Database`. The caller learns of a commit some time after it is on the disk."""

    def __init__(self, *_: object) -> None:
        self._loop = running_loop()
        self._disk: Disk = self._loop.life.disk
        self._waiting: deque[Callable[[], Any]] = deque()
        self._is_busy = False

    def submit(self, work: Callable[[], Any]) -> _Thread:
        self._waiting.append(work)
        if not self._is_busy:
            self._is_busy = True
            self._later(self._commit)
        return self

    def result(self) -> Any:
        """Do all work at once, for a caller that blocks its loop."""
        result = None
        while self._waiting:
            with _no_room() if self._loop.life.disk.is_full else nullcontext():
                result = self._waiting.popleft()()
        return result

    post, shutdown = submit, result

    def _later(self, action: Callable[[], None]) -> None:
        world = self._disk.world
        world.at(world.now + self._disk.time_of_a_sync() / 2, action)

    def _commit(self) -> None:
        if self._loop.is_frozen:
            return self._disk.world.at(self._disk.world.now + 0.1, self._commit)
        news: list[tuple[Any, ...]] = []
        self._loop.call_soon_threadsafe = lambda *call: news.append(call)
        self._disk.world.enter(self._loop)
        self.result()
        self._disk.world.enter(None)
        del self._loop.call_soon_threadsafe
        self._later(lambda: self._tell(news))

    def _tell(self, news: list[tuple[Any, ...]]) -> None:
        for call in news:
            self._loop.call_soon(*call)
        self._is_busy = bool(self._waiting)
        if self._is_busy:
            self._later(self._commit)


def install() -> None:
    """Route this process's use of files through the disk of whichever simulated process runs."""
    connect, pwrite = sqlite3.connect, os.pwrite

    def connect_and_note(path: Any, **options: Any) -> sqlite3.Connection:
        connection = connect(path, **options)
        if life := getattr(asyncio._get_running_loop(), "life", None):  # or it is for a measurement
            life.disk._connections[str(path)] = connection
        return connection

    def note_sync(descriptor: int) -> None:
        if (path := Path(f"/proc/self/fd/{descriptor}")).is_file():
            _check_room(path.stat().st_size > 0)  # only new files are synced, and get their room then
            running_loop().life.disk._synced[path.stat().st_ino] = path.read_bytes()

    def write_at(descriptor: int, data: bytes, offset: int) -> int:
        _check_room(offset + len(data) > os.fstat(descriptor).st_size)
        return pwrite(descriptor, data, offset)

    def usage(path: object) -> SimpleNamespace:
        return SimpleNamespace(total=_SIZE, free=0 if running_loop().life.disk.is_full else _SIZE)

    database.SerialThread, sqlite3.connect, shutil.disk_usage = _Thread, connect_and_note, usage
    os.fsync, os.fdatasync, os.pwrite = note_sync, note_sync, write_at
    # The POSIX build would preallocate through `write_at`, and so give a seed another run than the Linux build does.
    files._fill = lambda descriptor, start, end: os.posix_fallocate(descriptor, start, end - start)


def _check_room(is_needed: bool) -> None:
    if is_needed and running_loop().life.disk.is_full:
        raise OSError(errno.ENOSPC, "the disk is full")


_sqlite = ctypes.CDLL(_sqlite3.__file__)
_sqlite.sqlite3_vfs_find.restype = ctypes.POINTER(ctypes.c_void_p * 20)
_VFS = _sqlite.sqlite3_vfs_find(None)
_set_system_call = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)(_VFS.contents[18])


@ctypes.CFUNCTYPE(ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int64, use_errno=True)
def _write_in_place(descriptor: int, data: int, size: int, offset: int) -> int:
    if offset + size > os.fstat(descriptor).st_size:
        ctypes.set_errno(errno.ENOSPC)
        return -1
    return os.pwrite(descriptor, ctypes.string_at(data, size), offset)


@contextmanager
def _no_room() -> Iterator[None]:
    """Let no file of SQLite grow, by replacing the system call with which it writes."""
    for name in (b"pwrite", b"pwrite64"):
        _set_system_call(_VFS, name, _write_in_place)
    try:
        yield
    finally:
        _set_system_call(_VFS, None, None)
