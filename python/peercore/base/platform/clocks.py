"""Names the system clock that goes on during a suspend. Each system gives it another name and number."""

from __future__ import annotations

import time

from peercore.base.platform import MACOS

# It is a number because a Python that was built against an old glibc, as some of conda's are, lacks the name.
_LINUX_CLOCK_BOOTTIME = 7

# On macOS, CLOCK_MONOTONIC counts a suspend, unlike Python's monotonic clock. On Linux neither does, so the POSIX
# build keeps Linux's clock there: with another one, a member would trust its expired leases after a suspend.
UPTIME_CLOCK: int = time.CLOCK_MONOTONIC if MACOS else _LINUX_CLOCK_BOOTTIME
"""The argument for clock_gettime(3)."""
