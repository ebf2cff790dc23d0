"""``python -m benchmarks.tasks.task_cost RELEASE [--quick]``: the CPU time of tasks, beside that of a release.

RELEASE is a folder with the package, such as build/released/0.14.0. Each side has a submitter with a folder on disk and
a worker, in processes of their own that talk over TCP on loopback. A figure is the CPU time of both. The run fails if a
row is below the floor.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import peercore
from benchmarks.beside_release import ROOT, compare, member_process, verdict
from benchmarks.run_scale import run_scale
from benchmarks.tasks import member
from peercore.bench.child_environment import without_leak_check
from peercore.bench.queue_disk import on_disk
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import Scale
from peercore.tasks import Task

_LARGE, _EMPTY = "a task with a field of 900 kB", "an empty task, 100 in flight"
ROWS = _LARGE, _EMPTY
_COUNTS = {_LARGE: 20, _EMPTY: 1000}
_member = partial(member_process, "benchmarks.tasks.task_cost")
_DATA = os.urandom(900_000)


class Measure(Task):
    """The task with the large field."""

    data: bytes

    async def process(self) -> int:
        """Return the size of the field."""
        return len(self.data)


async def _run_row(mesh: peercore.Mesh, row: str, count: int) -> None:
    if row == _EMPTY:
        await member.many(mesh, count)
        return
    for _ in range(count):
        if await (await mesh.tasks.submit(Measure(_DATA))).result() != len(_DATA):
            raise ResultsDiffer("a task has got another field than it was given")


async def _be_member(folder: str, ticket: str | None = None) -> None:
    """Respond to each line, which is JSON of a row and a count, with the CPU time so far."""
    async with peercore.Mesh(folder, create=not ticket, join=ticket, **member.OVER_TCP) as mesh:
        if ticket:
            mesh.tasks.serve(Measure)
            mesh.tasks.serve(member.Echo, concurrency=member.IN_FLIGHT)
        print(json.dumps([peercore.__file__, ticket or await mesh.invite()]), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            if order := json.loads(line):
                await _run_row(mesh, *order)
            print(time.process_time(), flush=True)


@contextmanager
def _side(package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    """Run a mesh on the peercore in the folder `package`, and yield what takes a sample of a row in nanoseconds."""
    with ExitStack() as stack:
        folder = stack.enter_context(on_disk(memory_allowed=scale.quick)).folder
        variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
        ticket, submitter = stack.enter_context(_member(package, variables, f"{folder}/submitter"))
        _, worker = stack.enter_context(_member(package, variables, f"{folder}/worker", ticket))

        def sample(row: str) -> float:
            begun, count = worker() + submitter(), scale.pick(_COUNTS[row], 2)
            return (submitter(row, count) + worker() - begun) * 1e9 / count

        yield sample


def measure(release: Path, scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the release took. Raises ValueError if it does not run."""
    return compare(ROWS, _side, release, scale)


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    folders = [word for word in words if word != "--quick"]
    scale = run_scale(is_quick="--quick" in words)
    if len(folders) != 1:
        return "usage: python -m benchmarks.tasks.task_cost RELEASE [--quick]"
    try:
        rows = measure(Path(folders[0]), scale)
    except (ValueError, ResultsDiffer) as error:
        return f"benchmarks.tasks.task_cost: {error}"
    print(rows_table(rows))
    return None if scale.quick else verdict(rows)


if __name__ == "__main__":
    sys.exit(asyncio.run(_be_member(*sys.argv[2:])) if sys.argv[1:2] == ["--member"] else main(sys.argv[1:]))
