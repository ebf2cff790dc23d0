"""The SQLite backend, for a member that does not share its jobs. Without a folder, the database is in memory.

Many members never submit a job, so the file is created by the first transaction. The command line may open it while the
member runs. Jobs expire by an `AgeClock`, so that a step of the system clock does not delete them early.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any

from peercore.base.age_clock import AgeClock, moved
from peercore.base.database import Database
from peercore.mesh.tasks.store.schema import ADD_EXTRA, ARCHIVE, TABLES, VERSION, Statement

# 2440587.5 is the Julian day of the Unix epoch.
_DIALECT = {"serial": "INTEGER", "blob": "BLOB", "now": "((julianday('now') - 2440587.5) * 86400)", "extra": "extra"}
_DIALECT |= {"age": "age_now()", "cutoff": "age_cutoff(?)"}
_LAST_SETTLED_TIME = "SELECT max(settled_at) FROM peercore_jobs"
_SHIFT_SETTLED_TIMES = f"UPDATE peercore_jobs SET {moved('settled_at')} WHERE settled_at IS NOT NULL"
_SHIFT_ARCHIVED_TIMES = f"UPDATE {ARCHIVE} SET {moved('settled_at')}, {moved('kept_from')}"
_HAS_TABLE = "SELECT 1 FROM sqlite_master WHERE name = ?"


def _add_extra(db: sqlite3.Connection) -> None:
    # If a command adds it at the same moment, this fails and runs again.
    if "extra" not in [row[1] for row in db.execute("PRAGMA table_info(peercore_jobs)")]:
        db.execute(ADD_EXTRA.format_map(_DIALECT))


class Sqlite:
    """A `Backend` whose file is made when it is first needed."""

    has_extra = True
    has_returning = False
    has_advisory_locks = False
    connections = 0
    # Whether the `AgeClock` may correct stored times when it loads. Only the running member sets this, because its
    # clock would not notice a correction that the command line has made.
    may_move_times = False

    def __init__(self, folder: Path | None) -> None:
        self.folder = folder
        self._path = folder / "jobs.db" if folder else None
        self._database = Database(self._path, VERSION, [table.format_map(_DIALECT) for table in TABLES])
        self._is_open = False
        self._opening = asyncio.Lock()

    @property
    def exists(self) -> bool:
        """See `Backend`."""
        return self._is_open or (self._path is not None and self._path.exists() and self._path.stat().st_size > 0)

    async def run(self, *statements: Statement) -> list[Any]:
        """See `Backend`."""

        def work(db: sqlite3.Connection) -> list[Any]:
            return [db.execute(sql.format_map(_DIALECT), values).fetchall() for sql, values in statements][-1]

        return await self.transact(work)

    async def read(self, query: Statement) -> list[Any]:
        """See `Backend`."""
        return await self.run(query)

    async def has_table(self, name: str) -> bool:
        """See `Backend`."""
        return bool(await self.run((_HAS_TABLE, [name])))

    async def create_table(self, name: str, sql: str, *, unless_published: bool = False) -> None:
        """See `Backend`."""
        await self.run((sql, ()))

    async def transact[Result](self, work: Callable[[sqlite3.Connection], Result]) -> Result:
        """Run `work` in a transaction, as `Database.transact` does. Open the database first if necessary."""
        async with self._opening:
            if not self._is_open:
                await self._database.open()
                try:
                    await self._prepare()
                except BaseException:
                    self._database.close()
                    raise
                self._is_open = True
        return await self._database.transact(work)

    async def _prepare(self) -> None:
        """Upgrade the table, register the SQL functions of `_DIALECT`, and load the clock."""
        self._clock = AgeClock(self._database.transact, "jobs")

        def prepare(db: sqlite3.Connection) -> None:
            _add_extra(db)
            db.create_function("age_now", 0, self._clock.now, deterministic=True)  # so a statement asks only once
            db.create_function("age_cutoff", 1, self._clock.cutoff, deterministic=True)

        await self._database.transact(prepare)
        moves = []
        if self.may_move_times:
            moves.append(_SHIFT_SETTLED_TIMES)
            if await self._database.read(_HAS_TABLE, ARCHIVE):
                moves.append(_SHIFT_ARCHIVED_TIMES)
        await self._clock.load(lambda db: db.execute(_LAST_SETTLED_TIME).fetchone()[0], *moves)

    def save_clock(self, max_lag_s: float = math.inf) -> None:
        """See `Backend`."""
        if self._is_open:
            self._clock.save(max_lag_s)

    async def close(self) -> None:
        """See `Backend`."""
        self._is_open = False
        self._opening = asyncio.Lock()  # the next start may use another event loop
        self._database.close()
