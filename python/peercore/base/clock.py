"""Where the mesh and the layers under it read the time, so that the simulator can give them its own.

Look the functions up in this module at each use, as in ``clock.monotonic()``.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peercore._core import ManualClock

native: ManualClock | None = None
"""What the core's timers follow in place of the system's monotonic clock. It must show the same as `monotonic`."""

monotonic: Callable[[], float] = time.monotonic
"""Seconds that never go back, for timeouts. They stand still during a suspend, in which no response can come."""

uptime: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""Seconds that never go back and go on during a suspend, for the age of what others may have changed meanwhile."""


# An application's tests may replace `time.time`, and expect tickets and records to follow it.
def wall() -> float:
    """Return the seconds since the epoch, for what files and other hosts see. They may step in either direction."""
    return time.time()


def wall_ns() -> int:
    """Return `wall` in whole nanoseconds."""
    return time.time_ns()
