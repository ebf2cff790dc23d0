"""The faults that only a simulator can bring, beside those of the soak."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from peercore.base import clock
from tests.sim.mesh import plan
from tests.sim.mesh.network import Line, Network
from tests.sim.mesh.process import Process
from tests.soak.faults import CUT, FREEZE, FULL_DISK, KILL, STEP, recur
from tests.soak.mesh.ledger import RECOVERY_S, MeshLedger
from tests.soak.mesh.member import Part
from tests.soak.mesh.seats import FOUNDER, REPLACEABLE, STEADY, VISITOR
from tests.soak.mesh.team import REPLACE, RESTART, Team, last, together

_LARGEST_STEP_S = 6 * 3600.0
"""Less than the life of a ticket."""
_CALM_CALLS = 12
"""Of each member in each round, which is enough to reach all others."""


class SimulatedTeam(Team):
    """Faults of one process come one at a time. Those of the network, the disks and the clocks overlap them."""

    def __init__(self, network: Network, ledger: MeshLedger, first: Part, wrong: Callable[[str], None]) -> None:
        super().__init__(network, ledger, first, lambda seat, part: Process(seat, part, network, wrong), wrong)
        self._world, self._dice = network.world, network.world.dice("faults")
        self._lines = {seat: Line(0.0001 * 400 ** self._dice.random()) for seat in first.seats}
        network.lines.update(self._lines)

    async def trouble(self, seed: str, intervals: dict[str, float], until: float) -> None:
        """Bring each kind of fault at its interval until that time. None outlasts the call."""
        everybody = list(self._seats)
        mortals = [name for name, seat in self._seats.items() if seat.fate != STEADY]
        with_disk = [name for name in everybody if name != VISITOR]
        faults: dict[str, tuple[Any, list[str] | None]] = {
            KILL: (partial(self._interrupt, KILL), mortals),
            RESTART: (partial(self._interrupt, RESTART), mortals),
            plan.POWER: (self._lose_power, mortals),
            plan.MOVE: (self._move, mortals),
            plan.ROLL: (partial(self._restart_all, mortals), None),
            FREEZE: (self._freeze, everybody),
            CUT: (self._cut, everybody),
            plan.PARTITION: (partial(self._partition, plan.PARTITION), None),
            plan.ONE_WAY: (partial(self._partition, plan.ONE_WAY), None),
            plan.RESET: (self._reset, everybody),
            plan.REFUSE: (self._refuse, everybody),
            plan.SLOW_LINE: (partial(self._spoil_line, plan.SLOW_LINE), everybody),
            plan.LOSSY_LINE: (partial(self._spoil_line, plan.LOSSY_LINE), everybody),
            FULL_DISK: (self._fill_disk, with_disk),
            plan.SLOW_DISK: (self._slow_disk, with_disk),
            plan.RESTORE: (self._restore, mortals),
            STEP: (self._step_clock, everybody),
        }
        if any(seat.fate == REPLACEABLE for seat in self._seats.values()):
            faults[REPLACE] = self._replace, None

        async def bring(kind: str, dice: random.Random, share: float) -> None:
            fault, seats = faults[kind]
            victim = [dice.choice(seats)] if seats else []
            self._world.note(f"fault: {kind} {' '.join(victim)} {share:.2f}")
            await fault(*victim, share)
            self._world.note(f"fault over: {kind} {' '.join(victim)}")

        plans = []
        for kind in filter(faults.__contains__, intervals):
            dice = random.Random(f"{seed} {kind}")
            plans.append(recur({kind: partial(bring, kind, dice)}, dice, intervals[kind], until, self.counts))
        await together(*plans, asyncio.sleep(until - clock.monotonic()))

    async def call_in_calm(self, since: float) -> None:
        """Let all members call each other once the faults, which ended at that time, excuse no failure any more."""
        await asyncio.sleep(since + RECOVERY_S + 1 - clock.monotonic())
        await self.ask_all("call_around", _CALM_CALLS)

    @asynccontextmanager
    async def _disturbing(self, seats: list[str]) -> AsyncIterator[None]:
        """Enter a fault's time in the ledger, without waiting for the other faults of these seats."""
        begun, names = clock.monotonic(), [self.members[seat].name for seat in seats]
        yield
        for name in dict.fromkeys(names + [self.members[seat].name for seat in seats]):
            self._ledger.disturb(name, begun, clock.monotonic())

    # -- processes

    async def _lose_power(self, seat: str, share: float) -> None:
        async with self._fault(plan.POWER, seat):
            await self.members[seat].kill(loses_power=True)
            self._ledger.lose_power(self.members[seat].name, self.members[seat].task.life - 1)
            await last(share)
            await self._return(seat)

    async def _restore(self, seat: str, share: float) -> None:
        """Back a running member's folder up, and later replace the whole folder with that backup."""
        if seat == VISITOR:
            return
        async with self._busy[seat]:
            member = self.members[seat]
            backup = Path(f"{member.task.folder}.backup-{self.counts[plan.RESTORE]}")
            member.disk.copy(Path(member.task.folder), backup)
            self._ledger.back_up(member.name, member.task.life)
            await last(share)
        async with self._fault(plan.RESTORE, seat):
            # The founder may be alone in knowing of a removal, which a restore would undo.
            if member is self.members[seat] and not (seat == FOUNDER and self._ledger.has_pending_removal()):
                await member.kill()
                self._ledger.restore(member.name, member.task.life - 1)
                member.disk.restore(Path(member.task.folder), backup)
                await self._return(seat)

    async def _move(self, seat: str, share: float) -> None:
        """Restart a member at another address. The founder stays, since the open tickets name it."""
        if seat != FOUNDER:
            async with self._fault(plan.MOVE, seat):
                await self.members[seat].stop()
                self._network.addresses[seat] = f"{seat}-{next(self._network.numbers)}"
                await last(share)
                await self._return(seat)

    async def _restart_all(self, seats: list[str], share: float) -> None:
        """Stop all that may stop in one order, and start them in another."""
        async with AsyncExitStack() as stack:
            for seat in reversed(seats):  # the founder last, as a replacement takes their locks
                await stack.enter_async_context(self._fault(plan.ROLL, seat))
            for action in (lambda seat: self.members[seat].stop(), self._return):
                await together(*(_after(self._dice.uniform(0, 10 * share), action, seat) for seat in seats))

    # -- the network

    async def _partition(self, kind: str, share: float) -> None:
        seats = self._dice.sample(list(self._seats), len(self._seats))
        split, end = sorted(self._dice.sample(range(1, len(seats) + 1), 2))
        ones, others = seats[:split], seats[split:end]  # the rest reach both sides
        backwards = (others, ones) if kind == plan.PARTITION else ([], [])
        async with self._disturbing(ones + others):
            with self._network.dropping(ones, others), self._network.dropping(*backwards):
                await last(share)

    async def _reset(self, seat: str, share: float) -> None:
        """It excuses nothing, since a link resumes on its next connection."""
        self._network.reset(seat)

    async def _refuse(self, seat: str, share: float) -> None:
        async with self._disturbing([seat]):
            with self._network.refusing(seat):
                if self._dice.random() < 0.5:
                    self._network.reset(seat)
                await last(share)

    async def _spoil_line(self, kind: str, seat: str, share: float) -> None:
        badness, lines = self._dice.random(), self._network.lines
        slow = {"delay_s": badness, "bytes_per_s": 125_000 * 10 ** (1 - badness)}
        changes = slow if kind == plan.SLOW_LINE else {"loss": 0.2 * badness}
        async with self._disturbing([seat]):
            lines[seat] = replace(lines[seat], **changes)
            await last(share)
            lines[seat] = replace(lines[seat], **{name: getattr(self._lines[seat], name) for name in changes})

    # -- disks and clocks, which excuse no call

    async def _fill_disk(self, seat: str, share: float) -> None:
        """The member may be killed or restarted meanwhile, except the founder, which also has to admit and remove."""
        async with self._busy[seat] if seat == FOUNDER else nullcontext():
            (member := self.members[seat]).disk.is_full = True
            self._ledger.fill_disk(member.name, member.task.life)
            await last(share)
            member.disk.is_full = False
            self._ledger.free_disk(member.name, member.task.life, clock.monotonic())

    async def _slow_disk(self, seat: str, share: float) -> None:
        usual = (disk := self.members[seat].disk).sync_s
        disk.sync_s = 0.02 * 25 ** self._dice.random()
        await last(share)
        disk.sync_s = usual

    async def _step_clock(self, seat: str, share: float) -> None:
        (member := self.members[seat]).clock_error = self._dice.choice((-1, 1)) * _LARGEST_STEP_S ** self._dice.random()
        await last(share)
        member.clock_error = 0.0


async def _after(seconds: float, action: Callable[[str], Any], seat: str) -> None:
    await asyncio.sleep(seconds)
    await action(seat)
