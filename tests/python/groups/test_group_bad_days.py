"""Groups with absent members, full disks, old tokens and copies, and strangers."""

import asyncio
import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from node_pairs import identity
from privileges import run_privileged
from waiting import SAFETY_S, until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.groups import (
    GroupError,
    Groups,
    InvalidToken,
    NotAMember,
    NotPermitted,
    history,
)
from peercore.groups.channel import Channel
from peercore.groups.delivery import Contacts, Delivery
from peercore.node.errors import LinkLost, RequestFailed
from tests.python.groups.members import delivered

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[3]


async def test_messages_wait_for_a_handler_and_are_pending_until_it_has_run(start):
    ann, got = await start(1), []
    team = await ann.create()
    async with Node(identity(2)) as node, Groups(node, None) as groups:
        await groups.join(team.invite())
        receipts = [await team.send(number) for number in range(3)]
        await until(lambda: groups.get_stats()["unhandled"])
        assert [each.status for each in receipts] == [{node.peer_id: "pending"}] * 3
        assert (ann.groups.get_stats()["pending"], groups.get_stats()["received"]) == (3, 0)
        groups.on_message(lambda message: got.append(message.payload))
        assert await delivered(receipts[-1]) == {node.peer_id}
    assert got == [0, 1, 2]


@pytest.mark.parametrize("leaves", [False, True])
async def test_a_member_gets_what_a_gone_sender_said_from_another_that_has_restarted(start, tmp_path, leaves):
    address = reusable_address()
    ann = await start(1, tmp_path / "ann", address)
    ben, cat = await start(2, tmp_path / "ben"), await start(3, tmp_path / "cat")
    await ann.create(ben, cat)
    await delivered(await cat.team.send("all have this"))
    await ben.stop()
    payloads = [1, os.urandom(2_500_000), 3]
    for payload in payloads:  # each in a run of its own
        await cat.team.send(payload)
        await until(lambda: ann.got[-1] == payload)  # noqa: B023
        await cat.stop()
        cat = await start(3, tmp_path / "cat")
    if leaves:
        await cat.team.leave()
    await cat.stop()
    await ann.stop()
    ann, ben = await start(1, tmp_path / "ann", address), await start(2, tmp_path / "ben")
    await until(lambda: len(ben.got) == 3)
    if not leaves:  # its sender learns that, and repeats nothing
        cat = await start(3, tmp_path / "cat")
        await until(lambda: not cat.groups.get_stats()["pending"])
    assert ben.got == payloads


async def test_copies_beyond_the_limit_do_not_spoil_the_others(start, tmp_path):
    ann, ben, cat = await start(1), await start(2, max_backlog_bytes=50_000), await start(3, tmp_path)
    team = await ann.create(ben, cat)
    await cat.stop()
    for count in range(1, 11):
        await team.send([count, bytes(10_000)])
        await until(lambda: len(ben.got) == count)  # noqa: B023
    await ann.stop()
    cat = await start(3, tmp_path)
    await until(lambda: len(cat.got) >= 3)
    assert cat.got[:3] == ben.got[:3]


async def test_a_newcomer_gets_copies_of_a_sender_that_has_restarted(start, tmp_path):
    ann, ben, cat, dan = await start(1, tmp_path / "a"), await start(2), await start(3, tmp_path / "c"), await start(4)
    team = await ann.create(ben, dan)
    await dan.stop()
    await team.send(1)
    await cat.groups.join(team.invite())
    await cat.stop()
    await ann.stop()
    ann = await start(1, tmp_path / "a")
    await ann.team.send(2)
    await until(lambda: 2 in ben.got)
    await ann.stop()
    cat = await start(3, tmp_path / "c")
    await until(lambda: cat.got == [2])


async def test_a_token_that_was_revoked_while_its_inviter_was_away_admits_only_members(start, tmp_path):
    address = reusable_address()
    ann, ben, cat = await start(1, tmp_path, address), await start(2), await start(3)
    team = await ann.create(ben)
    await team.add(ben.id, "admin")
    token = team.invite()
    await ann.stop()
    await ben.team.revoke(token)
    joining = asyncio.create_task(cat.groups.join(token))
    await start(1, tmp_path, address)
    with pytest.raises(InvalidToken, match="revoked"):
        await joining
    assert await ben.groups.join(token) is ben.team


async def test_the_first_messages_after_a_start_go_to_the_present_members(start, tmp_path):
    ann, ben, cat, dan = await start(1), await start(2, tmp_path), await start(3), await start(4)
    team = await ann.create(ben, cat)
    await ben.stop()
    await team.remove(cat.id)
    await dan.groups.join(team.invite())
    ben = await start(2, tmp_path)
    for receipt in await asyncio.gather(*map(ben.team.send, range(3))):
        assert await receipt.wait(SAFETY_S) == {ann.id: "delivered", dan.id: "delivered"}
    assert dan.got == [0, 1, 2]


async def test_a_directory_with_other_files_keeps_its_mode(start, tmp_path):
    (tmp_path / "index.html").touch()
    tmp_path.chmod(0o755)
    await start(1, tmp_path)
    assert [stat.S_IMODE(path.stat().st_mode) for path in (tmp_path, tmp_path / "groups.db")] == [0o755, 0o600]


async def test_a_sender_that_starts_from_an_old_copy_is_heard_whatever_its_clock_says(start, tmp_path, monkeypatch):
    ann, ben = await start(1, tmp_path / "ann"), await start(2)
    await ann.create(ben)
    await ann.stop()
    shutil.copytree(tmp_path / "ann", tmp_path / "copy")
    monkeypatch.setattr("time.time_ns", lambda: 0)
    for folder in ("ann", "copy"):
        ann = await start(1, tmp_path / folder)
        assert await delivered(await ann.team.send(folder)) == {ben.id}
        await ann.stop()
    assert ben.got == ["ann", "copy"]


@pytest.fixture
def disk(tmp_path):
    """A file system of 4 MB, which a process keeps mounted in a namespace of its own."""
    run_privileged("unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", tmp_path)
    script = 'mount -t tmpfs -o size=4m tmpfs "$0" && echo && exec cat'
    command = [shutil.which("unshare"), "-rm", "sh", "-c", script, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        assert keeper.stdout.readline()
        yield keeper.pid, tmp_path


@pytest.mark.slow
def test_a_full_disk_refuses_changes_and_still_delivers(disk):
    pid, path = disk
    enter = [shutil.which("nsenter"), "-t", str(pid), "-U", "-m", "--preserve-credentials"]
    command = [*enter, sys.executable, Path(__file__).with_name("full_disk.py"), path]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path])}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=5 * SAFETY_S, check=False)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


@pytest.mark.parametrize("compact_after", [1, 1000])
async def test_a_token_ends_when_it_is_revoked_or_its_holder_is_demoted(start, tmp_path, monkeypatch, compact_after):
    monkeypatch.setattr(history, "COMPACT_AFTER", compact_after)
    address = reusable_address()
    ann, ben, cat = await start(1, tmp_path, address), await start(2), await start(3)
    team = await ann.create()
    used, unused, revoked, good = (team.invite(role="admin") for _ in range(4))
    await ben.groups.join(used)
    await ben.team.revoke(revoked)
    await team.add(ben.id, "viewer")
    await until(lambda: ben.team.members[ben.id] == "viewer")
    with pytest.raises(NotPermitted):
        await ben.team.revoke(good)
    await ben.team.leave()
    await until(lambda: team.members == {ann.id: "owner"})
    await ann.stop()
    ann = await start(1, tmp_path, address)
    for member, token in [(ben, used), (ben, unused), (cat, used), (cat, revoked)]:
        with pytest.raises(InvalidToken, match="removed or demoted"):
            await member.groups.join(token)
    assert (await cat.groups.join(good)).members[cat.id] == "admin"
    assert (await ben.groups.join(ann.team.invite())).members[ben.id] == "member"


@pytest.mark.parametrize("role", ["viewer", None])
async def test_a_founder_cannot_undo_its_demotion_from_an_old_copy(start, tmp_path, role):
    ann, ben, cat = await start(1, tmp_path / "ann"), await start(2), await start(3)
    team = await ann.create(ben, cat)
    await team.add(ben.id, "owner")
    await until(lambda: ben.team.members[ben.id] == "owner")
    await ann.stop()
    await (ben.team.add(ann.id, role) if role else ben.team.remove(ann.id))
    expected = ben.team.members
    await until(lambda: cat.team.members == expected)
    async with Node(identity(1), None, allow=[]) as node, Groups(node, tmp_path / "ann") as groups:
        await groups.get(team.id).remove(ben.id)
    ann = await start(1, tmp_path / "ann")
    await until(lambda: [each.members for each in ann.groups.all()] == ([expected] if role else []))
    assert ben.team.members == cat.team.members == expected


@pytest.mark.parametrize("away", ["stopped", "cut off"])
@pytest.mark.parametrize("attack", ["removal", "removal of all", "appointee", "checkpoint", "before the promotion"])
async def test_a_removed_founder_finds_no_witness_in_a_member_that_was_away(start, tmp_path, monkeypatch, attack, away):
    ann, ben, cat, dan = await start(1), await start(2), await start(3, tmp_path), await start(4)
    team, eve = await ann.create(ben, cat, dan), identity(5)
    if attack != "before the promotion":
        await team.add(ben.id, "owner")
    await until(lambda: cat.team.members == team.members and cat.has_located_all)
    old = team._replica.history.copy()
    request, is_cut_off = Channel.request, True

    async def one_way(channel, group, peer, *rest):
        """Nobody reaches Cat, so it learns only what it asks for."""
        if peer == cat.id or (is_cut_off and channel is cat.groups._channel):
            raise LinkLost("cut off")
        return await request(channel, group, peer, *rest)

    monkeypatch.setattr(Channel, "request", one_way)
    if away == "stopped":
        await cat.stop()
    await team.add(ben.id, "owner")
    await until(lambda: ben.team.members[ben.id] == "owner")
    await ben.team.remove(ann.id)
    await until(lambda: ann.id not in dan.team.members)
    expected = dan.team.members

    old.change(ann.node.identity, eve.peer_id, "owner")
    old.change(eve if attack == "appointee" else ann.node.identity, ben.id, None)
    if attack == "removal of all":
        old.change(ann.node.identity, dan.id, None)
    if attack == "checkpoint":
        old = old._with_checkpoint(ann.node.identity, old.depth + 1)
    if away == "stopped":
        cat = await start(3, tmp_path)
    is_cut_off = False
    news = [old.id, old.generation, old.heads, old.records(), b"", b"", b"", False, []]
    await cat.groups._respond(ann.id, ["sync", news])
    assert cat.team.members == expected
    assert await delivered(await cat.team.send("x")) == {ben.id, dan.id}
    assert ben.team.members == dan.team.members == expected


@pytest.mark.parametrize("remover", [0, 1], ids=["senior", "junior"])
async def test_an_owner_cannot_answer_its_removal_by_removing_its_remover(start, remover):
    *owners, cat = await start(1), await start(2), await start(3)
    await (await owners[0].create(owners[1], cat)).add(owners[1].id, "owner")
    await until(lambda: cat.team.members == owners[0].team.members == owners[1].team.members)
    await until(lambda: not any(each.team._session.contacts for each in (*owners, cat)))
    honest, removed = owners[remover], owners[1 - remover]
    replica = removed.team._replica
    replica.commit(replica.draft(honest.id, None))  # it tells only who asks
    await honest.team.remove(removed.id)
    await until(lambda: len(cat.team.members) == 2)
    assert honest.id in cat.team.members


@pytest.mark.parametrize("compact_after", [2, 1000])
async def test_the_tokens_of_a_demoted_inviter_stay_ended(start, monkeypatch, compact_after):
    monkeypatch.setattr(history, "COMPACT_AFTER", compact_after)
    ann, ben, cat = await start(1), await start(2), await start(3)
    team = await ann.create(ben)
    await team.add(ben.id, "admin")
    token = ben.team.invite()
    for role in ("member", "admin"):
        await team.add(ben.id, role)
        with pytest.raises(InvalidToken, match="the inviter was removed or demoted"):
            await cat.groups.join(token)
    await team.add(identity(4).peer_id)  # which makes the checkpoint that is due; a later one would end the new token
    await cat.groups.join(ben.team.invite())


async def test_a_long_history_is_compacted_and_a_member_that_was_away_follows(start, tmp_path, monkeypatch):
    monkeypatch.setattr(history, "COMPACT_AFTER", 10)
    monkeypatch.setattr(history, "MAX_CHANGES", 30)
    ann, ben, cat, dan = await start(1), await start(2), await start(3, tmp_path), await start(4)
    team, other = await ann.create(ben, cat, dan), identity(9).peer_id
    await cat.stop()
    await team.add(ben.id, "owner")
    await team.leave()
    await until(lambda: ann.id not in ben.team.members)
    await asyncio.gather(*(ben.team.remove(other) if n % 2 else ben.team.add(other) for n in range(100)))
    await ben.team.remove(dan.id)
    assert len(ben.team._replica.history.records()) < 15
    for _ in range(2):  # the second time it reads the checkpoint from its directory
        cat = await start(3, tmp_path)
        assert await delivered(await ben.team.send("x")) == {cat.id}
        assert cat.team.members == {ben.id: "owner", cat.id: "member"}
        await cat.stop()
    await until(lambda: not dan.groups.all())


async def test_strangers_leave_room_for_each_other_and_for_a_nodes_own_groups(start, tmp_path):
    ann, friend, counts = await start(1, tmp_path, max_groups=4), await start(2), []
    for number in (3, 4, 5, 6):
        stranger = await start(number)
        stranger.node.add_peer(ann.id, ann.node.addresses[0])
        await asyncio.gather(*(stranger.groups.create("spam", [ann.id]) for _ in range(4)))
        counts.append(len(ann.groups.all()))
        await stranger.stop()
    assert counts == [2, 3, 4, 4]
    await ann.stop()
    ann, team = await start(1, tmp_path, max_groups=4), await friend.create()
    for _ in range(3):
        await ann.create()
    await ann.groups.join(team.invite())
    another = await friend.create()
    with pytest.raises(GroupError, match="max_groups"):
        await ann.groups.join(another.invite())
    assert ann.id not in another.members


async def add_from_afar(adder, member):
    adder.node.add_peer(member.id, member.node.addresses[0])
    return await adder.groups.create("team", [member.id])


@pytest.mark.parametrize("known_by", ["add_peer", "join"])
async def test_strangers_cannot_fill_the_places_of_known_peers(start, known_by):
    ann, friend = await start(1, max_groups=2), await start(2)
    if known_by == "join":
        await ann.groups.join((await friend.create()).invite())
    else:
        ann.node.add_peer(friend.id, friend.node.addresses[0])
    for number in (3, 4, 5):
        await add_from_afar(await start(number), ann)
    assert len(ann.groups.all()) == 2
    assert await delivered(await (await add_from_afar(friend, ann)).send("x")) == {ann.id}


async def test_a_new_group_takes_the_place_of_a_strangers_unused_one(start, tmp_path):
    ann, ids = await start(1, tmp_path, max_groups=3), []
    for number in (2, 3, 4, 5):
        stranger = await start(number)
        ids.append((team := await add_from_afar(stranger, ann)).id)
        await until(lambda: ids[-1] in [each.id for each in ann.groups.all()])  # noqa: B023
        if number == 2:
            await delivered(await team.send("received"))
        elif number == 3:
            await ann.groups.all()[-1].send("sent")
        elif number == 4:
            await ann.stop()
            ann = await start(1, tmp_path, max_groups=3)
            (unused,) = [each for each in ann.groups.all() if each.id == team.id]
        await stranger.stop()
        await until(lambda: not ann.groups._channel.linked)  # noqa: B023
    with pytest.raises(NotAMember):
        await unused.send("x")
    await ann.stop()
    assert {each.id for each in (await start(1, tmp_path)).groups.all()} == {*ids} - {unused.id}


@pytest.mark.parametrize("version", [1, 2, 3])
async def test_a_kept_directory_becomes_private_and_delivers(start, tmp_path, monkeypatch, version):
    folder = shutil.copytree(ROOT / "tests" / "data" / "groups" / f"version_{version}", tmp_path / "ann")
    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    monkeypatch.setenv("HOME", str(tmp_path))
    ann, ben = await start(1, "~/ann"), await start(2)
    assert [stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())] == [0o700, *[0o600] * 4]
    ann.node.add_peer(ben.id, ben.node.addresses[0])
    expected = ["kept", {"n": 2}, "a copy"][: version + 1]
    await until(lambda: len(ben.got) == len(expected))
    assert sorted(map(str, ben.got)) == sorted(map(str, expected))
    assert (ben.team.name, ben.team.members[ann.id], ben.team.members[ben.id]) == ("sample", "owner", "admin")


async def test_a_member_that_joins_again_keeps_its_list_whatever_the_inviter_sends(start):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)
    await team.add(ben.id, "owner")
    await until(lambda: ben.team.members == team.members)
    token, old = ben.team.invite(), team._replica.history.copy()
    await team.remove(ben.id)
    old.change(ben.node.identity, ann.id, "member")
    old = old._with_checkpoint(ben.node.identity, old.depth + 9)

    async def send_old_copy(message):
        news = [old.id, old.generation, old.heads, old.records(), b"", b"", b"", False, []]
        await ben.node.request(ann.id, "peercore.groups.2.sync", ["sync", news])
        return ""

    ben.groups.claim("peercore.groups.2.join", send_old_copy)
    assert (await ann.groups.join(token)).members == {ann.id: "owner"}


async def test_a_member_without_handlers_is_logged_once_and_only_if_that_lasts(start, caplog):
    ann = await start(1)
    team = await ann.create()
    async with Node(identity(2)) as node:
        async with Groups(node, None) as groups:
            await groups.join(team.invite())
        await team.send("anybody there?")
        await until(lambda: node.peer_id in team._session.contacts)
        contact = team._session.contacts[node.peer_id]
        await until(lambda: contact.failures >= 3)
        assert "takes no group messages" not in caplog.text
        contact.warn_at -= 10
        failures = contact.failures
        await until(lambda: contact.failures >= failures + 2)
        assert caplog.text.count("takes no group messages") == 1


async def test_refusals_and_our_own_errors_have_separate_limits_in_the_log(caplog, monkeypatch):
    monkeypatch.setattr("peercore.groups.delivery._WARN_AFTER_S", 0)

    async def refuse(_contact):
        raise RequestFailed("it runs no groups")

    async def crash(_contact):
        raise KeyError("a bug")

    delivery = Delivery()
    delivery.start()
    refusing, crashing = Contacts(delivery, refuse), Contacts(delivery, crash)
    try:
        for peer in "abcdef":
            refusing.add(peer, retry=True)
        await until(lambda: all(each.failures for each in refusing.values()))
        for peer in "abcdef":
            crashing.add(peer)
        await until(lambda: not crashing)
    finally:
        delivery.stop()
        await delivery.outbox.life.wait()
    assert sum("takes no group messages" in line for line in caplog.messages) == 5
    assert sum("has failed" in line for line in caplog.messages) == 5


async def test_an_owner_without_a_directory_takes_no_checkpoint_that_a_member_has_made_up(start):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)
    await ann.stop()
    await ben.stop()
    forged = history.History.create(ben.node.identity, "team")
    forged.change(ben.node.identity, ann.id, "member")
    forged.id, forged.first = team._replica.history.id, team._replica.history.first
    forged = forged._with_checkpoint(ben.node.identity, 99)
    ann = await start(1)
    news = [forged.id, forged.generation, forged.heads, forged.records(), b"", b"", b"", False, []]
    assert "cannot verify" in await ann.groups._respond(ben.id, ["sync", news])
    assert ann.groups.all() == []


@pytest.mark.parametrize("successor", ["appointed", "heir"])
async def test_a_newcomer_gets_a_group_that_a_successor_has_compacted(start, successor):
    ann, ben, cat, dan = await start(1), await start(2), await start(3), identity(4)
    team = await ann.create(ben)
    await team.add(ben.id if successor == "appointed" else dan.peer_id, "owner")
    await until(lambda: ben.team.members == team.members)
    await ann.stop()
    before, after = team._replica.history, team._replica.history.copy()
    for owner in [ann.node.identity, *[dan] * (successor == "heir")]:
        (left := before.copy()).change(owner, owner.peer_id, None)
        after.add(left.records()[-1])
    ben.team._replica.commit(after._with_checkpoint(ben.node.identity, after.depth + 1))
    ben.node.add_peer(cat.id, cat.node.addresses)
    await ben.team.add(cat.id)
    if successor == "heir":
        await cat.groups.join(ben.team.invite())
    assert await delivered(await ben.team.send("x")) == {cat.id}
