"""The faults of a run. An excuse is always one of these: a kind, a host and a stretch of time."""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.records import now

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.world import World

JOIN = "join"
STOP = "stop"
KILL = "kill"
POWER = "power"
MOVE = "move"
RESTORE = "restore"
FREEZE = "freeze"
SUSPEND = "suspend"
CUT = "cut"
PARTITION = "partition"
ONE_WAY = "one-way"
RESET = "reset"
REFUSE = "refuse"
SLOW_LINE = "slow"
LOSSY_LINE = "lossy"
FULL_DISK = "full-disk"
SLOW_DISK = "slow-disk"
STEP = "step"
SPLIT = "split"

DOWN = JOIN, STOP, KILL, POWER
"""Each lasts from the beginning of a life's end until the next life has started."""
STILL = FREEZE, SUSPEND
UNREACHABLE = *STILL, CUT, PARTITION, ONE_WAY, REFUSE, MOVE, SPLIT
APART = *UNREACHABLE, SLOW_LINE, LOSSY_LINE
"""These keep running members from each other. A reset does not, since a link resumes on its next connection."""

DISK_RETRY_S = 12.0
NEWS_S = 3.0
"""The time until all have heard that a member has started, or that it lives after a short silence."""
_UNNOTICED_S = 2.0  # nobody is taken for dead after a shorter silence
_RETRY_S = 20.0
"""After a longer silence a member may be taken for dead, and the others retry such a member every 15 s."""


@dataclass(eq=False)
class Fault:
    """others: the hosts that a partition keeps from this one. A `RESTORE` lasts from the backup to the restore."""

    kind: str
    host: Host
    begun: float
    ended: float = math.inf
    others: Collection[Host] | None = None

    def __str__(self) -> str:
        others = "" if self.others is None else f" from {' '.join(map(str, self.others))}"
        return f"{self.kind} of {self.host}{others}, {self.begun:.3f} to {self.ended:.3f}"


class Faults(list[Fault]):
    """All faults so far."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def begin(self, kind: str, host: Host, others: Collection[Host] | None = None) -> Fault:
        """Enter a fault that begins now."""
        self.append(fault := Fault(kind, host, now(), others=others))
        host.faults.append(fault)
        self._world.note(f"fault: {kind} of {host}")
        return fault

    def end(self, fault: Fault) -> None:
        """Enter that a fault ends now."""
        fault.ended = now()
        self._world.note(f"fault over: {fault}")

    @contextmanager
    def lasting(self, kind: str, host: Host, others: Collection[Host] | None = None) -> Iterator[Fault]:
        """Enter a fault that lasts as long as the block."""
        yield (fault := self.begin(kind, host, others))
        self.end(fault)


def hits(host: Host, kinds: Collection[str], since: float, until: float) -> list[Fault]:
    """Return a host's faults of these kinds that were in force at some time in between."""
    return [each for each in host.faults if each.begun <= until and since <= each.ended and each.kind in kinds]


def between(one: Host, other: Host, since: float, until: float, kinds: Collection[str] = DOWN + APART) -> list[Fault]:
    """Return the faults that can have kept two hosts from each other then, counting the time to recover from each."""
    found = []
    for host, far in ((one, other), (other, one)):
        for fault in hits(host, kinds, since - _RETRY_S, until):
            still_matters = since <= recovered_at(fault) or _needs_a_retry(fault, far)
            affects_pair = fault.others is None or far in fault.others
            # A fault of the network does not keep a host from itself.
            can_separate = one is not other or fault.kind in DOWN + STILL
            if still_matters and affects_pair and can_separate:
                found.append(fault)
    return found


def may_seem_dead(
    one: Host, other: Host, since: float, until: float, kinds: Collection[str], survived_s: float
) -> bool:
    """Return whether two hosts that were in touch at `since` can have given each other up until then.

    That takes a refusal, or faults of these kinds for longer than they survive. Overlapping ones count once.
    """
    faults = [each for each in between(one, other, since, until, kinds) if since - NEWS_S <= each.ended]
    silence = counted_until = 0.0
    for fault in sorted(faults, key=lambda each: each.begun):
        begun = max(fault.begun, counted_until)
        counted_until = max(min(fault.ended, until), counted_until)
        silence += max(counted_until - begun, 0)
    return silence > survived_s or any(each.kind == REFUSE for each in faults)


def restarts_with_a_wrong_clock(host: Host, since: float = 0.0) -> bool:
    """Return whether a step can have counted as time, which only one between two lives does."""
    restarts = ((old, new) for old, new in itertools.pairwise(host.lives) if since < new.started_at)
    return any(hits(host, [STEP], old.ended_at - DISK_RETRY_S, new.started_at) for old, new in restarts)


def _needs_a_retry(fault: Fault, far: Host) -> bool:
    """A member that only dials finds a restarted one at its next retry, unless a third member tells it."""
    if far.seat.listens or far is fault.host or fault.kind not in DOWN:
        return False
    thirds = (host for host in far.program.hosts if host not in (far, fault.host) and host.removed_at > fault.ended)
    since = fault.ended - _RETRY_S
    until = fault.ended + NEWS_S
    return all(host.faults[0].begun > until or hits(host, (STOP, KILL, POWER, *APART), since, until) for host in thirds)


def recovered_at(fault: Fault) -> float:
    """Return the time from which a fault no longer excuses that its host is out of reach."""
    is_quick = fault.kind in DOWN or (fault.kind != REFUSE and fault.ended - fault.begun < _UNNOTICED_S)
    return fault.ended + (NEWS_S if is_quick else _RETRY_S)
