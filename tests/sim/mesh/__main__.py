"""``python -m tests.sim.mesh [SEED …] [--seconds N]`` runs whole meshes in virtual time. Exit code 1 if one fails."""

from __future__ import annotations

import argparse
import itertools
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator

from tests.sim.mesh import surface
from tests.sim.mesh.gaps import gaps
from tests.sim.mesh.plan import FAULTS, FIXED_SEEDS, WORK, Plan
from tests.sim.mesh.program.subjects import SUBJECTS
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
    parser.add_argument("--events", type=int, default=0, help="how many of a failure's last events to show")
    for flag, kinds, meaning in (
        ("--only", [*SUBJECTS, *FAULTS], "subjects or faults in place of those that a seed draws"),
        ("--without", [*WORK, *FAULTS, "absence"], "kinds of work or faults to leave out"),
    ):
        parser.add_argument(flag, nargs="+", choices=kinds, default=(), metavar="KIND", help=f"{meaning}: %(choices)s")
    parser.add_argument(
        "--counts", action="store_true", help="count the cases of rules, the uses of methods, and the faults"
    )
    parser.add_argument("--fail-fast", action="store_true", help="end after the first run that fails")
    options = parser.parse_args()

    seeds = itertools.chain(options.seeds or (() if options.seconds else FIXED_SEEDS), fresh_seeds(options.seconds))
    failed, runs, seconds, faults = [], 0, 0.0, 0
    judged, struck, used = Counter[str](), Counter[str](), Counter(dict.fromkeys(surface.names(), 0))
    for outcome in run_all((Plan.draw(seed, options.only, options.without) for seed in seeds), options.jobs):
        show(outcome, options.events)
        failed += [outcome.plan.seed] if outcome.problems else []
        runs, seconds, faults = runs + 1, seconds + outcome.seconds, faults + len(outcome.faults)
        judged.update(outcome.judged)
        used.update(outcome.used)
        struck.update(outcome.struck)
        if failed and options.fail_fast:
            break
    if options.counts:
        print(*(f"{count:8} {name}" for name, count in sorted({**judged, **used, **struck}.items())), sep="\n")
    if options.seconds:
        print(f"{runs} runs with {faults} faults in {seconds / 3600:.1f} simulated hours.")
    if failed:
        print("Failed seeds:", *failed)
    elif not (options.seeds or options.seconds or options.only or options.without):
        found = gaps(judged, used, struck)
        print(*found or [f"{len(judged)} rules have judged {judged.total():,} cases."], sep="\n")
        return bool(found)
    return bool(failed)


if __name__ == "__main__":
    fix_hashes()
    sys.exit(main())
