"""How members join, are removed, and see each other. Every run has this subject."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.errors import InvalidTicket
from tests.sim.mesh.judge.admissions import Act, judge_failed_start, judge_forbidden, judge_start
from tests.sim.mesh.judge.faults import STOP
from tests.sim.mesh.judge.judge import Finding, is_own_doing
from tests.sim.mesh.judge.members import View
from tests.sim.mesh.judge.records import Operation, Script, now
from tests.sim.mesh.judge.removals import RemovalRules
from tests.sim.mesh.judge.splits import note_splits
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.guests import Visit
from tests.sim.mesh.program.outings import OUTINGS
from tests.sim.mesh.program.staffing import Staffing
from tests.sim.mesh.program.subject import Subject, Work, fault
from tests.sim.mesh.program.visits import VISITS
from tests.sim.mesh.seats import NAMED

if TYPE_CHECKING:
    from peercore.mesh.member_list import Member
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

_PUBLISHED_PORT, _MAX_PRESENCE_BYTES = 740, 4096
_SETTLE_S, _CALLBACKS_S = 3.0, 1.0


class Members(Subject):
    """Replacements in the team and visits of guests take turns, so that neither ends the other's tickets."""

    name, make_rules = "members", RemovalRules
    rules: RemovalRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.staffing = Staffing(program, self.rules)
        self._views: dict[App, View] = {}
        self._visits = self.dice.sample(VISITS, len(VISITS))
        self._outings = self.dice.sample(OUTINGS, len(OUTINGS))
        self._turn, self._is_replacing = asyncio.Lock(), False
        self._affairs: list[asyncio.Task[None]] = []
        self._reactions_due = 0
        if "members.set_presence" in program.plan.work:
            self.moments = "admin has acted", "on_member"

    # -- the life of a member

    def options(self, app: App) -> dict[str, Any]:
        host, seat = app.host, app.host.seat
        options = {"hub": seat.is_hub, "region": seat.region, "labels": {"gpu": seat.gpus}, "grace": seat.grace}
        options |= {"join": host.ticket} if host.ticket else {"create": True}
        options["name"] = "ignored" if host.ticket and seat.ticket == NAMED else host.name
        if seat.advertises:
            outside = f"{host.listen.removesuffix(':0')}:{_PUBLISHED_PORT}"
            return options | {"listen": f"sim://inside-{host}:{_PUBLISHED_PORT}", "advertise": outside}
        return options | {"listen": host.listen if seat.listens else None}

    def before_start(self, app: App) -> None:
        def on_roster(changed: set[str], is_removal: bool) -> None:
            nonlocal is_loaded
            if not app.is_killed and (is_removal or self.rules.acts):
                self.staffing.find_void()
                self.rules.on_removal(app)
            if not is_loaded:
                is_loaded = True
                self._judge(app, self.rules.judge_folder(app))

        is_loaded = False
        view = self._views[app] = View(app, self._views)
        app.mesh._roster.watchers.append(on_roster)  # nothing public tells the very instant of a removal
        app.mesh.on_member(lambda member: self._judge(app, view.judge_report(member)))
        app.mesh.on_member(partial(self._react, app))

    async def start(self, app: App) -> None:
        """Start a life's mesh. Return early if that life is ended meanwhile."""
        ticket = self.staffing.tickets.get(app.host.ticket)
        while not app.ended_by:
            begun = now()
            try:
                await app.mesh.start()
            except Exception as error:
                app.start_failed_at = now()
                self._judge(app, judge_failed_start(app, ticket, begun, error))
                await asyncio.sleep(1)
                if not app.ended_by and (
                    isinstance(error, InvalidTicket) or (ticket and ticket.text != app.host.ticket)
                ):
                    app.host.end(STOP)  # the next life gets the new ticket
            else:
                return self._judge(app, judge_start(app, ticket, self.staffing.names[app.host.name], begun))

    async def after_start(self, app: App) -> None:
        self.staffing.find_void()
        while app.is_running:
            note_splits(self.program)
            self._judge(app, self.rules.judge_list(app))
            if app.removed_at > now():
                self._judge(app, self._views[app].judge_list())
            await asyncio.sleep(self.program.plan.look_every_s)

    async def _react(self, app: App, member: Member) -> None:
        """Only some changes get a script, since a script may itself change a member."""
        is_alive = app.started_at < now() and not app.is_killed
        if self._reactions_due and is_alive and app.dice.random() < (0.1 if member.presence else 0.5):
            self._reactions_due -= 1
            change = Operation(step := Step(app), f"change of {member.name}", Script.draw(step))
            with change.recording(), app.running(change, "on_member") as run:
                try:
                    await app.perform(run)
                except asyncio.CancelledError:
                    period = app.host.seat.grace or _CALLBACKS_S
                    app.check("on-member-at-stop", now() > app.stopping_at + period, run)
                    raise

    def _judge(self, app: App, findings: Iterable[Finding]) -> None:
        if not app.is_killed:
            self.program.judge.take(findings)

    # -- the team

    async def found(self) -> None:
        """Let the first team join."""
        await self.staffing.found()

    def may_restore(self, host: Host, backed_up_at: float) -> bool:
        """Return whether a restore would undo no admission or removal that only this host knows of."""
        has_acted = any(act.app.host is host and backed_up_at < act.ended for act in self.staffing.acts)
        return not (has_acted or (host.seat.is_admin and self._turn.locked()))

    async def before_rest(self) -> None:
        self._reactions_due = 0
        if not all(each.done() for each in self._affairs):
            await asyncio.wait(self._affairs)
            await asyncio.sleep(_SETTLE_S)

    def _begin_affair(self, affair: Callable[[], Awaitable[None]]) -> None:
        async def begin_later() -> None:
            await asyncio.sleep(self.dice.uniform(0, 40))
            await affair()

        self._affairs.append(self.program.spawn(begin_later()))

    @fault
    async def replace(self, seconds: float) -> None:
        if not self._is_replacing:
            self._is_replacing = True
            async with self._turn:
                await self.staffing.replace(seconds)
            self._is_replacing = False

    # -- work

    @Work(chance=0.7, times=1)
    async def dismiss(self, step: Step) -> None:
        self._begin_affair(partial(self.replace, step.dice.uniform(5, 25)))

    @Work(2, chance=1, times=4)
    async def visit(self, step: Step) -> None:
        self._begin_affair(partial(Visit(self.program, self._visits.pop()).play_in_team, self._turn))

    @Work(chance=1, times=3)
    async def outing(self, step: Step) -> None:
        self._begin_affair(Visit(self.program, self._outings.pop()).play)

    @Work(chance=1, nests=True, times=80)
    async def set_presence(self, step: Step) -> None:
        app, dice, presences = step.app, step.dice, self._views[step.app].presences
        update, is_too_large = Operation(step, "set_presence"), dice.random() < 0.1
        fields = {key: dice.choice((None, update.id, [dice.random()])) for key in dice.sample("abc", 2)}
        if is_too_large:
            fields["d"] = "x" * _MAX_PRESENCE_BYTES
        else:
            presences.append((now(), {key: value for key, value in (presences[-1][1] | fields).items() if value}))
        self._reactions_due += not step.run
        with update.attempt():
            await step.mesh.set_presence(**fields)
        if not (update.error and is_own_doing(update)):
            app.check("presence-limit", type(update.error) is ValueError if is_too_large else not update.error, update)

    @Work(0.3, chance=0.8, times=30)
    async def overstep(self, step: Step) -> None:
        """Try something to which this member has no right."""
        app, (founder, *others) = step.app, self.program.team()
        acts: list[tuple[str, str | None, dict[str, Any]]] = [("remove", founder.name, {})]
        if app.host is not founder:
            is_admin = app.host.seat.is_admin and not step.mesh.is_removed
            acts.append(("invite", None, {"admin": is_admin}))
            for host in (each for each in others if each.app.name and (each.seat.is_admin or not is_admin)):
                acts += ("remove", host.app.name, {}), ("revoke", host.ticket, {})
        self._judge(app, judge_forbidden(await Act(step, *step.dice.choice(acts)).do()))

    @Work(0.2, chance=0.8, times=30)
    async def get_stats(self, step: Step) -> None:
        if step.app.is_running:
            self._judge(step.app, self._views[step.app].judge_stats(step.mesh.get_stats()))
