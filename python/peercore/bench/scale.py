"""How much work a run does: the full measurement, fewer rounds, or a quick one that only shows that all works."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Scale:
    """The size of a run.

    `quick` makes the samples small. A comparison has `rounds` rounds, or `wall_rounds` if it waits for the disk or the
    network. With `short`, only the first row of each part is reported, and samples wait for fewer syncs.
    """

    quick: bool
    rounds: int
    wall_rounds: int
    short: bool = False

    def pick[Amount](self, full: Amount, quick: Amount) -> Amount:
        """Return the amount of work for this kind of run."""
        return quick if self.quick else full


FULL = Scale(quick=False, rounds=25, wall_rounds=15)
SHORT = Scale(quick=False, rounds=5, wall_rounds=5, short=True)
QUICK = Scale(quick=True, rounds=3, wall_rounds=1)
