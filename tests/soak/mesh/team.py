"""The processes of the mesh, and the faults that befall them."""

from __future__ import annotations

import asyncio
import math
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from peercore.base.waiting import poll_until
from tests.soak.faults import CUT, FREEZE, KILL, Fault, recur
from tests.soak.mesh.database import Database
from tests.soak.mesh.ledger import MeshLedger
from tests.soak.mesh.member import Part
from tests.soak.mesh.network import SITES_WITH_NAT, Network
from tests.soak.mesh.seats import (
    DATABASE,
    FOUNDER,
    HUBS,
    MORTAL,
    PUBLIC,
    REPLACEABLE,
    SEATS,
    SHARERS,
    STEADY,
    UPGRADED,
    VISITOR,
)
from tests.soak.process import Process

RESTART, OUTAGE, REPLACE, UPGRADE = "restart", "outage", "replace", "upgrade"
TAKEOVER, DATABASE_CRASH = "takeover", "database-crash"
KINDS = KILL, RESTART, FREEZE, CUT, OUTAGE, REPLACE, TAKEOVER, DATABASE_CRASH
_FAULT_EVERY_S, _OUTAGE_EVERY_S, _REPLACE_EVERY_S = 90.0, 240.0, 120.0
"""For each member, for each site, and for the mesh. If 30 minutes are a week, each member has two faults a day."""
_TAKEOVER_EVERY_S, _DATABASE_CRASH_EVERY_S = 120.0, 180.0
_JOBS_LEFT_BEHIND = 6
_LONGEST_S = 45.0
"""Long enough to be taken for dead, and to be forgotten if the member has no folder."""
_NEWS_S = 180.0
_SETTLE_S, _CALM_S = 150.0, 10.0
_OUTCAST_S = 15.0
"""How long a removed member goes on sending and listening after all know of its removal."""


async def together(*work: Any) -> list[Any]:
    """As `asyncio.gather`, but nothing runs on after an error or a cancellation."""
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


class Team:
    """members: the present process of each seat. counts: of the faults, by kind. diary: all faults, with times."""

    def __init__(
        self,
        network: Network,
        database: Database,
        ledger: MeshLedger,
        first: Part,
        new_process: Callable[[str, Part], Process],
        wrong: Callable[[str], None],
    ) -> None:
        """first: the part of the founder. The others get its seed, pace and URL, and folders beside its own.

        Those that are `UPGRADED` also get its release.
        """
        self.members: dict[str, Process] = {}
        self.counts: Counter[str] = Counter()
        self.diary: list[dict[str, Any]] = []
        self._network, self._ledger, self._first, self._wrong = network, ledger, first, wrong
        self._database, self._new_process = database, new_process
        self._busy = {name: asyncio.Lock() for name in (*SEATS, PUBLIC, *SITES_WITH_NAT, DATABASE)}
        self._successors = Counter(SEATS.keys())

    async def start(self) -> None:
        """Found the mesh, and let all join. The hubs come first, so that the visitors' ticket names them."""
        begun = time.monotonic()
        await self._begin(FOUNDER, self._first)
        others = [name for name in SEATS if name != FOUNDER]
        for are_hubs in (True, False):
            await self._admit({seat: seat for seat in others if (seat in HUBS) == are_hubs})
        for name in SEATS:
            self._ledger.disturb(name, begun, time.monotonic())

    async def ask_all(self, *order: Any) -> dict[str, Any]:
        """Give all members an order, and return their answers by name."""
        answers = await together(*(each.ask(*order) for each in self.members.values()))
        return {each.name: answer for each, answer in zip(self.members.values(), answers, strict=True)}

    async def settle(self) -> tuple[float, list[str]]:
        """End the load, and wait until all is as it must be at rest. Return how long that took, and what is not."""
        begun = time.monotonic()
        await self.ask_all("rest")
        while (disputes := self._ledger.compare(await self.ask_all("look"))) and time.monotonic() < begun + _SETTLE_S:
            await asyncio.sleep(1)
        seconds = time.monotonic() - begun
        await asyncio.sleep(_CALM_S)
        disputes += self._ledger.close_rest(await self.ask_all("look"))
        return seconds, disputes

    async def compare_histories(self) -> list[str]:
        """Return a dispute unless all members of a settled mesh have the same events in the same order."""
        holders = [each for seat, each in self.members.items() if seat != VISITOR]
        hashes = set(await together(*(each.ask("history") for each in holders)))
        return ["the histories of the space differ"] if len(hashes) > 1 else []

    async def stop(self) -> None:
        """End all members in good order."""
        await together(*(each.stop() for each in self.members.values()))

    async def kill(self) -> None:
        """End what still runs, even if it is frozen."""
        await asyncio.gather(*(each.kill() for each in self.members.values() if each.is_running))

    async def _begin(self, seat: str, part: Part) -> None:
        self.members[seat] = self._new_process(seat, part)
        if part.folder:
            self._ledger.join(part.name)
        await self.members[seat].start()

    async def _admit(self, names: dict[str, str]) -> None:
        """Let new members join at once. names: by seat."""
        founder, first, parts = self.members[FOUNDER], self._first, {}
        for seat, name in names.items():
            folder = None if seat == VISITOR else str(Path(first.folder).with_name(name))
            ticket, release = await founder.ask("invite", name), first.release if seat in UPGRADED else None
            parts[seat] = replace(first, name=name, folder=folder, ticket=ticket, release=release)
        await together(*(self._begin(seat, part) for seat, part in parts.items()))
        for name in sorted(set(names.values()) - {VISITOR}):
            if name in SEATS and SEATS[name].fate == MORTAL:  # these join before the faults, in which a `join` may fail
                await self.members[name].ask("join_group", await founder.ask("invite_to_group"))
            else:
                await founder.ask("add_to_group", name)

    async def upgrade(self, seed: str, until: float) -> None:
        """Restart the members of the earlier release with this one, one at a time, spread until that time."""
        seats = [seat for seat, member in self.members.items() if member.task.release]
        random.Random(f"{seed} {UPGRADE}").shuffle(seats)
        for done, seat in enumerate(seats):
            await asyncio.sleep((until - asyncio.get_running_loop().time()) / (len(seats) - done + 1))
            async with self._fault(UPGRADE, seat):
                member = self.members[seat]
                await member.stop()
                member.task = replace(member.task, release=None)
                self.counts[UPGRADE] += 1
                await self._return(seat)

    # -- faults

    async def trouble(self, seed: str, kinds: set[str], rate: float, until: float) -> None:
        """Bring faults at `rate` times their usual frequency, until that time of the loop. None outlasts the call."""

        def plan(name: str, interval: float, faults: dict[str, Fault]) -> Any:
            chosen = {kind: fault for kind, fault in faults.items() if kind in kinds}
            return recur(chosen, random.Random(f"{seed} {name}"), interval / rate, until, self.counts)

        plans = [plan(site, _OUTAGE_EVERY_S, {OUTAGE: partial(self._outage, site)}) for site in SITES_WITH_NAT]
        plans.append(plan(REPLACE, _REPLACE_EVERY_S, {REPLACE: self._replace}))
        plans.append(plan(TAKEOVER, _TAKEOVER_EVERY_S, {TAKEOVER: self._force_takeover}))
        plans.append(plan(DATABASE, _DATABASE_CRASH_EVERY_S, {DATABASE_CRASH: self._crash_database}))
        for name, seat in SEATS.items():
            faults = {FREEZE: partial(self._freeze, name), CUT: partial(self._cut, name)}
            if seat.fate != STEADY:
                faults |= {kind: partial(self._interrupt, kind, name) for kind in (KILL, RESTART)}
            plans.append(plan(name, _FAULT_EVERY_S, faults))
        await together(*plans, asyncio.sleep(until - asyncio.get_running_loop().time()))

    @asynccontextmanager
    async def _fault(self, kind: str, place: str) -> AsyncIterator[None]:
        """Wait for other faults at a seat, a site or the database, and enter this one's time in the ledger."""

        def names() -> set[str]:
            if place == DATABASE:
                return {DATABASE}
            return {self.members[name].name for name, seat in SEATS.items() if place in (name, seat.site)}

        async with self._busy[place]:
            before, begun = names(), time.monotonic()
            try:
                yield
            finally:
                hit, ended = sorted(before | names()), time.monotonic()
                self.diary.append({"kind": kind, "members": hit, "begun": round(begun, 1), "ended": round(ended, 1)})
                for name in hit:
                    self._ledger.disturb(name, begun, ended)

    async def _interrupt(self, kind: str, seat: str, share: float) -> None:
        async with self._fault(kind, seat):
            await self._end_life(kind, self.members[seat])
            await _last(share)
            await self._return(seat)

    async def _force_takeover(self, share: float) -> None:
        """Keep a submitter down until the others have brought its shared jobs to an end."""
        choices = [(seat, kind) for seat in SHARERS if SEATS[seat].fate == MORTAL for kind in (KILL, RESTART)]
        seat, kind = choices[int(share * len(choices))]
        async with self._fault(TAKEOVER, seat):
            await self.members[seat].ask("submit", _JOBS_LEFT_BEHIND)
            await self._end_life(kind, self.members[seat])
            if jobs := await _remaining(partial(self._ledger.open_jobs_of, seat)):
                self._wrong(f"the shared jobs {jobs} have not ended in {_NEWS_S:g} s without their submitter")
            await self._return(seat)

    async def _end_life(self, kind: str, member: Process) -> None:
        at = time.monotonic()
        await (member.kill() if kind == KILL else member.stop())
        if kind == KILL:
            self._ledger.crash(member.name, member.task.life - 1, at)

    async def _return(self, seat: str) -> None:
        async with AsyncExitStack() as stack:
            if seat in SHARERS:  # it cannot start unless it reaches the database
                for place in (SEATS[seat].site, DATABASE):
                    await stack.enter_async_context(self._busy[place])
            await self.members[seat].start()
        await self.members[seat].ask("stir")

    async def _crash_database(self, share: float) -> None:
        async with self._fault(DATABASE_CRASH, DATABASE), self._database.crashed():
            await _last(share)

    async def _freeze(self, seat: str, share: float) -> None:
        async with self._fault(FREEZE, seat):
            self.members[seat].signal(signal.SIGSTOP)
            await _last(share)
            self.members[seat].signal(signal.SIGCONT)

    async def _cut(self, seat: str, share: float) -> None:
        async with self._fault(CUT, seat):
            with self._network.cut(seat):
                await _last(share)

    async def _outage(self, site: str, share: float) -> None:
        async with self._fault(OUTAGE, site):
            with self._network.outage(site):
                await _last(share)

    async def _replace(self, share: float) -> None:
        """Remove a member while it runs. It goes on trying for a while, and then a new member takes its seat."""
        seats = [name for name, seat in SEATS.items() if seat.fate == REPLACEABLE]
        seat, founder = seats[int(share * len(seats))], self.members[FOUNDER]
        async with self._fault(REPLACE, seat):
            old = self.members[seat]
            async with self._busy[FOUNDER]:
                self._ledger.disturb(old.name, time.monotonic(), math.inf)
                self._ledger.remove(old.name)
                peer_id = await founder.ask("remove", old.name)
            if unaware := await _remaining(partial(self._ledger.who_lists, old.name)):
                self._wrong(f"{unaware} have not learned of the removal of {old.name} in {_NEWS_S:g} s")
            await asyncio.sleep(_OUTCAST_S)
            await old.stop()
            shutil.rmtree(old.task.folder)
            self._successors[seat] += 1
            async with self._busy[SEATS[seat].site], self._busy[FOUNDER]:
                await founder.ask("remove_from_group", peer_id)
                await self._admit({seat: f"{seat}-{self._successors[seat]}"})
            await self.members[seat].ask("stir")


async def _last(share: float) -> None:
    """Most faults are short, near the time after which a member is taken for dead."""
    await asyncio.sleep(_LONGEST_S * share**2)


async def _remaining(look: Callable[[], list[str]]) -> list[str]:
    """Wait for a list to be empty, and return what it still has when the time is up."""
    await poll_until(lambda: not look(), _NEWS_S, 0.5)
    return look()
