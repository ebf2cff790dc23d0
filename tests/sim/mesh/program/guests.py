"""Guests join the team's mesh for one visit. They are in neither `Program.hosts` nor `Program.latest`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from peercore import Mesh
from peercore.errors import InvalidTicket
from tests.sim.mesh.judge.faults import APART, DOWN, recovered_at
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.news import TRAVEL_S, is_calm
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.network import Line
from tests.sim.mesh.process import Process

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

_DETOUR_S = 90.0
"""For news that has to outwait the faults of other members."""


class Over(Exception):
    """A visit cannot go on."""


class Guest(Process):
    """A host with a bare `Mesh`, which does none of the subjects' work, and which the plan's faults do not strike."""

    mesh: Mesh

    def __init__(self, program: Program, name: str, has_folder: bool) -> None:
        folder = str(program.root / name) if has_folder else None
        super().__init__(name, name, folder, program.network, program.judge.wrong)
        self._program = program
        program.network.lines[name] = Line(0.002)

    @property
    def peer_id(self) -> str:
        return self.mesh.node.peer_id

    async def start(self, ticket: str | None = None, **options: Any) -> Exception | None:
        """Begin a new life, and return the error of its start."""

        async def start() -> None:
            self.mesh = Mesh(self.folder, **{"join": ticket, "name": self.name, "listen": self.listen} | options)
            await self.mesh.start()

        await self.stop()
        self.begin()
        self.mesh = None
        return await self.do(start())

    async def do(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Return the result or the error of something that this guest does."""
        task = self.loop.create_task(work)
        await self._program.until(task.done, f"{self.name} has finished {work.__qualname__}")
        return task.exception() or task.result()

    async def _wind_up(self) -> None:
        if self.mesh:
            await self.mesh.stop()


class Visit:
    """Plays one script beside the team's work and faults. Only a fault of a host in `needed` excuses anything.

    admin: the host of the team that invites and removes. name: one that no other visit uses.
    """

    admin: Host

    def __init__(self, program: Program, script: Callable[[Visit], Awaitable[None]]) -> None:
        self.program, self._script, self.name = program, script, script.__name__
        self.dice, self._begun = program.world.dice(self.name), 0.0
        self.needed: list[Host] = []
        self._guests: list[Guest] = []

    async def play_in_team(self, turn: asyncio.Lock) -> None:
        """Wait for a good time, and `play` with one of the team's admins."""
        program, founder = self.program, self.program.hosts[0]
        await program.until(lambda: not _is_troubled(founder, now()), "the founder is well", float("inf"))
        async with turn:
            admins = [host for host in program.team() if host.seat.is_admin and not _is_troubled(host, now())]
            self.admin, self._begun = self.dice.choice(admins or [founder]), now()
            self.needed = [self.admin]
            await self.play()

    async def play(self) -> None:
        """Play the script, and send its guests home."""
        self.program.world.note(f"visit: {self.name}")
        with suppress(Over):
            await self._script(self)
        for guest in self._guests:
            await guest.stop()

    # -- findings

    def expect(self, rule: str, holds: object, *about: object) -> None:
        """Enter a finding, unless a fault excuses it. The visit ends if it does not hold."""
        if not holds and any(_is_troubled(host, self._begun) for host in self.needed):
            raise Over
        self.insist(rule, holds, *about)

    def insist(self, rule: str, holds: object, *about: object) -> None:
        """Enter a finding that nothing excuses."""
        lists = [] if holds else [f"{each.name}: {each.mesh.members}" for each in self._guests if each.mesh]
        self.program.judge.take([Finding(rule, holds, [f"in the visit {self.name}", *map(repr, about), *lists])])
        if not holds:
            raise Over

    async def expect_soon(self, rule: str, condition: Callable[[], object], within: float = TRAVEL_S) -> None:
        """Wait for news, which takes so long in a calm mesh."""
        begun = now()
        while not condition() and now() < begun + within + self._detour_since(begun):
            await asyncio.sleep(within / 20)
        self.expect(rule, condition(), f"line {condition.__code__.co_firstlineno}, since {begun:.3f}")

    def _detour_since(self, begun: float) -> float:
        return _DETOUR_S if self.needed and not is_calm(begun, self.admin) else 0.0

    # -- steps

    async def act(self, method: str, argument: str | None = None, *, by: Guest | None = None, **options: Any) -> Any:
        """Return the result of an `invite`, `remove` or `revoke` that must work, by default at the team's admin."""
        if by:
            result = await by.do(getattr(by.mesh, method)(argument, **options))
            self.expect("admin-acts", not isinstance(result, Exception), method, result)
            return result
        app = self.admin.app
        act = app.is_running and await self.program.members.staffing.act(app, method, argument, **options)
        self.expect("admin-acts", act and act.has_succeeded, str(act))
        return act.result

    def guest(self, *, has_folder: bool | None = None) -> Guest:
        """Return a new host. By default, chance decides whether it has a folder."""
        has_folder = self.dice.random() < 0.4 if has_folder is None else has_folder
        self._guests.append(guest := Guest(self.program, f"{self.name}.{len(self._guests)}", has_folder))
        return guest

    async def start(self, ticket: str | None, guest: Guest | None = None, **options: Any) -> Guest:
        """Return a guest whose start must work."""
        error = await (guest := guest or self.guest()).start(ticket, **options)
        self.expect("start-succeeds", error is None, guest.name, error)
        return guest

    async def start_deputy(self) -> Guest:
        """Return a guest that is an admin. The founder takes the visit over, since only it can appoint one."""
        self.needed = [founder := self.program.hosts[0]]
        self.admin = founder
        return await self.start(await self.act("invite", admin=True), self.guest(has_folder=True))

    async def refuse(self, ticket: str, cause: str, guest: Guest | None = None, *, is_certain: bool = True) -> None:
        """Try a ticket that must not work. is_certain: no fault can keep its admitters from knowing that."""
        error = await (guest := guest or self.guest(has_folder=False)).start(ticket)
        if is_certain:
            self.insist("ticket-refused", error, cause)
        self.expect("ticket-refused", isinstance(error, InvalidTicket) and cause in str(error), cause, error)
        await guest.stop()

    @contextmanager
    def apart(self, *guests: Guest) -> Iterator[None]:
        """Keep guests from all other hosts that exist by now."""
        network, ones = self.program.network, [each.name for each in guests]
        others = [name for name in network.lines if name not in ones]
        with network.dropping(ones, others), network.dropping(others, ones):
            yield

    def listed(self, key: str) -> Any:
        """Return a member as the team's admin lists it, or None."""
        return self.admin.app.mesh.members.get(key)


def _is_troubled(host: Host, since: float) -> bool:
    return any(since < (recovered_at(each) if each.kind in DOWN + APART else each.ended) for each in host.faults)
