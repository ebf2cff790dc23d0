"""What the scenarios of topics, groups and spaces need to remove a member, and to let it return."""

import asyncio

import pytest

from peercore.errors import NotPermitted
from tests.sim.mesh.scenario import until


async def assert_refused(*calls):
    """Check that each call ends at once, with the error of a removed member."""
    for call in calls:
        with pytest.raises(NotPermitted, match="removed from the mesh"):
            await asyncio.wait_for(call, 0.1)


def tell_of_removal(boss, member):
    """Hand a member its removal, whatever the network does."""
    removal = boss._roster.sign_removal(boss.node.identity, member.node.peer_id)
    member._roster.add([removal])


async def box_on_a_stale_ticket(team):
    """Return the running members "hub" and "box". The founder is down, and has not heard of the box."""
    boss = await team.start("boss", create=True)
    hub = await team.join(boss, "hub", hub=True)
    await until(lambda: boss.members["hub"].is_hub)
    ticket = await boss.invite("box", uses=None)
    await boss.stop()
    return hub, await team.start("box", join=ticket), ticket


async def make_void(team, hub, box, ticket):
    """Revoke the ticket without knowing of the box, and return the founder when the box has heard of it."""
    with team.network.cut("boss"):
        boss = await team.restart("boss")
        await boss.revoke(ticket, force=True)
    await until(lambda: box.is_removed and box.node.peer_id not in hub.members, within=300)
    return boss
