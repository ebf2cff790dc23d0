"""Brings the faults of a plan: at random, at the moments that the promises speak of, and as a sender's absence."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.sim.mesh.judge import faults as kinds
from tests.sim.mesh.judge.faults import CUT, KILL, POWER, STOP, hits
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.host import Host
from tests.sim.mesh.program.program import Program

_ROLL = "restart-all"
_LONGEST_S = 45.0
"""Long enough to be taken for dead, and to be forgotten if the member has no folder."""
_LARGEST_STEP_S = 6 * 3600.0
"""Less than the life of a ticket."""
_PIECES_BEFORE_AN_ABSENCE = 8


class Trouble:
    """Faults overlap freely, except that a host has one of each kind at a time."""

    _AIMED = STOP, KILL, POWER, CUT, kinds.FREEZE, kinds.SUSPEND, kinds.RESET, kinds.FULL_DISK
    KINDS = (
        *(*_AIMED, _ROLL, kinds.MOVE, kinds.RESTORE, kinds.SLOW_DISK, kinds.STEP),
        *(kinds.PARTITION, kinds.ONE_WAY, kinds.REFUSE, kinds.SLOW_LINE, kinds.LOSSY_LINE),
    )

    def __init__(self, program: Program) -> None:
        self._program, self._network, self._faults = program, program.network, program.faults
        self._dice = program.world.dice("faults")
        self._moments = [name for subject in program.subjects.values() for name in subject.moments]
        self._lasting: list[asyncio.Task[None]] = []

    async def bring(self, seconds: float) -> None:
        """Begin faults for so long, and return when all have ended."""
        plan, dice, end = self._program.plan, self._dice, now() + seconds
        # The promises speak most of the ends of processes and of cuts.
        weights = [weight * (3 if kind in (STOP, KILL, CUT) else 1) for kind, weight in plan.faults.items()]
        while plan.faults and now() + (pause := dice.expovariate(1 / plan.fault_every_s)) < end:
            await asyncio.sleep(pause)
            (kind,) = dice.choices([*plan.faults], weights)
            if kind in self._AIMED and (moments := self._free_moments()) and dice.random() < 0.7:
                self._program.aims[dice.choice(moments)] = partial(self._strike, kind)
            else:
                self._strike(kind, dice.choice(self._program.team()))
        await asyncio.sleep(end - now())
        self._program.aims.clear()
        await asyncio.gather(*self._lasting)
        self._lasting.clear()

    def _free_moments(self) -> list[str]:
        """Return those that this run's work brings about, and that have been hit least."""
        program = self._program
        free = [name for name in self._moments if program.moments[name] and name not in program.aims]
        return [name for name in free if program.struck[name] == min(program.struck[each] for each in free)]

    def _strike(self, kind: str, host: Host) -> None:
        """Begin a fault at this instant, which may be in the middle of that host's code."""
        seconds = _LONGEST_S * self._dice.random() ** 3
        stories = {_ROLL: self._restart_all, kinds.MOVE: self._move, kinds.RESTORE: self._restore}
        if "." in kind:
            rest = self._program.method_of(kind)(seconds)
        elif kind not in kinds.DOWN and hits(host, [kind], now(), now()):
            return
        elif kind in stories:
            rest = stories[kind](host, seconds)
        else:
            (stack := ExitStack()).enter_context(self._state(kind, host))
            rest = _close_after(seconds, stack)
        self._program.struck[kind] += 1
        self._lasting.append(self._program.spawn(rest))

    def _state(self, kind: str, host: Host) -> AbstractContextManager[None]:
        if kind in kinds.DOWN:
            return host.kept_down(kind)
        if kind in kinds.STILL:
            return self._stand_still(kind, host)
        if kind in (kinds.PARTITION, kinds.ONE_WAY):
            return self._partition(kind)
        return self._spoil(kind, host)

    @contextmanager
    def _stand_still(self, kind: str, host: Host) -> Iterator[None]:
        with ExitStack() as stack:
            if host.app.is_running and not host.loop.is_frozen:
                stack.enter_context(self._faults.lasting(kind, host))
                host.loop.freeze(suspends=kind == kinds.SUSPEND)
                stack.callback(host.loop.thaw)
                if kind == kinds.SUSPEND:
                    stack.enter_context(self._network.cut(host.name))
            yield

    @contextmanager
    def _partition(self, kind: str) -> Iterator[None]:
        hosts = self._dice.sample(self._program.hosts, len(self._program.hosts))
        split, end = sorted(self._dice.sample(range(1, len(hosts) + 1), 2))
        ones, others = hosts[:split], hosts[split:end]  # the rest reach both sides
        with ExitStack() as stack:
            for near, far in ((ones, others), (others, ones)):
                for host in near:
                    stack.enter_context(self._faults.lasting(kind, host, far))
                if near is ones or kind == kinds.PARTITION:
                    stack.enter_context(self._network.dropping([*map(str, near)], [*map(str, far)]))
            yield

    @contextmanager
    def _spoil(self, kind: str, host: Host) -> Iterator[None]:
        """Spoil a host's line, disk or clock."""

        def set_for_now(thing: object, name: str, value: object) -> None:
            stack.callback(setattr, thing, name, getattr(thing, name))
            setattr(thing, name, value)

        def set_line(fields: dict[str, float]) -> None:
            network.lines[host.name] = replace(network.lines[host.name], **fields)

        network, badness = self._network, self._dice.random()
        with self._faults.lasting(kind, host), ExitStack() as stack:
            match kind:
                case kinds.CUT:
                    stack.enter_context(network.cut(host.name))
                case kinds.RESET:
                    network.reset(host.name)
                case kinds.REFUSE:
                    stack.enter_context(network.refusing(host.name))
                    if badness > 0.5:
                        network.reset(host.name)
                case kinds.SLOW_LINE | kinds.LOSSY_LINE:
                    slow = {"delay_s": badness, "bytes_per_s": 125_000 * 10 ** (1 - badness)}
                    set_line(changes := slow if kind == kinds.SLOW_LINE else {"loss": 0.2 * badness})
                    stack.callback(set_line, {name: getattr(host.usual_line, name) for name in changes})
                case kinds.FULL_DISK:
                    set_for_now(host.disk, "is_full", host.seat.has_folder)
                case kinds.SLOW_DISK:
                    set_for_now(host.disk, "sync_s", 0.02 * 25**badness)
                case kinds.STEP:
                    set_for_now(host, "clock_error", self._dice.choice((-1, 1)) * _LARGEST_STEP_S**badness)
            yield

    async def _restore(self, host: Host, seconds: float) -> None:
        """Back a running member's folder up, and later replace the whole folder with that backup."""
        if not (host.folder and host.app.is_running):
            return
        fault = self._faults.begin(kinds.RESTORE, host)
        host.disk.copy(Path(host.folder), backup := Path(f"{host.folder}.backup-{fault.begun}"))
        await asyncio.sleep(seconds)
        if host.app.is_running and self._program.members.may_restore(host, fault.begun):
            host.end(KILL)
            host.disk.restore(Path(host.folder), backup)
            self._faults.end(fault)
        else:
            self._faults.remove(fault)
            host.faults.remove(fault)

    async def _move(self, host: Host, seconds: float) -> None:
        """Restart a member at another address. Admins and hubs stay, since the open tickets name them."""
        if not (host.seat.is_admin or host.seat.is_hub):
            with self._faults.lasting(kinds.MOVE, host), host.kept_down(STOP):
                await self._program.until(lambda: not host.is_running, f"{host} has stopped")
                self._network.addresses[host.name] = f"{host}-{next(self._network.numbers)}"
                await asyncio.sleep(seconds)

    async def _restart_all(self, _: Host, seconds: float) -> None:
        """Stop all in one order, and start them in another."""

        async def restart(host: Host) -> None:
            await asyncio.sleep(first := self._dice.uniform(0, seconds / 2))
            with host.kept_down(STOP):
                await asyncio.sleep(self._dice.uniform(seconds / 2, seconds) - first)

        await asyncio.gather(*map(restart, self._program.team()))

    async def keep_a_sender_away(self, rest: Callable[[], Awaitable[None]]) -> None:
        """Let a member leave something for one that is down, and be down itself until that one has been judged."""

        async def work_and_go(app: App) -> None:
            for _ in range(_PIECES_BEFORE_AN_ABSENCE):
                await program.do_work(Step(app), must_last=True)
            if dice.random() < 0.6:
                await asyncio.sleep(3)  # which lets the others take their copies
            app.check_alive()
            absence.enter_context(app.host.kept_down(dice.choice((STOP, KILL, POWER))))

        program, dice = self._program, self._dice
        # Hubs are what bridges an absence, so they are the last choice.
        hosts = sorted(program.team(), key=lambda host: dice.random() + 0.8 * host.seat.is_hub)
        receiver = next(host for host in hosts if host.folder)
        sender = next(host for host in hosts if host is not receiver)
        with ExitStack() as absence:
            with receiver.kept_down(dice.choice((STOP, KILL))):
                await asyncio.sleep(3 * dice.random())
                await program.until(lambda: sender.app.is_running, f"{sender} runs")
                program.receiver = receiver
                await program.run_on(app := sender.app, work_and_go(app))
                program.receiver = None
                await program.until(lambda: app.ended_at < now(), f"{app} has ended")
            await rest()


async def _close_after(seconds: float, stack: ExitStack) -> None:
    await asyncio.sleep(seconds)
    stack.close()
