"""What a seed decides before a run begins: who takes part, and which faults come how often."""

from __future__ import annotations

import random
from dataclasses import dataclass

from tests.soak.faults import CUT, FREEZE, FULL_DISK, KILL, STEP
from tests.soak.mesh.seats import FOUNDER, GATEWAY, SEATS
from tests.soak.mesh.team import REPLACE, RESTART

POWER, MOVE, ROLL = "power", "move", "restart-all"
PARTITION, ONE_WAY, RESET, REFUSE, SLOW_LINE, LOSSY_LINE = "partition", "one-way", "reset", "refuse", "slow", "lossy"
SLOW_DISK, RESTORE = "slow-disk", "restore"
KINDS = (
    *(KILL, POWER, RESTART, ROLL, MOVE, FREEZE, REPLACE),
    *(CUT, PARTITION, ONE_WAY, RESET, REFUSE, SLOW_LINE, LOSSY_LINE),
    *(FULL_DISK, SLOW_DISK, RESTORE, STEP),
)


FIXED_SEEDS = 6, 11, 8, 13, 277, 34, 72
"""Those of the tests, and of `make sim`."""


@dataclass(frozen=True)
class Plan:
    """pace: operations a second of each member. intervals: by kind of fault, the mean seconds between two of them."""

    seed: int
    seats: tuple[str, ...]
    pace: float
    rounds: int
    round_s: float
    intervals: dict[str, float]

    @classmethod
    def draw(cls, seed: int, every_fault: bool = False) -> Plan:
        """By default leave half of the kinds out, since one kind of fault often hides what another would show."""
        dice = random.Random(f"{seed} plan")
        others = [name for name in SEATS if name not in (FOUNDER, GATEWAY)]
        chosen = dice.sample(others, 2 + int(10 * dice.random() ** 2))
        seats = tuple(name for name in SEATS if name in (FOUNDER, *chosen))
        # Each kind has its own generator, so that a new kind changes only the seeds that draw it.
        draws = {kind: random.Random(f"{seed} {kind}").uniform(-1, 1) for kind in KINDS}
        intervals = {kind: round(10 * 12 ** abs(draw)) for kind, draw in draws.items() if draw > 0 or every_fault}
        return cls(seed, seats, round(0.3 * 6 ** dice.random(), 1), dice.choice((1, 1, 2)), 90.0, intervals)

    def __str__(self) -> str:
        faults = ", ".join(f"{kind} {seconds:g}" for kind, seconds in self.intervals.items()) or "none"
        return f"{' '.join(self.seats)}; pace {self.pace:g}; {self.rounds} × {self.round_s:g} s; faults: {faults}"


STEADY = Plan(0, (FOUNDER, "hub1", "bea", "cal", "dot"), 1.0, 1, 300.0, {})
"""For measuring the simulator's speed."""
