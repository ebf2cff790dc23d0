"""The program of one run: its subjects, its hosts, and all that they have done."""

from __future__ import annotations

import asyncio
import contextvars
import math
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.sim.mesh.judge.faults import Faults
from tests.sim.mesh.judge.judge import Judge
from tests.sim.mesh.judge.records import Killed, Operation, now
from tests.sim.mesh.network import Network
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.host import Host
from tests.sim.mesh.program.subjects import SUBJECTS
from tests.sim.mesh.world import Stuck, World, running_loop

if TYPE_CHECKING:
    from tests.sim.mesh.plan import Plan


class Program:
    """hosts: all that there ever were. latest: the last life of each peer id. done: the pieces of work, by kind.

    aims: by moment, the fault that waits for it. struck: the faults that have come, by kind and by moment.
    moments: how often each has passed. receiver: the absent host to which work should go at present.
    """

    def __init__(self, plan: Plan, world: World, judge: Judge, root: Path) -> None:
        self.plan, self.world, self.judge, self.root = plan, world, judge, root
        self.network, self.faults, self._loop = Network(world), Faults(world), running_loop()
        self.hosts: list[Host] = []
        self.latest: dict[str, App] = {}
        self.operations: dict[str, Operation] = {}
        self.done: Counter[str] = Counter()
        self.struck: Counter[str] = Counter()
        self.aims: dict[str, Callable[[Host], None]] = {}
        self.moments: Counter[str] = Counter()
        self.receiver: Host | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._stories: list[asyncio.Task[None]] = []
        self._dice = world.dice("work")
        names = {"members", *(kind.partition(".")[0] for kind in (*plan.work, *plan.faults))}
        self.subjects = {name: subject(self) for name, subject in SUBJECTS.items() if name in names}
        self.members = self.subjects["members"]
        self._work = {kind: self.method_of(kind) for kind in plan.work}

    def method_of(self, kind: str) -> Any:
        """Return the method of a subject for a kind of work or fault."""
        subject, _, name = kind.partition(".")
        return getattr(self.subjects[subject], name)

    def team(self) -> list[Host]:
        """Return the hosts that are neither removed nor retired."""
        return [host for host in self.hosts if host.removed_at == math.inf and not host.is_retired]

    def present(self) -> list[App]:
        """Return the lives of the team that are running."""
        return [host.app for host in self.team() if host.app.is_running]

    def operation_of(self, payload: Any) -> Any:
        """Return the operation whose payload has arrived."""
        operation = self.operations[payload["id"]]
        running_loop().app.check("payload-intact", payload == operation.payload, operation)
        return operation

    async def keep_working(self) -> None:
        """Give the running members work at the plan's pace, also those that were removed."""
        while True:
            await asyncio.sleep(self._dice.expovariate(self.plan.pace))
            if apps := [host.app for host in self.hosts if host.app.is_running and not host.loop.is_frozen]:
                app = self._dice.choice(apps)
                app.spawn(self.do_work(Step(app)))

    async def do_work(self, step: Step, *, must_last: bool = False) -> None:
        """Do one piece of work, of a kind that fits the place."""
        step.app.check_alive()
        weights = {
            kind: self.plan.work[kind]
            for kind, method in self._work.items()
            if self.done[kind] < method.work.times
            and (method.work.nests or not step.run)
            and (method.work.lasts or not must_last)
        }
        if weights:
            (kind,) = step.dice.choices([*weights], [*weights.values()])
            self.done[kind] += 1
            try:
                await self._work[kind](step)
            except Killed:
                raise
            except Exception as error:  # or it would pass for an error of the handler around it
                step.app.fail(error)

    # -- outside all members

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run something that no member's end can stop. An error that leaves it fails the run."""
        self._tasks.add(task := contextvars.Context().run(self._loop.create_task, work))
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self.judge.wrong("".join(traceback.format_exception(error, limit=-8)))

    def stage(self, story: Coroutine[Any, Any, None]) -> None:
        """`spawn` something that must be over before the next rest."""
        self._stories.append(self.spawn(story))

    async def finish_stories(self) -> None:
        while self._stories:
            await self._stories.pop()

    async def run_on(self, app: App, work: Coroutine[Any, Any, Any]) -> Any:
        """Return the result of something that a running life does, or None if that life ends first."""
        task = app.spawn(work)
        await self.until(lambda: task.done() or app.ended_at < math.inf, f"{app} has finished {work.__qualname__}")
        return task.result() if task.done() and not (task.cancelled() or task.exception()) else None

    async def until(self, condition: Callable[[], object], what: str, within: float = 300.0) -> None:
        """Wait for a condition, and fail the run if it does not come about."""
        begun = now()
        while not condition():
            if (waited := now() - begun) > within:
                raise Stuck(f"after {within:g} s it is still not true that {what}")
            await asyncio.sleep(min(0.02 + waited / 10, 0.5))
