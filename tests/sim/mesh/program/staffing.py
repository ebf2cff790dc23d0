"""What the operator of the team does: it hands out tickets, removes members, and lets successors take their seats."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from tests.sim.mesh.judge.admissions import Act, Ticket, judge_act
from tests.sim.mesh.judge.faults import DISK_RETRY_S, FULL_DISK, hits
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.host import Host
from tests.sim.mesh.seats import FLEET, NAMED, Seat

if TYPE_CHECKING:
    from tests.sim.mesh.judge.removals import RemovalRules
    from tests.sim.mesh.program.program import Program

_MAX_HUBS = 4


class Staffing:
    """tickets: those of the team, by their text. names: what each host's member should be called. acts: all so far."""

    def __init__(self, program: Program, rules: RemovalRules) -> None:
        self._program, self._rules, self._dice = program, rules, program.world.dice("staffing")
        self.tickets: dict[str, Ticket] = {}
        self.names: dict[str, str] = {}
        self.acts: list[Act] = []
        self._fleet: Ticket | None = None
        self._leaving: list[Host] = []

    async def found(self) -> None:
        """Let the first team join. Those that can admit come first, and the others all at once."""
        first, *others = self._program.plan.seats
        self.names[first.name] = first.name
        Host(self._program, first, first.name, None)
        for seat in others:
            host = await self._admit(seat, seat.name, seat.name)
            if seat.is_admin or seat.is_hub:
                await self._wait_for(host)

    async def act(self, app: App, method: str, argument: str | None, **options: Any) -> Act | None:
        """Let a running admin do something that it may do. Return None if its life ends first."""

        async def do() -> Act:
            self.acts.append(act := Act(Step(app), method, argument, options))
            if (act.target or argument) in self._program.latest:
                self._rules.acts.append(act)
            self._program.judge.take(judge_act(await act.do()))
            if act.has_succeeded:
                app.moment("admin has acted")
            return act

        return await self._program.run_on(app, do())

    # -- tickets

    async def _admit(self, seat: Seat, host_name: str, name: str) -> Host:
        self.names[host_name] = name
        return Host(self._program, seat, host_name, (await self._ticket_for(seat, name)).text)

    async def _wait_for(self, host: Host) -> None:
        await self._program.until(lambda: host.app.is_running or host.is_retired, f"{host} has joined")

    async def _ticket_for(self, seat: Seat, name: str) -> Ticket:
        def is_informed(app: App) -> bool:
            """Or it would name a removed hub, or take the name for its last holder's."""
            return not any(host.is_retired and host.folder and host.app.peer_id in app.mesh.members for host in hosts)

        hosts, is_fleet = self._program.hosts, seat.ticket == FLEET
        if is_fleet and self._fleet and self._fleet.ended_at == math.inf:
            return self._fleet
        terms = {"admin": seat.is_admin, "uses": None if is_fleet else 1 if seat.has_folder else 10_000}
        terms |= self._dice.choice(({}, {"ttl": math.inf}, {"work": 4}))
        while True:
            admin = await self._admin_for(seat, is_informed)
            act = await self.act(admin, "invite", name if seat.ticket == NAMED else None, **terms)
            if act and act.has_succeeded:
                break
            await asyncio.sleep(1)
        hubs = act.hubs if is_fleet and len(act.hubs) <= _MAX_HUBS else []
        ticket = self.tickets[act.result] = Ticket(act.result, [admin.host, *hubs])
        if is_fleet:
            self._fleet = ticket
        return ticket

    async def _admin_for(self, seat: Seat, is_fit: Callable[[App], object] = bool) -> App:
        """Return a running admin that may invite and remove the member of a seat. It may be cut off."""

        def admins() -> list[App]:
            hosts = program.hosts[:1] if seat.is_admin else program.team()
            apps = (host.app for host in hosts if host.seat.is_admin and host not in self._leaving)
            return [app for app in apps if app.is_running and is_fit(app)]

        await (program := self._program).until(admins, "an admin runs")
        return self._dice.choice(admins())

    # -- removals

    async def replace(self, seconds: float) -> None:
        """Remove one member or two at once, which go on trying for so long. Then successors take their seats."""
        program, dice = self._program, self._dice
        hosts = [app.host for app in program.present() if app.host is not program.hosts[0]]
        self._leaving += dice.sample(hosts, min(len(hosts), 2 if len(hosts) > 2 and dice.random() < 0.3 else 1))
        while leaving := list(self._leaving):  # which grows by those whose admissions become void
            await asyncio.gather(*map(self._remove, leaving))
            await asyncio.sleep(seconds)
            for host in leaving:
                host.retire()
            await program.until(lambda: not any(host.is_running for host in leaving), "the removed have stopped")
            await asyncio.gather(*map(self._succeed, leaving))
            # The founder could otherwise undo a removal, by removing its author without knowing of it.
            await program.until(self._has_spread, "all know of the removals")
            del self._leaving[: len(leaving)]

    async def _remove(self, host: Host) -> None:
        options = {"revoke": host.seat.ticket != FLEET or self._dice.random() < 0.5, "force": self._dice.random() < 0.5}
        await self._renew_tickets(host, options["revoke"])
        admin = await self._admin_for(host.seat)
        self._give_up(host, now())
        old = next(app for app in reversed(host.lives) if app.peer_id)
        while True:
            member = admin.mesh.members.get(old.name)
            is_by_name = member and member.peer_id == old.peer_id and self._dice.random() < 0.8
            act = await self.act(admin, "remove", old.name if is_by_name else old.peer_id, **options)
            if act and (act.has_succeeded or self._is_out_anyway(old, admin)):
                return
            await asyncio.sleep(1)
            admin = await self._admin_for(host.seat)

    def _is_out_anyway(self, old: App, admin: App) -> bool:
        """An earlier attempt may have worked, but the members may still lose what none of them could save."""
        if old.void_at < math.inf or not old.host.folder:
            return old.peer_id not in admin.mesh.members
        team = self._program.team()
        could_save = any(host.folder and not hits(host, [FULL_DISK], now() - DISK_RETRY_S, now()) for host in team)
        return could_save and all(old.peer_id in self._rules.learned[host.app] for host in team)

    def _give_up(self, host: Host, since: float) -> None:
        host.removed_at = min(host.removed_at, since)
        if not host.folder:  # its next run would be another member
            host.is_retired = True
            if not host.app.peer_id:
                host.retire()

    async def _renew_tickets(self, leaving: Host, revokes: bool) -> None:
        """Give new tickets to those that need one at each start, before a removal ends the old ones."""
        for ticket in self.tickets.values():
            if ticket.admitters[0] is leaving or (revokes and ticket.text == leaving.ticket):
                ticket.ended_at = min(ticket.ended_at, now())
        for host in self._program.team():
            if not host.folder and host not in self._leaving and self.tickets[host.ticket].ended_at < math.inf:
                host.ticket = (await self._ticket_for(host.seat, self.names[host.name])).text

    async def _succeed(self, old: Host) -> None:
        seat = old.seat
        host_name = f"{seat.name}{sum(host.seat is seat for host in self._program.hosts) + 1}"
        is_heir = seat.ticket == NAMED and seat.has_folder and self._dice.random() < 0.4
        await self._wait_for(await self._admit(seat, host_name, self.names[old.name] if is_heir else host_name))

    def _has_spread(self) -> bool:
        targets = {act.target for act in self._rules.acts if act.has_succeeded and act.target}
        return all(targets <= self._rules.learned[host.app].keys() for host in self._program.team() if host.folder)

    def find_void(self) -> None:
        """Mark the lives whose admissions a removal has made void. Only its author's roster shows that at once."""
        for app in self._program.latest.values():
            for act in reversed(self._rules.acts) if app.removed_at == math.inf else ():
                roster = act.app.mesh._roster
                removal = roster.removal_against(app.mesh._roster.read_proof(app.peer_id, app.mesh.members.proof))
                if removal and (removal.author, removal.peer_id) == (act.app.peer_id, act.target or act.argument):
                    self._program.judge.take(
                        [Finding("removal-hits-no-other", app.peer_id not in act.known, [app, act])]
                    )
                    app.void_at = act.begun
                    if app.host.folder or app.ended_at == math.inf:
                        self._give_up(app.host, act.begun)
                        self._leaving += [] if app.host in self._leaving else [app.host]
                    break
