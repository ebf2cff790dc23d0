"""``python -m benchmarks.mesh.call_cost RELEASE [--quick]``: the CPU time of calls, beside that of a release.

RELEASE is a folder with the package, such as build/released/0.14.0. Each side has a caller and a callee in processes of
their own, which talk over TCP on loopback. A figure is the CPU time of both. The run fails if a row is below the floor.
"""

from __future__ import annotations

import asyncio
import json
import os
import pydoc_data.topics
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import peercore
from benchmarks.beside_release import ROOT, compare, member_process, verdict
from benchmarks.run_scale import run_scale
from peercore.bench.child_environment import without_leak_check
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import Scale

_SMALL, _LARGE, _COMMAND = "call, 200 B, 64 in flight", "call, 100 kB of text", "peercore mesh call, the whole command"
ROWS = _SMALL, _LARGE, _COMMAND
_member = partial(member_process, "benchmarks.mesh.call_cost")
_OPTIONS: dict[str, Any] = {"listen": "tcp://127.0.0.1:0", "shared_memory": False}
_TEXT = "".join(pydoc_data.topics.topics.values())[:100_000]
"""Python's manual. Like most text it has line breaks, quotes and a few characters beyond ASCII."""
_PARAMS = {_SMALL: {"name": "search", "arguments": {"query": "word " * 29, "limit": 10}}, _LARGE: {"text": _TEXT}}
_WORK = {_SMALL: (64, 40), _LARGE: (1, 100)}
"""How many calls are in flight, and how many follow each other."""


async def _echo(method: str, params: Any) -> Any:
    return params


async def _call_repeatedly(mesh: peercore.Mesh, params: Any, times: int) -> None:
    for _ in range(times):
        if await mesh.call("callee:echo", "echo", params) != params:
            raise ResultsDiffer("a call has returned something else than its params")


async def _be_member(folder: str, ticket: str | None = None) -> None:
    """Respond to each line, which is JSON of a row, the calls in flight and their repeats, with the CPU time so far."""
    name = "caller" if ticket else "callee"
    async with peercore.Mesh(folder, create=not ticket, join=ticket, name=name, **_OPTIONS) as mesh:
        if not ticket:
            mesh.register_agent("echo", _echo)
        print(json.dumps([peercore.__file__, ticket or await mesh.invite(uses=2)]), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            if order := json.loads(line):
                row, in_flight, times = order
                await asyncio.gather(*(_call_repeatedly(mesh, _PARAMS[row], times) for _ in range(in_flight)))
            print(time.process_time(), flush=True)


def _cpu_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def _side(package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    """Run a mesh on the peercore in the folder `package`, and yield what takes a sample of a row in nanoseconds."""
    with ExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())
        # An installed package has its bytecode, so the first processes write it for the measured ones.
        variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
        variables["PYTHONDONTWRITEBYTECODE"] = ""
        ticket, callee = stack.enter_context(_member(package, variables, f"{folder}/callee"))
        _, caller = stack.enter_context(_member(package, variables, f"{folder}/caller", ticket))

        def run_command(*more: str) -> None:
            words = ["mesh", "call", "callee:echo", "echo", json.dumps(_PARAMS[_SMALL]), "--home", f"{folder}/shell"]
            command = [sys.executable, "-m", "peercore", *words, *more]
            ended = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
            if ended.returncode or json.loads(ended.stdout) != _PARAMS[_SMALL]:
                raise ResultsDiffer(f"the command of {package} has printed {ended.stdout!r} and {ended.stderr!r}")

        def sample(row: str) -> float:
            if row == _COMMAND:
                begun = callee() + _cpu_of_ended_children()
                run_command()
                return (callee() + _cpu_of_ended_children() - begun) * 1e9
            in_flight, times = _WORK[row][0], scale.pick(_WORK[row][1], 1)
            begun = callee() + caller()
            return (caller(row, in_flight, times) + callee() - begun) * 1e9 / (in_flight * times)

        run_command("--join", ticket)
        yield sample


def measure(release: Path, scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the release took. Raises ValueError if it does not run."""
    return compare(ROWS, _side, release, scale)


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    folders = [word for word in words if word != "--quick"]
    scale = run_scale(is_quick="--quick" in words)
    if len(folders) != 1:
        return "usage: python -m benchmarks.mesh.call_cost RELEASE [--quick]"
    try:
        rows = measure(Path(folders[0]), scale)
    except (ValueError, ResultsDiffer) as error:
        return f"benchmarks.mesh.call_cost: {error}"
    print(rows_table(rows))
    return None if scale.quick else verdict(rows)


if __name__ == "__main__":
    sys.exit(asyncio.run(_be_member(*sys.argv[2:])) if sys.argv[1:2] == ["--member"] else main(sys.argv[1:]))
