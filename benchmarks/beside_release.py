"""What the benchmarks share that run this checkout and a release, each in processes of its own."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import peercore
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, interleave
from peercore.bench.scale import Scale

ROOT = Path(__file__).parents[1]
FLOOR = 0.8
"""The share of the last release's speed below which a row fails."""

RunSide = Callable[[Path, Scale], AbstractContextManager[Callable[[str], float]]]
"""Runs the peercore in a folder, and yields what takes a sample of a row."""


def compare(names: Collection[str], run_side: RunSide, release: Path, scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the release took. Raises ValueError if it does not run."""
    packages = {PEERCORE: Path(peercore.__file__).parents[1], release.name: release.resolve()}
    with ExitStack() as stack:
        samplers = {name: stack.enter_context(run_side(package, scale)) for name, package in packages.items()}
        sides = {row: [Side(name, partial(sample, row)) for name, sample in samplers.items()] for row in names}
        return [compared(row, release.name, interleave(sides[row], scale.wall_rounds)) for row in names]


def verdict(rows: Iterable[Row]) -> str | None:
    """Return the complaint about the rows whose median is below the floor, or None."""
    slow = [f"{row.name} ({row.ratio.median:.2f})" for row in rows if row.ratio and row.ratio.median < FLOOR]
    return f"below {FLOOR} of the release's speed: {'; '.join(slow)}" if slow else None


@contextmanager
def member_process(
    module: str, package: Path, variables: dict[str, str], *arguments: str
) -> Iterator[tuple[str, Callable[..., float]]]:
    """Run ``-m module --member``, and yield its ticket and the function that sends it a line and returns its response.

    The member first prints JSON of `peercore.__file__` and a ticket.
    """
    command, pipe = [sys.executable, "-m", module, "--member", *arguments], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, env=variables, stdin=pipe, stdout=pipe, text=True) as process:

        def read() -> Any:
            if not process.stdout or not (line := process.stdout.readline()):
                raise ValueError(f"a member that runs {package} has ended with code {process.wait()}")
            return json.loads(line)

        def ask(*order: object) -> float:
            print(json.dumps(order), file=process.stdin, flush=True)
            return float(read())

        imported, ticket = read()
        if not Path(imported).is_relative_to(package):
            raise ValueError(f"expected peercore from {package}, but {imported} was imported")
        yield ticket, ask
