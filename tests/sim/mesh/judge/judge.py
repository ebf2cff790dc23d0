"""Checks a simulated run against the promises of the manual.

The simulated programs record what they ask of the mesh and what it runs for them (`records.py`), and the simulator
records the faults that it injects (`faults.py`). Each *subject*, such as mail or tasks, has `Rules` that compare these
records and yield a `Finding` for each case. An *excuse* is a fault under which a promise does not apply. promises.md
lists each rule with its promise and its excuses.

A `Host` is a simulated machine. An `App`, or *life*, is one process on it. The time of an event that has not happened
is infinite, so ``app.removed_at == math.inf`` means "not removed".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from peercore.errors import NodeClosed, NotAllowed, NotPermitted
from tests.sim.mesh.judge.faults import FULL_DISK, hits
from tests.sim.mesh.judge.records import CANCELLED, RAISED, Operation, Run, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program
    from tests.sim.mesh.world import World

TIMER_SLACK_S = 0.001
"""How early a timer may seem to fire."""
SLACK_S = 0.01
"""The tolerance where the program and the mesh read the clock a few turns of the event loop apart."""
SHARED_FAILURE_S = 1.0
"""An operation can share the failure of a write or an exchange that began this much earlier."""
_RUNS_SHOWN = 8


class Finding(NamedTuple):
    """The verdict of one rule on one case."""

    rule: str  # its name in promises.md
    holds: object  # truthy if the promise was kept
    about: Sequence[object] = ()  # what to print if it was not


class Rules:
    """The records and the rules of one subject."""

    def __init__(self, program: Program) -> None:
        self.program = program

    def excuses_start(self, app: App, begun: float, error: Exception) -> bool:
        """Return whether one of the subject's own faults explains an error that `Mesh.start` has just raised."""
        return False

    def at_rest(self) -> Iterator[Finding]:
        """What must come about once work and faults have ended. It is asked until all holds, or time is up.

        A host may be kept down meanwhile. What does not depend on that host is owed all the same.
        """
        return iter(())

    def in_hindsight(self) -> Iterator[Finding]:
        """What must have held all along. It is asked once, when the run is over."""
        return iter(())


class Judge:
    """Collects findings. `judged` counts each rule's cases, since a rule without any has shown nothing."""

    def __init__(self, world: World) -> None:
        self.problems: list[str] = []
        self.judged: Counter[str] = Counter()
        self._world = world

    def take(self, findings: Iterable[Finding]) -> None:
        """Count findings, and report those that do not hold."""
        for finding in findings:
            self.judged[finding.rule] += 1
            if not finding.holds:
                self.wrong(f"{finding.rule}: " + "\n    ".join(map(_describe, finding.about)))

    def wrong(self, text: str) -> None:
        """Enter a problem, which ends the run."""
        self._world.is_over = True
        self.problems.append(f"at {now():.3f}, {text}")


def is_own_doing(operation: Operation) -> bool:
    """Return whether an error is one that any use of the mesh gets on a member that stops or was removed."""
    app = operation.app
    error = operation.error
    if app.removed_at < operation.ended and (isinstance(error, NotPermitted | NotAllowed) or "removed" in str(error)):
        return True
    return isinstance(error, NodeClosed) and meets_own_stop(operation)


def meets_own_stop(operation: Operation) -> bool:
    """Return whether a member's stop may end its operation. Handlers can use the mesh for as long as they run."""
    return operation.step.run is None and operation.app.stopping_at < operation.ended


def was_postponed(run: Run) -> bool:
    """Return whether a handler's work stays due, because it has failed or was cancelled at its member's stop."""
    return run.outcome in (RAISED, CANCELLED) and run.app.stop_called_at < run.ended


def judge_period(rule: str, run: Run, default_s: float) -> Iterator[Finding]:
    """Judge that a handler is cancelled only at a stop, and only when its period is over."""
    if run.outcome == CANCELLED or run.app.stopping_at < run.ended:
        seconds = default_s if (grace := run.app.host.seat.grace) is None else grace
        is_period_over = run.ended > run.app.stopping_at + seconds - SLACK_S
        yield Finding(rule, run.outcome != CANCELLED or is_period_over, [run])


def is_of_a_full_disk(operation: Operation, partners: Iterable[Host] = ()) -> bool:
    """Return whether an error says that a disk is full, and it was. SQLite may call that an I/O error.

    partners: the hosts with which it syncs. It shares the failure of an exchange that was already under way.
    """
    says_so = any(words in str(operation.error) for words in ("disk is full", "disk I/O error"))
    since = {operation.app.host: operation.begun} | dict.fromkeys(partners, operation.begun - SHARED_FAILURE_S)
    return says_so and any(hits(host, [FULL_DISK], at, operation.ended) for host, at in since.items())


def has_counts(stats: dict[str, int], expected: dict[str, int], **doubts: int) -> bool:
    """Compare counters. doubts: by how much each may be higher, since a cancelled call may still have had effect."""
    return all(0 <= stats[name] - count <= doubts.get(name, 0) for name, count in expected.items())


def _describe(thing: object) -> str:
    if isinstance(thing, Run):
        return f"{thing}, of {thing.operation}"
    runs = thing.runs[:_RUNS_SHOWN] if isinstance(thing, Operation) else []
    return "\n      ".join(map(str, [thing, *runs]))
