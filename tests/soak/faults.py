"""What befalls the agents, drawn from a seed: to each its own, so that several can be in trouble at a time."""

from __future__ import annotations

import asyncio
import random
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping

from tests.soak.process import AgentProcess

KINDS = KILL, FREEZE, FULL_DISK, STEP, CUT = "kill", "freeze", "full-disk", "clock-step", "cut"
LARGEST_STEP_S = 25.0
"""Either way. Clocks of registries may differ by a minute."""

Fault = Callable[[float], Awaitable[None]]
"""Brings a fault and ends it. Its argument, from 0 to 1, says how bad the fault is."""


async def recur(
    faults: Mapping[str, Fault], dice: random.Random, interval: float, until: float, counts: Counter[str]
) -> None:
    """Bring one of the faults about every `interval` seconds, until that time of the loop, and count them by kind."""
    clock = asyncio.get_running_loop().time
    while faults and clock() + (pause := dice.expovariate(1 / interval)) < until:
        await asyncio.sleep(pause)
        kind = dice.choice([*faults])
        counts[kind] += 1
        await faults[kind](dice.random())


class Trouble:
    """Brings trouble of these kinds to one agent, about every `interval` seconds.

    counts: kind -> how often, of all agents.
    """

    def __init__(
        self, agent: AgentProcess, seed: int, interval: float, kinds: Collection[str], counts: Counter[str]
    ) -> None:
        self._agent = agent
        self._dice = random.Random(f"{seed} {agent.name} faults")
        self._interval = interval
        self._counts = counts
        bring: dict[str, Fault] = {
            KILL: self._kill,
            FREEZE: self._freeze,
            FULL_DISK: self._fill_disk,
            STEP: self._step,
            CUT: self._cut,
        }
        self._faults = {kind: bring[kind] for kind in KINDS if kind in kinds}

    async def run(self, until: float) -> None:
        """Go on until that time of the loop; then everything is as it should be again."""
        await recur(self._faults, self._dice, self._interval, until, self._counts)
        await self._agent.ask("step", 0.0)

    async def _kill(self, share: float) -> None:
        await self._agent.kill()
        await asyncio.sleep(5.0 * share)
        await self._agent.start()
        await self._agent.ask("stir")

    async def _freeze(self, share: float) -> None:
        self._agent.signal(signal.SIGSTOP)
        await asyncio.sleep(8.0 * share**2)
        self._agent.signal(signal.SIGCONT)

    async def _fill_disk(self, share: float) -> None:
        self._agent.disk.fill(self._agent.pid)
        await asyncio.sleep(5.0 * share)
        self._agent.disk.free(self._agent.pid)

    async def _step(self, share: float) -> None:
        await self._agent.ask("step", LARGEST_STEP_S * (2 * share - 1))

    async def _cut(self, share: float) -> None:
        await self._agent.ask("cut", share)
