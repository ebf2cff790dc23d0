"""Runs simulations in processes of their own, and prints their outcomes."""

from __future__ import annotations

import faulthandler
import gc
import itertools
import multiprocessing
import os
import resource
import signal
import sys
from collections.abc import Iterable, Iterator
from multiprocessing.connection import Connection, wait

from tests.sim.mesh.plan import Plan
from tests.sim.mesh.simulation import Outcome, Simulation

_PROBLEMS_SHOWN = 4
_MAX_CPU_S = 300


def fix_hashes() -> None:
    """Start this program again unless texts hash as in every other run. The order of a set of them is part of a run."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})


def run_all(plans: Iterable[Plan], jobs: int) -> Iterator[Outcome]:
    """Run each plan in a forked process, so that it begins in the same state however many have run before it."""
    plans, running = iter(plans), {}
    gc.freeze()
    while True:
        for plan in itertools.islice(plans, jobs - len(running)):
            receiver, sender = multiprocessing.Pipe(duplex=False)
            process = multiprocessing.get_context("fork").Process(target=_run, args=(plan, sender), daemon=True)
            process.start()
            sender.close()
            running[receiver] = plan, process
        if not running:
            return
        for receiver in wait(running):
            plan, process = running.pop(receiver)
            try:
                outcome = receiver.recv()
            except EOFError:
                outcome = None
            process.join()
            yield outcome or Outcome(plan, [f"the process has ended with {process.exitcode}"])


def _run(plan: Plan, sender: Connection) -> None:
    faulthandler.register(signal.SIGXCPU, chain=True)  # so that a busy loop shows its place
    resource.setrlimit(resource.RLIMIT_CPU, (_MAX_CPU_S, resource.getrlimit(resource.RLIMIT_CPU)[1]))
    sender.send(Simulation(plan).run())


def show(outcome: Outcome, events: int, replay: str = "") -> None:
    """Print a line, and for a failure its problems and last events. replay: the command, if no seed drew the plan."""
    seed = outcome.plan.seed
    if outcome.problems:
        print(*outcome.events[max(len(outcome.events) - events, 0) :], f"Seed {seed}: {outcome.plan}", sep="\n")
        print(*(f"  fault: {text}" for text in outcome.faults), sep="\n")
        print(*(f"  {text}" for text in outcome.problems[:_PROBLEMS_SHOWN]), sep="\n")
        is_usual = outcome.plan == Plan.draw(seed)
        by_seed = f"make sim SEED={seed}" if is_usual else f"python -m tests.sim.mesh {seed}, with the same options"
        print(f"{len(outcome.problems)} problems. To replay the run: {replay or by_seed}")
    print(
        f"Seed {seed} {'FAILED' if outcome.problems else 'passed'}: {len(outcome.plan.seats)} members, "
        f"{outcome.operations} operations and {len(outcome.faults)} faults in {outcome.seconds:.0f} s, "
        f"for {outcome.cpu_seconds:.1f} s of CPU. Digest {outcome.digest[:32]}",
        flush=True,
    )
