"""Members that are reached through hubs."""

import asyncio
import math
import socket
from contextlib import ExitStack

import pytest
from waiting import until

from benchmarks.node.nat import MIDDLE, ORDINARY, SYMMETRIC, Machine, internet
from benchmarks.servers import reusable_address
from peercore import Mesh, Relay
from peercore.members import Members
from peercore.mesh import hubs


def relays_of(mesh):
    return {address for address in mesh.addresses if address.startswith("relay://")}


def at(*chosen):
    return {hubs.relay_addresses(hub.addresses)[0] for hub in chosen}


def record_of(mesh):
    (members := Members.of(mesh.node)).announce()
    return members.own.signed


def echoing(mesh):
    mesh.node.on("echo", lambda message: message.payload)
    return mesh


async def reaches(caller, called):
    await until(lambda: called.name in caller.members and caller.members[called.name].is_living)
    return await caller.node.request(called.node.peer_id, "echo", 7) == 7


async def test_a_member_that_only_dials_invites_and_is_reached(meshes):
    hub = await meshes.found(hub=True)
    hidden = echoing(await meshes.join(hub, "hidden", admin=True, listen=None))
    await until(lambda: relays_of(hidden) == at(hub))
    guest = await meshes.join(hidden, "guest", listen=None)
    assert await reaches(guest, hidden)
    assert guest.node.transports[hidden.node.peer_id] == "relay"
    assert (hidden.hubs.nearest(), hub.hubs.nearest()) == ([hub.node.peer_id], [])

    await until(lambda: hub.node.get_stats()["relay_reservations"] == 2 and "guest" in hub.members)
    await hub.remove("guest")
    await until(lambda: hub.node.get_stats()["relay_reservations"] == 1)


@pytest.mark.parametrize("count", [1, 2, 3])
async def test_the_restart_of_a_hub_changes_no_record_of_a_member(meshes, monkeypatch, count):
    async def equally_near(addresses):
        return addresses[0], 0.01

    def reservations():
        return member.get_stats()["hubs_reservations"]

    monkeypatch.setattr(hubs, "first_to_respond", equally_near)
    by_folder = {"server": (founder := await meshes.found(hub=True, listen=reusable_address()))}
    for name in "bc"[: count - 1]:
        by_folder[name] = await meshes.join(founder, name, hub=True, listen=reusable_address())
    member, held = await meshes.join(founder, "member"), min(count, 2)
    await until(lambda: reservations() == held and member.get_stats()["hubs_living"] == count)
    record = record_of(member)
    for folder, hub in [each for each in by_folder.items() if at(each[1]) <= relays_of(member)]:
        await hub.stop()
        await until(lambda: reservations() == held - 1 and member.get_stats()["hubs_living"] == count - 1)
        assert len(member.hubs.nearest()) == count - 1  # mail does not wait for it
        assert record_of(member) == record
        await meshes.start(folder, hub=True)
        await until(lambda: reservations() == held and member.get_stats()["hubs_living"] == count)
    assert record_of(member) == record


async def test_a_member_that_loses_both_of_its_hubs_waits_for_neither(meshes, monkeypatch):
    monkeypatch.setattr(hubs, "ABSENCE_S", 3600.0)
    founder = await meshes.found()
    all_hubs = [await meshes.join(founder, name, hub=True) for name in "abc"]
    member = await meshes.join(founder, "member", listen=None)
    await until(lambda: len(relays_of(member)) == 2)
    spare, *chosen = sorted(all_hubs, key=lambda hub: at(hub) <= relays_of(member))
    for hub in chosen:
        await hub.stop()
    await until(lambda: at(spare) <= relays_of(member))


async def test_a_new_hub_keeps_the_address_that_it_has_taken_over(meshes):
    founder = await meshes.found()
    address = reusable_address()
    old = await meshes.join(founder, "old", hub=True, listen=address)
    await until(lambda: relays_of(founder) == at(old))
    await old.stop()
    new = await meshes.join(founder, "new", hub=True, listen=address)
    await until(lambda: new.node.get_stats()["relay_reservations"] and founder.get_stats()["hubs_reservations"])
    await founder.remove("old")
    assert relays_of(founder) == at(new)


async def test_members_return_to_a_hub_after_a_long_absence(meshes, monkeypatch):
    monkeypatch.setattr(hubs, "ABSENCE_S", 0.05)
    hub = await meshes.found(hub=True, listen=reusable_address())
    one, other = [echoing(await meshes.join(hub, name, listen=None)) for name in ("one", "other")]
    assert await reaches(one, other)
    await hub.stop()
    await until(lambda: not relays_of(one) and not one.hubs.nearest() and not one.node.links)
    hub = await meshes.start("server", hub=True)
    assert await reaches(one, other)
    assert await reaches(hub, one)
    await until(lambda: one.hubs.nearest() == [hub.node.peer_id])


async def test_a_hub_relays_though_its_outside_address_does_not_work_from_inside(meshes):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        outside = f"127.0.0.1:{closed.getsockname()[1]}"
        hub = await meshes.found(hub=True, advertise=f"tcp://{outside}")
        hidden = await meshes.join(hub, "hidden", listen=None)
        inside = hubs.relay_addresses(hub.node.addresses)
        await until(lambda: relays_of(hidden) == {f"relay://{outside}", *inside})
        assert await reaches(await meshes.join(hub, "guest", listen=None), echoing(hidden))


@pytest.mark.integration
async def test_the_two_nearest_living_hubs_are_chosen_and_jitter_changes_nothing(meshes, monkeypatch):
    async def measure(addresses):
        measured.append(addresses)
        return addresses[0], round_trips.get(addresses[0], 1.0)

    def set_round_trips(*seconds):
        round_trips.update({at(hub).pop(): each for hub, each in zip((a, b, c), seconds, strict=True)})
        measured.clear()

    round_trips, measured = {}, []
    monkeypatch.setattr(hubs, "first_to_respond", measure)
    monkeypatch.setattr(hubs, "MEASURE_INTERVAL_S", 0.01)
    monkeypatch.setattr(hubs, "ABSENCE_S", 0.05)
    a = await meshes.found(hub=True)
    b, c = [await meshes.join(a, name, hub=True) for name in "bc"]
    set_round_trips(0.2, 0.05, 0.05)
    member = await meshes.join(a, "member", listen=None)
    await until(lambda: relays_of(member) == at(b, c))

    replaced = member.get_stats()["hubs_replaced"]
    set_round_trips(0.04, 0.05, 0.06)
    await until(lambda: len(measured) > 12)
    assert member.get_stats()["hubs_replaced"] == replaced
    set_round_trips(0.04, 0.05, math.inf)
    await until(lambda: relays_of(member) == at(a, b))
    await b.stop()
    await until(lambda: relays_of(member) == at(a, c))
    await a.remove("c")
    await until(lambda: relays_of(member) == at(a))
    assert member.hubs.nearest() == [a.node.peer_id]


async def test_a_silent_address_of_a_hub_does_not_hide_the_next(monkeypatch):
    with Relay() as relay, socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"relay://127.0.0.1:{listener.getsockname()[1]}"
        assert (await hubs.first_to_respond([silent, *relay.addresses]))[0] == relay.addresses[0]
        monkeypatch.setattr(hubs, "_RESPONSE_TIMEOUT_S", 0.01)
        assert await hubs.first_to_respond([silent]) == await hubs.first_to_respond([]) == ("", math.inf)


def test_only_sound_addresses_are_relays():
    bad = [
        "",
        "tcp://",
        "tcp:///path",
        "unix:///path",
        "ws://a:b@hub",
        "tcp://a:b@hub:1",
        "tcp://a..b:1",
        "tcp://hub:x",
    ]
    assert hubs.relay_addresses([*bad, "tcp://hub:1", "tcp://[::1]:2"]) == ["relay://hub:1", "relay://[::1]:2"]
    given = ["tcp://127.0.0.1:1", "ws://", "ws://a..b", "wss://hub/a", *(f"tcp://hub:{port}" for port in range(1, 20))]
    assert hubs.relay_addresses(given)[-3:] == ["relay://hub:7", "relay+wss://hub/a", "relay://127.0.0.1:1"]


@pytest.mark.parametrize(("nat", "scheme"), [(ORDINARY, "tcp"), (SYMMETRIC, "relay")], ids=["ordinary", "symmetric"])
@pytest.mark.parametrize("absence_s", [0.5, 5.0], ids=["brief", "until dead"])
def test_members_behind_two_nats_meet_through_a_hub(namespaces, tmp_path, nat, scheme, absence_s):
    async def make(name, **options):
        return echoing(Mesh(tmp_path / name, **options))

    def start(machine, name, **options):
        return stack.enter_context(machine.running(machine.run(make(name, **options))))

    with internet() as net, ExitStack() as stack:
        net.set_nats(nat, nat)
        middle, left, right = (stack.enter_context(Machine(host)) for host in (net.middle, *net.hosts))
        hub = start(middle, "hub", create=True, hub=True, listen="tcp://0.0.0.0:7400")
        alice = start(left, "alice", join=middle.run(hub.invite("alice", admin=True)))
        left.run(until(lambda: f"relay://{MIDDLE}:7400" in alice.addresses))
        bob = start(right, "bob", join=left.run(alice.invite("bob")))
        assert left.run(reaches(alice, bob))
        left.run(until(lambda: alice.node.transports.get(bob.node.peer_id) == scheme))
        assert right.run(reaches(bob, alice))

        records = [Members.of(each.node).own.signed for each in (alice, bob)]
        middle.run(hub.stop())
        right.run(asyncio.sleep(absence_s))  # the members turn to each other's private addresses, which are silent
        hub = start(middle, "hub", hub=True, listen="tcp://0.0.0.0:7400")
        assert middle.run(reaches(hub, bob))
        assert right.run(reaches(bob, alice))
        left.run(until(lambda: all(each.get_stats()["hubs_reservations"] for each in (alice, bob))))
        assert [Members.of(each.node).own.signed for each in (alice, bob)] == records

        middle.run(hub.stop())
        hub = start(middle, "hub", hub=True, listen="tcp://[::]:7400")
        assert middle.run(reaches(hub, bob))
        assert right.run(reaches(bob, alice))
