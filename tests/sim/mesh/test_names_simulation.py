"""Three admins invite, remove and restart at random, between partitions. A judge checks who has which name."""

import asyncio
import os
import random
from collections import Counter
from contextlib import ExitStack

import pytest

from peercore.errors import InvalidTicket
from peercore.mesh.names import with_peer_id
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration

ADMINS = "boss", "ops1", "ops2"
SEEDS = range(int(os.environ.get("PEERCORE_NAME_SEEDS", "5")))


class Run:
    def __init__(self, team, seed):
        self.team, self.dice = team, random.Random(seed)
        self.members = {}  # the running ones, by host
        self.sides, self.partition = {}, ExitStack()
        self.seen = {}  # by observer and peer id: the last name
        self.unprotected = set()  # without a folder and without a ticket's name, so their names carry no rights
        self.guarded, self.pending = set(), set()  # names that all admins know to be guarded, and that some do
        self.tickets, self.used = [], Counter()
        self.runs = self.splits = 0

    def watch(self):
        """A name may only give way to a stronger claim, once, and only by taking the suffix."""
        for host, member in self.members.items():
            for each in member.members.values():
                last = self.seen.setdefault((host, each.peer_id), each.name)
                assert (
                    each.peer_id in self.unprotected
                    or each.name in (last, with_peer_id(last, each.peer_id))
                    or (not each.is_living and not each.is_lasting)
                ), f"{host} has renamed {last} to {each.name}"
                self.seen[host, each.peer_id] = each.name

    async def join(self):
        dice, host = self.dice, f"host{self.runs}"
        self.runs += 1
        if not self.tickets or dice.random() < 0.8:
            admin, name = dice.choice(ADMINS), dice.choice((None, self.name()))
            self.tickets.append((await self.members[admin].invite(name, uses=3), admin, name))
            self.pending.add(name)
        (ticket, admin, name), wish, lasts = dice.choice(self.tickets[-2:]), self.name(), dice.random() < 0.6
        self.place(host, self.sides.get(admin))
        try:
            member = await self.team.start(host, join=ticket, name=wish, **({} if lasts else {"folder": None}))
        except InvalidTicket:
            return
        self.members[host], admitted = member, member._roster.members[member.node.peer_id].name
        self.used[ticket] += 1
        assert self.used[ticket] <= 3
        assert admitted == name or admitted not in self.guarded, f"{host} has got the guarded name {admitted}"
        if lasts:
            self.pending.add(admitted)
        elif admitted != name:
            self.unprotected.add(member.node.peer_id)

    async def remove(self):
        """Only in a whole mesh, where a removal must hit nobody else."""
        await self.heal()
        if others := self.others()[-3:]:
            victim = self.members.pop(self.dice.choice(others))
            await self.members[self.dice.choice(ADMINS)].remove(victim.node.peer_id, revoke=self.dice.random() < 0.5)
            await until(lambda: victim.is_removed)
            await victim.stop()

    async def restart(self):
        host = self.dice.choice(list(self.members))
        member, lasts = self.members.pop(host), self.team.folder(host)
        await (self.team.kill(member) if self.dice.random() < 0.3 else member.stop())
        if lasts:
            self.members[host] = await self.team.restart(host)

    async def split(self):
        await self.heal()
        self.splits, apart = self.splits + 1, self.dice.choice(ADMINS)
        for host in self.members:
            self.place(host, host == apart if host in ADMINS else self.dice.random() < 0.5)

    async def heal(self):
        self.partition.close()
        self.sides.clear()
        deadline = self.team.now + 180
        while not self.all_agree():
            assert self.team.now < deadline, [(host, each.members) for host, each in self.members.items()]
            await asyncio.sleep(1)
        self.guarded |= self.pending

    def all_agree(self):
        self.watch()
        running = {each.node.peer_id: each.name for each in self.members.values()}
        for member in self.members.values():
            assert not member.is_removed, f"{member.name} was thrown out"
            listed = {each: member.members.get(each) for each in running}
            if running != {key: each.name for key, each in listed.items() if each and each.status == "alive"}:
                return False
        return len({each._roster.digest for each in self.members.values()}) == 1

    def name(self):
        """Mostly one that is new since the partition, so that both sides give it out."""
        return f"name{self.splits - (self.dice.random() < 0.3)}"

    def others(self):
        return [host for host in self.members if host not in ADMINS]

    def place(self, host, side):
        if side is not None:
            far = [each for each, other in self.sides.items() if other != side]
            self.partition.enter_context(self.team.network.dropping([host], far))
            self.partition.enter_context(self.team.network.dropping(far, [host]))
            self.sides[host] = side


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", SEEDS)
@simulated
async def test_names_stay_and_removals_hit_nobody_else(team, seed):
    run = Run(team, seed)
    boss = run.members["boss"] = await team.start("boss", create=True)
    for host in ADMINS[1:]:
        run.members[host] = await team.join(boss, host, admin=True)
    any_two = [run.restart, run.restart, run.remove, run.join]
    for act in [run.split, run.join, run.join, run.join, run.restart, run.heal, run.remove, None, None] * 3:
        await (act or run.dice.choice(any_two))()
        await asyncio.sleep(run.dice.choice((0.1, 1, 10)))
        run.watch()
    await run.heal()
    assert run.used
