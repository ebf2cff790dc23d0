"""One life of a member's program, from the start of its process to its end."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import math
import random
import traceback
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from peercore import Mesh
from tests.sim.mesh.judge.faults import SLOW_DISK, hits
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import KILLED, Killed, Operation, Provoked, Run, Script, Span, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host

_LINGER_S = 0.1
"""After a stop, what still waits for the mesh gets so long to notice."""
_SLOW_WRITES_S = 10.0
"""The extra time in which a `replay` or `discard` may finish its writes on a slow disk."""


@dataclass(frozen=True)
class Step:
    """Where a piece of work is done: in the main program of a life, or inside the `run` of a handler."""

    app: App
    run: Run | None = None

    @property
    def mesh(self) -> Mesh:
        return self.app.mesh

    @property
    def dice(self) -> random.Random:
        return self.app.dice

    @property
    def depth(self) -> int:
        return self.run.operation.step.depth + 1 if self.run else 0

    def peer(self) -> App:
        """Return the latest life of some member that this one lists. It may have ended, and may be this one."""
        program, members = self.app.program, self.mesh.members
        known = [program.latest[each.peer_id] for each in members.values() if each.peer_id in program.latest]
        wanted = [each for each in known if each.host is program.receiver and not self.run]
        return self.dice.choice(wanted or known or [self.app])

    def other(self) -> App:
        """Return another running life, or this one if there is none."""
        return self.dice.choice([app for app in self.app.program.present() if app is not self.app] or [self.app])

    def length(self, longest: int) -> int:
        """Return the length of a payload. Most are short."""
        return int(longest ** self.dice.random() ** 3)


class App:
    """Its times are infinite until they have come. ended_by: `STOP`, `KILL` or `POWER`.

    name, peer_id: empty until the mesh has started. Without a folder, each life has a new peer id.
    """

    mesh: Mesh

    def __init__(self, host: Host) -> None:
        self.host, self.program, self.loop, self.number = host, host.program, host.loop, len(host.lives)
        self.dice = self.program.world.dice(f"{self}")
        self.name = self.peer_id = self.ended_by = ""
        self.begun_at, self.started_at, self.stopping_at, self.ended_at = now(), math.inf, math.inf, math.inf
        self.stop_called_at, self.void_at, self.start_failed_at = math.inf, math.inf, 0.0
        self.under_way: dict[Span, None] = {}
        self.log: list[tuple[float, int, str]] = []
        self._tasks: set[asyncio.Task[None]] = set()

    def __str__(self) -> str:
        return f"{self.host}.{self.number}"

    @property
    def is_running(self) -> bool:
        """Whether it has started, and its end has not begun."""
        return self.started_at < math.inf and not self.ended_by

    @property
    def is_killed(self) -> bool:
        return self.loop.life.is_over

    @property
    def removed_at(self) -> float:
        """When an admin began what has removed this member, or has made this life's admission void."""
        return min(self.host.removed_at, self.void_at)

    def has_logged(self, words: str, since: float = 0.0, level: int = logging.WARNING) -> bool:
        return any(at >= since and each >= level and words in text for at, each, text in self.log)

    # -- for the subjects

    def check_alive(self) -> None:
        """Raise `Killed` in code that runs on after a kill. Call it before recording anything by hand."""
        if self.is_killed:
            raise Killed

    def check(self, rule: str, holds: object, *about: object) -> None:
        """Enter a finding that can only be made on the spot."""
        if not self.is_killed:
            self.program.judge.take([Finding(rule, holds, about)])

    def moment(self, name: str) -> None:
        """Let a fault strike that is aimed at such a moment."""
        self.program.moments[name] += 1
        if self.is_running and (strike := self.program.aims.pop(name, None)):
            self.program.struck[name] += 1
            strike(self.host)
        self.check_alive()

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run something in the main program, until this life ends. An error that leaves it fails the run."""
        self._tasks.add(task := contextvars.Context().run(self.loop.create_task, work))
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Report an error that no rule expects."""
        if not self.is_killed:
            self.program.judge.wrong(f"{self}: {''.join(traceback.format_exception(error, limit=-8))}")

    @contextmanager
    def running(self, operation: Operation, kind: str) -> Iterator[Run]:
        """Record the block as a run of user code. Its beginning is the moment `kind`."""
        with (run := Run(self, operation, kind)).recording():
            operation.runs.append(run)
            self.check("code-runs-in-life", self.started_at < run.begun < self.ended_at, run)
            self.moment(kind)
            yield run

    async def perform(self, run: Run, script: Script | None = None) -> None:
        """Do what a script says, by default that of the run's operation."""
        script = script or run.operation.script
        if script.seconds:
            await asyncio.sleep(script.seconds)
        for _ in range(script.pieces):
            await self.program.do_work(Step(self, run))
        if script.raises:
            raise Provoked(run.operation.id)

    # -- the life

    def begin(self) -> None:
        """Make the `Mesh`, and let it start."""
        subjects = self.program.subjects.values()
        with self.loop.entered():
            options = {name: value for subject in subjects for name, value in subject.options(self).items()}
            self.mesh = Mesh(self.host.folder, **options)
            for subject in subjects:
                subject.before_start(self)
        self.spawn(self._start())

    async def _start(self) -> None:
        await self.program.members.start(self)
        if self.mesh.running and not self.is_killed:
            self.name, self.peer_id, self.started_at = self.mesh.name, self.mesh.node.peer_id, now()
            self.program.latest[self.peer_id] = self
        if self.is_running:
            self.host.on_started()
            for subject in self.program.subjects.values():
                self.spawn(subject.after_start(self))

    def on_killed(self) -> None:
        """End the records of all that was under way."""
        for span in list(self.under_way):
            span.end(KILLED)
        self.ended_at = now()

    async def wind_up(self) -> None:
        """Stop the mesh under whatever still uses it, and then end the main program."""
        self.stop_called_at = now()  # a few turns of the loop after `stopping_at`
        await self.mesh.stop()
        self.ended_at = min(self.ended_at, now())
        await asyncio.sleep(_LINGER_S)
        is_only_writing = self.under_way and all(each.may_write_after_stop for each in self.under_way)
        if is_only_writing and hits(self.host, [SLOW_DISK], self.stop_called_at, now()):
            await asyncio.sleep(_SLOW_WRITES_S)
        waiting = [each for each in self.under_way if each.pauses_until < self.ended_at]
        self.check("stop-ends-all", not waiting, f"{self} has stopped", *waiting)
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)
