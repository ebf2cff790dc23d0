"""Shows the command line which messages are being retried (docs/internals/formats/mesh_mail.md).

Retries exist only in the member's memory, and a command cannot connect to a member that does not listen. The member
therefore copies their list to a file every few seconds. A command discards a message by setting a flag in its row, and
the member deletes that row only after it has acknowledged the message.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from peercore.base.database import Database

_MAX_PAYLOAD_BYTES = 64 << 10  # larger payloads are left out, so that a mere listing does not fill the disk
_FILE = "retrying.db"
_VERSION = 1
_SCHEMA = (
    "retrying (number INTEGER PRIMARY KEY, id TEXT UNIQUE NOT NULL, discard INTEGER NOT NULL DEFAULT 0,"
    " sender TEXT NOT NULL, type TEXT NOT NULL, error TEXT NOT NULL, failed_at REAL NOT NULL, payload BLOB NOT NULL)",
)
_COLUMNS = "id, sender, type, payload, error, failed_at"
_UPSERT = (
    f"INSERT INTO retrying ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?)"
    " ON CONFLICT (id) DO UPDATE SET error = excluded.error, failed_at = excluded.failed_at"
)


class Retrying(NamedTuple):
    """A message that is being retried. It has the fields of a `DeadLetter`, but its payload is encoded."""

    id: str
    sender: str
    type: str
    payload: bytes  # empty if it was too large for the file
    error: str
    failed_at: float


class RetryFile:
    """The file ``retrying.db``, which is created at first use. If `folder` is None, nothing is written.

    Each call opens and closes the file, and can raise OSError.
    """

    def __init__(self, folder: Path | None) -> None:
        self._path = folder and folder / _FILE
        self._is_known_empty = False  # only the member adds rows, so it need not poll a file that it has emptied

    # -- for the command line

    async def messages(self) -> list[Retrying]:
        """Return the listed messages, in the order of their first failures."""
        query = f"SELECT {_COLUMNS} FROM retrying ORDER BY number"
        if not self._may_have_rows():
            return []
        return await self._transact(lambda db: [Retrying(*row) for row in db.execute(query)])

    async def request_discard(self, message_ids: Sequence[str]) -> int:
        """Flag these messages for the member to discard, and return how many were found."""
        statement = "UPDATE retrying SET discard = 1 WHERE id = ?"
        return await self._transact(lambda db: db.executemany(statement, [(each,) for each in message_ids]).rowcount)

    # -- for the member

    async def requested_discards(self) -> list[str]:
        """Return the ids of the flagged messages."""
        query = "SELECT id FROM retrying WHERE discard = 1"
        if not self._may_have_rows():
            return []
        return await self._transact(lambda db: [message_id for (message_id,) in db.execute(query)])

    async def publish(self, messages: Sequence[Retrying], discarded: Sequence[str]) -> None:
        """Replace the list. A flagged row stays until its id is in `discarded`, since the flag may be new."""

        def write(db: sqlite3.Connection) -> bool:
            listed = dict(db.execute("SELECT id, failed_at FROM retrying"))
            for message_id in discarded:
                db.execute("DELETE FROM retrying WHERE id = ?", (message_id,))
            for message in messages:
                if listed.pop(message.id, None) != message.failed_at:
                    is_too_large = len(message.payload) > _MAX_PAYLOAD_BYTES
                    db.execute(_UPSERT, message._replace(payload=b"") if is_too_large else message)
            for message_id in listed:
                db.execute("DELETE FROM retrying WHERE id = ? AND discard = 0", (message_id,))
            return db.execute("SELECT 1 FROM retrying LIMIT 1").fetchone() is None

        if self._path is not None and (messages or self._may_have_rows()):
            self._is_known_empty = False  # a write that fails or is cancelled may still happen
            self._is_known_empty = await self._transact(write)

    def _may_have_rows(self) -> bool:
        if self._path is None or self._is_known_empty:
            return False
        return self._path.exists() and self._path.stat().st_size > 0  # a full disk leaves an empty file

    async def _transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> Result:
        with closing(Database(self._path, _VERSION, _SCHEMA, has_log=False)) as database:
            await database.open()
            return await database.transact(work)
