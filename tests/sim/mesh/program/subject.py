"""A subject is one feature of the mesh as a program uses it: its handlers, its kinds of work, and its own faults."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

from tests.sim.mesh.judge.judge import Rules
from tests.sim.mesh.judge.records import Script

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program


@dataclass(frozen=True)
class Work:
    """Marks an async method of a `Step` as a kind of work.

    chance: that a seed with this subject draws it. nests: handlers do it too, so it must not wait for other handlers
    without end. lasts: what it leaves behind must outlast its member's absence. times: at most so often in a run.
    """

    weight: float = 1.0
    chance: float = 0.6
    nests: bool = False
    lasts: bool = False
    times: float = float("inf")

    def __call__(self, method: Any) -> Any:
        method.work = self
        return method


def fault(method: Any) -> Any:
    """Mark an async method as a kind of fault. It gets the seconds for which to last, and runs outside all members."""
    method.is_fault = True
    return method


class Subject:
    """One object serves all members of a run. moments: those that it reports to `App.moment`, for faults to aim at."""

    name: ClassVar[str]
    moments: ClassVar[tuple[str, ...]] = ()
    make_rules: ClassVar[Callable[[Program], Any]] = Rules

    def __init__(self, program: Program) -> None:
        self.program, self.dice = program, program.world.dice(self.name)
        self.rules = self.make_rules(program)

    @classmethod
    def kinds_of_work(cls) -> dict[str, Work]:
        return {f"{cls.name}.{name}": each.work for name, each in vars(cls).items() if hasattr(each, "work")}

    @classmethod
    def kinds_of_faults(cls) -> list[str]:
        return [f"{cls.name}.{name}" for name, each in vars(cls).items() if hasattr(each, "is_fault")]

    def options(self, app: App) -> dict[str, Any]:
        """Return options for the `Mesh` of a new life."""
        return {}

    def before_start(self, app: App) -> None:
        """Set the handlers of a new life."""

    async def after_start(self, app: App) -> None:
        """Do what needs a running mesh. It has a task of its own, so work and handlers do not wait for it."""

    async def prepare(self) -> None:
        """Called once outside all members, when the first team has joined and before any work."""

    async def drill(self) -> None:
        """Called after each subject's `prepare` in a run with faults, for drills that end lives."""

    async def occupy(self, step: Step, app: App, script: Script) -> None:
        """Have code of this subject follow a script on another life, which will stop a second later."""

    async def before_rest(self) -> None:
        """Called outside all members before each rest, to end what the work has held up on purpose."""
