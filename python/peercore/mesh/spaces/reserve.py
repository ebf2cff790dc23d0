"""Reserves disk space, so that old events can be pruned even when the disk is full.

SQLite needs space in its write-ahead log before a deletion frees any. A preallocated file beside the database keeps
that space from other programs. The `Store` deletes the file when pruning fails, and recreates it afterwards. It also
rejects transactions that would grow the database at the reserve's expense.
"""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
from contextlib import suppress
from pathlib import Path

from peercore.base.atomic_file import DISK_FULL
from peercore.base.owners import open_for_owner
from peercore.base.platform.files import preallocate

_PAGE_BYTES = 4096
_STEP_BYTES = 256 << 10  # free space is checked each time the database has grown by this much
_MAX_BYTES = 3 << 20  # enough for the largest piece of events, plus the log's pages that await a checkpoint


class Reserve:
    """The placeholder file. Its methods run on the database's thread, which is why they all take a connection."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = database.with_name("reserve")
        self._checked_size = 0  # the database's size from which growth is measured
        self.is_missing = True

    def check_growth(self, db: sqlite3.Connection) -> None:
        """Raise OSError if the open transaction would leave no room for the reserve."""
        size = _size_of(db)
        if size >= self._checked_size + _STEP_BYTES:
            self._reserve_for(size)
        elif size > self._checked_size:
            return  # keep the baseline, so that small increases add up to a step
        self._checked_size = size

    def renew(self, db: sqlite3.Connection) -> None:
        """Allocate the whole reserve if there is space, which clears `is_missing`."""
        self._checked_size = _size_of(db)
        with suppress(OSError):
            self._reserve_for(self._checked_size)

    def release(self, _: sqlite3.Connection) -> None:
        """Delete the file, so that the next transactions can use its space."""
        self._path.unlink(missing_ok=True)
        self.is_missing = True

    def take_back(self, db: sqlite3.Connection) -> None:
        """Reserve as much of the released space as is left, before another program uses it."""
        # The log keeps its space until it is truncated. That fails if this call shares a transaction that writes.
        with suppress(sqlite3.Error):
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        self.renew(db)
        if self.is_missing and not self._path.exists():
            self._allocate(min(_reserve_size(self._checked_size), shutil.disk_usage(self._database).free), 0)

    def _reserve_for(self, size: int) -> None:
        """Grow the reserve to suit a database of `size` bytes. Raises OSError if the disk cannot hold both."""
        wanted = _reserve_size(size)
        held = self._path.stat().st_size if self._path.exists() else 0
        # New pages need space in both the log and the database. Otherwise the log could never be emptied again.
        needed = max(wanted - held, 0) + 2 * max(size - self._database.stat().st_size, 0)
        disk = shutil.disk_usage(self._database)
        if disk.total and disk.free < needed:  # some file systems tell no sizes
            raise OSError(errno.ENOSPC, f"the disk is full: it has {disk.free} bytes free", str(self._database))
        if self.is_missing or held < wanted:  # the copy in a restored folder may be sparse
            self._allocate(wanted, held)
        self.is_missing = False

    def _allocate(self, wanted: int, held: int) -> None:
        """Allocate `wanted` bytes for the file, and shrink it back to `held` bytes if that fails."""
        file = open_for_owner(self._path)
        try:
            preallocate(file, 0, wanted)
        except OSError as error:
            os.ftruncate(file, held)
            if error.errno in DISK_FULL:  # otherwise this file system cannot set room aside
                raise
        finally:
            os.close(file)


def _reserve_size(size: int) -> int:
    """Return the reserve for a database of `size` bytes: the next higher step, up to the maximum."""
    return min(size - size % _STEP_BYTES + _STEP_BYTES, _MAX_BYTES)


def _size_of(db: sqlite3.Connection) -> int:
    return int(db.execute("PRAGMA page_count").fetchone()[0]) * _PAGE_BYTES
