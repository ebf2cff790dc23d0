"""``python -m tests.sim.mesh.crowd`` prints what one more join costs among 50, 100 and 200 members, in virtual time.

Real members in such numbers starve the CPUs of a small machine. Here each has a loop that is never late.
"""

from __future__ import annotations

import asyncio
import resource
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.sim.mesh.scenario import Team
from tests.sim.mesh.world import World

_SIZES = 50, 100, 200
_WINDOW_S = 4.0
"""Within it, all have compared their lists."""


async def _grow(team: Team) -> None:
    members = [await team.start("member-0", create=True)]

    async def add() -> None:
        name = f"member-{len(members)}"
        members.append(await team.start(name, join=await members[0].invite(name)))

    def read() -> tuple[float, float, int]:
        return team.now, time.process_time(), sum(each.node.get_stats()["bytes_sent"] for each in members)

    def lists(member: Any, name: str) -> bool:
        return name in member.members and member.members[name].status == "alive"

    for size in _SIZES:
        while len(members) < size:
            await add()
        await asyncio.sleep(_WINDOW_S)
        rested = read()
        await asyncio.sleep(_WINDOW_S)
        begun = read()
        await add()
        for member in members:
            while not lists(member, members[-1].name):
                await asyncio.sleep(0.01)
        seconds = team.now - begun[0]
        await asyncio.sleep(_WINDOW_S - seconds)
        cpu, sent = (
            (last - now) - (now - first) for first, now, last in list(zip(rested, begun, read(), strict=True))[1:]
        )
        idle = (begun[1] - rested[1]) / _WINDOW_S
        print(
            f"{size} members: all list the newcomer after {seconds:.2f} s. The join takes {cpu:.2f} s of CPU and "
            f"{sent / 1000:.0f} kB, and an idle second {idle:.2f} s of CPU.",
            flush=True,
        )


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    with tempfile.TemporaryDirectory(prefix="sim-", dir="/dev/shm") as root:
        sys.exit(Team(World(0), Path(root)).play(_grow, limit_s=3600) or None)
