"""Finds the stretches of time in which no fault excuses anything, for promises that pass through third members."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import APART, DOWN, recovered_at

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host

_GONE_S = 20.0
"""Until nobody waits any more for a member that has gone for good."""


class Calm:
    """The calm times of some hosts, as far as their faults are known now."""

    def __init__(self, hosts: Iterable[Host], kinds: Collection[str] = DOWN + APART) -> None:
        self._troubles: list[tuple[float, float]] = []
        for host in hosts:
            if host.removed_at < math.inf:
                self._troubles.append((host.removed_at, host.removed_at + _GONE_S))
            for fault in (each for each in host.faults if each.kind in kinds):
                is_final = host.is_retired and fault.ended == math.inf
                self._troubles.append((fault.begun, fault.begun + _GONE_S if is_final else recovered_at(fault)))
        self._troubles.sort()

    def after(self, since: float, seconds: float) -> float:
        """Return the end of the first calm stretch of that length."""
        for begun, ended in self._troubles:
            if begun < since + seconds:
                since = max(since, ended)
        return since + seconds

    def lasts(self, since: float, until: float) -> bool:
        """Return whether all that time was calm."""
        return not any(begun < until and since < ended for begun, ended in self._troubles)
