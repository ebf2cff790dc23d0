"""Compares the workloads with a release. Each side is a process that runs this module on its own peercore."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import peercore
from benchmarks.beside_release import ROOT, compare, member_process
from benchmarks.run_scale import run_scale
from benchmarks.webhooks import testbed
from benchmarks.webhooks.workloads import SPARSE, WORKLOADS
from peercore.bench.child_environment import without_leak_check
from peercore.bench.report import Row
from peercore.bench.rounds import Side, nothing_logged, quiet_gc
from peercore.bench.scale import Scale

GUARDED = tuple(name for name in WORKLOADS if name != SPARSE)  # whose samples would take ten minutes


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Run the servers, and yield peercore's side of each workload."""
    with testbed.running(scale, disk=None) as servers:

        def sample(name: str) -> float:
            return loop.run_until_complete(servers.time_each(testbed.Testbed.open_peercore, WORKLOADS[name]))

        yield {name: Side(name, partial(sample, name)) for name in WORKLOADS}


def measure(names: Collection[str], release: Path, scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the release took. Raises ValueError if it does not run."""
    return compare(names, _side, release, scale)


@contextmanager
def _side(package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    """Run a side on the peercore in the folder `package`, and yield what takes a sample of a row."""
    variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
    with member_process("benchmarks.webhooks.release", package, variables, *scale.pick([], ["--quick"])) as (_, sample):
        yield sample


def _be_side(scale: Scale) -> None:
    """Respond to each name of a row with the nanoseconds of one sample."""
    with closing(asyncio.new_event_loop()) as loop, nothing_logged(), guarded_sides(scale, loop) as sides:
        print(json.dumps([peercore.__file__, ""]), flush=True)
        for line in sys.stdin:
            (name,) = json.loads(line)
            with quiet_gc():
                print(sides[name].sample(), flush=True)


if __name__ == "__main__":
    _be_side(run_scale(is_quick="--quick" in sys.argv))
