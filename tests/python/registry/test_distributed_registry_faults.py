"""v1.2's bugs in stamps, merging, shared objects and the lifecycle are not inherited."""

import asyncio
import importlib
import itertools
import random

import pytest
from manual_clock import ManualClock
from registry_nodes import NOW, NOW_MS, Recorder, check, entry, gossip, ids, make, moment, over_the_wire, state, wire

from peercore.services.distributed_registry import DistributedRegistry, EntryStatus, RegistryEntry, VectorClock


async def register(registry, entity_id="x", capabilities=("cap",), endpoint="http://here"):
    return await registry.register_local(entity_id, entity_id.upper(), endpoint, list(capabilities))


def connect(*registries):
    """Carry each message to the node that it is addressed to, as JSON."""
    by_id = {each.node_id: each for each in registries}
    for each in registries:
        each.add_gossip_callback(
            lambda to, message, sender=each.node_id: by_id[to].on_gossip(sender, over_the_wire(message))
        )
        for other in by_id.keys() - {each.node_id}:
            each._known_nodes.add(other)


# -- stamps


async def test_a_restarted_node_is_believed():
    clock = ManualClock(NOW)
    old, peer = make("here", clock), make("peer", clock)
    for _ in range(5):
        await register(old)
        old.update_heartbeat("x")
    connect(old, peer)
    await old._do_gossip_round()
    clock.advance(1)
    fresh = make("here", clock)
    connect(fresh, peer)
    made = await register(fresh, endpoint="http://restarted")
    assert made.version == 1
    await fresh._do_gossip_round()
    assert peer.get_entry("x").endpoint == fresh.get_entry("x").endpoint == "http://restarted"


async def test_a_v1_2_digest_of_the_past_does_not_hide_a_restart():
    restarted = make("here")
    sent = Recorder(restarted)
    await register(restarted, endpoint="http://restarted")
    restarted.on_gossip("old", {"type": "gossip_digest", "digest": {"x": 50}, "round": 1})
    (entries,) = [message for _, message in sent.take() if message["type"] == "gossip_entries"]
    assert [each["endpoint"] for each in entries["entries"]] == ["http://restarted"]


async def test_counters_go_on_from_what_others_remember():
    restarted = make("here")
    gossip(restarted, wire("other", node_id="here", version=41, vector_clock={"here": 17}, hlc=[NOW_MS - 9, 3]))
    made = await register(restarted)
    assert (made.version, made.vector_clock.clocks["here"]) == (42, 18)
    assert made.hlc > (NOW_MS - 9, 3)


async def test_an_older_copy_does_not_undo_a_heartbeat():
    registry = make()
    before = (await register(registry)).to_dict()
    registry._clock.advance(10)
    registry.update_heartbeat("x")
    after = state(registry)
    gossip(registry, before)
    assert state(registry) == after
    assert after["x"]["version"] == before["version"] + 1


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
async def test_heartbeats_arrive_in_any_order(order):
    registry, other = make(), make("other")
    copies = [(await register(registry)).to_dict()]
    for _ in range(2):
        registry._clock.advance(10)
        registry.update_heartbeat("x")
        copies.append(registry.get_entry("x").to_dict())
    for index in order:
        gossip(other, copies[index])
    assert state(other) == {"x": copies[2]}


async def test_what_happens_after_a_message_is_stamped_later():
    registry = make()
    gossip(registry, wire("remote", hlc=[NOW_MS + 30_000, 7], vector_clock={"there": 9}))
    made = await register(registry)
    assert made.hlc == (NOW_MS + 30_000, 8)
    assert registry._vector_clock.clocks == {"there": 9, "here": 1}


async def test_an_answer_to_another_nodes_update_wins_there():
    one, other = make("one"), make("other", ManualClock(NOW - 20))  # its clock is behind
    gossip(other, await register(one, endpoint="http://one"), sender="one")
    answer = await register(other, endpoint="http://other")
    gossip(one, answer, sender="other")
    assert one.get_entry("x").endpoint == other.get_entry("x").endpoint == "http://other"


async def test_an_entry_from_the_future_is_refused_and_moves_no_clock():
    registry = make()
    gossip(registry, wire(hlc=[NOW_MS + 86_400_000, 0]))
    assert registry._entries.get("x") is None
    assert registry.get_stats()["rejected"] == {"stamp_ahead": 1}
    made = await register(registry)
    assert made.hlc == (NOW_MS, 0)
    assert (made.node_id, registry.get_entry("x").node_id) == ("here", "here")


@pytest.mark.parametrize(("ahead_ms", "taken"), [(60_000, True), (60_001, False)])
def test_the_bound_is_sixty_seconds(ahead_ms, taken):
    assert make().merge_entry(entry(hlc=[NOW_MS + ahead_ms, 0])) is taken


@pytest.mark.parametrize(("bound", "taken"), [(0.0, False), (1.5, True), (None, True)])
def test_the_bound_is_an_option(bound, taken):
    assert make(max_clock_drift=bound).merge_entry(entry(hlc=[NOW_MS + 1500, 0])) is taken


async def test_registering_wins_over_a_stored_stamp_from_the_future():
    registry = make()
    registry._entries["x"] = entry(hlc=[NOW_MS + 10**9, 5], version=9, vector_clock={"there": 3})
    made = await register(registry)
    assert registry.get_entry("x") is made
    assert (made.node_id, made.hlc) == ("here", (NOW_MS + 10**9, 6))
    assert made.vector_clock.clocks["there"] == 3
    assert (await register(registry, "y")).hlc < (NOW_MS + 60_000, 0)


# -- one winner


def arbitrary(chance):
    """An entry with stamps from a few values, so that ties are common."""
    return wire(
        endpoint=chance.choice(["http://1", "http://2"]),
        node_id=chance.choice("ab"),
        version=chance.randint(1, 3),
        status=chance.choice(["active", "active", "tombstone"]),
        signature=chance.choice([None, "s", "t"]),
        last_heartbeat=moment(NOW - chance.randint(0, 2)).isoformat(),
        vector_clock={node: chance.randint(0, 2) for node in "abc"},
        hlc=[chance.randint(0, 1), chance.randint(0, 1)],
    )


@pytest.mark.parametrize("seed", range(5))
def test_three_entries_in_any_order_give_one_state(seed):
    chance = random.Random(seed)
    for _ in range(100):
        three = [arbitrary(chance) for _ in range(3)]
        ends = []
        for order in itertools.permutations(three):
            registry = make()
            for each in order:
                gossip(registry, each)
            ends.append(state(registry))
        assert ends == [ends[0]] * 6


@pytest.mark.parametrize("seed", range(5))
def test_the_merge_of_entries_is_associative_commutative_idempotent(seed):
    chance = random.Random(seed)
    for _ in range(200):
        a, b, c = (RegistryEntry.from_dict(arbitrary(chance)) for _ in range(3))
        assert a.merge(b).merge(c).to_dict() == a.merge(b.merge(c)).to_dict()
        assert a.merge(b).to_dict() == b.merge(a).to_dict()
        assert a.merge(a).to_dict() == a.to_dict()


def test_two_nodes_pick_the_same_of_two_contents_with_one_stamp():
    copies = [wire(endpoint=f"http://{number}", hlc=[1000, 0]) for number in range(5)]
    ends = []
    for order in itertools.permutations(copies):
        registry = make()
        for each in order:
            gossip(registry, each)
        ends.append(registry.get_entry("x").endpoint)
    assert len(set(ends)) == 1


@pytest.mark.parametrize("field", ["entity_name", "endpoint", "capabilities", "registered_at", "status"])
def test_every_field_of_the_content_decides(field):
    values = {"capabilities": ["other"], "registered_at": moment(NOW - 1).isoformat(), "status": "tombstone"}
    copies = [wire(), wire(**{field: values.get(field, "other")})]
    ends = [make(), make()]
    for registry, order in zip(ends, (copies, copies[::-1]), strict=True):
        gossip(registry, *order)
    assert state(ends[0]) == state(ends[1])


# -- what is exchanged


@pytest.mark.parametrize("extended", [True, False])
async def test_newer_data_with_a_smaller_version_arrives(extended):
    one, other = make("one", extended_digest=extended), make("other", extended_digest=extended)
    other.merge_entry(entry(hlc=[1000, 0], node_id="a", version=9))
    owner = "b" if extended else "one"  # without sketches, only the owner sends a lower version
    one.merge_entry(entry(hlc=[2000, 0], node_id=owner, version=2, endpoint="http://new"))
    connect(one, other)
    for each in (one,) if extended else (one, other):  # versions alone do not tell which of two copies is newer
        await each._do_gossip_round()
    assert other.get_entry("x").endpoint == one.get_entry("x").endpoint == "http://new"


@pytest.mark.parametrize("extended", [True, False])
async def test_one_side_that_asks_heals_both(extended):
    one, other = make("one", extended_digest=extended), make("other", extended_digest=extended)
    for registry, names in ((one, "ab"), (other, "cd")):
        gossip(registry, *(wire(name, hlc=[1, 0]) for name in names))
    gossip(one, wire("same", endpoint="http://old", hlc=[1, 0]))
    gossip(other, wire("same", endpoint="http://new", hlc=[2, 0], version=2))
    connect(one, other)
    await one._do_gossip_round()
    assert state(one) == state(other)
    assert sorted(state(one)) == ["a", "b", "c", "d", "same"]
    assert one.get_entry("same").endpoint == "http://new"


# -- objects


def test_zero_is_absent():
    zero, empty, one = VectorClock({"a": 0}), VectorClock(), VectorClock({"a": 1})
    assert not zero.is_concurrent_with(empty)
    assert not empty.is_concurrent_with(zero)
    assert VectorClock({"a": 1, "b": 0}).is_concurrent_with(VectorClock({"b": 1}))
    assert (zero.compare(empty), zero.compare(one), one.compare(zero)) == (0, -1, 1)
    zeros, nothing = entry(vector_clock={"a": 0}, hlc=[1, 1]), entry(hlc=[1, 1])
    assert zeros.merge(nothing) is zeros
    assert nothing.merge(zeros) is nothing


async def test_what_was_passed_in_is_copied():
    registry, capabilities, clocks, wired = make(), ["cap"], {"n": 1}, wire("y")
    await registry.register_local("x", "X", "http://x", capabilities)
    clock = VectorClock.from_dict(clocks)
    parsed = RegistryEntry.from_dict(wired)
    gossip(registry, wired)
    for changed in (capabilities, wired["capabilities"]):
        changed.append("new")
    clocks["n"] = wired["vector_clock"]["n"] = 9
    assert ids(registry.find_by_capability("new")) == []
    assert (clock.clocks, parsed.capabilities, parsed.vector_clock.clocks) == ({"n": 1}, ["cap"], {})
    assert registry.get_entry("y").vector_clock.clocks == {}
    check(registry)


async def test_messages_that_were_sent_are_the_receivers():
    registry = make()
    sent = Recorder(registry)
    await register(registry)
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}})
    message = next(message for _, message in sent.take() if message["type"] == "gossip_entries")
    message["entries"][0]["capabilities"].append("new")
    message["entries"][0]["vector_clock"]["new"] = 1
    registry.get_digest()["x"] = 99
    assert (registry.find_by_capability("new"), registry.get_digest()) == ([], {"x": 1})
    assert registry.get_entry("x").vector_clock.clocks == {"here": 1}
    check(registry)


async def test_start_twice_and_stop_leave_nothing_behind():
    registry, before = make(), asyncio.all_tasks()
    await registry.start()
    tasks = asyncio.all_tasks() - before
    await registry.start()
    assert asyncio.all_tasks() - before == tasks
    assert len(tasks) == 4
    await registry.stop()
    assert all(task.done() for task in tasks)
    assert asyncio.all_tasks() == before
    assert (registry._running, registry._gossip_task) == (False, None)
    await registry.stop()
    await registry.start()
    assert registry._running
    assert len(asyncio.all_tasks() - before) == 4
    await registry.stop()


def test_one_module_under_both_names():
    import peercore

    peercore.install("distributed_registry")
    try:
        bare, qualified = (
            importlib.import_module("distributed_registry"),
            importlib.import_module("services.distributed_registry"),
        )
        assert bare is qualified
        assert bare.DistributedRegistry is DistributedRegistry
        made = entry()
        made.status = bare.EntryStatus.TOMBSTONE
        assert made.status is EntryStatus.TOMBSTONE
        assert not made.is_alive()
    finally:
        peercore.uninstall()


def test_a_status_of_another_copy_of_the_enum_is_understood():
    import enum

    foreign = enum.Enum("EntryStatus", {"ACTIVE": "active", "TOMBSTONE": "tombstone"})
    registry, made = make(), entry()
    made.status = foreign.TOMBSTONE
    assert registry.merge_entry(made)
    assert registry._entries["x"].status is EntryStatus.TOMBSTONE
    assert registry.get_entry("x") is None
