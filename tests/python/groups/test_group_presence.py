"""How members find each other on a bare node, and what an idle group costs."""

import asyncio
import contextlib
import shutil
import sqlite3
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import until

from benchmarks.servers import reusable_address
from peercore import cbor
from peercore.members import Members
from peercore.node.errors import LinkLost
from tests.python.groups.members import Member, delivered, sign

DATA = Path(__file__).parents[2] / "data"


async def test_after_all_were_down_one_old_address_is_enough(start, tmp_path):
    address = reusable_address()
    ann, ben = await start(1, tmp_path / "1"), await start(2, tmp_path / "2")
    cat = await start(3, tmp_path / "3", address)
    await ann.create(ben, cat)
    await until(lambda: ben.has_located_all)
    await asyncio.gather(ann.stop(), ben.stop(), cat.stop())
    ann, ben = await start(1, tmp_path / "1"), await start(2, tmp_path / "2")
    cat = await start(3, tmp_path / "3", address)
    await until(lambda: ann.has_located_all and ben.has_located_all)
    assert await delivered(await cat.team.send("x")) == {ann.id, ben.id}


async def test_a_newcomer_finds_a_member_that_was_away_while_all_it_knew_have_gone(start, tmp_path):
    address = reusable_address()
    ann, ben, cat = await start(1), await start(2, tmp_path / "ben", address), await start(3, tmp_path / "cat")
    team = await ann.create(ben)
    await ben.stop()
    await cat.groups.join(team.invite())
    await asyncio.gather(ann.stop(), cat.stop())
    cat = await start(3, tmp_path / "cat")
    await cat.team.send("x")
    ben = await start(2, tmp_path / "ben", address)
    await until(lambda: ben.got == ["x"])


@pytest.mark.integration
async def test_a_member_that_cannot_be_dialled_is_asked_to_dial(start):
    others, last = [await start(number) for number in range(1, 11)], await start(11, listen=None)
    await last.groups.join((await others[0].create(*others[1:])).invite())
    await until(lambda: all(last.id in each.team.members and each.has_located_all for each in others))
    sender = next(each for each in others if last.id not in each.node.links)
    for each in others:
        each.groups._channel._may_forward = lambda *_: False
    assert last.id in await delivered(await sender.team.send("x"))


@pytest.mark.parametrize(
    ("sample", "version"), [("groups/version_1", 1), ("groups/version_2", 2), ("release_0_6_0/groups_ann", 1)]
)
async def test_the_addresses_in_an_older_directory_are_still_used(start, tmp_path, sample, version):
    folder, ben = shutil.copytree(DATA / sample, tmp_path / "ann"), await start(2)
    with contextlib.closing(sqlite3.connect(folder / "groups.db")) as db, db:
        card = sign(identity(2), "card", 0, ben.node.addresses, version=version)  # the sample's port may be in use
        db.execute("UPDATE cards SET records = ?", (cbor.encode([card]),))
    await start(1, folder)
    await until(lambda: ben.got)


async def test_the_cards_of_release_0_6_0_outlive_the_upgrade(tmp_path):
    folder = shutil.copytree(DATA / "release_0_6_0/groups_ann", tmp_path / "ann")
    for _ in range(2):
        async with Member(1, folder).groups as groups:
            (address,) = await groups.find_addresses(identity(2).peer_id)
            assert address.startswith("tcp://127.0.0.1:")


async def test_only_members_are_given_records_and_only_those_of_members(start):
    ann, ben, cat = await start(1), await start(2), await start(3)
    group = bytes.fromhex((await ann.create(ben)).id)
    await ann.create(cat)
    await until(lambda: len(ann.groups._presence.archive.seen) == 2)
    question = ["records", [group, [ben.id, ben.id, cat.id]]]
    assert len(await ann.groups._respond(ben.id, question)) == 1
    assert "only members" in await ann.groups._respond(cat.id, question)
    assert "wrong type" in await ann.groups._respond(ben.id, ["records", [group, [[]]]])


@pytest.mark.parametrize("section", [None, [], [1, 2], {"a": 1}, [True, [[], {}]], "text"], ids=repr)
async def test_a_malformed_section_does_no_harm(start, caplog, section):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)
    await until(lambda: ann.has_located_all)
    Members.of(ben.node).set_section("groups", section)
    await until(lambda: Members.of(ann.node).get(ben.id).sections["groups"] == section)
    assert await delivered(await team.send("x")) == {ben.id}
    assert "failed" not in caplog.text


@pytest.mark.parametrize("forged", ["change", "batch"])
async def test_forged_data_is_reported_to_the_membership(start, forged):
    ann, ben, blamed = await start(1), await start(2), []
    team = await ann.create(ben)
    Members.of(ben.node).on_invalid = blamed.append
    replica = team._replica
    if forged == "change":
        change = replica.draft(ben.id, "admin").records()[-1][:-64] + bytes(64)
        await ben.groups._respond(ann.id, ["sync", list(replica.request(ben.id, [], [])._replace(changes=[change]))])
    else:
        receipt = await team.send("x")
        replica.log.close_batch()
        pieces = replica.log.batches[0].pieces
        pieces[0] = bytes(len(pieces[0]))
        assert not await delivered(receipt)
    assert blamed == [ann.id]


async def test_a_request_ends_when_its_link_cannot_be_restored(start):
    barred, asked = set(), asyncio.Event()
    ann, ben = await start(1), await start(2, listen=None, allow=lambda peer: peer not in barred)
    await ben.groups.join((await ann.create()).invite())

    async def never_respond(message):
        asked.set()
        await asyncio.Event().wait()

    ben.groups.claim("peercore.groups.2.sync", never_respond)
    request = asyncio.create_task(ann.groups._channel.request(b"", ben.id, None, (), False))
    await asked.wait()
    barred.add(ann.id)
    ben.node.remove_peer(ann.id)
    with pytest.raises(LinkLost, match="has lost its link"):
        await request
    await ben.node.stop(0)
