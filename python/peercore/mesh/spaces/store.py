"""The database that all spaces of a member share (docs/internals/formats/spaces.md).

A part's data is unusable after a restart without the rows for its space and its authors. Those rows arise in code that
cannot wait for a commit, or while the disk is full. `Store.put` therefore only queues them, and every transaction that
writes includes the queued rows. The store also manages the disk space that is reserved for pruning (reserve.py).
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from peercore.base.database import Database
from peercore.mesh.spaces.reserve import Reserve

_Rows = dict[tuple[str, object], tuple[Any, ...]]  # by table and primary key

_VERSION = 1
_TABLES = (
    "spaces (number INTEGER PRIMARY KEY, definition BLOB NOT NULL, keep REAL)",
    "authors (key BLOB PRIMARY KEY, admitted_as TEXT NOT NULL, name TEXT NOT NULL, proof BLOB NOT NULL)",
)
# A file may lack this table. Its first row creates it, and leaves the schema's version alone.
_FURTHER_ADMISSIONS = "further_admissions (id BLOB PRIMARY KEY, key BLOB, admitted_as TEXT, proof BLOB)"


class Store:
    """The file ``spaces.db``, or a database in memory if `folder` is None. `tables` is the parts' schema."""

    def __init__(self, folder: Path | None, tables: Sequence[str]) -> None:
        self.database = Database(folder and folder / "spaces.db", _VERSION, [*_TABLES, *tables])
        self.unsaved: _Rows = {}  # the rows that `put` has queued
        self._reserve = self.database.path and Reserve(self.database.path)
        self._reserve_in_use = asyncio.Lock()  # held while the reserve is released

    async def open(self) -> None:
        """Open the database, also on a full disk. Raises OSError."""
        try:
            await self.database.open()
        except OSError:
            await self.database.open(is_exclusive=True)  # SQLite then needs no file for the index of its log

    async def renew_reserve(self) -> None:
        """Reserve disk space for pruning, if the reserve is missing and not in use."""
        if self._reserve and self._reserve.is_missing and not self._reserve_in_use.locked():
            with suppress(OSError):
                await self.database.transact(self._reserve.renew)

    @asynccontextmanager
    async def use_reserve(self) -> AsyncIterator[None]:
        """Free the reserved disk space within the context, for one caller at a time."""
        async with self._reserve_in_use:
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
        """Queue a row, whose first value is its primary key. Each writing transaction includes it until one commits.

        The table "names" stands for the columns `key` and `name` of an existing row of "authors".
        """
        self.unsaved[table, row[0]] = row

    def transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> asyncio.Future[Result]:
        """Run `work` in a transaction on the database's thread. If it writes anything, write the queued rows too."""
        rows = dict(self.unsaved)  # a copy, because `write` runs on another thread
        included: _Rows = {}

        def write(db: sqlite3.Connection) -> Result:
            before = db.total_changes
            result = work(db)
            included.clear()  # the database may run `write` again after a rollback
            if db.total_changes != before:  # a read must work on a full disk
                _write_rows(rows, db)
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
            await self.transact(partial(_write_rows, dict(self.unsaved)))

    def _on_written(self, rows: _Rows, written: asyncio.Future[Any]) -> None:
        """Remove committed rows from the queue, except those that `put` has replaced meanwhile."""
        if not written.cancelled() and written.exception() is None:
            self.unsaved = {key: row for key, row in self.unsaved.items() if rows.get(key) is not row}


def _write_rows(rows: _Rows, db: sqlite3.Connection) -> None:
    for (table, _), row in rows.items():
        if table == "further_admissions":
            db.execute(f"CREATE TABLE IF NOT EXISTS {_FURTHER_ADMISSIONS}")
        if table == "names":
            db.execute("UPDATE authors SET name = ?2 WHERE key = ?1", row)
        else:
            db.execute(f"REPLACE INTO {table} VALUES ({', '.join('?' * len(row))})", row)
