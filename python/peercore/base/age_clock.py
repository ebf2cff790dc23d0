"""The clock by which stored things age. A step of the wall clock does not move it (docs/formats/mesh.md)."""

from __future__ import annotations

import asyncio
import math
import sqlite3
from collections.abc import Callable
from typing import Any

from peercore.base import clock

CHECK_S = 5.0
"""How often its owner calls `AgeClock.save`. A crash sooner after a step leaves the step to count as time."""

# It is made with its first row and without a new version, so that 0.7.0 can still open the file.
_TABLE = "age_clocks (name PRIMARY KEY, reading REAL NOT NULL, lead REAL NOT NULL) WITHOUT ROWID"
_STEP_S = 1.0

_Transact = Callable[[Callable[[sqlite3.Connection], Any]], "asyncio.Future[Any]"]


class AgeClock:
    """Seconds that equal the wall clock's until that is stepped, and that never go back. Make one for each run.

    Within a run it follows the boot clock. Only the time between two runs is taken from the wall clock, for which a
    row in the database remembers the wall clock's *lead* over this one. So no stored time is ever rewritten.

    A run never lowers the lead that it began with. A clock that went back may be the wrong one, and its correction
    would then pass for time. The price is that as much of the time between runs does not count.

    `transact` is that of the `Database` with the stored times, and `name` tells the clocks of one file apart.
    """

    _saved: tuple[float, float]  # the reading and the lead in the row
    _first_lead: float

    def __init__(self, transact: _Transact, name: str | int) -> None:
        self._transact, self._name = transact, name
        self._begin(-math.inf, 0.0)

    async def load(self, newest: float | None = None) -> None:
        """Go on from the last run, and not before the `newest` time that is stored. Raises OSError."""

        def read(db: sqlite3.Connection) -> Any:
            has_table = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'age_clocks'").fetchall()
            return (
                has_table and db.execute("SELECT reading, lead FROM age_clocks WHERE name = ?", [self._name]).fetchone()
            )

        reading, lead = await self._transact(read) or (-math.inf, 0.0)
        self._begin(reading, lead, -math.inf if newest is None else newest)

    def now(self) -> float:
        """Return the time to store, and to compare stored times with. Safe from any thread."""
        return clock.uptime() + self._offset

    def save(self, max_lag_s: float = math.inf) -> None:
        """Begin a write if the wall clock has been stepped, or the stored reading is older than `max_lag_s`.

        It shares the commit of the work that follows. After a failure, the next call tries again.
        """
        reading, former = self.now(), self._saved
        lead = max(clock.wall() - reading, self._first_lead)
        if abs(lead - former[1]) <= _STEP_S and reading - former[0] <= max_lag_s:
            return

        def write(db: sqlite3.Connection) -> None:
            db.execute(f"CREATE TABLE IF NOT EXISTS {_TABLE}")
            db.execute("REPLACE INTO age_clocks VALUES (?, ?, ?)", (self._name, reading, lead))

        def on_done(written: asyncio.Future[None]) -> None:
            if written.cancelled() or written.exception():
                self._saved = former

        self._saved = reading, lead
        self._transact(write).add_done_callback(on_done)

    def _begin(self, reading: float, lead: float, newest: float = -math.inf) -> None:
        self._saved, self._first_lead = (reading, lead), lead
        self._offset = max(clock.wall() - lead, reading, newest) - clock.uptime()
