"""What one more join costs a mesh of real members, which all run on one event loop and have folders."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.mesh.past import OPTIONS
from peercore import Mesh
from peercore.base.open_files import raise_limit
from peercore.base.waiting import poll_until
from peercore.bench.rounds import ResultsDiffer

_TIMEOUT_S = 120.0


class Join(NamedTuple):
    """Medians. A join begins with `invite`, and the totals cover the comparisons of lists that follow it."""

    members: int
    wall_ms: float  # until every member lists the newcomer as alive
    total_cpu_ms: float  # these two are without what the idle mesh needs in the same time
    total_bytes: float
    idle_cpu_ms: float  # of all members in a second
    threads: int
    descriptors: int


class _Crowd:
    def __init__(self, root: Path) -> None:
        self.members: list[Mesh] = []
        self._root = root

    async def add(self) -> None:
        """Return when every member lists one more."""
        name = f"member-{len(self.members)}"
        ticket = await self.members[0].invite(name) if self.members else None
        await (member := Mesh(self._root / name, create=not ticket, join=ticket, name=name, **OPTIONS)).start()
        self.members.append(member)
        unaware = list(self.members)

        def is_known() -> bool:
            while unaware and name in unaware[-1].members and unaware[-1].members[name].status == "alive":
                unaware.pop()
            return not unaware

        await poll_until(is_known, _TIMEOUT_S)
        if unaware:
            raise ResultsDiffer(f"{unaware[-1].name} does not list {name} as alive after {_TIMEOUT_S} s")

    def read(self) -> tuple[float, float, int]:
        """Return the wall clock, the CPU time and the bytes that all members have sent on their links."""
        return time.perf_counter(), time.process_time(), sum(m.node.get_stats()["bytes_sent"] for m in self.members)

    async def settle(self, window_s: float) -> None:
        """Wait until all have the same statements, and then for the comparisons that confirm it."""

        def is_in_step() -> bool:
            return len({each._roster.digest for each in self.members}) == 1

        await poll_until(is_in_step, _TIMEOUT_S, interval=0.25)
        if not is_in_step():
            raise ResultsDiffer(f"the members' lists still differ after {_TIMEOUT_S} s")
        await asyncio.sleep(window_s)

    async def measure(self, window_s: float) -> tuple[float, ...]:
        """Return the figures of `Join` for one idle window, and one that begins with a join."""
        rested = self.read()
        await asyncio.sleep(window_s)
        begun = self.read()
        await self.add()
        wall = time.perf_counter() - begun[0]
        await self.settle(window_s)
        ended = self.read()
        idle_cpu, idle_bytes = ((begun[at] - rested[at]) / (begun[0] - rested[0]) for at in (1, 2))
        seconds, total_cpu, sent = (after - before for before, after in zip(begun, ended, strict=True))
        return (
            wall * 1e3,
            (total_cpu - idle_cpu * seconds) * 1e3,
            sent - idle_bytes * seconds,
            idle_cpu * 1e3,
        )


async def joins(root: Path, sizes: Sequence[int], rounds: int, window_s: float) -> AsyncIterator[Join]:
    """Grow one mesh, and measure `rounds` joins around each of the sizes."""
    raise_limit()  # the usual 1,024 descriptors are too few
    crowd = _Crowd(root)
    try:
        for size in sizes:
            # One at a time, since the work of many joins at once starves the loop that all members share here.
            while len(crowd.members) < size - rounds // 2:
                await crowd.add()
            await crowd.settle(window_s)
            samples = [await crowd.measure(window_s) for _ in range(rounds)]
            wall, total_cpu, sent, idle = map(median, zip(*samples, strict=True))
            threads, descriptors = (len(os.listdir(f"/proc/self/{each}")) for each in ("task", "fd"))
            yield Join(size, wall, total_cpu, sent, idle, threads, descriptors)
    finally:
        await asyncio.gather(*(each.stop() for each in crowd.members))
