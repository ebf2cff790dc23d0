"""A machine with one member's program, and a supervisor that starts the program whenever nothing keeps it down."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import DOWN, JOIN, POWER, STOP, Fault
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.network import Line
from tests.sim.mesh.process import Process
from tests.sim.mesh.program.app import App
from tests.sim.mesh.seats import Seat
from tests.sim.mesh.world import Event, running_loop

if TYPE_CHECKING:
    from tests.sim.mesh.program.program import Program

_RESTART_S = 0.2


class Host(Process):
    """lives: all so far. faults: its own. is_retired: it starts no more. A member's name may differ from its host's."""

    def __init__(self, program: Program, seat: Seat, name: str, ticket: str | None) -> None:
        folder = str(program.root / name) if seat.has_folder else None
        super().__init__(name, name, folder, program.network, program.judge.wrong)
        self.program, self.seat, self.ticket = program, seat, ticket
        self.lives: list[App] = []
        self.faults: list[Fault] = []
        self.removed_at, self.is_retired = math.inf, False
        self.usual_line = Line(0.0001 * 400 ** program.world.dice(f"line of {name}").random())
        self._holds, self._changed = 0, Event()
        program.network.lines[name] = self.usual_line
        program.hosts.append(self)
        program.faults.begin(JOIN, self)
        self._begin_life()
        program.spawn(self._supervise())

    def __str__(self) -> str:
        return self.name

    @property
    def app(self) -> App:
        """The present life, or else the last."""
        return self.lives[-1]

    @property
    def is_kept_down(self) -> bool:
        return self.is_retired or self._holds > 0

    def end(self, how: str) -> None:
        """Begin a `STOP`, or end the present life at once by `KILL` or `POWER`. Code of that life may call this."""
        app = self.app
        if app.ended_at < math.inf or (app.ended_by and how == STOP):
            return
        self.program.faults.begin(how, self)
        app.ended_by = how
        if how == STOP:
            app.stopping_at = now()
        else:
            app.on_killed()
            self.program.spawn(self.kill(loses_power=how == POWER))
        self._changed.set()

    @contextmanager
    def kept_down(self, how: str) -> Iterator[None]:
        """`end` the present life, and begin no other until the block is left."""
        self._holds += 1
        self.end(how)
        yield
        self._holds -= 1
        self._changed.set()

    def take_down(self, how: str, after_s: float, seconds: float) -> None:
        """Have it `kept_down` soon, for a piece of work that needs this fault."""

        async def story() -> None:
            await asyncio.sleep(after_s)
            with self.kept_down(how):
                await asyncio.sleep(seconds)

        self.program.stage(story())

    def retire(self) -> None:
        """Stop for good."""
        self.is_retired = True
        self.end(STOP)

    def on_started(self) -> None:
        """End the faults that have kept it down."""
        for fault in self.faults:
            if fault.kind in DOWN and fault.ended == math.inf:
                self.program.faults.end(fault)

    async def _supervise(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self.app.ended_by:
                await self.stop()
                await asyncio.sleep(_RESTART_S)
                if not self.is_kept_down:
                    self._begin_life()

    def _begin_life(self) -> None:
        self.begin()
        self.loop.app = App(self)
        self.lives.append(self.loop.app)
        self.app.begin()

    async def _wind_up(self) -> None:
        await running_loop().app.wind_up()
