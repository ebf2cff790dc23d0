"""Stores the messages whose handlers have finally failed (docs/internals/formats/mesh_mail.md).

They have a file of their own because the member locks ``mail.db``, while the command line must be able to list, replay
and discard them at any time. A replay is only a flag in the file. The running member polls for such flags.
"""

from __future__ import annotations

import asyncio
import errno
import shutil
import sqlite3
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base.database import Database
from peercore.base.options import check_text
from peercore.mesh.mail.store import is_full

COUNT_SECTION = "dead letters"  # in the membership record, for the dashboards and metrics of other members
MAX_COUNT = 10_000
MAX_BYTES = 64 << 20
_SPARE_BYTES = 1 << 20  # disk space that is left free for the member's other files
_FILE = "dead_letters.db"
_VERSION = 1
_SCHEMA = (
    "dead_letters (number INTEGER PRIMARY KEY, id TEXT UNIQUE NOT NULL, replay INTEGER NOT NULL DEFAULT 0,"
    " size INTEGER NOT NULL, sender TEXT NOT NULL, type TEXT NOT NULL, error TEXT NOT NULL, payload BLOB NOT NULL)",
    # With this index, neither polling nor checking the limits reads the payloads.
    "CREATE INDEX summary ON dead_letters (replay, size)",
)
# A file of release 0.10.0 lacks this column. The first write adds it, and leaves the version alone.
_ADD_FAILED_AT = "ALTER TABLE dead_letters ADD COLUMN failed_at REAL"
_INSERT = "INSERT INTO dead_letters (id, size, sender, type, payload, error, failed_at) VALUES (?, ?, ?, ?, ?, ?, ?)"
_DELETE = "DELETE FROM dead_letters WHERE id = ?"
_PROBE_ID = "probe"


@dataclass(frozen=True)
class DeadLetter:
    """A message whose handler has failed. `Mesh.dead_letters` and `Mesh.retrying` return these.

    Attributes
    ----------
    id, sender, type, payload
        The attributes of the message, as its handler received them.
    error
        The cause of the last failure, such as ``"ValueError: no such order"``.
    failed_at
        The time of that failure in Unix seconds, or None if release 0.10.0 stored the message.
    """

    id: str
    sender: str
    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    error: str
    failed_at: float | None = field(default=None, compare=False)


class Failure(NamedTuple):
    """The cause of a handler's failure, and its time in Unix seconds."""

    error: str
    failed_at: float


class Usage(NamedTuple):
    """The number of dead letters, and their total size in bytes."""

    letters: int = 0
    size: int = 0

    def has_room_for(self, size: int) -> bool:
        """Return whether one more dead letter of this size is within the quota."""
        return self.letters < MAX_COUNT and self.size + size <= MAX_BYTES


class QuotaExceeded(OSError):
    """The store has reached its limit, as opposed to a failure of the disk."""


def size_of(message_type: str, payload: bytes) -> int:
    """Return how many bytes of the quota a message takes."""
    return len(payload) + len(message_type.encode())


class Summary(NamedTuple):
    """A dead letter without its payload. `replay` says whether a replay is pending."""

    id: str
    sender: str
    type: str
    error: str
    replay: bool


class DeadLetterStore:
    """A member's dead letters. The file is created for the first one. If `folder` is None, they are kept in memory.

    The coroutines raise OSError, and return when their changes are on disk.

    Attributes
    ----------
    usage
        How much of the quota is used. Changes by other processes show after `refresh`.
    is_damaged
        Whether a call has failed other than on a full disk, and `refresh` has not found the file intact since.
    requested
        The dead letters to replay as of the last `refresh`, by id, oldest first.
    """

    def __init__(self, folder: Path | None) -> None:
        self.usage = Usage()
        self.is_damaged = False
        self.requested: dict[str, Summary] = {}
        # A shared write-ahead log needs free space even for reading, and a full disk must not hide the dead letters.
        self._database = Database(folder and folder / _FILE, _VERSION, _SCHEMA, has_log=False)
        self._lock = asyncio.Lock()
        self._is_open = False
        self._is_connected = False
        self._connected_inode: int | None = None
        self._unsaved_results: dict[str, Failure | None] = {}  # see `finish_replay`

    async def open(self) -> None:
        """Keep the connection between calls, until `close`. Otherwise each call opens and closes the file."""
        async with self._lock:
            self._is_open = True
        self._lock = asyncio.Lock()  # the event loop may have changed

    def close(self) -> None:
        """Close the file once the current call has finished. A store in memory loses its content."""
        self._is_open = False
        self.usage = Usage()
        self.requested = {}
        if not self._lock.locked():
            self._disconnect()

    async def add(self, message_id: str, sender: str, message_type: str, payload: bytes, failure: Failure) -> None:
        """Store a message with its encoded payload, unless it is stored already. Can raise QuotaExceeded."""
        size = size_of(message_type, payload)

        def insert(db: sqlite3.Connection) -> tuple[Usage, bool]:
            usage = _usage(db)
            if db.execute("SELECT 1 FROM dead_letters WHERE id = ?", (message_id,)).fetchone():
                return usage, True
            if not usage.has_room_for(size):
                return usage, False
            self._check_disk_space(size)
            _ensure_failed_at(db)
            db.execute(_INSERT, (message_id, size, sender, message_type, payload, *failure))
            return Usage(usage.letters + 1, usage.size + size), True

        self.usage, is_stored = await self._transact(insert)
        if not is_stored:
            raise QuotaExceeded(
                f"there are {self.usage.letters} dead letters of {self.usage.size} bytes, and the limit is "
                f"{MAX_COUNT} or {MAX_BYTES} bytes: replay or discard some"
            )

    async def probe(self, size: int) -> None:
        """Raise OSError unless a dead letter of this size can be written. One transaction adds and deletes it."""

        def write(db: sqlite3.Connection) -> None:
            self._check_disk_space(size)
            _ensure_failed_at(db)
            db.execute(_INSERT, (_PROBE_ID, size, "", "", bytes(size), "", None))
            db.execute(_DELETE, (_PROBE_ID,))

        await self._transact(write)

    async def letters(self) -> list[DeadLetter]:
        """Return all dead letters, oldest first."""

        def read(db: sqlite3.Connection) -> list[DeadLetter]:
            failed_at = "failed_at" if _has_failed_at(db) else "NULL"
            rows = db.execute(f"SELECT id, sender, type, payload, error, {failed_at} FROM dead_letters ORDER BY number")
            return [
                DeadLetter(message_id, sender, message_type, cbor.decode(payload), *failure)
                for message_id, sender, message_type, payload, *failure in rows
            ]

        return await self._transact(read) if self._exists() else []

    async def summaries(self) -> list[Summary]:
        """Return all dead letters without their payloads, oldest first."""
        return await self._transact(_summaries) if self._exists() else []

    async def payload_to_replay(self, message_id: str) -> bytes | None:
        """Return a dead letter's encoded payload, or None if it no longer awaits a replay."""
        query = "SELECT payload FROM dead_letters WHERE id = ? AND replay = 1"
        rows = await self._transact(lambda db: db.execute(query, (message_id,)).fetchall())
        return rows[0][0] if rows else None

    async def request_replay(self, message_ids: Iterable[str] | None) -> int:
        """Flag these dead letters for a replay, or all with None. Return how many were found."""
        await self._save_results()  # saved later, the result of an earlier replay would clear the new flag
        if message_ids is None:
            return await self._change("UPDATE dead_letters SET replay = 1", [()])
        return await self._change("UPDATE dead_letters SET replay = 1 WHERE id = ?", _id_rows(message_ids))

    async def discard(self, message_ids: Iterable[str]) -> int:
        """Delete these dead letters, and return how many were found."""
        return await self._change(_DELETE, _id_rows(message_ids))

    async def finish_replay(self, message_id: str, failure: Failure | None) -> None:
        """Delete a dead letter whose handler has succeeded, or else record the new failure.

        If the write fails, `refresh` repeats it, and the message is not replayed again in the meantime.
        """
        self.requested.pop(message_id, None)
        self._unsaved_results[message_id] = failure
        await self._save_results()

    async def refresh(self) -> None:
        """Update the attributes from the file."""
        if not self._exists():
            self.usage = Usage()
            self.is_damaged = False
            self.requested = {}
            return
        self.usage, flagged = await self._transact(lambda db: (_usage(db), _summaries(db, "WHERE replay = 1")))
        self.requested = {each.id: each for each in flagged if each.id not in self._unsaved_results}
        if self.is_damaged:  # the queries above read only an index
            self.is_damaged = not await self._transact(_is_intact)
        await self._save_results()

    async def _save_results(self) -> None:
        """Write the results that `finish_replay` has collected. After a failure they remain for the next call."""
        results = dict(self._unsaved_results)

        def write(db: sqlite3.Connection) -> Usage:
            for message_id, failure in results.items():
                if failure is None:
                    db.execute(_DELETE, (message_id,))
                else:
                    _ensure_failed_at(db)
                    statement = "UPDATE dead_letters SET replay = 0, error = ?, failed_at = ? WHERE id = ?"
                    db.execute(statement, (*failure, message_id))
            return _usage(db)

        if results:
            self.usage = await self._transact(write)
            for message_id in results:
                self._unsaved_results.pop(message_id, None)

    async def _change(self, statement: str, rows: list[tuple[str, ...]]) -> int:
        """Run a statement once for each row of parameters, and return the number of changed rows."""
        if not (rows and self._exists()):
            return 0
        return await self._transact(lambda db: db.executemany(statement, rows).rowcount)

    def _check_disk_space(self, size: int) -> None:
        """Raise OSError if a new dead letter would leave too little space to replay or discard all of them."""
        if (path := self._database.path) is None:
            return
        largest_journal = path.stat().st_size + size
        needed = size + largest_journal + _SPARE_BYTES
        disk = shutil.disk_usage(path)
        if disk.total and disk.free < needed:  # some file systems report no sizes
            raise OSError(errno.ENOSPC, f"the disk of {path} has {disk.free} bytes free, and {needed} are needed")

    def _inode(self) -> int | None:
        path = self._database.path
        return path.stat().st_ino if path is not None and path.exists() else None

    def _exists(self) -> bool:
        """Return whether there is a database to read. Readers check this first, since connecting would create one."""
        if self._is_connected or self._lock.locked():
            return True
        path = self._database.path
        return path is not None and path.exists() and path.stat().st_size > 0  # a full disk leaves an empty file

    async def _transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> Result:
        """Run `work` in a transaction, connecting first if necessary."""
        async with self._lock:
            if self._database.path is None and not self._is_open:
                raise self._database.unusable("the member has stopped")
            try:
                if self._is_connected and self._inode() != self._connected_inode:
                    self._disconnect()  # SQLite cannot write to a file that was deleted or replaced
                if not self._is_connected:
                    await self._database.open()
                    self._is_connected = True
                    self._connected_inode = self._inode()
                return await self._database.transact(work)
            except OSError as error:
                self.is_damaged |= not is_full(error)
                raise
            finally:
                # SQLite would keep the damaged pages in its cache, even after a backup is copied over the file.
                has_damaged_file = self.is_damaged and self._database.path is not None
                if has_damaged_file or not self._is_open:  # a handler that stops the mesh can still fail afterwards
                    self._disconnect()

    def _disconnect(self) -> None:
        self._database.close()
        self._is_connected = False


def _usage(db: sqlite3.Connection) -> Usage:
    count, size = db.execute("SELECT count(*), total(size) FROM dead_letters").fetchone()
    return Usage(count, int(size))


def _is_intact(db: sqlite3.Connection) -> bool:
    return db.execute("PRAGMA quick_check(1)").fetchall() == [("ok",)]


def _has_failed_at(db: sqlite3.Connection) -> bool:
    return "failed_at" in [name for _, name, *_ in db.execute("PRAGMA table_info(dead_letters)")]


def _ensure_failed_at(db: sqlite3.Connection) -> None:
    if not _has_failed_at(db):
        db.execute("DELETE FROM dead_letters WHERE 0")  # begins a guarded transaction, which ALTER TABLE would not
        db.execute(_ADD_FAILED_AT)


def _summaries(db: sqlite3.Connection, where: str = "") -> list[Summary]:
    rows = db.execute(f"SELECT id, sender, type, error, replay FROM dead_letters {where} ORDER BY number")
    return [Summary(*row) for row in rows]


def _id_rows(message_ids: Iterable[str]) -> list[tuple[str, ...]]:
    return [(message_id,) for message_id in read_ids(message_ids)]


def read_ids(message_ids: Iterable[str]) -> list[str]:
    """Return the application's ids without duplicates. Raises TypeError."""
    if isinstance(message_ids, str) or not isinstance(message_ids, Iterable):
        raise TypeError(f"message_ids must be a list of ids, not {type(message_ids).__name__}")
    listed = list(message_ids)
    for message_id in listed:
        check_text(message_id=message_id)
    return list(dict.fromkeys(listed))
