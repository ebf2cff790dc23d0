"""`mesh.send` and `mesh.on`, between members in this process."""

import asyncio
import random

import pytest
from small_disk import small_disk
from waiting import until

from benchmarks.servers import reusable_address
from peercore.errors import MailboxFull
from peercore.mesh.mail import route
from peercore.mesh.mail.letter import BATCH_TYPE, REQUEST_TYPE

pytestmark = pytest.mark.integration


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
    hub = await meshes.found("hub", hub=True, listen=reusable_address())
    ann, ben = await meshes.join(hub, "ann"), await meshes.join(hub, "ben")
    await sees(ann, "ben")
    await ben.stop()
    await sees(ann, "ben", living=False)
    return hub, ann


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(route, "_RECEIVER_TIMEOUT_S", 0.1)
    monkeypatch.setattr(route, "_HUB_TIMEOUT_S", 0.1)


async def test_mail_between_members_that_only_dial_asks_for_a_hub_and_arrives_with_one(meshes, impatient, caplog):
    server = await meshes.found()
    ann, ben = [await meshes.join(server, name, listen=None) for name in ("ann", "ben")]
    got = collect(ben)
    await sees(ann, "ben")
    await ann.send("ben", "note", 1)
    await until(lambda: "without a hub" in caplog.text)
    await meshes.join(server, "hub", hub=True)
    await until(lambda: got == [1])


async def test_a_handler_stops_its_mesh_and_does_not_run_again(pair):
    ann, ben = pair
    ben.on("quit", lambda _: ben.stop())
    await ann.send("ben", "quit")
    await until(lambda: count(ben, "received"))
    await ben.start()
    await until(lambda: not count(ann))
    assert count(ben, "received") == 1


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


async def test_a_quota_refuses_new_mail_and_loses_none(meshes):
    hub = await meshes.found("hub", hub=True, max_backlog=2)
    ann = await meshes.join(hub, "ann", max_backlog=2)
    await (await meshes.join(hub, "ben")).stop()
    await sees(ann, "ben", living=False)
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
    for request in [*values, *requests, ["put", ben_id, [[bytes(16), b"no letter"]]]]:
        for message_type in (REQUEST_TYPE, BATCH_TYPE):
            assert type(await ann.node.request(hub.node.peer_id, message_type, request)) is list
    await ann.send("ben", "note", 1)
    got = collect(ben := await meshes.start("ben"))
    await until(lambda: not count(hub))
    assert (got, count(ben, "invalid")) == ([1], 1)
