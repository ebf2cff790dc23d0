"""Real nodes on loopback. Timeouts and large meshes are tested in the simulator."""

import asyncio
import gc
import sys
import weakref
from itertools import pairwise

import pytest
from waiting import until

from peercore import Identity, Node
from peercore.members import Members
from peercore.members.driver import FRAMES

LOOPBACK = "tcp://127.0.0.1:0"
CHILD = """
import asyncio, sys
from peercore import Identity, Node
from peercore.members import Members

async def main(seed, listen):
    async with Node(Identity.create(), listen or None) as node:
        Members.of(node).set_section("test", "child")
        await Members.of(node).add_seed(seed)
        await asyncio.sleep(60)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture
async def start():
    nodes = []

    async def start(seed=None, *, identity=None, listen=LOOPBACK, **options):
        nodes.append(Node(identity or Identity.create(), listen, **options))
        members = Members.of(nodes[-1])
        members.set_section("test", len(nodes))
        await members.node.start()
        if seed:
            await members.add_seed(seed.node.addresses[0])
        return members

    yield start
    await asyncio.gather(*(node.stop(0.5) for node in nodes))


def shows(observer, other, status="alive"):
    entry = observer.get(other.own.peer_id)
    return entry is not None and (entry.status, entry.signed) == (status, other.own.signed)


async def agree(*mesh):
    await until(lambda: all(shows(one, other) for one in mesh for other in mesh if one is not other))


async def test_records_and_their_changes_reach_everybody_also_without_the_seed(start):
    seed = await start()
    one, two, dialler = await start(seed), await start(seed), await start(seed, listen=None)
    await agree(seed, one, two, dialler)
    await seed.node.stop()
    await until(lambda: shows(one, seed, "left"))
    dialler.set_section("large", bytes(900_000))
    two.own_addresses = lambda: [*two.node.addresses, "tcp://127.0.0.1:1"]
    await until(lambda: len(two.own.addresses) == 2)
    await agree(one, two, dialler)
    assert one.successors("test", 5) == [one.get(two.own.peer_id)]
    with pytest.raises(ValueError, match="1 MiB"):
        dialler.set_section("large", bytes(1 << 20))
    assert len(one.get(dialler.own.peer_id).sections["large"]) == 900_000


async def test_it_runs_only_while_it_has_a_section(start):
    seed = await start()
    other, events = await start(seed), []
    await until(lambda: seed.neighbours)
    seed.watch(lambda entry: events.append(entry.status))
    seed.watch_neighbours(lambda peer_id, up: events.append(up))
    run = other.own.run
    other.remove_section("test")
    assert (other.running, other.all()) == (False, [])
    await until(lambda: len(events) == 2)
    Members.of(other.node).set_section("test", 0)
    await until(lambda: len(events) == 4)
    assert events == ["left", False, "alive", True]
    assert other.own.run != run


async def test_a_stopped_node_is_collected():
    async with Node(Identity.create()) as node:
        Members.of(node).set_section("test", 0)
    members = weakref.ref(Members.of(node))
    del node
    await until(lambda: gc.collect() >= 0 and members() is None)


@pytest.mark.integration
@pytest.mark.parametrize("listen", [LOOPBACK, ""])
async def test_a_killed_member_is_dead_at_once_if_its_address_refuses(start, listen):
    seed = await start()
    child = await asyncio.create_subprocess_exec(sys.executable, "-c", CHILD, seed.node.addresses[0], listen)
    try:
        await until(lambda: seed.neighbours)
    finally:
        child.kill()
        await child.wait()
    (entry,) = seed.all()
    await until(lambda: entry.status == "dead")
    assert (entry.is_refusing, entry.is_gone) == (bool(listen), False)


async def test_a_seed_may_come_late_and_restart_knowing_nobody(start, tmp_path):
    address, early = f"unix://{tmp_path}/s", await start(listen=None)
    assert not await early.add_seed(address)
    for _ in range(2):
        seed = await start(listen=address)
        await agree(early, seed)
        await seed.node.stop()


async def test_the_seed_does_not_stay_linked_to_all(start):
    seed = await start()
    mesh = [await start(seed) for _ in range(12)]
    await agree(seed, *mesh)
    await until(lambda: len(seed.node.links) <= 5)


async def test_a_chain_of_added_peers_in_which_only_adjacent_nodes_link(start):
    keys = [Identity.create() for _ in range(5)]
    ids = [key.peer_id for key in keys]
    chain = [await start(identity=key, allow=ids[max(at - 1, 0) : at + 2]) for at, key in enumerate(keys)]
    for left, right in pairwise(chain):
        right.node.add_peer(left.own.peer_id, left.node.addresses)
        assert right.is_joining
    await agree(*chain)


async def test_a_dialled_peer_is_greeted_once_and_may_get_a_membership_later(start):
    members, greetings = await start(), []
    async with Node(Identity.create()) as plain:
        plain.on("*", greetings.append)
        await members.node.dial(plain.addresses[0])
        assert members.is_joining
        await members.joined(10)
        assert (members.is_joining, len(greetings)) == (False, 1)
        Members.of(plain).set_section("test", 0)
        await agree(members, Members.of(plain))


async def test_a_remembered_member_is_a_way_in_and_a_kept_one_is_tried_after_it_has_left(start, tmp_path):
    server, laptop = await start(listen=f"unix://{tmp_path}/s"), await start(listen=None)
    laptop.keep(lambda peer_id: True)
    assert laptop.remember(server.own.signed).status == "dead"
    assert laptop.remember(server.own.signed, has_left=True).status == "left"
    await agree(server, laptop)
    await server.node.stop()
    await until(lambda: shows(laptop, server, "left"))
    await server.node.start()
    await agree(server, laptop)


async def test_a_neighbour_says_that_a_remembered_member_has_left(start):
    seed, late = await start(), await start()
    other = await start(seed)
    await other.node.stop()
    await until(lambda: shows(seed, other, "left"))
    entry = late.remember(other.own.signed)
    await late.add_seed(seed.node.addresses[0])
    assert entry.status == "left"


async def test_an_expelled_member_stays_out_while_it_is_not_accepted(start):
    seed = await start()
    other = await start(seed)
    entry = seed.get(other.own.peer_id)
    seed.accepts = lambda peer_id, sections: False
    seed.expel(entry.peer_id)
    assert (entry.status, entry.is_gone, entry.is_forgotten) == ("left", True, True)
    with pytest.raises(ValueError, match="not accepted"):
        seed.remember(entry.signed)
    seed.accepts = lambda peer_id, sections: True
    await agree(seed, other)


async def test_a_disconnection_lasts_until_either_side_adds_the_other(start):
    seed = await start()
    other = await start(seed)
    seed.disconnect(other.own.peer_id)
    await until(lambda: not other.neighbours)
    assert seed.is_disconnected(other.own.peer_id)
    assert await other.add_seed(seed.node.addresses[0])
    assert not seed.is_disconnected(other.own.peer_id)


async def test_malformed_frames_are_counted_and_reported(start):
    seed, senders = await start(), []
    seed.on_invalid = senders.append
    async with Node(Identity.create()) as plain:
        await plain.dial(seed.node.addresses[0])
        for payload in (1, b"\x01", b"\x41\x09"):
            await plain.send(seed.own.peer_id, FRAMES, payload)
    assert (senders, seed.get_stats()["invalid"]) == ([plain.peer_id] * 3, 3)


@pytest.mark.parametrize("survivor", ["old", "new"])
async def test_of_two_runs_with_one_key_the_newer_counts_while_it_lives(start, caplog, survivor):
    seed, key, seen = await start(), Identity.create(), []
    other, old = await start(seed), await start(seed, identity=key)
    await until(lambda: len(old.neighbours) == 2)
    other.watch(lambda entry: seen.append(entry.is_living))
    new = await start(seed, identity=key)
    await until(lambda: "newer node runs with the same key" in caplog.text and "older node runs" in caplog.text)
    await until(lambda: len(new.neighbours) == 2 and not old.node.links)
    await (old if survivor == "new" else new).node.stop()
    await agree(seed, other, new if survivor == "new" else old)
    assert all(seen) or survivor == "old"


@pytest.mark.parametrize("twins_lead", [True, False])
async def test_the_newer_run_gets_its_only_link_back_from_the_older(start, caplog, twins_lead):
    own, shared = sorted((Identity.create(), Identity.create()), key=lambda key: key.public_key, reverse=twins_lead)
    seed, seen = await start(identity=own), []
    old = await start(seed, identity=shared)
    seed.watch(lambda entry: seen.append(entry.is_living))
    new = await start(seed, identity=shared)
    await until(lambda: "newer node" in caplog.text and not old.node.links and new.neighbours and shows(seed, new))
    assert all(seen)


@pytest.mark.slow
async def test_a_sender_under_backpressure_stays_alive(start):
    receiver, release, changes = await start(), asyncio.Event(), []
    sender = await start(receiver)
    receiver.node.on("work", lambda message: release.wait())
    for each in (sender, receiver):
        each.watch(lambda entry: changes.append(entry.status))
    sent = asyncio.ensure_future(sender.node.post(receiver.own.peer_id, "work", *[bytes(400)] * 20_000))
    await asyncio.sleep(9)
    assert not sent.done()
    release.set()
    await sent
    assert "dead" not in changes


async def test_a_malformed_request_to_dial_is_ignored_and_keeps_nothing_running(start):
    seed = await start()
    other = await start(seed)
    for section in (None, 1, [[]], seed.own.peer_id, {"": []}):
        other.set_section("dial", section)
        other.announce()
        await agree(seed, other)
    other.remove_section("test")
    assert not other.running


async def test_the_loss_of_a_seed_imports_nothing_slow_on_the_loop(start):
    spy = """
import sys, threading
def tell(event, arguments):
    if event == "import" and arguments[0] == "aiohttp":
        print(threading.current_thread() is threading.main_thread(), flush=True)
sys.addaudithook(tell)
"""
    seed = await start()
    command = sys.executable, "-c", spy + CHILD, seed.node.addresses[0], ""
    child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        await until(lambda: seed.neighbours)
        await seed.node.stop()
        assert await child.stdout.readline() == b"False\n"
    finally:
        child.kill()
        await child.communicate()
