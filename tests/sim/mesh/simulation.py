"""One run of a plan: work under faults, a rest, absent senders, calm work, and the judge's verdict."""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import os
import re
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from peercore.mesh.tasks import wire as task_wire
from tests.sim.mesh import disk, surface
from tests.sim.mesh.judge.faults import APART, DOWN, SPLIT, STOP, hits, recovered_at
from tests.sim.mesh.judge.judge import Finding, Judge
from tests.sim.mesh.judge.records import Provoked, Script, now
from tests.sim.mesh.judge.tasks import HOOK_GRACE_S
from tests.sim.mesh.plan import WORK, Plan
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import cast
from tests.sim.mesh.program.program import Program
from tests.sim.mesh.trouble import Trouble
from tests.sim.mesh.world import ORIGIN, World

_COLLECT_EVERY_S = 120.0
_TROUBLE_S, _CALM_S, _AFTERMATH_S = 65.0, 10.0, 5.0
"""How long the workload runs while faults begin, and without faults before and after that."""
_REST_S = 150.0
"""Within it, the mesh must have come to rest."""
_ALL_PERIODS_S, _LEAVING_S = 18.0, 6.0
"""Without `grace`, a stop waits at most the first for handlers. Without a fault, its other steps take the second."""
_STOPPING_MEMBERS_S = 40.0


@dataclass
class Outcome:
    """What is known after a run. seconds: simulated ones. events: the last of them.

    judged: the number of cases of each rule. used: how often the program has used each public method and option.
    struck: as in `Program`.
    """

    plan: Plan
    problems: list[str]
    digest: str = ""
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    operations: int = 0
    faults: tuple[str, ...] = ()
    events: tuple[str, ...] = ()
    judged: Counter[str] = field(default_factory=Counter)
    used: Counter[str] = field(default_factory=Counter)
    struck: Counter[str] = field(default_factory=Counter)


class Simulation(logging.Handler):
    """It replaces the clock, the randomness and the disk of the whole process, which can do nothing else afterwards."""

    program: Program

    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self._plan, self.world = plan, World(plan.seed)
        self._judge, self._used = Judge(self.world), surface.watch()
        disk.install()
        task_wire.format_exception = _format_without_places
        logging.getLogger().handlers = [self]
        logging.getLogger("peercore").setLevel(logging.INFO)
        sys.unraisablehook = lambda what: self._judge.wrong(f"unraisable: {what.exc_value!r} in {what.object!r}")
        gc.disable()  # when it runs would depend on what the process has done before

    def run(self) -> Outcome:
        """Run the plan, until something is wrong."""
        world, judge, begun, home = self.world, self._judge, time.process_time(), Path.cwd()
        # In memory, since the simulated disk decides what a sync takes.
        with tempfile.TemporaryDirectory(prefix="sim-", dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as root:
            os.chdir(root)  # errors name files and travel, so the folder needs a path that is the same in each run
            try:
                world.run(self._direct(Path("/proc/self/cwd")))
            except Exception:
                judge.wrong(f"the run has ended early: {traceback.format_exc(limit=-8)}")
            os.chdir(home)
        figures = world.now - ORIGIN, time.process_time() - begun, len(self.program.operations)
        story, struck = (tuple(map(str, self.program.faults)), tuple(world.events)), self.program.struck
        return Outcome(self._plan, judge.problems, world.digest(), *figures, *story, judge.judged, self._used, struck)

    async def _direct(self, root: Path) -> None:
        program = self.program = Program(self._plan, self.world, self._judge, root)
        program.spawn(_collect_garbage())
        await self._play()
        await self._stop_all()
        for subject in program.subjects.values():
            self._judge.take(subject.rules.in_hindsight())
        gc.collect()  # which reports the exceptions that nobody has retrieved

    async def _play(self) -> None:
        plan, program, trouble = self._plan, self.program, Trouble(self.program)
        await program.members.found()
        await self._recover()
        for subject in program.subjects.values():
            await subject.prepare()
        for subject in program.subjects.values() if plan.faults else ():
            await subject.drill()
            await self._recover()
        if plan.faults:
            await self._stop_under_failing_code()
        working = program.spawn(program.keep_working())
        await asyncio.sleep(_CALM_S)
        await trouble.bring(_TROUBLE_S)
        working.cancel()
        await self._rest()
        for _ in range(plan.absences if any(WORK[kind].lasts for kind in plan.work) else 0):
            await trouble.keep_a_sender_away(self._rest)
            await self._rest()
        working = program.spawn(program.keep_working())
        await asyncio.sleep(_AFTERMATH_S)
        working.cancel()
        await self._rest()

    async def _stop_under_failing_code(self) -> None:
        """Restart a member whose code of each subject raises half a second into the stop."""
        app, sender, *_ = cast(self.program.members)
        for subject in self.program.subjects.values():
            sender.spawn(subject.occupy(Step(sender), app, Script(1.5, raises=True)))
        await asyncio.sleep(1)
        app.host.end(STOP)
        await self._recover()

    async def _stop_all(self) -> None:
        """Stop the members under code that outlasts every period. The one that has set it off stops last."""
        program, dice, apps = self.program, self.world.dice("last stop"), self.program.present()
        last, *others = dice.sample(apps, len(apps))
        for subject, has_grace in itertools.product(program.subjects.values(), (False, True)):
            # Not on all of them, since a stop that waits for one kind of code gives the other kinds time too.
            if fitting := [app for app in others if (app.host.seat.grace is not None) == has_grace]:
                last.spawn(subject.occupy(Step(last), dice.choice(fitting), Script(2 * _ALL_PERIODS_S)))
        await asyncio.sleep(1)
        for host in program.hosts:
            if host is not last.host:
                host.retire()
        await program.until(lambda: all(app.ended_at < now() for app in others), "the others have stopped")
        last.host.retire()
        await program.until(lambda: not any(host.is_running for host in program.hosts), "all have stopped")
        for app in apps:
            self._judge.take(self._judge_stop(app, apps))

    def _judge_stop(self, app: App, team: list[App]) -> Iterator[Finding]:
        runs = [run for each in self.program.operations.values() for run in each.runs if run.app is app]
        due = app.stopping_at + (app.host.seat.grace or _ALL_PERIODS_S)
        if app.host.folder and app.host.seat.grace is None:  # it may wait for the last writes of ephemeral members
            ends = [each.ended_at for each in team if not each.host.folder and each.stopping_at < app.ended_at]
            due = max([due, *(min(end + 1, app.stopping_at + _STOPPING_MEMBERS_S) for end in ends)])
        if hooks := [run.begun for run in runs if run.kind == "hook" and app.stopping_at < run.ended]:
            due = max(due, max(app.stopping_at, *hooks) + HOOK_GRACE_S)
        idle_at = max([app.stopping_at, *(run.ended for run in runs)])
        about = f"{app} has run code until {idle_at:.3f}, and has stopped at {app.ended_at:.3f}"
        yield Finding("stop-in-time", idle_at < due + 0.5 and app.ended_at < due + _LEAVING_S, [about])

    async def _recover(self) -> None:
        """Wait until no fault that has ended excuses anything any more."""
        program = self.program
        await program.until(self._is_up, "all members have started")
        ends = [recovered_at(fault) for fault in program.faults if fault.kind in DOWN + APART and fault.ended < now()]
        await asyncio.sleep(max(ends) - now())

    def _is_up(self) -> bool:
        """A member without a folder has to join again, and the one that could admit it may be kept down."""
        team = self.program.team()
        is_whole = not any(host.is_kept_down for host in team)
        return all(host.app.is_running for host in team if not host.is_kept_down and (host.folder or is_whole))

    async def _rest(self) -> None:
        self.world.note("the mesh comes to rest")
        await self.program.finish_stories()
        await self._recover()
        for subject in self.program.subjects.values():
            await subject.before_rest()
        begun = now()
        while now() < begun + _REST_S and not all(finding.holds for finding in self._findings_at_rest()):
            await asyncio.sleep(1 + (now() - begun) / 10)
        self._judge.take(self._findings_at_rest())
        await asyncio.sleep(0)  # a problem ends the run here

    def _findings_at_rest(self) -> Iterator[Finding]:
        yield Finding("all-start", self._is_up(), ["a member does not stay up"])
        for app in (host.app for host in self.program.hosts):
            yield Finding("waits-end", not app.under_way, list(app.under_way)[:5])
        team = self.program.team()
        if any(host.is_kept_down for host in team) and any(hits(host, [SPLIT], now(), now()) for host in team):
            return  # the absent member may be the only way between the others, who are judged when it is back
        for subject in self.program.subjects.values():
            yield from subject.rules.at_rest()

    def emit(self, record: logging.LogRecord) -> None:
        app = getattr(asyncio._get_running_loop(), "app", None)
        if app and app.is_killed:
            return
        error = record.exc_info and record.exc_info[1]
        if app:
            app.log.append((now(), record.levelno, text := record.getMessage() + (f": {error!r}" if error else "")))
            self.world.note(f"{app} logs: {text}")
        if error and record.levelno >= logging.ERROR and not isinstance(error, Provoked):
            self._judge.wrong(f"{app} logs: {self.format(record)}")


def _format_without_places(error: BaseException) -> list[str]:
    """A failed task's traceback is sent, so the checkout's path and Python's version would change a run."""
    return [re.sub(r'(?s)File ".*, in (\S+).*', r"in \1\n", text) for text in traceback.format_exception(error)]


async def _collect_garbage() -> None:
    while True:
        await asyncio.sleep(_COLLECT_EVERY_S)
        gc.collect()
