"""``python -m benchmarks.tasks.processes [--quick]``: pure Python tasks in child processes, beside the same in threads.

One member submits and serves, with two slots for each side. The run fails below its floor, so it needs two idle cores.
"""

from __future__ import annotations

import sys
import time
from functools import partial

from benchmarks.run_scale import run_scale
from peercore import Mesh, SyncMesh
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale
from peercore.tasks import Task

FLOOR = 1.6
_TASK_S, _TASKS, _CORES, _TRIAL_STEPS = 0.05, 24, 2, 1_000_000


class InThread(Task):
    """Adds up numbers in a loop."""

    steps: int

    def process(self) -> int:
        """Return the sum."""
        total = 0
        for number in range(self.steps):
            total += number
        return total


class InProcess(InThread):
    """The same, under a name of its own."""


def _steps_for(seconds: float) -> int:
    begun = time.process_time()
    InThread(_TRIAL_STEPS).process()
    return int(_TRIAL_STEPS * seconds / (time.process_time() - begun))


def _serve(mesh: Mesh) -> None:
    mesh.tasks.serve(InThread, concurrency=_CORES)
    mesh.tasks.serve(InProcess, concurrency=_CORES, processes=True)


def measure(scale: Scale) -> Row:
    """Return the row; its ratio is how many times as long threads took."""
    steps, count = _steps_for(_TASK_S), scale.pick(_TASKS, _CORES)
    with SyncMesh(None, create=True, listen=None) as mesh:

        def sample(cls: type[InThread]) -> float:
            begun = time.perf_counter_ns()
            if list(mesh.tasks.map([cls(steps)] * count)) != [steps * (steps - 1) // 2] * count:
                raise ResultsDiffer(f"{cls.__name__} has returned a wrong sum")
            return (time.perf_counter_ns() - begun) / count

        mesh.run(_serve)
        sample(InProcess)  # which starts the children
        sides = [Side(PEERCORE, partial(sample, InProcess)), Side("threads", partial(sample, InThread))]
        return compared("tasks of 50 ms with processes=True", "threads", interleave(sides, scale.wall_rounds))


def main(words: list[str]) -> str | None:
    """Print the row, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.tasks.processes [--quick]"
    print(rows_table([row := measure(run_scale(is_quick=bool(words)))]))
    return "below the floor" if row.ratio and row.ratio.median < FLOOR and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
