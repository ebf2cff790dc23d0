"""Tickets and removals in a mesh that has members of the last release and of this one."""

import asyncio

import pytest

from tests.python.release.team import LAST, MIXED, NEW

pytestmark = pytest.mark.released


async def is_out(name, removed, *witnesses):
    await removed.until("mesh.is_removed")
    for each in witnesses:
        await each.until(f"{name!r} not in mesh.members")


@pytest.mark.parametrize(("one", "other"), MIXED)
async def test_one_release_invites_and_removes_and_the_other_follows(team, one, other):
    founder = await team.start(one, "founder", create=True)
    hub, admin, named = await asyncio.gather(
        team.start(other, "hub", join=await founder.invite("hub"), hub=True),
        team.start(other, "admin", join=await founder.invite("admin", admin=True)),
        team.start(other, "wished", join=await founder.invite("named")),
    )
    await founder.sees("founder", "hub", "admin", "named")
    await admin.sees("founder", "hub", "admin", "named")
    await founder.until("mesh.members['hub'].is_hub")
    fleet = await founder.invite(uses=None)

    # The founder must learn from the others whom the admin and the hub have admitted while it was away.
    await founder.stop()
    guest, worker = await asyncio.gather(
        team.join(one, "guest", admin), team.start(other, "worker", is_lasting=False, join=fleet)
    )
    worker_name = await worker.ask("mesh.name")
    assert worker_name.startswith("worker-")
    founder = await team.start(one, "founder")
    for name, member in (("admin", admin), ("hub", hub), ("named", named)):
        await founder.ask(f"mesh.remove({name!r})")
        await is_out(name, member, guest, worker)
    for member in (founder, guest, worker):
        await member.sees("founder", "guest", worker_name)


async def test_a_ticket_keeps_its_count_through_a_rollback_and_the_next_upgrade(team):
    founder = await team.start(NEW, "founder", create=True)
    once, thrice = await founder.invite("cron"), await founder.invite(uses=3)
    for ticket in (once, thrice):
        await (await team.start(NEW, "run", is_lasting=False, join=ticket)).stop()

    for release in (LAST, NEW):
        await founder.stop()
        founder = await team.start(release, "founder")
        assert "used up" in await team.refusal(release, once)
        await (await team.start(release, "run", is_lasting=False, join=thrice)).stop()

    assert "used up" in await team.refusal(NEW, thrice)
    await founder.stop()
    await team.start(LAST, "founder")
    assert "used up" in await team.refusal(LAST, thrice)
