"""Detects a write-ahead log that belongs to another copy of an SQLite database (docs/internals/formats/mesh.md).

A crash leaves the log in place. If a backup is then copied over the database, SQLite applies the old log to it and
corrupts it. To prevent that, each opening stores a random number in the database file, and writes the same number to a
*mark* file next to the log. `database.py` calls `check_log` to compare the two before it opens the file.

The mark also holds the log's salt, which shows whether it describes this log at all. It is deleted with the log, so the
backup of a stopped member has neither. A log without a mark is trusted.
"""

from __future__ import annotations

import fcntl
import os
import sqlite3
import struct
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from peercore.base import randomness
from peercore.base.owners import open_for_owner
from peercore.base.platform.files import sync

_VERSION = 1
_MARK = struct.Struct(">BiI")  # the version, the database's number, and the log's first salt
_SALT = struct.Struct(">16xI12x")  # in the log's header
# Each restart of a log adds one to its salt, and a new log has a random salt. A log whose salt is further than this
# from the mark's is therefore taken for another log.
_MAX_RESTARTS = 1 << 10
RENEW_COMMITS = 32
"""The number of commits between a writer's calls of `renew_mark`. A commit restarts the log at most once."""


def check_log(database: Path) -> None:
    """Raise OSError if the log of a database was written for another copy of it. Nothing is changed."""
    log, mark = _files_of(database)
    try:
        version, number, first_salt = _MARK.unpack(content := mark.read_bytes())
        if version != _VERSION or _restarts_of(log, first_salt) > _MAX_RESTARTS:
            return
        # The mark is read again, since another process may be opening the database.
        if _number_in(database) == number or mark.read_bytes() != content:
            return
    except OSError, struct.error, sqlite3.Error:
        return
    raise OSError(
        f"{log} is the write-ahead log of another copy of {database.name}, "
        f"as after a restore over a crash, and would corrupt it. To continue with the restored copy, delete {log}*"
    )


def mark_log(database: Path, db: sqlite3.Connection) -> None:
    """Mark the log of a database outside a transaction, if it has one. A failure may leave it without a mark."""
    log, mark = _files_of(database)
    with suppress(OSError, sqlite3.Error, struct.error), ExitStack() as files:
        if db.execute("PRAGMA journal_mode").fetchone() != ("wal",):
            return
        files.callback(os.close, folder := os.open(database.parent, os.O_RDONLY))
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)  # fails if another process is writing the mark
        files.callback(os.close, file := open_for_owner(mark))
        if os.fstat(file).st_size:  # clear the old mark first, or a crash could leave it with an outdated number
            os.ftruncate(file, 0)
            sync(file)
        number = int.from_bytes(randomness.token(4), "big") >> 1
        db.execute(f"PRAGMA application_id = {number}")
        _, written, copied = db.execute("PRAGMA wal_checkpoint").fetchone()
        if written == copied > 0:  # the number has reached the database file itself
            os.write(file, _MARK.pack(_VERSION, number, _salt_of(log)))


def renew_mark(database: Path, db: sqlite3.Connection) -> None:
    """Write the mark again if it is missing or incomplete, or if the log's salt is getting too far from it."""
    log, mark = _files_of(database)
    with suppress(OSError, struct.error):
        if _restarts_of(log, _MARK.unpack(mark.read_bytes())[2]) <= _MAX_RESTARTS // 2:
            return
    mark_log(database, db)


def unmark_log(database: Path) -> None:
    """Delete the mark of a database that has been closed, if its log has gone."""
    log, mark = _files_of(database)
    with suppress(OSError):
        if not log.exists():
            mark.unlink()


def _files_of(database: Path) -> tuple[Path, Path]:
    return Path(f"{database}-wal"), Path(f"{database}-wal-mark")


def _restarts_of(log: Path, first_salt: int) -> int:
    return (_salt_of(log) - first_salt) % (1 << 32)


def _salt_of(log: Path) -> int:
    with log.open("rb") as file:
        return int(_SALT.unpack(file.read(_SALT.size))[0])


def _number_in(database: Path) -> int:
    """Return the number in the database file, ignoring the log.

    The file is read through SQLite, because closing a descriptor of our own would drop this process's POSIX locks.
    """
    with closing(sqlite3.connect(f"{database.absolute().as_uri()}?mode=ro&immutable=1", uri=True)) as db:
        db.execute("PRAGMA writable_schema = ON")  # a crash in a checkpoint leaves a size that would be refused
        return int(db.execute("PRAGMA application_id").fetchone()[0])
