"""What the program has asked of the mesh, and what the mesh has run for it. The judge reads these records."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from peercore.base import clock
from peercore.errors import DoNotRetry
from tests.sim.mesh.world import ORIGIN

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step

RETURNED = "returned"
RAISED = "raised"
CANCELLED = "cancelled"
KILLED = "killed"
_MAX_DEPTH = 3

_last = 0.0


def now() -> float:
    """Return the true seconds since the run began. No two results are equal, so they also give the order of events."""
    global _last
    _last = max(clock.uptime() - ORIGIN, _last + 1e-9)
    return _last


def text_of(name: str, length: int) -> str:
    """Return a text that does not compress, and that differs for each name."""
    return hashlib.shake_128(name.encode()).hexdigest(length // 2)


class Provoked(Exception):
    """What a handler raises on purpose."""


class Killed(Exception):
    """Ends the code of a process that was killed. Such code runs on for a moment, but nothing that it does counts."""


class Invalid(Provoked, DoNotRetry):
    """What a handler raises to fail at once."""


@dataclass
class Script:
    """What the code does that an operation sets off: it waits, does `pieces` of work of its own, and may raise."""

    seconds: float = 0.0
    pieces: int = 0
    raises: bool = False

    @classmethod
    def draw(cls, step: Step, longest_s: float = 5.0) -> Script:
        dice = step.dice
        pieces = dice.choice((0, 0, 0, 0, 1, 1, 2)) if step.depth < _MAX_DEPTH else 0
        return cls(dice.choice((0, 0.1, longest_s)) * dice.random() ** 2, pieces, dice.random() < 0.08)


class Span:
    """Something that one life does for a while. outcome: None until it has ended. Times are infinite until then."""

    def __init__(self, app: App) -> None:
        self.app = app
        self.begun = math.inf
        self.ended = math.inf
        self.outcome: str | None = None
        self.error: BaseException | None = None
        self.pauses_until = 0.0  # meanwhile the program sleeps, and does not wait for the mesh
        self.may_write_after_stop = False

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record when and how the block ends."""
        self.app.check_alive()
        self.begun = now()
        self.app.under_way[self] = None
        self.app.program.world.note(f"{self}")
        try:
            yield
        except BaseException as error:
            self.end(RAISED if isinstance(error, Exception) else CANCELLED, error)
            raise
        self.end(RETURNED)
        self.app.check_alive()

    def end(self, outcome: str, error: BaseException | None = None) -> None:
        """Record the end, unless a kill has done so."""
        if self.outcome is None:
            self.ended = now()
            self.outcome = outcome
            self.error = error if outcome == RAISED else None
            del self.app.under_way[self]
            self.app.program.world.trace(outcome.encode())
            self.app.program.world.note(f"{self}")

    def _course(self) -> str:
        if self.outcome is None:
            return f"since {self.begun:.3f}"
        return f"{self.begun:.3f} to {self.ended:.3f}, {self.outcome}" + (f" {self.error!r:.300}" if self.error else "")


class Operation(Span):
    """One use of the mesh. Subjects add their arguments in subclasses. runs: of the code that it has set off."""

    def __init__(self, step: Step, what: str, script: Script | None = None, length: int = 0) -> None:
        super().__init__(step.app)
        self.what = what
        self.step = step
        self.script = script or Script()
        self.length = length
        self.id = f"#{len(step.app.program.operations)}"
        self.runs: list[Run] = []
        step.app.program.operations[self.id] = self

    @property
    def payload(self) -> dict[str, str]:
        """What to send, so that `Program.operation_of` finds this operation at the other end."""
        return {"id": self.id, "text": text_of(self.id, self.length)}

    @property
    def has_succeeded(self) -> bool:
        return self.outcome == RETURNED

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Record the block as this operation. An error ends only the block, and the subject's rules must judge it."""
        try:
            with self.recording():
                yield
        except Exception:
            self.app.check_alive()

    def __str__(self) -> str:
        inside = f" inside {self.step.run.operation.id}" if self.step.run else ""
        return f"{self.id} {self.what} by {self.app}{inside}, {self._course()}"


class Run(Span):
    """One run of a handler, an agent, a task or a hook. kind: which of them."""

    def __init__(self, app: App, operation: Operation, kind: str) -> None:
        super().__init__(app)
        self.operation = operation
        self.kind = kind

    def __str__(self) -> str:
        return f"{self.operation.id} {self.kind} on {self.app}, {self._course()}"
