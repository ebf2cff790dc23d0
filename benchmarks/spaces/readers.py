"""``python -m benchmarks.spaces.readers [--quick]``: the CPU time of an event while readers of other kinds wait.

One member with a state directory appends events one at a time, and reads each. At the end of a sample every other
reader must get an event of its own kind, which shows that it was still following. The run fails below its floor.
"""

from __future__ import annotations

import asyncio
import sys
import time
from functools import partial

from benchmarks.run_scale import run_scale
from benchmarks.servers import temporary_folder
from peercore import Mesh
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale
from peercore.mesh.spaces.space import Space

FLOOR = 0.5
_READERS = 300
_EVENTS = 1000
_ALONE = "no other readers"


async def _nanoseconds_each(space: Space, other_readers: int, count: int) -> float:
    kinds = [f"other-{number}" for number in range(other_readers)]
    waiting = [asyncio.ensure_future(anext(space.events(kind=kind))) for kind in kinds]
    reader = space.events(kind="token")
    await asyncio.gather(anext(reader), space.append("token"))  # meanwhile the other readers catch up

    begun = time.process_time_ns()
    for number in range(count):
        read, appended = await asyncio.gather(anext(reader), space.append("token", number))
        if read != appended:
            raise ResultsDiffer(f"the reader got {read} instead of {appended}")
    used = time.process_time_ns() - begun

    if await asyncio.gather(*map(space.append, kinds)) != await asyncio.gather(*waiting):
        raise ResultsDiffer("a reader of another kind got the wrong event")
    return used / count


def _sample(other_readers: int, count: int) -> float:
    async def run() -> float:
        async with Mesh(folder / "member", create=True, listen=None) as mesh:
            return await _nanoseconds_each(await mesh.space("chat"), other_readers, count)

    with temporary_folder() as folder:
        return asyncio.run(run())


def measure(scale: Scale) -> Row:
    """Return the row. Its ratio is 1 if the other readers cost nothing, and 0.5 if they double the CPU time."""
    count = scale.pick(_EVENTS, 10)
    sides = [Side(PEERCORE, partial(_sample, _READERS, count)), Side(_ALONE, partial(_sample, 0, count))]
    name = f"append and read an event, {_READERS} readers of other kinds, CPU"
    return compared(name, _ALONE, interleave(sides, scale.wall_rounds))


def main(words: list[str]) -> str | None:
    """Print the row, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.spaces.readers [--quick]"
    print(rows_table([row := measure(run_scale(is_quick=bool(words)))]))
    return "below the floor" if row.ratio and row.ratio.median < FLOOR and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
