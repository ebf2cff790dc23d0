"""The warnings about clocks are throttled for the whole process."""

import pytest

from peercore.base import clock_offset
from peercore.base.log_throttle import LogThrottle


def forget_clock_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no earlier test's warnings hold back those of this one."""
    monkeypatch.setattr(clock_offset, "_throttle", LogThrottle(10, 60.0))
    monkeypatch.setattr(clock_offset, "_warned", {})
