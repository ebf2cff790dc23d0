"""Failure detection and idle traffic beside serf, and a call beside release 0.6.0, which `make released` builds."""

from __future__ import annotations

import asyncio
import random
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from pathlib import Path
from subprocess import PIPE, Popen

from benchmarks.mesh.clusters import Cluster, MeshCluster, SerfCluster
from benchmarks.namespaces import Host, NoNamespaces, pair
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave

_SERF, _BEFORE = "serf", "call_agent of 0.6.0"
_RELEASE = Path(__file__).parents[2] / "build/released/0.6.0"
_PAUSE_S = 3.0

Clusters = Mapping[str, tuple[type[Cluster], int]]
"""The kind and size of each side's cluster."""


class MeshBench(Bench):
    """Runs the clusters of all sides at the same time, since they mostly wait."""

    @property
    def rounds(self) -> int:
        """Few, because each takes a quarter of a minute."""
        return self.scale.pick(5, 1)

    @property
    def size(self) -> int:
        """Of a small cluster."""
        return self.scale.pick(8, 3)

    @property
    def sides(self) -> Clusters:
        """A small cluster of ours, and one of serf if it is installed."""
        serf = {_SERF: (SerfCluster, self.size)} if shutil.which("serf") else {}
        return {PEERCORE: (MeshCluster, self.size), **serf}

    def sample(self, sides: Clusters, settle_s: float, measure: Callable[[Cluster], Awaitable[float]]) -> Samples:
        """Start new clusters, let them settle, and measure each once."""

        async def run() -> Samples:
            async with AsyncExitStack() as stack:
                clusters = []
                for kind, size in sides.values():
                    clusters.append(kind(stack))
                    await clusters[-1].start(size)
                await asyncio.sleep(self.scale.pick(settle_s, 0) + random.random())  # at any phase of their timers
                values = await asyncio.gather(*map(measure, clusters))
            return {side: [value] for side, value in zip(sides, values, strict=True)}

        return asyncio.run(run())  # which also ends the clusters after Ctrl-C


def _death_rows(what: str, sent: signal.Signals, bench: MeshBench) -> list[Row]:
    rounds = [
        bench.sample(bench.sides, 3, partial(Cluster.seconds_until_dead, victim=victim, sent=sent))
        for victim in range(bench.rounds)
    ]
    samples = {side: [each[side][0] for each in rounds] for side in bench.sides}
    return [compared(f"a {what} member of {bench.size} is dead at all others", _SERF, samples, unit="s")]


def _pause_rows(bench: MeshBench) -> list[Row]:
    pauses, seconds = bench.scale.pick((4, _PAUSE_S), (1, 0.1))

    async def deaths(cluster: Cluster) -> float:
        return sum([await cluster.dies_of_pause(victim, seconds) for victim in range(pauses)])

    counts = {side: count for side, (count,) in bench.sample(bench.sides, 3, deaths).items()}
    name = f"pauses of {seconds:g} s that end in a death, of {pauses}"
    return [Row(name, "", _SERF, counts[PEERCORE], counts.get(_SERF))]


def _idle_rows(bench: MeshBench) -> list[Row]:
    """A minute has two of serf's exchanges of the whole state."""
    name, small, large = "bytes that an idle member sends among {}", f"ours among {bench.size}", bench.scale.pick(50, 4)
    sides: Clusters = {**bench.sides, "large": (MeshCluster, large)}
    samples = bench.sample(sides, 15, partial(Cluster.idle_rate, seconds=bench.scale.pick(60, 3)))
    return [
        compared(name.format(bench.size), _SERF, samples, unit="B/s"),
        compared(name.format(large), small, samples | {small: samples[PEERCORE]}, "large", "B/s"),
    ]


def _call_rows(bench: MeshBench) -> list[Row]:
    names = {kind: f"mesh.call, {kind} function, TCP between network namespaces, p50" for kind in ("async", "plain")}
    if not (_RELEASE / "peercore").is_dir():
        return [Row(name, "µs", _BEFORE, absent="not built", note="make released") for name in names.values()]
    rows, calls = [], bench.scale.pick(500, 5)
    with pair() as hosts, ExitStack() as stack:
        callers = {PEERCORE: _caller(stack, *hosts, "mesh"), _BEFORE: _caller(stack, *hosts, "node")}
        for kind, name in names.items():
            sides = [Side(side, partial(_median_us, caller, kind, calls)) for side, caller in callers.items()]
            rows.append(compared(name, _BEFORE, interleave(sides, bench.scale.wall_rounds), unit="µs"))
    return rows


def _caller(stack: ExitStack, near: Host, far: Host, face: str) -> Popen[str]:
    """Start a server and its caller, which end when their input is closed."""
    environment = without_leak_check() | ({"PYTHONPATH": str(_RELEASE)} if face == "node" else {})

    def start(host: Host, *words: str) -> Popen[str]:
        command = host.command(sys.executable, "-m", "benchmarks.mesh.calls", face, *words)
        return stack.enter_context(Popen(command, stdin=PIPE, stdout=PIPE, text=True, env=environment))

    return start(near, _next_line(start(far)))


def _median_us(caller: Popen[str], agent: str, calls: int) -> float:
    print(agent, calls, file=caller.stdin, flush=True)
    return float(_next_line(caller))


def _next_line(process: Popen[str]) -> str:
    assert process.stdout is not None
    if not (line := process.stdout.readline()):
        raise ResultsDiffer(f"an end of the call has exited with {process.wait()}")
    return str(line).strip()


def _in_namespaces(name: str, part: Callable[[MeshBench], list[Row]], bench: MeshBench) -> list[Row]:
    try:
        return part(bench)
    except NoNamespaces as error:
        return [Row(name, "", absent="not measured", note=f"no network namespaces: {error}")]


_PARTS: dict[str, Callable[[MeshBench], list[Row]]] = {
    "killed": partial(_death_rows, "killed", signal.SIGKILL),
    "frozen": partial(_death_rows, "frozen", signal.SIGSTOP),
    "paused": _pause_rows,
    "idle": _idle_rows,
    "call": _call_rows,
}
BENCH = MeshBench
PARTS: Parts = {name: partial(_in_namespaces, name, part) for name, part in _PARTS.items()}
