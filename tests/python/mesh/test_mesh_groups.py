"""Groups among the members of a mesh."""

import asyncio
import stat

import pytest
from waiting import until

from peercore import Mesh
from peercore.errors import NotAMember, NotPermitted, UnknownPeer
from peercore.groups.invitation import read_token
from tests.python.groups.members import delivered


def inbox_of(mesh):
    got = []
    mesh.groups.on_message(lambda message: got.append(message.payload))
    return got


async def team_of_three(meshes):
    server = await meshes.found()
    ann, ben = await meshes.join(server, "ann"), await meshes.join(server, "ben", listen=None)
    await until(lambda: "ben" in ann.members)
    team = await ann.groups.create("team", [member.peer_id for member in ann.members.values()])
    await until(lambda: server.groups.all() and ben.groups.all())
    return server, ann, ben, team


@pytest.mark.integration
async def test_a_group_and_its_messages_outlive_a_restart_of_all(meshes):
    server, ann, ben, team = await team_of_three(meshes)
    await asyncio.gather(server.stop(), ben.stop())
    await team.send("kept")
    await ann.stop()
    ben, server, ann = await meshes.start("ben", listen=None), await meshes.start("server"), await meshes.start("ann")
    inboxes = [inbox_of(server), inbox_of(ben)]
    assert len(await delivered(await ann.groups.get(team.id).send("new"))) == 2
    assert inboxes == [["kept", "new"]] * 2
    folder = ann.groups.directory
    assert [stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())] == [0o700, *[0o600] * 4]


@pytest.mark.integration
async def test_who_is_removed_from_the_mesh_neither_reads_nor_speaks_in_its_groups(meshes):
    server, ann, ben, team = await team_of_three(meshes)
    inboxes, removed = [inbox_of(each) for each in (server, ann, ben)], ben.node.peer_id
    await server.remove("ben")
    await until(lambda: "ben" not in ann.members)
    await until(lambda: ben.is_removed)
    with pytest.raises(NotPermitted, match="removed from the mesh"):
        await ben.groups.get(team.id).send("refused")
    ben.groups._set_refusal("")  # the others must not rely on its honesty
    theirs, ours = await ben.groups.get(team.id).send("theirs"), await team.send("ours")
    await until(lambda: inboxes[0])
    assert set((await theirs.wait(0.5)).values()) == {ours.status[removed]} == {"pending"}
    await team.remove(removed)
    assert await delivered(ours) == {server.node.peer_id}
    assert (ours.status[removed], inboxes) == ("failed", [["ours"], [], []])


async def test_a_token_has_the_advertised_address(meshes):
    server = await meshes.found(advertise="tcp://127.0.0.1:1")
    assert read_token((await server.groups.create("team")).invite()).addresses == server.addresses


@pytest.mark.integration
async def test_members_are_given_by_name_or_by_peer_id(meshes):
    server = await meshes.found()
    ann, ben = await meshes.join(server, "ann"), await meshes.join(server, "ben")
    team = await ann.groups.create("team", ["ben", ann.node.peer_id])  # Ann may not have heard of Ben yet
    await team.add("server", "viewer")
    assert team.members == {ann.node.peer_id: "owner", ben.node.peer_id: "member", server.node.peer_id: "viewer"}
    await team.remove("server")
    with pytest.raises(NotAMember, match="server is not"):
        await team.remove("server")
    with pytest.raises(UnknownPeer, match="no member 'bne'"):
        await ann.groups.create("other", ["bne"])
    assert ann.groups.all() == [team]


async def test_a_name_removes_the_listed_member_and_not_a_newcomer_of_that_name(meshes):
    server = await meshes.found()
    await meshes.join(server, "ben")
    team = await server.groups.create("team", ["ben"])
    await server.remove("ben")
    async with Mesh(None, join=await server.invite("ben"), listen=None) as newcomer:
        assert newcomer.name == "ben"
        await team.remove("ben")
        await team.add("ben")
        assert team.members.keys() == {server.node.peer_id, newcomer.node.peer_id}
