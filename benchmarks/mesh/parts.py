"""Failure detection and idle traffic beside serf, and the rows of this folder's other modules that need no release."""

from __future__ import annotations

import asyncio
import random
import shutil
import signal
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial

from benchmarks.mesh import history, mail, streams
from benchmarks.mesh.clusters import Cluster, MeshCluster, SerfCluster
from benchmarks.namespaces import NoNamespaces
from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Samples

_SERF = "serf"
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
        """The number of members in a small cluster."""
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
    return [compared(f"failure detection: a {what} member of {bench.size}", _SERF, samples, unit="s")]


def _pause_rows(bench: MeshBench) -> list[Row]:
    pauses, seconds = bench.scale.pick((4, _PAUSE_S), (1, 0.1))

    async def deaths(cluster: Cluster) -> float:
        return sum([await cluster.dies_of_pause(victim, seconds) for victim in range(pauses)])

    counts = {side: count for side, (count,) in bench.sample(bench.sides, 3, deaths).items()}
    name = f"pauses of {seconds:g} s that end in a death, of {pauses}"
    return [Row(name, "", _SERF, counts[PEERCORE], counts.get(_SERF))]


def _idle_rows(bench: MeshBench) -> list[Row]:
    """A minute has two of serf's exchanges of the whole state."""
    name, small, large = "idle traffic per member, {} members", f"{bench.size} members", bench.scale.pick(50, 4)
    sides: Clusters = {**bench.sides, "large": (MeshCluster, large)}
    samples = bench.sample(sides, 15, partial(Cluster.idle_rate, seconds=bench.scale.pick(60, 3)))
    return [
        compared(name.format(bench.size), _SERF, samples, unit="B/s"),
        compared(name.format(large), small, samples | {small: samples[PEERCORE]}, "large", "B/s"),
    ]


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
}
BENCH = MeshBench
PARTS: Parts = {
    "mail": lambda bench: mail.direct_rows(bench.scale),
    "streams": lambda bench: streams.measure(bench.scale),
    **{name: partial(_in_namespaces, name, part) for name, part in _PARTS.items()},
    "joins": lambda bench: history.join_rows(bench.scale),
    "past": lambda bench: history.past_rows(bench.scale),
}
