"""The clocks that the mesh and the layers below it use, in one place so that the simulator can replace them.

Always call them through the module, as in ``clock.monotonic()``. A function imported by name would miss the
replacement.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from peercore.base.platform.clocks import UPTIME_CLOCK

if TYPE_CHECKING:
    from peercore._core import ManualClock

native: ManualClock | None = None
"""What the core's timers follow in place of the system's monotonic clock. It must show the same as `monotonic`."""

monotonic: Callable[[], float] = time.monotonic
"""Seconds that never go back, for timeouts. They stand still during a suspend, in which no response can come."""

uptime: Callable[[], float] = partial(time.clock_gettime, UPTIME_CLOCK)
"""Seconds that never go back and go on during a suspend, for the age of what others may have changed meanwhile."""


# These are wrappers and not aliases, because an application's tests may patch `time.time`.
def wall() -> float:
    """Return the seconds since the epoch, for what files and other hosts see. They may step in either direction."""
    return time.time()


def wall_ns() -> int:
    """Return `wall` in whole nanoseconds."""
    return time.time_ns()
