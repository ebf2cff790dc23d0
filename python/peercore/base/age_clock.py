"""A persistent clock for expiring stored data, which a jump of the wall clock does not affect.

With wall-clock timestamps, setting the clock forward would expire mail, events and jobs early. The boot clock never
jumps, but starts again at each reboot. `AgeClock` combines the two, and keeps its state in the database that holds the
timestamps (docs/internals/formats/mesh.md).

The owner calls `load` once, stamps data with `now`, expires it with `cutoff` or `left`, and calls `save` regularly.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

from peercore.base import clock

CHECK_S = 5.0
"""How often the owner calls `AgeClock.save`. A jump that is not saved before a crash counts as elapsed time."""
MAX_LAG_S = 60.0
"""How far a stored time may be ahead of the stored reading. Pass it to `AgeClock.save` when storing one."""

# A file may lack this table. The first write creates it, and leaves the schema's version alone.
_TABLE = "age_clocks (name PRIMARY KEY, reading REAL NOT NULL, lead REAL NOT NULL, since REAL NOT NULL) WITHOUT ROWID"
_WRITE = "REPLACE INTO age_clocks VALUES (?, ?, ?, ?)"
_NO_ROW = -math.inf, 0.0, -math.inf
_STEP_S = 1.0  # a smaller change of the lead does not count as a jump

_Transact = Callable[[Callable[[sqlite3.Connection], Any]], "asyncio.Future[Any]"]
_Newest = Callable[[sqlite3.Connection], float | None]


def moved(column: str) -> str:
    """Return the SQL assignment that shifts a timestamp column, for the `moves` of `AgeClock.load`.

    It adds the lead (?1), but never beyond the current wall time (?2), because 0.7.0 has stored wall-clock times.
    """
    return f"{column} = min({column} + ?1, max({column}, ?2))"


class AgeClock:
    """Seconds that never go back, and that equal the wall clock until that jumps. Create one for each run.

    During a run, this clock follows the boot clock. Only the downtime between runs is taken from the wall clock. For
    that, a database row stores:

    - `reading`: this clock's time when the row was written.
    - `lead`: how far the wall clock was ahead of this clock. If a start finds it still that far ahead, `load` can add
      the lead to the stored timestamps. They are then wall-clock times again.
    - `since`: the time of the last start at which this clock skipped ahead. The boot clock has measured all time since.

    If the wall clock is behind the stored times at a start, it is either wrong now or was wrong before. To expire
    nothing early, new data gets the later of the two times. Old data expires by the earlier one, or once enough time
    has been measured after `since`.

    A run never lowers the lead that it began with. A wall clock that went back may be wrong, and its correction would
    then count as elapsed time. The price is that the same amount of downtime is not counted.

    `transact` is the method of the `Database` with the timestamps. `name` distinguishes the clocks in one file.
    """

    _saved: tuple[float, float]  # the reading and the lead in the row
    _first_lead: float

    def __init__(self, transact: _Transact, name: str | int) -> None:
        self._transact = transact
        self._name = name
        self._begin(*_NO_ROW)

    async def load(self, newest: _Newest = lambda _: None, *moves: str) -> None:
        """Go on from the last run, and not before the `newest` time that is stored. Raises OSError.

        `moves` are UPDATEs that set each stored time as `moved` says. No other process may be storing times.
        """

        def read(moves: tuple[str, ...], db: sqlite3.Connection) -> tuple[float, float, float, float | None]:
            has_table = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'age_clocks'").fetchall()
            query = "SELECT reading, lead, since FROM age_clocks WHERE name = ?"
            wall = clock.wall()
            reading, lead, since = (has_table and db.execute(query, [self._name]).fetchone()) or _NO_ROW
            # Shift the timestamps if the wall clock has jumped ahead, and has not been set back since.
            if moves and _STEP_S < lead <= wall - reading + _STEP_S:
                for move in moves:
                    db.execute(move, (lead, wall))
                reading += lead
                since += lead
                lead = 0.0
                db.execute(_WRITE, (self._name, reading, lead, since))
            return reading, lead, since, newest(db)

        try:
            self._begin(*await self._transact(partial(read, moves)))
        except OSError:  # the disk may be full
            self._begin(*await self._transact(partial(read, ())))

    def now(self) -> float:
        """Return the time to store. Safe from any thread."""
        return clock.uptime() + self._offset

    def cutoff(self, keep: float) -> float:
        """Return the latest stored time that is surely `keep` seconds old. Safe from any thread."""
        cutoff = self.now() - keep
        return cutoff if cutoff >= self._since else cutoff - self._doubt

    def left(self, expires: float, keep: float) -> float:
        """Return the seconds until `expires` has certainly passed. It was stored at most `keep` seconds in advance."""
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
        """Start the clock from the stored row and the newest stored timestamp."""
        self._saved = (reading, lead)
        self._first_lead = lead
        lower = clock.wall() - lead  # the current time, if the wall clock is right
        start = max(lower, reading, -math.inf if newest is None else newest)
        self._offset = start - clock.uptime()
        self._doubt = start - lower  # by how much this clock may be ahead of the true time
        self._since = since if start <= reading + MAX_LAG_S else start
