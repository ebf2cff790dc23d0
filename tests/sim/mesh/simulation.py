"""One run of a plan, judged by the soak's ledger."""

from __future__ import annotations

import asyncio
import gc
import logging
import re
import sys
import tempfile
import time
import traceback
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

from peercore.mesh.tasks import wire as task_wire
from tests.sim.mesh import disk
from tests.sim.mesh.network import Network
from tests.sim.mesh.plan import Plan
from tests.sim.mesh.trouble import SimulatedTeam
from tests.sim.mesh.world import ORIGIN, World
from tests.soak import journal
from tests.soak.mesh.ledger import MeshLedger
from tests.soak.mesh.member import Part, Tracebacks
from tests.soak.mesh.seats import FOUNDER

_COLLECT_EVERY_S = 60.0


@dataclass
class Outcome:
    """What is known after a run. seconds: simulated ones. events: the last of them."""

    plan: Plan
    problems: list[str]
    digest: str = ""
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    operations: int = 0
    faults: int = 0
    events: tuple[str, ...] = ()


class Simulation(logging.Handler):
    """It replaces the clock, the randomness and the disk of the whole process, which can do nothing else afterwards."""

    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self._plan, self.world, self.ledger = plan, World(plan.seed), MeshLedger()
        self._problems: list[str] = []
        self.operations, self._faults = 0, Counter[str]()
        disk.install()
        journal.write = self._on_line
        task_wire.traceback = SimpleNamespace(format_exception=_format_without_folders)
        logging.getLogger().handlers = [self, Tracebacks(logging.ERROR)]
        logging.getLogger("peercore").setLevel(logging.INFO)
        sys.unraisablehook = lambda what: self._wrong(f"unraisable: {what.exc_value!r} in {what.object!r}")
        gc.disable()  # when it runs would depend on what the process has done before

    def run(self) -> Outcome:
        """Run the plan, until something is wrong."""
        world, begun = self.world, time.process_time()
        # In memory, since the simulated disk decides what a sync takes.
        with tempfile.TemporaryDirectory(
            prefix="sim-", dir="/dev/shm" if Path("/dev/shm").is_dir() else None
        ) as folder:
            try:
                world.run(self._direct(Path(folder)))
            except Exception:
                self._wrong(f"the run has ended early: {traceback.format_exc(limit=-8)}")
        figures = world.now - ORIGIN, time.process_time() - begun, self.operations, self._faults.total()
        return Outcome(self._plan, self._problems, world.digest(), *figures, tuple(world.events))

    async def _direct(self, folder: Path) -> None:
        plan, world = self._plan, self.world
        first = Part(FOUNDER, 0, plan.seed, str(folder / FOUNDER), None, plan.pace, plan.seats)
        team = SimulatedTeam(Network(world), self.ledger, first, self._wrong)
        self._faults = team.counts
        collecting = asyncio.create_task(_collect_garbage())
        await team.start()
        for number in range(plan.rounds):
            await team.ask_all("stir")
            await team.trouble(f"{plan.seed} {number}", plan.intervals, world.now + plan.round_s)
            world.note("the mesh comes to rest")
            calm_since = world.now
            _, disputes = await team.settle()
            self._problems += [f"at rest, {text}" for text in disputes + await team.compare_histories()]
            if not self._problems:
                await team.call_in_calm(calm_since)
            self._problems += self.ledger.faults()
            if self._problems:
                return
            self.at_rest(team)
        await team.stop()
        collecting.cancel()
        gc.collect()

    def at_rest(self, team: SimulatedTeam) -> None:
        """Called after each round that has passed."""

    def _wrong(self, text: str) -> None:
        self.world.is_over = True
        text = text.replace(" | ", "\n    ")  # the journal has a traceback on one line
        self._problems.append(f"at {self.world.now - ORIGIN:.3f}, {text}")

    def _on_line(self, line: str) -> None:
        life = getattr(asyncio._get_running_loop(), "life", None)
        mark, _, rest = line.partition(" ")
        if mark == journal.WRONG:
            self._wrong(f"{life and life.part.name}: {rest}")
        elif not life.is_over:
            self.operations += mark == journal.SENDING
            self.world.trace(line.encode())
            self.world.note(f"{life.part.name} {line}")
            self.ledger.note(life.part.name, life.part.life, mark, *rest.split(" "))

    def emit(self, record: logging.LogRecord) -> None:
        life = getattr(asyncio._get_running_loop(), "life", None)
        if life and not life.is_over:
            self.world.note(f"{life.part.name} logs: {record.getMessage()}")


def _format_without_folders(error: BaseException) -> list[str]:
    """A failed task's traceback is sent, so the length of the checkout's path would change the times of a run."""
    return [re.sub(r'File ".*/', 'File "', text) for text in traceback.format_exception(error)]


async def _collect_garbage() -> None:
    while True:
        await asyncio.sleep(_COLLECT_EVERY_S)
        gc.collect()
