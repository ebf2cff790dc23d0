"""The database that all spaces of a member share (docs/internals/formats/spaces.md)."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from peercore.base.database import Database
from peercore.mesh.spaces.reserve import Reserve

_Result = TypeVar("_Result")
_Rows = dict[tuple[str, object], tuple[Any, ...]]  # by table and primary key

_VERSION = 1
_TABLES = (
    "spaces (number INTEGER PRIMARY KEY, definition BLOB NOT NULL, keep REAL)",
    "authors (key BLOB PRIMARY KEY, admitted_as TEXT NOT NULL, name TEXT NOT NULL, proof BLOB NOT NULL)",
)
# It is made with its first row and without a new version, so that 0.7.0 can still open the file.
_FURTHER_ADMISSIONS = "further_admissions (id BLOB PRIMARY KEY, key BLOB, admitted_as TEXT, proof BLOB)"


class Store:
    """Keeps the rows on which a part's data rests, so that no data reaches the disk without them."""

    def __init__(self, folder: Path | None, tables: Sequence[str]) -> None:
        self.database = Database(folder and folder / "spaces.db", _VERSION, [*_TABLES, *tables])
        self.unsaved: _Rows = {}
        self._reserve = self.database.path and Reserve(self.database.path)
        self._lending = asyncio.Lock()

    async def open(self) -> None:
        """Open the database, also on a full disk. Raises OSError."""
        try:
            await self.database.open()
        except OSError:
            await self.database.open(is_exclusive=True)  # SQLite then needs no file for the index of its log

    async def renew_reserve(self) -> None:
        """Set room aside for pruning, if that is due and possible."""
        if self._reserve and self._reserve.is_missing and not self._lending.locked():
            with suppress(OSError):
                await self.database.transact(self._reserve.renew)

    @asynccontextmanager
    async def lent_room(self) -> AsyncIterator[None]:
        """As `Frame.lent_room`."""
        async with self._lending:
            try:
                if self._reserve:
                    await self.database.transact(self._reserve.release)
                yield
            finally:
                if self._reserve:
                    with suppress(OSError):
                        await self.database.transact(self._reserve.take_back)

    def exists(self) -> bool:
        """Return whether the member has ever kept a space on disk."""
        return self.database.path is not None and self.database.path.exists()

    def put(self, table: str, *row: object) -> None:
        """Have a row written with each transaction that writes, until one succeeds.

        The table "names" stands for the columns `key` and `name` of an existing row of "authors".
        """
        self.unsaved[table, row[0]] = row

    def transact(self, work: Callable[[sqlite3.Connection], _Result]) -> asyncio.Future[_Result]:
        """As `Database.transact`."""
        rows = dict(self.unsaved)
        included: _Rows = {}

        def write(db: sqlite3.Connection) -> _Result:
            before = db.total_changes
            result = work(db)
            included.clear()
            if db.total_changes != before:  # a read must work on a full disk
                _replace(rows, db)
                included.update(rows)
                if self._reserve:
                    self._reserve.check_growth(db)
            return result

        written = self.database.transact(write)
        if rows:
            written.add_done_callback(partial(self._on_written, included))
        return written

    async def save(self) -> None:
        """Write the rows that wait. Raises OSError."""
        if self.unsaved:
            await self.transact(partial(_replace, dict(self.unsaved)))

    def _on_written(self, rows: _Rows, written: asyncio.Future[Any]) -> None:
        if not written.cancelled() and written.exception() is None:
            self.unsaved = {key: row for key, row in self.unsaved.items() if rows.get(key) is not row}


def _replace(rows: _Rows, db: sqlite3.Connection) -> None:
    for (table, _), row in rows.items():
        if table == "further_admissions":
            db.execute(f"CREATE TABLE IF NOT EXISTS {_FURTHER_ADMISSIONS}")
        if table == "names":
            db.execute("UPDATE authors SET name = ?2 WHERE key = ?1", row)
        else:
            db.execute(f"REPLACE INTO {table} VALUES ({', '.join('?' * len(row))})", row)
