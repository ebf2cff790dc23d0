"""``python -m benchmarks.mesh.fleet [--quick] [job | restart | write]...`` compares bytes among 30 members and among 6.

The members are real, have folders, share one event loop, and talk over TCP on loopback. One of them is a hub. A figure
is the median of five rounds. It counts what the links have sent, less what the idle mesh sends in the same time.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.mesh.pair import Increment, task
from benchmarks.mesh.past import OPTIONS
from benchmarks.run_scale import run_scale
from peercore import Mesh
from peercore.base.open_files import raise_limit
from peercore.base.waiting import poll_until
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import Scale

_TIMEOUT_S = 120.0
_ABSENCE_S = 1.0
_WRITE_PAUSE_S = 0.2
"""Keeps successive writes out of one batch."""


async def _until(condition: Callable[[], bool], what: str) -> None:
    await poll_until(condition, _TIMEOUT_S)
    if not condition():
        raise ResultsDiffer(f"after {_TIMEOUT_S:g} s, {what}")


class _Fleet:
    """A hub and its members. The last member does the work."""

    def __init__(self, root: Path, scale: Scale) -> None:
        self._root, self._scale = root, scale
        self._hub = Mesh(root / "hub", create=True, name="hub", hub=True, **OPTIONS)
        self._members: list[Mesh] = []

    async def start(self, size: int) -> None:
        await self._hub.start()
        ticket = await self._hub.invite(uses=size)
        for name in (f"member-{number}" for number in range(size - 1)):
            self._members.append(Mesh(self._root / name, join=ticket, name=name, **OPTIONS))
            await self._members[-1].start()
        await self._until_whole()

    async def stop(self) -> None:
        await asyncio.gather(*(each.stop() for each in [*self._members, self._hub]))

    async def job(self) -> float:
        *others, submitter = self._members
        for worker in [self._hub, *others]:
            worker.tasks.serve(Increment)

        async def run_job() -> None:
            if await task(submitter, 1) != 2:
                raise ResultsDiffer("a job has a wrong result")

        return await self._bytes_for(run_job, self._scale.pick(50, 2), [submitter])

    async def restart(self) -> float:
        async def restart_hub() -> None:
            await self._hub.stop()
            await asyncio.sleep(_ABSENCE_S)
            self._hub = Mesh(self._root / "hub", hub=True, **OPTIONS)
            await self._hub.start()
            await self._until_whole()

        return await self._bytes_for(restart_hub, 1, self._members)

    async def write(self) -> float:
        holders = [self._hub, *self._members]
        copies = [(await each.space("plan")).map("notes") for each in holders]

        async def write_note() -> None:
            copies[-1][key := str(len(copies[-1]))] = "x" * 100
            await _until(lambda: all(key in each for each in copies), "a holder lacks a write")
            await asyncio.sleep(_WRITE_PAUSE_S)

        return await self._bytes_for(write_note, self._scale.pick(10, 1), holders)

    async def _until_whole(self) -> None:
        def is_whole(mesh: Mesh) -> bool:
            alive = sum(each.status == "alive" for each in mesh.members.values())
            return alive > len(self._members) and mesh.hubs.get_stats()["reservations"] == 1

        await _until(lambda: all(map(is_whole, self._members)), "a member misses another or its relay")

    async def _bytes_for(self, work: Callable[[], Awaitable[None]], times: int, senders: Sequence[Mesh]) -> float:
        """Return what one of the senders sends for one piece of work, including what follows in the next seconds."""

        def sent() -> int:
            return sum(each.node.get_stats()["bytes_sent"] for each in senders)

        async def window(count: int) -> tuple[int, float]:
            before, begun = sent(), time.monotonic()
            for _ in range(count):
                await work()
            await asyncio.sleep(self._scale.pick(3.0, 0.1))
            return sent() - before, time.monotonic() - begun

        await window(1)  # the first time opens links and sessions
        samples = []
        for _ in range(self._scale.pick(5, 1)):
            (idle, idle_s), (busy, busy_s) = await window(0), await window(times)
            samples.append((busy - idle * busy_s / idle_s) / times / len(senders))
        return median(samples)


ROWS = {
    "job": ("by the submitter, for a single job", _Fleet.job, 2.0),
    "restart": ("by each member, for a hub's restart", _Fleet.restart, 3.0),
    "write": ("by each member, for a write to a space that all hold", _Fleet.write, 6.0),
}
"""Each row's title, its measurement, and the highest ratio that passes."""


async def _measure(row: Callable[[_Fleet], Awaitable[float]], size: int, scale: Scale) -> float:
    with TemporaryDirectory() as root:
        fleet = _Fleet(Path(root), scale)
        try:
            await fleet.start(size)
            return await row(fleet)
        finally:
            await fleet.stop()


def main(words: Sequence[str]) -> str | None:
    """Print the rows, and return a complaint or None."""
    names = [word for word in words if word != "--quick"]
    if not set(names) <= set(ROWS):
        return f"usage: python -m benchmarks.mesh.fleet [--quick] [{' | '.join(ROWS)}]..."
    scale = run_scale(is_quick="--quick" in words)
    sizes, too_high = scale.pick((6, 30), (2, 3)), []
    print(f"| Bytes sent | Among {sizes[0]} | Among {sizes[1]} | Ratio | At most |\n|---|---|---|---|---|")
    for title, row, limit in (ROWS[name] for name in names or ROWS):
        few, many = (asyncio.run(_measure(row, size, scale)) for size in sizes)
        print(f"| {title} | {few:,.0f} | {many:,.0f} | {many / few:.2f} | {limit:g} |", flush=True)
        if many > limit * few and not scale.quick:
            too_high.append(title)
    return f"too many bytes are sent {'; '.join(too_high)}" if too_high else None


if __name__ == "__main__":
    raise_limit()
    sys.exit(main(sys.argv[1:]))
