"""What a mesh's past and its size cost.

A founder after 2,000 members have come and gone is compared with the founder of the same mesh without them. Each
founder and its one living neighbour run in a process of their own: ``python -m benchmarks.mesh.history FOLDER LISTED``.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from benchmarks.mesh.crowd import joins
from benchmarks.mesh.past import OPTIONS, add_past, found_pair
from peercore import Mesh
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave
from peercore.bench.scale import Scale

_NONE, _STOPPED, _REMOVED = "without them", "stopped", "removed"
_SETTLE_S = 32.0
"""Only after 30 s does the membership begin to ask which of the absent members it may forget."""
_IDLE_WINDOW_S = 10.0
"""Longer than the period of each sweep."""

Ask = Callable[[str], float]


async def _serve(folder: str, listed: int) -> None:
    """Obey the lines "start", "stop", "restart" and "cpu", and respond to each with CPU seconds of all threads."""
    while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if command == "restart":
            gc.collect()  # a new process would not have the last run to collect
        begun, checking = 0.0 if command == "cpu" else time.process_time(), 0.0
        if command in ("start", "restart"):
            await (mesh := Mesh(folder, **OPTIONS)).start()
        if command in ("restart", "stop"):
            checking = -time.process_time()
            found = len(mesh.members), sum(each.is_living for each in mesh.members.values())
            checking += time.process_time()
            await mesh.stop()
            if listed and found != (listed, 2):
                sys.exit(f"expected {listed} members of which 2 live, found {found[0]} and {found[1]}")
        print(time.process_time() - begun - checking, flush=True)
        if command in ("restart", "stop"):
            del mesh


@contextmanager
def _process(folder: Path, listed: int = 0) -> Iterator[Ask]:
    command = [sys.executable, "-m", "benchmarks.mesh.history", str(folder), str(listed)]
    with Popen(command, stdin=PIPE, stdout=PIPE, text=True, cwd=Path(__file__).parents[2]) as child:

        def ask(line: str) -> float:
            assert child.stdout is not None
            print(line, file=child.stdin, flush=True)
            if not (response := child.stdout.readline()):
                raise ResultsDiffer(f"the member in {folder} has ended")
            return float(response)

        yield ask


def _measure_past(root: Path, count: int, scale: Scale) -> dict[str, Samples]:
    """Return the CPU seconds of a restart, and of an idle second."""
    founders = {}
    with ExitStack() as stack:
        refusing = stack.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{refusing.getsockname()[1]}"
        for side in (_NONE, _STOPPED, _REMOVED):
            folders = root / side / "founder", root / side / "neighbour"
            asyncio.run(found_pair(*folders))
            if side != _NONE:
                asyncio.run(add_past(folders, count, address, are_removed=side == _REMOVED))
            founders[side] = stack.enter_context(_process(folders[0], 2 + count * (side == _STOPPED)))
            neighbour = stack.enter_context(_process(folders[1]))
            # The first start checks the signatures, which a member that was there has checked as they came.
            founders[side]("start")
            neighbour("start")
            stack.callback(neighbour, "stop")
            founders[side]("stop")
        restarts = interleave(
            [Side(side, partial(ask, "restart")) for side, ask in founders.items()], scale.pick(11, 1)
        )
        for ask in founders.values():
            ask("start")
        time.sleep(scale.pick(_SETTLE_S, 0.0))
        idle: Samples = {side: [] for side in founders}
        for _ in range(scale.pick(5, 1)):  # the sides idle at the same time
            before = {side: ask("cpu") for side, ask in founders.items()}
            time.sleep(window := scale.pick(_IDLE_WINDOW_S, 0.5))
            for side, ask in founders.items():
                idle[side].append((ask("cpu") - before[side]) / window)
        for ask in founders.values():
            ask("stop")
    return {"a restart": restarts, "an idle second": idle}


def past_rows(scale: Scale) -> list[Row]:
    """Return the rows for members that have stopped, and for members that were removed."""
    count = scale.pick(2000, 20)
    with TemporaryDirectory() as root:
        measured = _measure_past(Path(root), count, scale)
    return [
        compared(f"CPU of {what} with {count:,} {side} members", _NONE, samples, side, "s")
        for what, samples in measured.items()
        for side in (_STOPPED, _REMOVED)
    ]


def join_rows(scale: Scale) -> list[Row]:
    """Return the rows for each size. All members share one event loop, which cannot keep up with 200."""

    async def measure(root: Path) -> list[Row]:
        rows = []
        async for join in joins(root, scale.pick((50, 100), (4,)), scale.pick(3, 1), scale.pick(3.0, 0.2)):
            size, note = join.members, f"{join.threads} threads and {join.descriptors} descriptors in all"
            rows += [
                Row(f"a join, until all of {size} members list the newcomer", "ms", ours=join.wall_ms, note=note),
                Row(f"a join, CPU of all {size} members", "ms", ours=join.total_cpu_ms),
                Row(f"a join, sent by all {size} members", "kB", ours=join.total_bytes / 1000),
                Row(f"CPU of an idle second, for each of {size} members", "ms", ours=join.idle_cpu_ms / size),
            ]
        return rows

    with TemporaryDirectory() as root:
        return asyncio.run(measure(Path(root)))


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2])))
