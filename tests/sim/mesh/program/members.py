"""How members join, are removed, and see each other. Every run has this subject."""

from __future__ import annotations

import asyncio
from typing import Any

from peercore.errors import NodeClosed
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.program.app import App
from tests.sim.mesh.program.host import Host
from tests.sim.mesh.program.subject import Subject, fault
from tests.sim.mesh.seats import Seat


class Members(Subject):
    name = "members"

    def options(self, app: App) -> dict[str, Any]:
        host, seat = app.host, app.host.seat
        way_in = {"join": host.ticket} if host.ticket else {"create": True, "name": host.name}
        about = {"hub": seat.is_hub, "region": seat.region, "labels": {"gpu": seat.gpus}, "grace": seat.grace}
        return way_in | about | {"listen": host.listen if seat.listens else None}

    async def start(self, app: App) -> None:
        """Start a life's mesh. Return early if that life is ended meanwhile."""
        while not app.ended_by:
            try:
                return await app.mesh.start()
            except (OSError, NodeClosed):
                await asyncio.sleep(1)

    async def found(self) -> None:
        """Let the first team join."""
        program, (first, *others) = self.program, self.program.plan.seats
        Host(program, first, first.name, None)
        for seat in others:
            await self._admit(seat, seat.name)

    def may_restore(self, host: Host, backed_up_at: float) -> bool:
        """Return whether a restore would undo no admission or removal that only this host knows of."""
        return not host.seat.is_admin or "members.replace" not in self.program.plan.faults

    async def _admit(self, seat: Seat, name: str) -> None:
        program, founder, ticket = self.program, self.program.hosts[0], None

        async def invite(app: App) -> str | None:
            try:
                return await app.mesh.invite(name, admin=seat.is_admin, uses=1 if seat.has_folder else 10_000)
            except (OSError, NodeClosed):
                return await asyncio.sleep(1)

        while not ticket:
            await program.until(lambda: founder.app.is_running, "the founder runs")
            ticket = await program.run_on(founder.app, invite(founder.app))
        Host(program, seat, name, ticket)

    @fault
    async def replace(self, seconds: float) -> None:
        """Remove a member, which goes on trying for a while. Then a successor takes its seat."""
        program, founder = self.program, self.program.hosts[0]

        async def remove(app: App) -> bool:
            try:
                await app.mesh.remove(old.app.name, force=True)
            except (OSError, NodeClosed, KeyError):
                await asyncio.sleep(1)
            return old.app.name not in app.mesh.members

        if hosts := [app.host for app in program.present() if app.host is not founder and app.host.folder]:
            old = self.dice.choice(hosts)
            old.removed_at = now()
            while not (founder.app.is_running and await program.run_on(founder.app, remove(founder.app))):
                await asyncio.sleep(1)
            await asyncio.sleep(seconds)
            old.retire()
            await self._admit(old.seat, f"{old.seat.name}{len(program.hosts)}")
