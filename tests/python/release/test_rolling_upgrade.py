"""A team is upgraded from the last release, or rolled back to it, one member at a time while it works."""

import asyncio
import time
from collections import Counter
from itertools import pairwise, permutations

import pytest
from waiting import SAFETY_S

from tests.python.release.team import MIXED

pytestmark = [pytest.mark.released, pytest.mark.parametrize(("before", "after"), MIXED)]

NAMES = ("worker", "hub", "founder", "admin")  # in this order, a hub of each release keeps mail during the upgrade


async def traffic(team, running):
    """Wait until each running member has done more in every protocol, and has sent mail to those that are down."""
    entries = [(name, "sent", kind, None) for name in running for kind in ("event", "task")]
    entries += [(name, "sent", "mail", other) for name in running for other in NAMES if other != name]
    for name, other in permutations(running, 2):
        entries += [(name, "sent", "call", other), *((name, "got", kind, other) for kind in ("mail", "topic", "group"))]

    def counts():
        return Counter((name, *entry[:-1]) for name in running for entry in team.journal(name))

    before, give_up = counts(), time.monotonic() + SAFETY_S
    while entries:
        assert time.monotonic() < give_up, f"no progress in {entries}"
        await asyncio.sleep(0.2)
        added = counts() - before
        entries = [each for each in entries if added[each] < 3]


async def test_nothing_is_lost_or_reordered_and_nobody_is_renamed(team, before, after):
    running = {"founder": await team.start(before, "founder", create=True)}
    for name in ("hub", "admin", "worker"):
        running[name] = await team.join(before, name, running["founder"], admin=name == "admin", hub=name == "hub")
    for member in running.values():
        await member.sees(*NAMES)
    await running["founder"].ask("mesh.groups.create('all', members=['hub', 'admin', 'worker'])")
    names = await running["founder"].ask("{each.peer_id: name for name, each in mesh.members.items()}")
    for member in running.values():
        await member.until("len(mesh.groups.all())", 1)
        await member.ask("load.begin(1)")
    await traffic(team, running)

    versions = dict.fromkeys(NAMES, before)
    for name in NAMES:
        await running.pop(name).stop()
        await traffic(team, running)
        running[name], versions[name] = await team.start(after, name, hub=name == "hub"), after
        await running[name].ask("load.begin(2)")
        await traffic(team, running)
        for member in running.values():
            await member.sees(*NAMES)
            assert await member.ask(f"names <= {set(names.items())}")
            await member.until("{name: each.version for name, each in mesh.members.items()}", versions)

    await asyncio.gather(*(member.ask("load.end()") for member in running.values()))
    for name, member in running.items():
        jobs = team.noted(name, "sent", "task")
        assert await member.ask(f"load.results({jobs})") == [2 * number for number in jobs]
        for author in NAMES:
            events = team.noted(author, "sent", "event")
            await member.until(f"[each.payload for each in load.space.history() if each.author == {author!r}]", events)
            await member.until(f"load.space.counter({author!r}).value", len(events))
    for sender, receiver in permutations(NAMES, 2):
        for kind, to in (("mail", receiver), ("group", None)):
            await team.has_got(receiver, kind, sender, team.noted(sender, "sent", kind, to))
        published = team.noted(receiver, "got", "topic", sender)
        assert published == sorted(set(published))
        # One gap is from the publisher's new numbers. The other is from the time in which the subscriber was down.
        assert sum(later != earlier + 1 for earlier, later in pairwise(published)) <= 2


async def test_mail_that_only_the_hub_can_deliver_outlasts_its_upgrade(team, before, after):
    hub = await team.start(before, "hub", create=True, hub=True)
    await (await team.join(before, "receiver", hub)).stop()
    sending = await team.join(before, "sender", hub)
    for number in range(3):
        await sending.ask(f"mesh.send('receiver', 'number', {number})")
    await sending.stop()
    await hub.stop()
    await team.start(after, "hub", hub=True)
    await team.start(after, "receiver")
    await team.has_got("receiver", "mail", "sender", [0, 1, 2])
