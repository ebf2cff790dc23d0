"""Stores the messages whose handlers have finally failed (docs/internals/formats/mesh_mail.md).

They have a file of their own because the member locks ``mail.db``, while the command line must be able to list, replay
and discard them at any time. A replay is only a flag in the file. The running member polls for such flags.
"""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from peercore import cbor
from peercore.base.database import Database
from peercore.base.options import check_text

_Result = TypeVar("_Result")

COUNT_SECTION = "dead letters"  # in the membership record, for the dashboards of other members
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


@dataclass(frozen=True)
class DeadLetter:
    """A message whose handler has finally failed. `Mesh.dead_letters` returns these.

    Attributes
    ----------
    id, sender, type, payload
        The attributes of the message, as its handler received them.
    error
        The cause of the last failure, such as ``"ValueError: no such order"``.
    """

    id: str
    sender: str
    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    error: str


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
    count
        The number of dead letters. Changes by other processes show after `refresh`.
    requested
        The dead letters to replay as of the last `refresh`, by id, oldest first.
    """

    def __init__(self, folder: Path | None) -> None:
        self.count = 0
        self.requested: dict[str, Summary] = {}
        # A shared write-ahead log needs free space even for reading, and a full disk must not hide the dead letters.
        self._database = Database(folder and folder / _FILE, _VERSION, _SCHEMA, has_log=False)
        self._lock = asyncio.Lock()
        self._is_open = False
        self._is_connected = False
        self._connected_inode: int | None = None
        self._unsaved_results: dict[str, str | None] = {}  # see `finish_replay`

    async def open(self) -> None:
        """Keep the connection between calls, until `close`. Otherwise each call opens and closes the file."""
        async with self._lock:
            self._is_open = True
        self._lock = asyncio.Lock()  # the event loop may have changed

    def close(self) -> None:
        """Close the file once the current call has finished. A store in memory loses its content."""
        self._is_open = False
        self.count = 0
        self.requested = {}
        if not self._lock.locked():
            self._disconnect()

    async def add(self, message_id: str, sender: str, message_type: str, payload: bytes, error: str) -> None:
        """Store a message with its encoded payload, unless it is stored already. A full store raises OSError."""
        size = len(payload) + len(message_type.encode())

        def insert(db: sqlite3.Connection) -> int:
            count, total_size = db.execute("SELECT count(*), total(size) FROM dead_letters").fetchone()
            if db.execute("SELECT 1 FROM dead_letters WHERE id = ?", (message_id,)).fetchone():
                return int(count)
            if count >= MAX_COUNT or total_size + size > MAX_BYTES:
                raise OSError(
                    f"there are {count} dead letters of {total_size:.0f} bytes, and the limit is {MAX_COUNT} or "
                    f"{MAX_BYTES} bytes: replay or discard some"
                )
            self._check_disk_space(size)
            db.execute(
                "INSERT INTO dead_letters (id, size, sender, type, error, payload) VALUES (?, ?, ?, ?, ?, ?)",
                (message_id, size, sender, message_type, error, payload),
            )
            return int(count) + 1

        self.count = await self._transact(insert)

    async def letters(self) -> list[DeadLetter]:
        """Return all dead letters, oldest first."""

        def read(db: sqlite3.Connection) -> list[DeadLetter]:
            rows = db.execute("SELECT id, sender, type, payload, error FROM dead_letters ORDER BY number")
            return [
                DeadLetter(message_id, sender, message_type, cbor.decode(payload), error)
                for message_id, sender, message_type, payload, error in rows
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
        return await self._change("DELETE FROM dead_letters WHERE id = ?", _id_rows(message_ids))

    async def finish_replay(self, message_id: str, error: str | None) -> None:
        """Delete a dead letter whose handler has succeeded, or else record the new error.

        If the write fails, `refresh` repeats it, and the message is not replayed again in the meantime.
        """
        self.requested.pop(message_id, None)
        self._unsaved_results[message_id] = error
        await self._save_results()

    async def refresh(self) -> None:
        """Update `count` and `requested` from the file."""
        if not self._exists():
            self.count = 0
            self.requested = {}
            return
        self.count, flagged = await self._transact(lambda db: (_count(db), _summaries(db, "WHERE replay = 1")))
        self.requested = {each.id: each for each in flagged if each.id not in self._unsaved_results}
        await self._save_results()

    async def _save_results(self) -> None:
        """Write the results that `finish_replay` has collected. After a failure they remain for the next call."""
        results = dict(self._unsaved_results)

        def write(db: sqlite3.Connection) -> int:
            for message_id, error in results.items():
                if error is None:
                    db.execute("DELETE FROM dead_letters WHERE id = ?", (message_id,))
                else:
                    db.execute("UPDATE dead_letters SET replay = 0, error = ? WHERE id = ?", (error, message_id))
            return _count(db)

        if results:
            self.count = await self._transact(write)
            for message_id in results:
                self._unsaved_results.pop(message_id, None)

    async def _change(self, statement: str, rows: list[tuple[str, ...]]) -> int:
        """Run a statement once for each row of parameters, and return the number of changed rows."""
        if not self._exists():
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
            raise OSError(f"the disk of {path} has {disk.free} bytes free, and {needed} are needed")

    def _inode(self) -> int | None:
        path = self._database.path
        return path.stat().st_ino if path is not None and path.exists() else None

    def _exists(self) -> bool:
        """Return whether there is a database to read. Readers check this first, since connecting would create one."""
        if self._is_connected or self._lock.locked():
            return True
        path = self._database.path
        return path is not None and path.exists() and path.stat().st_size > 0  # a full disk leaves an empty file

    async def _transact(self, work: Callable[[sqlite3.Connection], _Result]) -> _Result:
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
            finally:
                if not self._is_open:  # a handler that stops the mesh can still fail afterwards
                    self._disconnect()

    def _disconnect(self) -> None:
        self._database.close()
        self._is_connected = False


def _count(db: sqlite3.Connection) -> int:
    return int(db.execute("SELECT count(*) FROM dead_letters").fetchone()[0])


def _summaries(db: sqlite3.Connection, where: str = "") -> list[Summary]:
    rows = db.execute(f"SELECT id, sender, type, error, replay FROM dead_letters {where} ORDER BY number")
    return [Summary(*row) for row in rows]


def _id_rows(message_ids: Iterable[str]) -> list[tuple[str, ...]]:
    """Check the application's ids, and return them as parameter rows without duplicates."""
    if isinstance(message_ids, str) or not isinstance(message_ids, Iterable):
        raise TypeError(f"message_ids must be a list of ids, not {type(message_ids).__name__}")
    listed = list(message_ids)
    for message_id in listed:
        check_text(message_id=message_id)
    return [(message_id,) for message_id in dict.fromkeys(listed)]
