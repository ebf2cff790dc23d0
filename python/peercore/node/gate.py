"""Decides when the application's handlers may run, during a member's start and graceful shutdown.

A handler may use any part of the mesh, but the parts start and stop one by one. So no handler may begin before all have
started, and all handlers must end before the first part stops. Each part asks its node's `Gate` before it runs one.

`mesh/participant.py` and `mesh/shutdown.py` take the gate through these stages. On a node without a mesh it stays open.

========= ======================== ================================= ==================================================
Stage     What arrives             What runs or waits in memory      It ends when
========= ======================== ================================= ==================================================
starting  waits                    waits                             all parts work, or the start has failed
preparing waits                    lifespans and `on_member` run     the lifespans have begun, or a second is over
open      is accepted              runs                              a stop begins
draining  is accepted, except jobs runs                              the running jobs have finished
finishing is left with its sender  runs, and may use the whole mesh  nothing runs any more, or the grace period is over
closed    is left with its sender  is cancelled                      the member starts again
========= ======================== ================================= ==================================================

Code that is finishing may be waiting for a topic message, or for another member's agent that calls back. Both are
therefore still accepted while *earlier work* runs, which is the work that was running when `finishing` began. What they
start is not earlier work, so steady traffic cannot keep the member alive.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from enum import Enum
from typing import Any, NamedTuple
from weakref import ref

from peercore.base import clock
from peercore.base.logs import get_logger
from peercore.base.waiting import is_set_within

logger = get_logger("peercore.mesh")

_POLL_S = 0.01
_LONG_WAIT_S = 10.0  # a stop logs a warning after waiting this long
_EXIT_S = 10.0
"""How long a stop is expected once Python exits. The wait must end, since threads may keep the program running."""

awaited_by: ContextVar[Callable[[], object]] = ContextVar("peercore.awaited_by", default=bool)
"""Returns the call or session that awaits the current task, if any. Generators and MCP tools run in such tasks."""


def work_for(call: object) -> None:
    """Note that a call awaits the current task. It need not await the tasks that this one starts."""
    own = ref(asyncio.current_task())
    awaited_by.set(lambda: asyncio.current_task() is own() and call)


class Stage(Enum):
    """A stage of a member's life cycle. The module's docstring has a table of them."""

    STARTING, PREPARING, OPEN, DRAINING, FINISHING, CLOSED = range(6)


class HandlerKind(NamedTuple):
    """Describes one kind of handler, such as those of mail, so that a stop can wait for it.

    The defaults `tuple` and `bool` serve as functions that do nothing, and return an empty tuple or False.
    """

    name: str
    period_s: float
    """How long a stop waits for this kind, unless the application has set a grace period."""
    tasks: Callable[[], Iterable[asyncio.Task[Any]]] = tuple
    """Returns the tasks in which such code runs. They are cancelled when the gate closes."""
    has_more: Callable[[], object] = bool
    """Returns whether there is further work to wait for, which its part ends itself."""
    least_s: float = 0.0
    """How long a stop waits for this kind even after the application's grace period."""
    work: Callable[[], Iterable[object]] | None = None
    """Returns a key for each running piece of work that may be earlier work. By default these are the `tasks`."""
    on_earlier_work_done: Callable[[], object] = bool
    """Discards what was accepted only for the sake of earlier work."""


class Gate:
    """Tells each part whether it may begin a handler, and lets a stop wait for the handlers of all parts."""

    def __init__(self) -> None:
        self.stoppers: set[asyncio.Task[Any] | None] = set()
        """The tasks that have called `stop` since the start. They are neither waited for nor cancelled."""
        self.held_up: Counter[object] = Counter()
        """The calls and sessions whose generators or tools await `stop`. They are cancelled without a wait."""
        self._changed = asyncio.Event()
        self._stop_expected_by = math.inf
        self.enter(Stage.OPEN)

    def enter(self, stage: Stage) -> None:
        """Switch to a stage, and wake the tasks that wait for a change."""
        self._stage = stage
        # Plain attributes, since every call and every message reads one.
        self.is_starting = stage in (Stage.STARTING, Stage.PREPARING)
        self.is_closed = stage is Stage.CLOSED
        self.accepts_work = stage not in (Stage.FINISHING, Stage.CLOSED)
        self.is_stopping = stage in (Stage.DRAINING, Stage.FINISHING, Stage.CLOSED)
        self.accepts_callbacks = stage is not Stage.CLOSED
        """Whether other members' callbacks and topic messages are accepted. `finish` ends that."""
        if self.is_starting:
            self.stoppers.clear()
            self.held_up.clear()

        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def until_parts_work(self) -> None:
        """As `until_started`, for code that prepares what handlers and the main program need."""
        while self._stage is Stage.STARTING:
            await self._changed.wait()

    async def until_started(self) -> None:
        """Wait while the member starts. The gate is closed afterwards if the start has failed."""
        while self.is_starting:
            await self._changed.wait()

    async def postpones(self) -> bool:
        """Return whether a failed handler's work must be redelivered later, because the stop may be the cause.

        An error does not show its cause: a call to another member fails too if that one cannot call back. This waits
        until the gate accepts no more work before it returns True, or the same message would be redelivered at once.
        """
        if self._stage is Stage.OPEN and getattr(threading, "_SHUTTING_DOWN", False):
            # Python's exit ends all executors, which fails their users, and only then stops a `SyncMesh`.
            self._stop_expected_by = min(self._stop_expected_by, clock.monotonic() + _EXIT_S)
            await is_set_within(self._changed, max(self._stop_expected_by - clock.monotonic(), 0))
        if self._stage is Stage.OPEN or asyncio.current_task() in self.stoppers:
            return False
        while self._stage is Stage.DRAINING:
            await self._changed.wait()
        return True

    async def finish(self, kinds: Sequence[HandlerKind], deadline: float | None) -> None:
        """Stop accepting work, and wait for the running handlers.

        Without a `deadline`, each kind has a budget of `period_s`. The budgets are used up one after the other, so they
        add up. With a deadline, the wait lasts until then, or until the busy kinds have used up their `least_s`.
        """
        self.enter(Stage.FINISHING)
        budgets = [kind.period_s if deadline is None else kind.least_s for kind in kinds]
        log_at = clock.monotonic() + _LONG_WAIT_S
        earlier_work = [self._work_of(kind) for kind in kinds]

        # One handler can set off another of any kind, so all kinds are looked at again each time.
        while busy := [index for index, kind in enumerate(kinds) if self._tasks_of(kind) or kind.has_more()]:
            begun = clock.monotonic()
            with_budget = [index for index in busy if budgets[index] > 0]
            earlier_work = [work & self._work_of(kind) for work, kind in zip(earlier_work, kinds, strict=True)]

            awaited = with_budget if deadline is None else busy
            if self.accepts_callbacks and not any(earlier_work[index] for index in awaited):
                self.accepts_callbacks = False
                for kind in kinds:
                    kind.on_earlier_work_done()

            if not with_budget and (deadline is None or begun >= deadline):
                return
            if begun >= log_at:
                log_at = math.inf
                names = " and ".join(kinds[index].name for index in busy)
                logger.warning(
                    "This member's shutdown has waited for %g s, and %s are still running", _LONG_WAIT_S, names
                )
            await asyncio.sleep(_POLL_S)
            if with_budget:
                # Earlier work uses up its periods first, so that a call which is accepted meanwhile keeps its time.
                charged = next((index for index in with_budget if earlier_work[index]), with_budget[0])
                budgets[charged] -= clock.monotonic() - begun

    def close(self, kinds: Sequence[HandlerKind]) -> list[asyncio.Task[Any]]:
        """Cancel the handlers that still run, and return their tasks."""
        self.enter(Stage.CLOSED)
        return [task for kind in kinds for task in self._tasks_of(kind) if task.cancel()]

    def _work_of(self, kind: HandlerKind) -> set[object]:
        work: set[object] = set(kind.work() if kind.work else kind.tasks())
        return work - self.stoppers

    def _tasks_of(self, kind: HandlerKind) -> list[asyncio.Task[Any]]:
        return [task for task in kind.tasks() if task not in self.stoppers]
