"""Tickets and removals in a mesh that has members of an earlier release and of this one."""

import asyncio

import pytest

from tests.python.release.team import MIXED, NEW, OLD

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
    if one == OLD:  # it makes no survey
        await founder.sees("founder", "hub", "admin", "named", "guest", worker_name)
    for name, member in (("admin", admin), ("hub", hub), ("named", named)):
        await founder.ask(f"mesh.remove({name!r})")
        await is_out(name, member, guest, worker)
    for member in (founder, guest, worker):
        await member.sees("founder", "guest", worker_name)


async def test_the_old_release_keeps_a_ticket_valid_until_it_is_revoked(team):
    founder = await team.start(NEW, "founder", create=True)
    hub = await team.join(OLD, "hub", founder, hub=True)
    await founder.until("any(each.is_hub for each in mesh.members.values())")
    fleet = await founder.invite(uses=None)
    first = await team.start(OLD, "first", join=fleet)
    name = await first.ask("mesh.name")
    await founder.sees("founder", "hub", name)
    await founder.ask(f"mesh.remove({name!r}, revoke=False)")
    await is_out(name, first, hub)

    await founder.stop()
    name = await (await team.start(OLD, "second", join=fleet)).ask("mesh.name")
    founder = await team.start(NEW, "founder")
    await founder.ask(f"mesh.revoke({fleet!r})")
    await founder.stop()
    assert "revoked" in await team.refusal(OLD, fleet)
    assert await hub.ask("list(mesh.members)") == ["founder", "hub", name]


async def test_a_name_on_a_ticket_reaches_an_admin_that_is_upgraded_later(team):
    founder = await team.start(NEW, "founder", create=True)
    admin = await team.join(OLD, "admin", founder, admin=True)
    ticket = await founder.invite("boss")
    await admin.stop()
    admin = await team.start(NEW, "admin")
    await admin.until("any(each.name == 'boss' for each in mesh._roster.notes.values())")
    await founder.stop()
    wishing = await team.start(OLD, "wishing", join=await admin.invite(), name="boss")
    await team.start(NEW, "founder")
    await team.start(OLD, "boss", join=ticket)
    assert await wishing.ask("mesh.name") == "boss-2"
    await wishing.sees("founder", "admin", "boss", "boss-2")


async def test_a_member_joins_again_beside_an_old_one_that_has_its_void_admission(team):
    founder = await team.start(NEW, "founder", create=True)
    admin, witness = await team.join(OLD, "admin", founder, admin=True), await team.join(OLD, "witness", founder)
    await admin.sees("founder", "admin", "witness")
    await founder.stop()
    late = await team.join(NEW, "late", admin)
    peer_id = await late.ask("mesh.node.peer_id")
    await witness.until("'late' in mesh.members")
    await asyncio.gather(admin.stop(), late.stop(), witness.stop())
    founder = await team.start(NEW, "founder")
    await founder.ask("mesh.remove('admin', force=True)")
    witness = await team.start(OLD, "witness")
    await witness.sees("founder", "witness")

    late = await team.join(NEW, "late", founder)
    assert await late.ask("mesh.node.peer_id") == peer_id
    for member in (founder, witness, late):
        await member.sees("founder", "witness", "late")
    await late.ask("mesh.send('witness', 'number', 1)")
    await team.has_got("witness", "mail", "late", [1])


async def test_a_ticket_keeps_its_count_through_a_rollback_and_the_next_upgrade(team):
    founder = await team.start(NEW, "founder", create=True)
    once, thrice = await founder.invite("cron"), await founder.invite(uses=3)
    for ticket in (once, thrice):
        await (await team.start(NEW, "run", is_lasting=False, join=ticket)).stop()

    for release in (OLD, NEW):
        await founder.stop()
        founder = await team.start(release, "founder")
        assert "used up" in await team.refusal(release, once)
        await (await team.start(release, "run", is_lasting=False, join=thrice)).stop()

    assert "used up" in await team.refusal(NEW, thrice)
    await founder.stop()
    await team.start(OLD, "founder")
    assert "used up" in await team.refusal(OLD, thrice)
