"""Spaces as a whole, between members on loopback."""

import asyncio
import resource
import shutil
from pathlib import Path

import pytest
from waiting import until

from peercore import cbor
from peercore.errors import NodeClosed, NotPermitted
from peercore.identity import Identity
from peercore.members import Members
from peercore.mesh.spaces import replicas
from peercore.mesh.spaces.channel import Gone
from peercore.mesh.spaces.partners import SECTION

SAMPLE = Path(__file__).parents[2] / "data/spaces/folder_1"


async def team(meshes, *names, **options):
    founder = await meshes.found("ann")
    members = [founder, *[await meshes.join(founder, name, **options) for name in names]]
    await until(lambda: all(sum(one.is_living for one in each.members.values()) == len(members) for each in members))
    return members


async def write(space, text):
    space.map("notes")[text] = 1
    await space.append("note", text)


def contents(space):
    return sorted(space.map("notes")), sorted((each.author, each.payload) for each in space.history())


def written_by(*names):
    return sorted(names), [(name, name) for name in sorted(names)]


async def synced(mesh, **options):
    space = await mesh.space("plan", **options)
    await space.sync()
    return space


async def test_sync_exchanges_everything_right_after_opening(meshes):
    members = await team(meshes, "ben", "cat")
    for number in range(3):
        spaces = await asyncio.gather(*(each.space(f"plan {number}") for each in members))
        for mesh, space in zip(members, spaces, strict=True):
            space.counter("n").add(1)
            space.set("who").add(mesh.name)
        await spaces[number].sync()
        assert spaces[number].counter("n").value == 3
        assert all(members[number].name in each.set("who") for each in spaces)


@pytest.mark.integration
@pytest.mark.parametrize("size", [10, 500_000])
async def test_changes_pass_through_a_member_in_between(meshes, size):
    _, ben, cat = [await each.space("plan") for each in await team(meshes, "ben", "cat", listen=None)]
    changes = []
    cat.on_change(changes.append)
    ben.map("large")["k"] = bytes(size)
    await until(lambda: changes)
    assert (changes[0].author, changes[0].value) == ("ben", bytes(size))


async def test_a_hub_keeps_what_is_open_to_it_and_nothing_else(meshes):
    hub = await meshes.found("hub", hub=True)
    ann = await meshes.join(hub, "ann")
    for members in (None, ["ben", "hub"], ["ben"]):
        await write(await ann.space("plan", members=members), "ann")
        await synced(ann, members=members)
    await ann.stop()
    await hub.stop()
    await hub.start()
    ben = await meshes.join(hub, "ben")
    assert contents(await synced(ben)) == contents(await synced(ben, members=["hub", "ann"])) == written_by("ann")
    assert contents(await synced(ben, members=["ann"])) == written_by()
    assert hub.get_stats()["spaces_held"] == 2


async def test_an_outsider_neither_reads_nor_writes_a_private_space(meshes):
    ann, ben, cat = await team(meshes, "ben", "cat")
    space = await ann.space("plan", members=["ben"])
    await write(space, "ann")
    assert contents(await synced(ben, members=["ben", "ann"])) == written_by("ann")
    assert contents(await synced(ben)) == contents(await synced(cat, members=["ann", "ben"])) == written_by()
    replica = space._replica
    for request in (["hello", *replica.definition], [replica.tag, "summary", 0]):
        with pytest.raises(Gone):
            await cat._spaces._run.channel.request(ann.node.peer_id, *request)
    Members.of(cat.node).set_section(SECTION, claim := bytes(8) + replica.tag)
    await until(lambda: Members.of(ann.node).get(cat.node.peer_id).sections[SECTION] == claim)
    assert replica.exchange.partners == {ben.node.peer_id}
    assert replica.name_of(cat.node.identity.public_key) is None


@pytest.mark.integration
@pytest.mark.parametrize("folder", ["ben", None])
async def test_what_a_removed_member_wrote_stays_and_spreads(meshes, folder):
    ann = await meshes.found("ann")
    ben = await meshes.start(folder, join=await ann.invite("ben"))
    await ann.space("plan")
    await write(space := await ben.space("plan"), "ben")
    await space.sync()
    await ann.remove("ben")
    await until(lambda: ben.is_removed)
    with pytest.raises(NotPermitted, match="removed"):
        await write(space, "late")
    await ann.stop()
    ann = await meshes.start("ann")
    assert contents(await synced(await meshes.join(ann, "cat"))) == contents(space) == written_by("ben")


async def test_only_a_proof_of_this_mesh_names_an_author(meshes):
    ann, stranger = await meshes.found("ann"), await meshes.found("stranger")
    replica = (await ann.space("plan"))._replica
    for key, mesh in [(stranger.node.identity.public_key, stranger), (Identity.create().public_key, ann)]:
        with pytest.raises(ValueError, match="proof"):
            replica.authors.learn(key, cbor.encode(mesh.members.proof))
        assert replica.name_of(key) is None


async def test_a_void_admission_does_not_pass_for_a_member(meshes):
    ann = await meshes.found("ann")
    admin = await meshes.join(ann, "admin", admin=True)
    await ann.stop()
    other = await meshes.start(None, join=await admin.invite("ben"))
    await asyncio.gather(admin.stop(), other.stop())
    await ann.start()
    await ann.remove("admin", force=True)
    await meshes.join(ann, "ben")
    replica, key = (await ann.space("plan"))._replica, other.node.identity.public_key
    replica.authors.learn(key, cbor.encode(other.members.proof))
    assert replica.name_of(key) == f"ben-{other.node.peer_id[:12]}"


async def test_a_newcomer_gets_from_one_what_another_has_pruned(meshes):
    ann, ben, cat = await team(meshes, "ben", "cat")
    await write(await ann.space("plan"), "ann")
    await synced(ben, keep=0.01)
    await until(lambda: ben.get_stats()["spaces_events_pruned"])
    space = await cat.space("plan")
    await space._replica.exchange.pull(ben.node.peer_id, 1)
    assert [each.payload for each in space.history()] == ["ann"]


async def test_the_quota_stops_only_the_writer(meshes):
    ann, ben = await team(meshes, "ben", space_quota=10_000)
    (await ann.space("plan")).map("notes")["large"] = bytes(20_000)
    space, other = await synced(ben), await ben.space("other")
    with pytest.raises(ValueError, match="space_quota of 10000"):
        other.map("notes")["k"] = 1
    with pytest.raises(ValueError, match="space_quota"):
        await other.append("note")
    del space.map("notes")["large"]
    await write(other, "ben")


async def test_a_stop_saves_sends_and_closes(meshes):
    ann, ben = await team(meshes, "ben")
    copy, space = await ann.space("plan"), await ben.space("plan")
    assert await ben.space("plan") is space
    space.map("notes")["last"] = 1
    await ben.stop()
    await until(lambda: "last" in copy.map("notes"))
    for use in (space.sync(), space.flush(), write(space, "late"), ben.space("plan")):
        with pytest.raises(NodeClosed):
            await use
    await ann.stop()
    await ben.start()
    assert dict((await ben.space("plan")).map("notes")) == {"last": 1}


async def test_an_opening_may_be_cancelled_or_meet_a_stop(meshes):
    ann = await meshes.found("ann")
    for step in range(8):
        opening = asyncio.create_task(ann.space(f"plan {step}"))
        await asyncio.sleep(step / 2000)
        opening.cancel()
        await write(await ann.space(f"plan {step}"), "ann")
    opening = asyncio.create_task(ann.space("last"))
    await ann.stop()
    with pytest.raises(NodeClosed):
        await (await opening).flush()
    await ann.start()
    assert [contents(await ann.space(f"plan {step}")) for step in range(8)] == [written_by("ann")] * 8


async def test_wrong_use_is_named(meshes, monkeypatch):
    ann = await meshes.found("ann")
    for wrong in [{"name": ""}, {"name": 7}, {"members": "ben"}, {"members": ["a:b"]}, {"keep": -1}, {"keep": "1"}]:
        with pytest.raises((TypeError, ValueError), match=r"name|keep"):
            await ann.space(**{"name": "plan", **wrong})
    assert not (meshes.root / "ann/spaces/spaces.db").exists()
    with pytest.raises(RuntimeError, match="thread"):
        await asyncio.to_thread((await ann.space("plan")).map("notes").update, k=1)
    monkeypatch.setattr(replicas, "MAX_SPACES", 1)
    with pytest.raises(ValueError, match="limit"):
        await ann.space("second")


async def test_the_kept_folder_opens(meshes):
    shutil.copytree(SAMPLE, meshes.root / "ann")
    space = await (await meshes.start("ann")).space("plan", members=["ben"])
    assert contents(space) == written_by("ann", "ben")


@pytest.mark.slow
async def test_many_holders_agree_without_linking_every_pair(meshes):
    members = await team(meshes, *(f"member-{number}" for number in range(19)))
    spaces = await asyncio.gather(*(each.space("plan") for each in members))
    for space in spaces:
        space.counter("n").add(1)
    await spaces[-1].sync()
    assert spaces[-1].counter("n").value == 20
    await until(lambda: all(each.counter("n").value == 20 for each in spaces))
    assert sum(len(each.node.links) for each in members) < 20 * 19


async def test_mistyped_names_of_members_are_reported(meshes, caplog):
    space = await (await meshes.found("ann")).space("plan", members=["bne"])
    assert "['bne']" in caplog.text
    with pytest.raises(ValueError, match="ann,ben"):
        await space.append("note", to="ann,ben")


async def test_many_new_spaces_all_reach_the_record(meshes):
    ann, ben = await team(meshes, "ben")
    spaces = [await ann.space(str(each)) for each in range(40)]
    await until(lambda: spaces[-1]._replica.tag in Members.of(ben.node).get(ann.node.peer_id).sections[SECTION])


async def test_spaces_are_read_after_a_start_on_a_full_disk(meshes):
    ann = await meshes.found("ann")
    event = await (await ann.space("plan")).append("note")
    await ann.stop()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        await ann.start()
        space = await ann.space("plan", keep=3600)
        assert await anext(space.events()) == event
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (await space.append("note")).seq == 2


async def test_dicts_in_values_and_payloads_keep_their_order(meshes):
    value = {"zebra": [{"b": 1, "a": {2: b"", 1: None}}], "ant": {str(-number): number for number in range(300)}}
    (space := await (ann := await meshes.found("ann")).space("plan")).map("m")["key"] = value
    await space.append("ranking", value)
    copy = await (await meshes.join(ann, "ben")).space("plan")
    assert await copy.sync() == ["ann"]
    for each in (space, copy):
        assert repr(each.map("m")["key"]) == repr(each.history()[0].payload) == repr(value)
