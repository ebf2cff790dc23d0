"""The clock by which stored things age. A step of the wall clock does not move it (docs/internals/formats/mesh.md)."""

from __future__ import annotations

import asyncio
import math
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

from peercore.base import clock

CHECK_S = 5.0
"""How often its owner calls `AgeClock.save`. A crash sooner after a step leaves the step to count as time."""
MAX_LAG_S = 60.0
"""How far a stored time may be ahead of the stored reading. Pass it to `AgeClock.save` when storing one."""

# It is made with its first row and without a new version, so that 0.7.0 can still open the file.
_TABLE = "age_clocks (name PRIMARY KEY, reading REAL NOT NULL, lead REAL NOT NULL, since REAL NOT NULL) WITHOUT ROWID"
_WRITE = "REPLACE INTO age_clocks VALUES (?, ?, ?, ?)"
_NO_ROW = -math.inf, 0.0, -math.inf
_STEP_S = 1.0

_Transact = Callable[[Callable[[sqlite3.Connection], Any]], "asyncio.Future[Any]"]
_Newest = Callable[[sqlite3.Connection], float | None]


def moved(column: str) -> str:
    """Return the assignment for the `move` of `AgeClock.load`. What 0.7.0 has stored must not land in the future."""
    return f"{column} = min({column} + ?1, max({column}, ?2))"


class AgeClock:
    """Seconds that equal the wall clock's until that is stepped, and that never go back. Make one for each run.

    Within a run it follows the boot clock. Only the time between two runs is taken from the wall clock, for which a
    row in the database remembers the wall clock's *lead* over this one. The next start that finds the lead again
    moves the stored times by it, so that they are the wall clock's again, as 0.7.0 reads them.

    If the wall clock is behind at a start, it may as well have been ahead before. So new things get the higher time,
    and old ones expire by the lower, or by the seconds that the boot clock has counted since the last jump.

    A run never lowers the lead that it began with. A clock that went back may be the wrong one, and its correction
    would then pass for time. The price is that as much of the time between runs does not count.

    `transact` is that of the `Database` with the stored times, and `name` tells the clocks of one file apart.
    """

    _saved: tuple[float, float]  # the reading and the lead in the row
    _first_lead: float

    def __init__(self, transact: _Transact, name: str | int) -> None:
        self._transact = transact
        self._name = name
        self._begin(*_NO_ROW)

    async def load(self, newest: _Newest = lambda _: None, move: str | None = None) -> None:
        """Go on from the last run, and not before the `newest` time that is stored. Raises OSError.

        `move` is an UPDATE that sets each stored time as `moved` says. No other process may be storing times.
        """

        def read(move: str | None, db: sqlite3.Connection) -> tuple[float, float, float, float | None]:
            has_table = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'age_clocks'").fetchall()
            query = "SELECT reading, lead, since FROM age_clocks WHERE name = ?"
            wall = clock.wall()
            reading, lead, since = (has_table and db.execute(query, [self._name]).fetchone()) or _NO_ROW
            if move and _STEP_S < lead <= wall - reading + _STEP_S:
                db.execute(move, (lead, wall))
                reading, lead, since = reading + lead, 0.0, since + lead
                db.execute(_WRITE, (self._name, reading, lead, since))
            return reading, lead, since, newest(db)

        try:
            self._begin(*await self._transact(partial(read, move)))
        except OSError:  # the disk may be full
            self._begin(*await self._transact(partial(read, None)))

    def now(self) -> float:
        """Return the time to store. Safe from any thread."""
        return clock.uptime() + self._offset

    def cutoff(self, keep: float) -> float:
        """Return the latest stored time that is surely `keep` seconds old. Safe from any thread."""
        cutoff = self.now() - keep
        return cutoff if cutoff >= self._since else cutoff - self._doubt

    def left(self, expires: float, keep: float) -> float:
        """Return the seconds until a stored time has surely come. It was stored up to `keep` seconds before."""
        return min(expires + self._doubt, max(expires, self._since + keep)) - self.now()

    def save(self, max_lag_s: float = math.inf) -> None:
        """Begin a write if the wall clock has been stepped, or the stored reading is older than `max_lag_s`.

        It shares the commit of the work that follows. After a failure, the next call tries again.
        """
        reading = self.now()
        former = self._saved
        lead = max(clock.wall() - reading, self._first_lead)
        if abs(lead - former[1]) <= _STEP_S and reading - former[0] <= max_lag_s:
            return

        def write(db: sqlite3.Connection) -> None:
            db.execute(f"CREATE TABLE IF NOT EXISTS {_TABLE}")
            db.execute(_WRITE, (self._name, reading, lead, self._since))

        def on_done(written: asyncio.Future[None]) -> None:
            if written.cancelled() or written.exception():
                self._saved = former

        self._saved = reading, lead
        self._transact(write).add_done_callback(on_done)

    def _begin(self, reading: float, lead: float, since: float, newest: float | None = None) -> None:
        self._saved = (reading, lead)
        self._first_lead = lead
        lower = clock.wall() - lead
        start = max(lower, reading, -math.inf if newest is None else newest)
        self._offset, self._doubt = start - clock.uptime(), start - lower
        self._since = since if start <= reading + MAX_LAG_S else start
