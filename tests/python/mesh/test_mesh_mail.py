"""`mesh.send` and `mesh.on`, between members in this process."""

import asyncio
import os
import random
import shutil

import pytest
from small_disk import small_disk
from waiting import until

from peercore.errors import MailboxFull, MessageTooLarge, NodeClosed, UnknownPeer
from peercore.mesh.mail import mail, route
from peercore.mesh.mail.letter import REQUEST_TYPE


def collect(mesh, message_type="note"):
    got = []
    mesh.on(message_type, lambda message: got.append(message.payload))
    return got


def count(mesh, name="waiting"):
    return mesh.mail.get_stats()[name]


async def sees(mesh, name, living=True):
    await until(lambda: name in mesh.members and mesh.members[name].is_living == living)


async def send_all(mesh, name, payloads):
    await asyncio.gather(*(mesh.send(name, "note", each) for each in payloads))


@pytest.fixture
async def pair(meshes):
    ann = await meshes.found("ann")
    ben = await meshes.join(ann, "ben")
    await sees(ann, "ben")
    return ann, ben


@pytest.fixture
async def asleep(meshes):
    """A hub and ann, while ben sleeps."""
    hub = await meshes.found("hub", hub=True)
    ann, ben = await meshes.join(hub, "ann"), await meshes.join(hub, "ben")
    await sees(ann, "ben")
    await ben.stop()
    await sees(ann, "ben", living=False)
    return hub, ann


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(route, "_RECEIVER_TIMEOUT_S", 100)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(route, "_RECEIVER_TIMEOUT_S", 0.1)
    monkeypatch.setattr(route, "_HUB_TIMEOUT_S", 0.1)


async def test_send_returns_after_the_handler_and_makes_only_the_files_it_needs(pair, patient, tmp_path):
    (ann, ben), got = pair, []

    @ben.on("note")
    async def note(message):
        await asyncio.sleep(0.01)
        got.append((message.sender, message.payload))

    assert not list(tmp_path.glob("*/mail/*"))
    await ann.send("ben", "note", {"n": 1})
    await ben.send(ben.node.peer_id, "note")
    assert got == [("ann", {"n": 1}), ("ben", None)]
    assert not list(tmp_path.glob("ann/mail/*"))
    assert count(ben, "stored") == 0
    await ann.send("ben", "without a handler")
    await asyncio.gather(ann.stop(), ben.stop())
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("*/mail/*")} == {0o600}


async def test_concurrent_sends_of_any_size_keep_the_order_of_their_calls(pair, patient):
    got, payloads = collect(pair[1]), [0, os.urandom((10 << 20) - 4096), *range(1, 30)]
    await send_all(pair[0], "ben", payloads)
    assert got == payloads


async def test_what_cannot_be_sent_is_named(pair, monkeypatch):
    monkeypatch.setattr(mail, "_NEWS_TIMEOUT_S", 0.05)
    ann, _ = pair
    with pytest.raises(UnknownPeer, match="nobody"):
        await ann.send("nobody", "note")
    with pytest.raises(MessageTooLarge):
        await ann.send("ben", "note", bytes(10 << 20))
    with pytest.raises(TypeError):
        await ann.send("ben", "note", object())
    await ann.stop()
    with pytest.raises(NodeClosed):
        await ann.send("ben", "note")


async def test_a_send_waits_for_the_news_of_a_name(meshes, monkeypatch):
    monkeypatch.setattr(mail, "_NEWS_TIMEOUT_S", 60)
    ann = await meshes.found("ann")
    _, ben = await asyncio.gather(send_all(ann, "ben", range(3)), meshes.join(ann, "ben"))
    got = collect(ben)
    await until(lambda: got == [0, 1, 2])


async def test_a_missing_or_failing_handler_holds_up_no_other_type(pair, patient, caplog):
    ann, ben = pair
    ben.on("bad", lambda _: 1 / 0)
    notes = collect(ben)
    for number, message_type in enumerate(["late", "bad", "note", "late"]):
        await ann.send("ben", message_type, number)
    assert (notes, count(ben, "handlers_failed")) == ([2], 1)
    assert "ZeroDivisionError" in caplog.text
    late = collect(ben, "*")
    await ann.send("ben", "late", 4)
    assert late == [0, 3, 4]


@pytest.mark.parametrize("folders", [("a", "b"), ("a",)])
async def test_handlers_send_back(meshes, patient, folders):
    server, got = await meshes.found(), []
    players = [await meshes.start(folder, join=await server.invite()) for folder in folders]
    for player in players:
        for other in players:
            await sees(player, other.name)

        @player.on("ball")
        async def ball(message, player=player):
            got.append(message.payload)
            if message.payload < 9:
                await player.send(message.sender, "ball", message.payload + 1)

    await asyncio.wait_for(players[0].send(players[-1].name, "ball", 0), 60)
    await until(lambda: got == list(range(10)))


async def test_without_a_folder_a_handler_is_told_that_it_waits_for_itself(meshes, impatient, monkeypatch):
    monkeypatch.setattr("peercore.mesh.mail.route._HUB_TIMEOUT_S", 0.05)
    mesh, errors = await meshes.start(None, create=True), []

    @mesh.on("ball")
    async def ball(message):
        errors.extend(await asyncio.gather(mesh.send(mesh.name, "note"), return_exceptions=True))

    await asyncio.gather(mesh.send(mesh.name, "ball"), until(lambda: errors), return_exceptions=True)
    assert "wait for each other" in str(errors[0])


async def test_mail_between_members_that_only_dial_asks_for_a_hub_and_arrives_with_one(meshes, impatient, caplog):
    server = await meshes.found()
    ann, ben = [await meshes.join(server, name, listen=None) for name in ("ann", "ben")]
    got = collect(ben)
    await sees(ann, "ben")
    await ann.send("ben", "note", 1)
    await until(lambda: "without a hub" in caplog.text)
    await meshes.join(server, "hub", hub=True)
    await until(lambda: got == [1])


async def test_a_slow_handler_holds_up_no_send_and_a_stop_waits_for_it(pair, impatient):
    (ann, ben), got, may_end = pair, [], asyncio.Event()
    ben.on("note", lambda message: got.append(message.payload) or may_end.wait())
    await send_all(ann, "ben", range(3))
    await until(lambda: got)
    asyncio.get_running_loop().call_later(0.05, may_end.set)
    await ben.stop()
    await ben.start()
    await until(lambda: not count(ann))
    assert got == [0, 1, 2]


async def test_a_handler_stops_its_mesh_and_does_not_run_again(pair):
    ann, ben = pair
    ben.on("quit", lambda _: ben.stop())
    await ann.send("ben", "quit")
    await until(lambda: count(ben, "received"))
    await ben.start()
    await until(lambda: not count(ann))
    assert count(ben, "received") == 1


async def test_a_cancelled_send_keeps_its_place(pair, patient):
    got, first = collect(pair[1]), asyncio.create_task(pair[0].send("ben", "note", 0))
    await asyncio.sleep(0)
    first.cancel()
    await pair[0].send("ben", "note", 1)
    assert got == [0, 1]


async def test_a_sender_restarts_and_is_restored_from_a_backup(meshes, pair, tmp_path):
    ann, ben = pair
    await ben.stop()
    await send_all(ann, "ben", [0, 1])
    await ann.stop()
    shutil.copytree(tmp_path / "ann", tmp_path / "backup")
    got = collect(await meshes.start("ben"))
    for number, folder in ((2, "ann"), (3, "backup")):
        ann = await meshes.start(folder)
        await ann.send("ben", "note", number)
        await until(lambda number=number: number in got)
        await ann.stop()
    assert got == [0, 1, 2, 3]


async def test_sender_and_receiver_are_never_up_together(meshes, asleep):
    hub, ann = asleep
    await send_all(ann, "ben", range(5))
    assert count(hub) == 5
    await ann.stop()
    await hub.stop()
    hub, ben = await meshes.start("hub", hub=True), await meshes.start("ben")
    got = collect(ben)
    await until(lambda: not count(hub))
    assert got == list(range(5))
    await ben.stop()
    ann = await meshes.start("ann")
    await until(lambda: not count(ann))  # the hub tells it that its copies can go
    assert count(hub, "stored") == 0


async def test_a_hub_sends_and_receives(meshes, asleep, patient):
    hub, ann = asleep
    at_hub = collect(hub)
    await ann.send("hub", "note", 1)
    await hub.send("ben", "note", 2)
    got = collect(await meshes.start("ben"))
    await until(lambda: at_hub + got == [1, 2])


async def test_the_copies_of_two_hubs_and_the_sender_arrive_once(meshes, asleep):
    hub, ann = asleep
    await send_all(ann, "ben", range(5))
    second = await meshes.join(hub, "second", hub=True)
    await send_all(ann, "ben", range(5, 10))
    await until(lambda: count(hub) == count(second) == 10)
    got = collect(await meshes.start("ben"))
    await send_all(ann, "ben", range(10, 15))
    await until(lambda: not any(map(count, (hub, second, ann))))
    assert got == list(range(15))


async def test_a_lost_hub_loses_nothing_that_the_sender_has(meshes, asleep):
    hub, ann = asleep
    await ann.send("ben", "note", 0)
    await hub.stop()
    await ann.send("ben", "note", 1)
    got = collect(await meshes.start("ben"))
    await until(lambda: got == [0, 1])


async def test_mail_of_a_forgotten_sender_arrives_under_its_name(meshes, asleep):
    (hub, ann), senders = asleep, []
    await ann.stop()
    guest = await meshes.start(None, join=await hub.invite("guest"))
    await guest.send("ben", "note")
    await guest.stop()
    await hub.stop()
    await meshes.start("hub", hub=True)
    ben = await meshes.start("ben")
    ben.on("note", lambda message: senders.append(message.sender))
    await until(lambda: senders == ["guest"])
    assert "guest" not in ben.members


async def test_a_sender_without_a_folder_is_told_if_nobody_takes_the_message(meshes, pair, impatient):
    ann, ben = pair
    await ben.stop()
    guest = await meshes.start(None, join=await ann.invite())
    for name in ("ann", "ben"):  # one has no handler, and the other sleeps
        with pytest.raises(ConnectionError, match=name):
            await guest.send(name, "note")
    assert not count(guest)


@pytest.mark.parametrize("name", ["ann", "ben"])
async def test_mail_from_or_to_a_removed_member_is_dropped(asleep, name):
    hub, ann = asleep
    await ann.send("ben", "note")
    await hub.remove(name)
    assert (count(hub), count(hub, "dropped")) == (0, 1)


async def test_a_quota_refuses_new_mail_and_loses_none(meshes, asleep, monkeypatch):
    monkeypatch.setattr(route, "DEFAULT_MAX_MESSAGES", 2)
    hub, ann = asleep
    await send_all(ann, "ben", [0, 1])
    for sender in (ann, await meshes.start(None, join=await hub.invite())):
        with pytest.raises(MailboxFull):
            await sender.send("ben", "note", "too many")
    await ann.stop()
    got = collect(ben := await meshes.start("ben"))
    await until(lambda: not count(hub))
    await ben.stop()
    await ann.start()
    await ann.send("ben", "note", 2)  # its own quota is still taken by the copies
    await ben.start()
    await until(lambda: got == [0, 1, 2])


async def test_a_full_disk_refuses_new_mail_and_still_delivers_and_receives(meshes, tmp_path):
    with small_disk(tmp_path / "ann") as disk:
        ann = await meshes.found("ann")
        ben = await meshes.join(ann, "ben")
        await ann.send("ben", "note", 0)
        disk.fill()
        with pytest.raises(MailboxFull, match="disk"):
            await ann.send("ben", "note", bytes(100_000))
        at_ann, at_ben = collect(ann), collect(ben)
        await ben.send("ann", "note", 1)
        await until(lambda: at_ben + at_ann == [0, 1])
        disk.free()
        await ann.send("ben", "note", 2)
        await until(lambda: at_ben == [0, 2])


async def test_malformed_requests_get_a_response_and_reach_no_handler(meshes, asleep):
    (hub, ann), chance = asleep, random.Random(1)
    ben_id = ann.members["ben"].peer_id
    values = [None, 1, "ben", ben_id, b"", bytes(16), [], [1], [bytes(16)], {}]
    requests = [[word, *chance.choices(values, k=chance.randrange(4))] for word in ["offer", "put", "check"] * 60]
    for request in [*values, *requests, ["put", ben_id, bytes(16), b"no letter"]]:
        assert type(await ann.node.request(hub.node.peer_id, REQUEST_TYPE, request)) is list
    await ann.send("ben", "note", 1)
    got = collect(ben := await meshes.start("ben"))
    await until(lambda: not count(hub))
    assert (got, count(ben, "invalid")) == ([1], 1)
