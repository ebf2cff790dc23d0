"""``python -m tests.sim.mesh [SEED …] [--seconds N]`` runs whole meshes in virtual time. Exit code 1 if one fails."""

from __future__ import annotations

import argparse
import itertools
import os
import random
import sys
import time
from collections.abc import Iterator
from dataclasses import replace

from tests.sim.mesh.plan import FIXED_SEEDS, KINDS, STEADY, Plan
from tests.sim.mesh.runs import fix_hashes, run_all, show


def fresh_seeds(seconds: float) -> Iterator[int]:
    """Yield random seeds until the time is up."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield random.randrange(1 << 32)


def main() -> int:
    """Run the seeds that the arguments ask for."""
    parser = argparse.ArgumentParser(description="Runs whole meshes in virtual time, under faults.")
    parser.add_argument("seeds", nargs="*", type=int, metavar="SEED", help="by default those of the tests")
    parser.add_argument("--seconds", type=float, default=0, help="then begin runs with fresh seeds for so long")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="runs at a time")
    parser.add_argument("--events", type=int, default=40, help="how many of a failure's last events to show")
    parser.add_argument("--without", nargs="+", choices=KINDS, default=(), metavar="KIND", help=", ".join(KINDS))
    parser.add_argument("--every-fault", action="store_true", help="in place of the half that a seed chooses")
    parser.add_argument("--speed", action="store_true", help="only run five members at an operation a second each")
    options = parser.parse_args()

    def plan_of(seed: int) -> Plan:
        plan = Plan.draw(seed, options.every_fault)
        return replace(plan, intervals={kind: s for kind, s in plan.intervals.items() if kind not in options.without})

    seeds = options.seeds or (() if options.seconds else FIXED_SEEDS)
    plans = [STEADY] if options.speed else map(plan_of, itertools.chain(seeds, fresh_seeds(options.seconds)))
    failed, runs, seconds, faults = [], 0, 0.0, 0
    for outcome in run_all(plans, options.jobs):
        show(outcome, options.events)
        failed += [outcome.plan.seed] if outcome.problems else []
        runs, seconds, faults = runs + 1, seconds + outcome.seconds, faults + outcome.faults
    if options.seconds:
        print(f"{runs} runs with {faults} faults in {seconds / 3600:.1f} simulated hours.")
    if failed:
        print("Failed seeds:", *failed)
    return bool(failed)


if __name__ == "__main__":
    fix_hashes()
    sys.exit(main())
