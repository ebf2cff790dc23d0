"""``python -m tests.sim.mesh.flat`` shows that memory and disks do not grow with the work. Exit code 1 if they do.

Five members, none of which is ever restarted, work through faults of the network. They are measured at each rest, and a
line is fitted through the later rests, after subtracting what the soak lists as growth by design.
"""

from __future__ import annotations

import gc
import multiprocessing
import statistics
import sys
from collections import Counter
from pathlib import Path

from tests.sim.mesh.plan import PARTITION, RESET, Plan
from tests.sim.mesh.runs import fix_hashes, show
from tests.sim.mesh.simulation import Simulation
from tests.sim.mesh.trouble import SimulatedTeam
from tests.soak.faults import CUT, FREEZE
from tests.soak.mesh.growth import BY_DESIGN
from tests.soak.mesh.holdings import files_in, heap_bytes, rows_in

_SEATS, _PACE, _ROUNDS = ("ann", "hub1", "bea", "cal", "dot"), 10.0, 20
_OPERATIONS, _WARM_UP_ROUNDS = 100_000, 6
"""Caches and logs with a limit fill during the warm-up, so a much shorter run would take them for leaks."""
_MAX_SLOPES = {"python_blocks": 0.05, "heap_kib": 0.01, "files_mib": 10e-6}
_MAX_ROWS = 0.002
"""These limits are for each operation, and for all members together."""


class Measured(Simulation):
    """rests: the number of operations at each rest, with the figures then."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.rests: list[tuple[int, dict[str, float]]] = []

    def at_rest(self, team: SimulatedTeam) -> None:
        accounts, events = self.ledger.accounts(), self.ledger.totals()["events_begun"]
        causes = Counter(events=events * len(_SEATS), jobs=accounts["task"].sent)
        receiver, sender = multiprocessing.Pipe(duplex=False)
        child = multiprocessing.get_context("fork").Process(target=lambda: sender.send(self._measure(team)))
        child.start()
        figures = receiver.recv()
        child.join()
        for name in figures:
            figures[name] -= sum(each * causes[cause] for cause, each in BY_DESIGN.get(name, {}).items())
        self.rests.append((self.operations, figures))

    def _measure(self, team: SimulatedTeam) -> dict[str, float]:
        """In a forked copy of this process, where the records of the judge and of the simulated disks can be freed."""
        for member in team.members.values():
            member.disk.forget()
        for records in (vars(self.ledger), self.world.events, self.rests):
            records.clear()
        gc.collect()
        figures = Counter(python_blocks=sys.getallocatedblocks(), heap_kib=heap_bytes() / 1024)
        for folder in (Path(each.task.folder) for each in team.members.values()):
            figures.update(rows_in(folder), files_mib=sum(files_in(folder).values()) / 2**20)
        return dict(figures)


def main() -> int:
    """Run, and print each slope."""
    round_s = _OPERATIONS / (_ROUNDS * _PACE * len(_SEATS))
    intervals = dict.fromkeys((CUT, FREEZE, PARTITION, RESET), 300.0)
    simulation = Measured(Plan(1, _SEATS, _PACE, _ROUNDS, round_s, intervals))
    show(outcome := simulation.run(), 40)
    if outcome.problems:
        return 1
    operations, rests = zip(*simulation.rests[_WARM_UP_ROUNDS:], strict=True)
    growing = 0
    for name in rests[-1]:
        slope = statistics.linear_regression(operations, [each.get(name, 0) for each in rests]).slope
        growing += (grows := slope > (limit := _MAX_SLOPES.get(name, _MAX_ROWS)))
        if slope:
            print(f"{name:40} {slope:10.2g} for each operation, and the limit is {limit:g}{': IT GROWS' * grows}")
    return bool(growing)


if __name__ == "__main__":
    fix_hashes()
    sys.exit(main())
