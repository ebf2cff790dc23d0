"""Room on the disk for deleting, which needs room in the write-ahead log before it gives any back."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
from contextlib import suppress
from pathlib import Path

from peercore.base.atomic_file import DISK_FULL
from peercore.base.owners import open_for_owner

_PAGE_BYTES = 4096
_STEP_BYTES = 256 << 10  # the disk is asked each time that the database has grown by so much
_MAX_BYTES = 3 << 20  # for the largest piece of events, and for what the log has not copied yet


class Reserve:
    """A file without content beside a database, which other programs cannot take. It runs on the database's thread."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._path = database.with_name("reserve")
        self._checked_size = 0
        self.is_missing = True

    def check_growth(self, db: sqlite3.Connection) -> None:
        """Raise OSError if the open transaction would leave no room for the reserve."""
        size = _size_of(db)
        if size >= self._checked_size + _STEP_BYTES:
            self._take(size)
        elif size > self._checked_size:
            return
        self._checked_size = size

    def renew(self, db: sqlite3.Connection) -> None:
        """Make the file, if there is room."""
        self._checked_size = _size_of(db)
        with suppress(OSError):
            self._take(self._checked_size)

    def release(self, _: sqlite3.Connection) -> None:
        """Give the room to the next transactions."""
        self._path.unlink(missing_ok=True)
        self.is_missing = True

    def take_back(self, db: sqlite3.Connection) -> None:
        """Take what is left of the released room, before another program does. The log would keep it until it goes."""
        with suppress(sqlite3.Error):  # this shares a transaction that writes
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        self.renew(db)
        if self.is_missing and not self._path.exists():
            self._allocate(min(_wanted_for(self._checked_size), shutil.disk_usage(self._database).free), 0)

    def _take(self, size: int) -> None:
        wanted = _wanted_for(size)
        held = self._path.stat().st_size if self._path.exists() else 0
        # A commit that fits only into the log would leave that full for good. So new pages need room twice.
        needed = max(wanted - held, 0) + 2 * max(size - self._database.stat().st_size, 0)
        disk = shutil.disk_usage(self._database)
        if disk.total and disk.free < needed:  # some file systems tell no sizes
            raise OSError(errno.ENOSPC, f"the disk is full: it has {disk.free} bytes free", str(self._database))
        if self.is_missing or held < wanted:  # the copy in a restored folder may be sparse
            self._allocate(wanted, held)
        self.is_missing = False

    def _allocate(self, wanted: int, held: int) -> None:
        file = open_for_owner(self._path)
        try:
            os.posix_fallocate(file, 0, wanted)
        except OSError as error:
            os.ftruncate(file, held)
            if error.errno in DISK_FULL:  # otherwise this file system cannot set room aside
                raise
        finally:
            os.close(file)


def _wanted_for(size: int) -> int:
    return min(size - size % _STEP_BYTES + _STEP_BYTES, _MAX_BYTES)


def _size_of(db: sqlite3.Connection) -> int:
    return int(db.execute("PRAGMA page_count").fetchone()[0]) * _PAGE_BYTES
