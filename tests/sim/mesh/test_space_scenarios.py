"""Spaces when a member is removed, returns or is renamed, has a full disk, or runs a later release."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from peercore.errors import EventsPruned, NotPermitted
from peercore.mesh.ticket import Ticket
from tests.sim.mesh.removals import assert_refused, box_on_a_stale_ticket, make_void, tell_of_removal
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration


async def write(space, text):
    space.map("notes")[text] = True
    await space.append("note", text)
    await space.sync()


async def synced(mesh, name, **options):
    space = await mesh.space(name, **options)
    await space.sync()
    return space


def notes(space):
    """Return the author of each note."""
    authors = {each.payload: each.author for each in space.history()}
    assert sorted(space.map("notes")) == sorted(authors)
    return authors


@simulated
async def test_a_removal_ends_readers_and_syncs_and_leaves_the_copy_readable(team):
    boss = await team.start("boss", create=True)
    ann = await team.join(boss, "ann")
    await boss.space("plan")
    await write(space := await ann.space("plan"), "kept")
    with team.frozen(boss):
        waits = [asyncio.create_task(each) for each in (anext(space.inbox()), space.sync(), ann._spaces.sync())]
        await asyncio.sleep(0.5)
        assert not any(each.done() for each in waits)
        tell_of_removal(boss, ann)
        await assert_refused(*waits)
    await assert_refused(space.sync(), space.append("late"), write(space, "late"))
    reader = space.events()
    assert (await anext(reader)).payload == "kept"
    await assert_refused(anext(reader))
    assert notes(space) == {"kept": "ann"}


@pytest.mark.parametrize("is_same_object", [False, True])
@simulated
async def test_a_void_member_writes_again_under_another_name(team, is_same_object):
    hub, box, ticket = await box_on_a_stale_ticket(team)
    old_name = box.name
    for name, members in (("plan", None), ("old", ["hub", "late", old_name])):
        await hub.space(name, members=members)
        await write(await box.space(name, members=members), "before")
    boss = await make_void(team, hub, box, ticket)
    box = await team.restart(box)
    space = await box.space("plan")
    assert notes(space) == {"before": old_name}
    await assert_refused(write(space, "void"))
    if is_same_object:
        await box.stop()
        box._ticket = Ticket.read(await boss.invite("crate"))
        await box.start()
    else:
        box = await team.restart(box, join=await boss.invite("crate"))
    await until(lambda: "crate" in hub.members)
    for name, members in (("plan", None), ("new", ["hub", "late", "crate"])):
        await hub.space(name, members=members)
        await write(await box.space(name, members=members), "after")
    assert notes(await hub.space("plan")) == {"before": "crate", "after": "crate"}
    # Now only the hub's folder has both admissions, and each private space needs another.
    await box.stop()
    hub = await team.restart(hub)
    late = await team.join(boss, "late")
    await until(lambda: late.members["hub"].is_living)
    assert notes(await synced(late, "old", members=["hub", old_name])) == {"before": "crate"}
    assert notes(await synced(late, "new", members=["hub", "crate"])) == {"after": "crate"}
    assert [each.get_stats()["spaces_invalid"] for each in (hub, late)] == [0, 0]


@simulated
async def test_a_running_member_goes_on_when_its_removal_becomes_void(team):
    boss = await team.start("boss", create=True)
    ops, ann, got = await team.join(boss, "ops", admin=True), await team.join(boss, "ann"), []
    await until(lambda: "ann" in ops.members)
    await ops.stop()
    await boss.topics.subscribe("t", lambda message: got.append(message.payload))
    boss.groups.on_message(lambda message: got.append(message.payload))
    ours, theirs, group = await boss.space("plan"), await ann.space("plan"), await ann.groups.create("team", ["boss"])
    with team.network.cut("ann"):
        receipt = await group.send("stored")
        tell_of_removal(ops, ann)
        await assert_refused(theirs.sync(), receipt.wait(), ann.topics.publish("t", "refused"))
        await asyncio.sleep(1)
        ann._roster.add([boss._roster.sign_removal(boss.node.identity, ops.node.peer_id)])
    await ann.topics.publish("t", "published")
    await write(theirs, "back")
    await until(lambda: sorted(got) == ["published", "stored"])
    assert notes(ours) == {"back": "ann"}


@simulated
async def test_the_loser_of_a_clash_is_shut_out_of_a_private_space(team):
    boss = await team.start("boss", create=True)
    ops = await team.join(boss, "ops", admin=True)
    members = ["ann", "boss", "late"]
    with team.network.dropping(["boss", "loser"], ["ops", "winner"]), team.network.dropping(["ops"], ["boss"]):
        winner = await team.start("winner", join=await ops.invite("ann"))
        loser = await team.start("loser", join=await boss.invite(), name="ann")
        ours, theirs = await boss.space("pay", members=members), await loser.space("pay", members=members)
        await write(theirs, "early")
        reader = asyncio.create_task(anext(theirs.inbox()))
    await until(lambda: loser.name != "ann" and boss.members["ann"].peer_id == winner.node.peer_id, within=300)
    for call in (reader, theirs.append("late"), theirs.sync(), write(theirs, "late")):
        with pytest.raises(NotPermitted, match="does not list"):
            await call
    await loser._spaces.sync()
    await write(ours, "secret")
    await asyncio.sleep(10)
    expected = {"early": loser.name, "secret": "boss"}
    assert notes(theirs) == {"early": loser.name}
    assert notes(await synced(winner, "pay", members=members)) == expected
    await boss.remove(loser.name)
    boss = await team.restart(boss)
    assert notes(await boss.space("pay", members=members)) == expected
    assert notes(await synced(await team.join(boss, "late"), "pay", members=members)) == expected


@simulated
async def test_runs_that_share_a_name_keep_their_writes_apart(team):
    boss = await team.start("boss", create=True)
    ticket, ours = await boss.invite("job", uses=2), await boss.space("plan", members=["job"])
    for host in ("first", "second"):
        run = await team.start(host, folder=None, join=ticket)
        space = await run.space("plan", members=["boss"])
        space.counter("n").add(1)
        await write(space, host)
        await run.stop()
    assert (notes(ours), ours.counter("n").value, ours.forks()) == ({"first": "job", "second": "job"}, 2, [])


@simulated
async def test_what_a_later_release_adds_is_skipped_and_costs_no_score(team):
    boss = await team.start("boss", create=True)
    ann = await team.join(boss, "ann")
    ours, theirs = await boss.space("plan"), await synced(ann, "plan")
    channel, tag, peer_id = ann._spaces._run.channel, theirs._replica.tag, boss.node.peer_id
    digests = [*theirs._replica.exchange._digests(), b"of a third part"]
    channel.tell(peer_id, "later", 1)
    for notice in (
        ["later"],
        ["news", 2, b"", []],
        ["news", 0, bytes(40) + b"\2", [], 1],
        ["digests", digests, False, 1],
    ):
        channel.tell(peer_id, tag, *notice)
    for request in (["later"], [tag, "later"], [tag, "summary", 2], [tag, "pull", 1, ["later"]]):
        with pytest.raises(ConnectionError, match="does not know"):
            await channel.request(peer_id, *request)
    for request in (["summary", 0], ["authors", []], ["sync", bytes(8), []], ["pull", 1, ["get", [], "later"]]):
        await channel.request(peer_id, tag, *request, "later")
    await channel.request(peer_id, "hello", "plan", None, "later")
    assert (await channel.request(peer_id, tag, "pull", 0, [b"", [[9, "x"], [0, 0, 1, 0, "x"]]]))[1] == [None, False]

    changes = []
    ours.on_change(changes.append)
    theirs._state.write("xlater", "key", b"\xff")
    await write(theirs, "known")
    assert (ours.names(), [each.name for each in changes]) == ({"notes": "map"}, ["notes"])
    assert ours._state.summary() == theirs._state.summary()
    assert (boss.members["ann"].score, boss.get_stats()["spaces_invalid"]) == (1, 0)

    for notice in (["news", -1, b"", []], ["news", 0], ["digests", [], False], [7]):
        channel.tell(peer_id, tag, *notice)
    channel.tell(peer_id, "request", "no number")
    await until(lambda: boss.get_stats()["spaces_invalid"] == 5)


@simulated
async def test_a_consumer_on_a_full_disk_is_told_of_pruned_events_once(team):
    ann = await team.start("ann", create=True)
    space = await ann.space("plan", keep=10)
    await space.append("note", "read")
    await anext(reader := space.events(consumer="clerk"))
    await space.append("note", "missed")
    await asyncio.sleep(15)
    await space.append("note", "left")
    with closing(sqlite3.connect(team.folder(ann) / "spaces/spaces.db")) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # or a small write would still fit into the log
    team.disk(ann).is_full = True
    with pytest.raises(EventsPruned):
        await anext(reader)
    assert (await anext(reader)).payload == "left"


# -- whom a sync reaches


@simulated
async def test_sync_names_the_members_that_it_has_reached_also_through_others(team):
    ann = await team.start("ann", create=True)
    assert await (space := await ann.space("plan")).sync() == []
    ben, cat, _ = [await team.join(ann, name) for name in ("ben", "cat", "without")]
    await synced(ben, "plan")
    await synced(cat, "plan")
    assert await space.sync() == ["ben", "cat"]
    with team.network.dropping(["ann"], ["cat"]):
        assert "ben" in await asyncio.wait_for(space.sync(), 60)
        await asyncio.sleep(60)
        assert await space.sync() == ["ben", "cat"]
    with team.frozen(cat):
        assert await asyncio.wait_for(space.sync(), 60) == ["ben"]
    with team.network.cut("ann"):
        assert await asyncio.wait_for(space.sync(), 60) == []


@simulated
async def test_a_sync_passes_over_a_member_whose_handlers_have_ended(team):
    async def clean_up_slowly(change):
        try:
            await asyncio.sleep(60)
        finally:
            cancelled.append(change)
            await asyncio.sleep(0.5)

    ann, cancelled = await team.start("ann", create=True), []
    ben = await team.join(ann, "ben")
    space = await ann.space("plan")
    (await synced(ben, "plan")).on_change(clean_up_slowly)
    await write(space, "early")
    stopping = asyncio.create_task(ben.stop())
    await until(lambda: cancelled)
    space.map("notes")["late"] = True
    assert await space.sync() == []
    await stopping


@pytest.mark.parametrize("fault", ["stop", "kill", "restart", "one way", "reset"])
@simulated
async def test_a_sync_ends_whatever_happens_to_its_partner(team, fault):
    ann = await team.start("ann", create=True)
    ben, _ = await team.join(ann, "ben"), await team.join(ann, "witness")
    space = await synced(ann, "plan")
    await synced(ben, "plan")
    team.disk(ben).sync_s = 1.0
    await space.append("note")
    syncing = asyncio.create_task(space.sync())
    await asyncio.sleep(0.1)
    assert not syncing.done()
    with team.network.dropping(["ben"] if fault == "one way" else [], ["ann"]):
        if fault == "reset":
            team.network.reset("ann")
        elif fault != "one way":
            await (ben.stop() if fault == "stop" else team.kill(ben))
        if fault == "restart":
            await team.restart(ben)
        assert await asyncio.wait_for(syncing, 60) in ([], ["ben"])


@pytest.mark.parametrize("options", [{}, {"listen": None}])
@pytest.mark.parametrize("reset_after_s", [None, 0.08])
@simulated
async def test_a_sync_outlasts_a_reset_of_its_connection(team, options, reset_after_s):
    ann = await team.start("ann", create=True)
    spaces = [await synced(each, "plan") for each in (ann, await team.join(ann, "ben", **options))]
    with team.slow("ben", delay_s=0.05):
        syncs = asyncio.gather(*(each.sync() for each in spaces))
        if reset_after_s:
            await asyncio.sleep(reset_after_s)
        team.network.reset("ann")
        assert await syncs == [["ben"], ["ann"]]
