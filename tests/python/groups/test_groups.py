"""Groups on real nodes, in this process and in others."""

import asyncio
import contextlib
import gc
import os
import sqlite3
import stat
import sys
import threading
import time
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import SAFETY_S, until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.errors import DoNotRetry, RetryLater
from peercore.groups import GroupError, Groups, InvalidToken, NotAMember, NotPermitted, records
from peercore.groups.sending import Batch
from peercore.node.errors import NodeClosed
from peercore.signed import id_of
from tests.python.groups.members import delivered, sign


async def test_members_who_know_only_the_creator_reach_each_other(start):
    ann, ben, cat = await start(1), await start(2), await start(3)
    team, messages = await ann.create(ben, cat), []
    await until(lambda: ben.has_located_all)
    await ann.stop()
    cat.groups.on_message(messages.append)
    receipt = await ben.team.send({"n": b"1"})
    await until(lambda: receipt.status[cat.id] == "delivered")
    assert await receipt.wait(0) == {ann.id: "pending", cat.id: "delivered"}
    assert [(each.group_id, each.sender, each.payload) for each in messages] == [(team.id, ben.id, {"n": b"1"})]
    assert (cat.team.name, cat.team.members) == ("team", {ann.id: "owner", ben.id: "member", cat.id: "member"})


async def test_a_sender_with_a_directory_keeps_nothing_of_delivered_messages(start, tmp_path):
    def batches():
        return sum(isinstance(each, Batch) for each in gc.get_objects())

    ann, ben = await start(1, tmp_path / "ann"), await start(2)
    team, before = await ann.create(ben), batches()
    for number in range(20):
        assert await delivered(await team.send(number)) == {ben.id}
    assert batches() - before < 5


async def test_roles_removal_and_leaving(start):
    ann, ben, cat = await start(1), await start(2), await start(3)
    team = await ann.create(ben, cat)
    bens = ben.team
    await team.add(ben.id, role="viewer")
    await until(lambda: bens.members[ben.id] == "viewer")
    for refused in (bens.send("x"), bens.remove(cat.id), team.leave()):
        with pytest.raises(NotPermitted):
            await refused
    await team.remove(ben.id)
    await until(lambda: ben.groups.get(team.id) is None)
    with pytest.raises(NotAMember):
        await bens.send("x")
    await cat.team.send("bye")
    await cat.team.leave()
    await until(lambda: ann.got == ["bye"] and team.members == {ann.id: "owner"})
    assert await (await team.send("alone")).wait(SAFETY_S) == {}
    await team.add(ben.id)
    assert await delivered(await team.send("again")) == {ben.id}
    assert ben.got == ["again"]


async def test_two_admins_at_once_arrive_at_one_list(start):
    ann, ben, cat, dan, eve = everybody = [await start(number) for number in range(1, 6)]
    team = await ann.create(ben, cat, dan)
    await team.add(ben.id, "admin")
    await until(lambda: ben.team.members[ben.id] == "admin")
    ben.node.add_peer(eve.id, eve.node.addresses[0])
    await asyncio.gather(team.remove(dan.id), ben.team.add(eve.id))
    expected = {ann.id: "owner", ben.id: "admin", cat.id: "member", eve.id: "member"}
    await until(lambda: [[each.members for each in one.groups.all()] for one in everybody].count([expected]) == 4)
    assert await delivered(await cat.team.send("x")) == {ann.id, ben.id, eve.id}


async def test_a_token_admits_until_it_expires_or_a_holder_is_removed(start):
    ann, ben, cat = await start(1), await start(2), await start(3)
    team = await ann.create()
    token, expired = team.invite(), team.invite(ttl=1e-6)
    for bad, reason in [(expired, "expired"), (token[:-3], "damaged"), (token + "é", "damaged"), ("", "damaged")]:
        with pytest.raises(InvalidToken, match=reason):
            await ben.groups.join(bad)
    assert (await ben.groups.join(f" {token[:50]}\r\n{token[50:]}\n")).members == team.members
    with pytest.raises(NotPermitted):
        ben.team.invite()
    await team.remove(ben.id)
    for member in (ben, cat):
        with pytest.raises(InvalidToken, match="was removed"):
            await member.groups.join(token)
    assert (await ben.groups.join(team.invite(role="viewer"))).members[ben.id] == "viewer"


async def test_members_that_only_dial_out_reach_each_other(start):
    ann, ben, cat, dan = await start(1), await start(2), await start(3, listen=None), await start(4, listen=None)
    token = (await ann.create(ben)).invite()
    await cat.groups.join(token)
    await dan.groups.join(token)
    everybody = [ann, ben, cat, dan]
    await until(lambda: all(len(each.team.members) == 4 for each in everybody))
    for member in everybody:
        assert len(await delivered(await member.team.send(member.id))) == 3
    assert cat.got == [ann.id, ben.id, dan.id]


@pytest.mark.parametrize("size", [3_000_000, pytest.param(70_000_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("on_disk", [False, True])
async def test_a_large_message_keeps_its_place(start, tmp_path, on_disk, size):
    ann, ben = await start(1, tmp_path if on_disk else None), await start(2)
    team, payloads = await ann.create(ben), [1, bytes(100_000), os.urandom(size), 2, 3]
    receipts = await asyncio.gather(*map(team.send, payloads))
    assert await delivered(receipts[-1]) == {ben.id}
    assert ben.got == payloads
    assert ann.groups.get_stats()["backlog_bytes"] == 0


async def test_async_handlers_run_one_after_the_other_and_may_fail_or_send(start):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)

    @ben.groups.on_message
    async def echo(message):
        await asyncio.sleep(0.002 * (message.payload % 2))
        if not message.payload:
            raise DoNotRetry
        await ben.team.send(10 // message.payload)

    for number in (1, 2, 0, 5):
        await team.send(number)
    await until(lambda: ann.got == [10, 5, 2])
    assert ben.groups.get_stats()["handlers_failed"] == 1


@pytest.mark.parametrize(("asked", "longest"), [(0.5, 300.0), (86_400, 0.5)])
async def test_a_handler_can_postpone_its_message(start, monkeypatch, asked, longest):
    monkeypatch.setattr("peercore.groups.protocol._RETRY_S", 0.0)
    monkeypatch.setattr("peercore.groups.protocol._MAX_POSTPONEMENT_S", longest)
    monkeypatch.setattr("peercore.groups.handling._RECHECK_S", 0.05)
    ann, ben = await start(1), await start(2)
    team, runs = await ann.create(ben), []

    @ben.groups.on_message
    def forward(message):
        runs.append(time.monotonic())
        if len(runs) == 1:
            raise RetryLater(asked)

    assert await delivered(await team.send(1)) == {ben.id}
    first, second = runs
    assert second - first >= 0.5


async def test_a_postponed_message_stays_pending_and_does_not_hold_up_a_shutdown(start, caplog):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)

    @ben.groups.on_message
    def forward(message):
        raise RetryLater(300)

    receipt = await team.send(1)
    await until(lambda: "has postponed it for 300 s" in caplog.text)
    (waiting,) = [task for task in asyncio.all_tasks() if task.get_coro().__qualname__ == "Handling._handle"]
    await ben.stop()
    assert not waiting.cancelled(), "it has ended by itself, before the grace period was over"
    assert receipt.status == {ben.id: "pending"}


def test_the_directory_is_required():
    with pytest.raises(TypeError, match="directory"):
        Groups(Node(identity(1)))


async def test_a_member_that_was_away_gets_all_it_missed_across_changes_and_restarts(start, tmp_path):
    address = reusable_address()
    ann, ben, cat = await start(1, tmp_path / "ann", address), await start(2, tmp_path / "ben"), await start(3)
    team = await ann.create(ben, cat)
    await delivered(await team.send(0))
    await ben.stop()
    await team.send(1)
    await team.remove(cat.id)
    await team.send(bytes(2_500_000))
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "ann").iterdir()} == {0o600}
    await ann.stop()
    with pytest.raises(NodeClosed):
        await team.send("closed")
    ann = await start(1, tmp_path / "ann", address)
    receipt = await ann.team.send(3)
    ben = await start(2, tmp_path / "ben")  # at another port
    assert await delivered(receipt) == {ben.id}
    assert (ben.got, ben.team.members) == ([1, bytes(2_500_000), 3], {ann.id: "owner", ben.id: "member"})


async def test_a_member_without_a_directory_gets_its_group_back_and_is_heard(start):
    address = reusable_address()
    ann, ben = await start(1), await start(2, None, address)
    team = await ann.create(ben)
    await delivered(await ben.team.send("first"))
    await ben.stop()
    ben = await start(2, None, address)
    assert await delivered(await team.send("hello")) == {ben.id}
    await delivered(await ben.team.send("second"))
    assert ann.got == ["first", "second"]


async def test_a_message_that_cannot_be_stored_is_not_sent(start, tmp_path):
    ann, ben = await start(1, tmp_path), await start(2)
    team = await ann.create(ben)
    await team._session.saver.save()
    ann.groups._store._database._db.execute("PRAGMA max_page_count = 100")
    with pytest.raises(GroupError, match="cannot be written: database or disk is full"):
        await team.send(bytes(2_000_000))
    assert await delivered(await team.send("small")) == {ben.id}
    assert ben.got == ["small"]


async def test_a_start_waits_for_a_backup_that_reads_the_directory(start, tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.base.database._BLOCKING_BUSY_TIMEOUT_S", 30)  # a busy machine may delay the timer
    ann = await start(1, tmp_path)
    await ann.stop()
    backup = sqlite3.connect(tmp_path / "groups.db", check_same_thread=False)
    assert backup.execute("SELECT peer_id FROM node").fetchall() == [(ann.id,)]
    threading.Timer(0.2, backup.close).start()
    assert (await start(1, tmp_path)).id == ann.id


async def test_a_directory_that_cannot_be_used_is_named_and_left_alone(start, tmp_path):
    ann = await start(1, tmp_path)
    with pytest.raises(GroupError, match="in use"):
        await start(1, tmp_path)
    await ann.stop()
    with pytest.raises(GroupError, match=f"belongs to the node {ann.id}"):
        await start(2, tmp_path)
    with contextlib.closing(sqlite3.connect(tmp_path / "groups.db")) as db:
        db.execute("PRAGMA user_version = 4")
    with pytest.raises(GroupError, match="has version 4"):
        await start(1, tmp_path)
    (tmp_path / "groups.db").write_text("something else " * 100)
    with pytest.raises(GroupError, match="not a database"):
        await start(1, tmp_path)
    assert (tmp_path / "groups.db").read_text() == "something else " * 100


async def test_bad_arguments_and_limits_are_named(start):
    ann = await start(1, max_groups=1)
    for members, error in [(ann.id, TypeError), ([ann.node], TypeError), (["ben"], ValueError)]:
        with pytest.raises(error, match="peer id"):
            await ann.groups.create("team", members)
    team = await ann.create()
    with pytest.raises(ValueError, match="role must be one of"):
        await team.add(identity(2).peer_id, "boss")
    with pytest.raises(GroupError, match="max_groups"):
        await ann.create()
    await team.leave()
    assert [await ann.create(), None] == [*ann.groups.all(), ann.groups.get("no id")]


@contextlib.asynccontextmanager
async def process(*arguments):
    """Gives a member's address and output, and kills it."""
    program = str(Path(__file__).with_name("group_process.py"))
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    child = await asyncio.create_subprocess_exec(
        sys.executable, program, *map(str, arguments), stdout=asyncio.subprocess.PIPE, env=environment
    )
    numbers = []

    async def read():
        async for line in child.stdout:
            numbers.append(int(line))

    try:
        address = (await child.stdout.readline()).decode().strip()
        reader = asyncio.create_task(read())
        yield address, numbers
    finally:
        child.kill()
        await child.wait()
    await reader


@pytest.mark.integration
async def test_a_sender_that_is_killed_loses_and_repeats_nothing(start, tmp_path):
    ann, acknowledged = await start(1), []
    team = await ann.groups.create("team", [identity(2).peer_id])
    for run in range(3):
        async with process(2, tmp_path, run * 10**6) as (address, numbers):
            ann.node.add_peer(identity(2).peer_id, address)
            await until(lambda: len(numbers) > 30)
        acknowledged += numbers
    async with process(2, tmp_path):
        await until(lambda: set(acknowledged) <= set(ann.got))
    assert ann.got == sorted(set(ann.got))
    assert len(team.members) == 2


@pytest.mark.integration
async def test_a_receiver_that_is_killed_gets_only_the_last_message_again(start, tmp_path):
    ann, got = await start(1), []
    team = await ann.groups.create("team", [identity(2).peer_id])
    receipts = [await team.send(number) for number in range(20_000)]
    for enough in (100, 100, 20_000):
        async with process(2, tmp_path) as (address, numbers):
            ann.node.add_peer(identity(2).peer_id, address)
            await until(lambda: len(numbers) > enough or 19_999 in [*got[-1:], *numbers[-1:]])  # noqa: B023
        got += numbers[1:] if got[-1:] == numbers[:1] else numbers
    assert got == list(range(len(receipts)))


@pytest.mark.parametrize("changes", ["request", "response"])
async def test_a_forwarder_can_neither_read_nor_change_nor_confirm(start, monkeypatch, changes):
    ann, ben, cat = await start(1), await start(2, listen=None), await start(3, listen=None)
    token, carried, request = (await ann.create()).invite(), [], ann.node.request
    for member in (ben, cat):
        await member.groups.join(token)
    await until(lambda: len(ben.team.members) == 3)
    await delivered(await ben.team.send("first"))

    async def forward(peer, kind, payload, **options):
        if not kind.endswith("forwarded") or peer != cat.id:
            return await request(peer, kind, payload, **options)
        carried.append(payload[1])
        if changes == "request":
            return await request(peer, kind, [payload[0], payload[1][:-1] + bytes([payload[1][-1] ^ 1])], **options)
        return [sign(ann.node.identity, "response", id_of(payload[0]), records.digest(b"\0")), b"\0"]

    with monkeypatch.context() as patch:
        patch.setattr(ann.node, "request", forward)
        receipt = await ben.team.send("a secret")
        await until(lambda: len(carried) > 1)
        assert (receipt.status[cat.id], cat.got) == ("pending", ["first"])
    assert b"a secret" not in b"".join(carried)
    assert await delivered(receipt) == {ann.id, cat.id}


async def test_messages_wait_for_a_node_that_does_not_run_groups_yet(start):
    ann, got = await start(1), []
    async with Node(identity(2)) as node:
        node.on("*", got.append)
        ann.node.add_peer(node.peer_id, node.addresses[0])
        receipt = await (await ann.groups.create("team", [node.peer_id])).send("later")
        await until(lambda: got)
        assert await receipt.wait(-1) == {node.peer_id: "pending"}
        async with Groups(node, None) as groups:
            groups.on_message(got.append)
            assert await delivered(receipt) == {node.peer_id}
    assert "later" in [each.payload for each in got]


async def test_groups_go_on_after_a_restart_of_their_node(start):
    ann, ben = await start(1), await start(2)
    team = await ann.create(ben)
    receipt = await team.send("before")
    await ann.node.stop()
    assert await receipt.wait() == {ben.id: "pending"}
    await ann.node.start()
    await until(lambda: ben.got == ["before"])
