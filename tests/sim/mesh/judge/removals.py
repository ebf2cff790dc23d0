"""The rules for removals from the team: they spread, they last, they part the two sides, and they hit nobody else."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.faults import FULL_DISK, RESTORE, SLOW_DISK, STILL, between, hits
from tests.sim.mesh.judge.jobs import Job
from tests.sim.mesh.judge.judge import Finding, Rules
from tests.sim.mesh.judge.news import DETOUR_S, TRAVEL_S
from tests.sim.mesh.judge.records import Operation, Run, now

if TYPE_CHECKING:
    from tests.sim.mesh.judge.admissions import Act
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.program import Program

_SAVE_S = 0.3  # a member saves a removal within this time
_PASSED_ON = "topic handler", "group handler", "change"  # these can be set off through a third member


class RemovalRules(Rules):
    """acts: all attempts to remove a member of the team. learned: by life and peer id, when it learned of a removal."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.acts: list[Act] = []
        self.learned: defaultdict[App, dict[str, float]] = defaultdict(dict)

    def on_removal(self, app: App) -> None:
        """Note whom a life takes for removed, now that its list has changed."""
        for peer_id in filter(app.mesh.members.is_removed, self.program.latest):
            self.learned[app].setdefault(peer_id, now())

    def judge_folder(self, app: App) -> Iterator[Finding]:
        """Judge what a life has read from its folder, before another member could tell it anything."""
        for earlier in app.host.lives[:-1] if app.host.folder else ():
            for act in self._done():
                learned_at = self.learned[earlier].get(act.target, math.inf)
                had_time = learned_at + _SAVE_S < earlier.ended_at
                is_saved = had_time and not hits(app.host, (FULL_DISK, SLOW_DISK, RESTORE, *STILL), learned_at, now())
                if is_saved or act.app is earlier:
                    yield Finding("removal-lasts", act.target in self.learned[app], [f"{app} has forgotten", act])

    def judge_list(self, app: App) -> Iterator[Finding]:
        """Judge what a running life knows at present."""
        mesh = app.mesh
        yield Finding("removal-hits-no-other", not mesh.is_removed or app.removed_at < now(), [app])
        for act in self._done():
            is_own = act.target == app.peer_id
            is_out = mesh.is_removed if is_own else act.target not in mesh.members
            if act.target in self.learned[app]:
                yield Finding("removal-lasts", is_out and act.target not in mesh.node.links, [app, act])
            elif is_own or app.removed_at > now():
                since = now() - (DETOUR_S if is_own or self._is_any_away(act) else TRAVEL_S)
                is_overdue = act.ended < since and act.app.removed_at > now()
                if is_overdue and not between(app.host, act.app.host, since, now()):
                    yield Finding("removal-spreads", False, [app, act])

    def at_rest(self) -> Iterator[Finding]:
        for app in self.program.present():
            for act in self._done():
                yield Finding("removal-spreads", act.target not in app.mesh.members, [app, act])

    def in_hindsight(self) -> Iterator[Finding]:
        for operation in self.program.operations.values() if self.acts else ():
            sender = operation.app
            if sender.removed_at < operation.begun or self.learned[sender]:
                across = [run for run in operation.runs if self._is_across(operation, run)]
                yield Finding("removal-parts", not across, across)

    def _is_across(self, operation: Operation, run: Run) -> bool:
        """Return whether an operation has run code on the other side of a removal that was known by then."""

        def knew(app: App, removed: App) -> bool:
            return self.learned[app].get(removed.peer_id, math.inf) < operation.begun

        sender = operation.app
        receiver = run.app
        if sender.host is receiver.host:
            return False
        # A removed member's subscriptions stay, since a void admission can be renewed.
        if knew(sender, sender) or (knew(receiver, receiver) and run.kind != "topic handler"):
            return True
        if isinstance(operation, Job) and self.program.subjects["tasks"].jobs.has_moved(operation):
            return False  # it has come from its new owner
        # A member that has not heard of the removal may still pass something on.
        lives = (app for host in self.program.hosts if host not in (sender.host, receiver.host) for app in host.lives)
        thirds = [app for app in lives if app.begun_at < run.begun and operation.begun < app.ended_at]
        if knew(receiver, sender):
            return run.kind not in _PASSED_ON or all(knew(app, sender) for app in thirds)
        return all(knew(app, receiver) for app in (sender, *thirds))

    def _done(self) -> list[Act]:
        return [act for act in self.acts if act.has_succeeded and act.target]

    def _is_any_away(self, act: Act) -> bool:
        return any(between(act.app.host, host, now() - TRAVEL_S, now()) for host in self.program.team())
