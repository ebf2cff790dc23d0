"""How much work a run does: the full measurement, or a quick one that only shows that everything works."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeVar

Amount = TypeVar("Amount")


@dataclass(frozen=True)
class Scale:
    """quick: samples are small. rounds: of a comparison; `wall_rounds` of one that waits for disk or network."""

    quick: bool
    rounds: int
    wall_rounds: int

    def pick(self, full: Amount, quick: Amount) -> Amount:
        """Return the amount of work for this kind of run."""
        return quick if self.quick else full


FULL = Scale(quick=False, rounds=25, wall_rounds=15)
QUICK = Scale(quick=True, rounds=3, wall_rounds=1)
