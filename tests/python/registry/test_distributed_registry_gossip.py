"""Gossip among native nodes: what an exchange costs, that it ends, and what a peer can and cannot make a node do."""

import asyncio
import json
import random

import pytest
from manual_clock import ManualClock
from registry_nodes import NOW, NOW_MS, Recorder, check, gossip, make, rejected, sketch_of, state, wire
from waiting import until

from peercore import Identity, Node
from peercore.services.entry_validator import EntrySignatureValidator

MANY = 10_000


class Wire:
    """Carries messages among nodes as JSON, and keeps count."""

    def __init__(self, *names, **options):
        self.clock = ManualClock(NOW)
        self.nodes = {name: make(name, self.clock, **options) for name in names}
        self.sent = []
        self.under_way = []
        for name, node in self.nodes.items():
            node.add_gossip_callback(lambda to, message, name=name: self.under_way.append((name, to, message)))
            node._known_nodes = [other for other in names if other != name]

    def deliver(self):
        """Until nothing is under way; the sizes of what was sent."""
        before = len(self.sent)
        while self.under_way:
            sender, to, message = self.under_way.pop(0)
            text = json.dumps(message)
            self.sent.append((sender, message, len(text)))
            assert len(self.sent) < 1000, "it does not end"
            self.nodes[to].on_gossip(sender, json.loads(text))
        return [size for _, _, size in self.sent[before:]]

    def round_of(self, name):
        asyncio.run(self.nodes[name]._do_gossip_round())
        return self.deliver()

    def last(self, number):
        return [(message["type"], sorted(message.get("stamps", {}))) for _, message, _ in self.sent[-number:]]


def fill(registry, numbers, **fields):
    """Entries of nobody: an owner would be a node that gossip goes to."""
    entries = [wire(f"agent-{number:05}", node_id="", hlc=[NOW_MS, number % 7], **fields) for number in numbers]
    for at in range(0, len(entries), 5000):
        gossip(registry, *entries[at : at + 5000], sender="somebody")
    registry._known_nodes.discard("somebody")


def acquainted(*names, **options):
    """Nodes that have spoken once."""
    made = Wire(*names, **options)
    for name in names:
        made.round_of(name)
    made.sent.clear()
    return made


@pytest.fixture(scope="module")
def large():
    """Two nodes that know the same 10,000 entries, and that of each other."""
    made = Wire("one", "other")
    for node in made.nodes.values():
        fill(node, range(MANY))
    for name in ("one", "other"):
        made.round_of(name)
    return made


# -- what it costs


def test_equal_nodes_exchange_one_small_message(large):
    (size,) = large.round_of("one")
    assert size < 2048


@pytest.mark.parametrize("differences", [1, 10])
def test_few_differences_among_many_entries_cost_a_few_kilobytes(large, differences):
    one, other = large.nodes.values()
    chance = random.Random(differences)
    changed = chance.sample(range(MANY), differences)
    for number in changed[::2]:
        fill(one, [number], version=2 + differences, endpoint="http://a")
    for number in changed[1::2]:
        fill(other, [number], version=2 + differences, endpoint="http://b")
    sizes = large.round_of("one")
    entries = sum(size for _, message, size in large.sent[-len(sizes) :] if message["type"] == "gossip_entries")
    # What is not the entries themselves, each of which goes one way or both: a copy that loses is told of too.
    assert sum(sizes) - entries < 4096
    assert entries < 2 * differences * 400 + 200
    assert sketch_of(one) == sketch_of(other)
    assert one.get_digest() == other.get_digest()


@pytest.mark.parametrize("differences", [50, 400, 1200])
def test_more_differences_cost_in_proportion(large, differences):
    one, other = large.nodes.values()
    # The later heartbeat survives where the keys are equal, so each difference goes one way at the least.
    fill(one, range(differences), version=100 + differences)
    sizes = large.round_of("one")
    assert sum(sizes) < differences * 1500 + 10_000
    assert one.get_digest() == other.get_digest()
    assert sketch_of(one) == sketch_of(other)


@pytest.mark.integration
def test_everything_goes_to_a_new_node_in_messages_of_bounded_size():
    made = acquainted("one", "other")
    one, other = made.nodes.values()
    fill(one, range(MANY))
    made.round_of("other")
    counts = [len(message["entries"]) for _, message, _ in made.sent if message["type"] == "gossip_entries"]
    assert (sum(counts), max(counts)) == (MANY, 1000)
    assert state(one) == state(other)
    check(other)


def test_two_strangers_with_nothing_in_common():
    made = Wire("one", "other")
    one, other = made.nodes.values()
    fill(one, range(3000))
    fill(other, range(3000, 6000))
    made.round_of("one")
    made.round_of("other")
    assert len(one._entries) == 6000
    assert sketch_of(one) == sketch_of(other)


# -- the exchange


def test_what_either_lacks_goes_over_in_one_round():
    made = acquainted("one", "other")
    fill(made.nodes["one"], [1, 2])
    fill(made.nodes["other"], [3])
    made.round_of("one")
    assert made.last(4) == [
        ("gossip_digest", ["accepts_heartbeats", "sketch"]),
        ("gossip_entries", []),
        ("gossip_digest", ["want"]),
        ("gossip_entries", []),
    ]
    assert sorted(state(made.nodes["one"])) == ["agent-00001", "agent-00002", "agent-00003"]
    assert state(made.nodes["one"]) == state(made.nodes["other"])


@pytest.mark.parametrize("seed", range(20))
def test_any_two_tables_agree_after_a_round(seed):
    chance = random.Random(seed)
    made = acquainted("one", "other")
    for node in made.nodes.values():
        for number in chance.sample(range(60), chance.randint(0, 60)):
            fill(node, [number], version=chance.randint(1, 3), endpoint=chance.choice(["http://1", "http://2"]))
    made.round_of(chance.choice(["one", "other"]))
    assert state(made.nodes["one"]) == state(made.nodes["other"])
    assert len(made.sent) <= 8


@pytest.mark.parametrize("seed", range(5))
def test_seven_nodes_agree_after_a_few_rounds(seed):
    chance = random.Random(seed)
    made = Wire(*(f"n{number}" for number in range(7)))
    for number in range(40):
        fill(made.nodes[f"n{chance.randrange(7)}"], [number])
    for _ in range(8):
        for name in made.nodes:
            made.round_of(name)
    states = [sorted(state(node).items()) for node in made.nodes.values()]
    assert states == [states[0]] * 7
    assert len(states[0]) == 40


def test_expired_entries_and_old_tombstones_are_not_sent():
    made = acquainted("one", "other", tombstone_ttl=60)
    one, other = made.nodes.values()
    fill(one, [1])
    gossip(one, wire("dead", node_id="", status="tombstone", hlc=[NOW_MS, 0]), sender="other")
    made.clock.advance(121)
    fill(one, [2], last_heartbeat="2027-01-15T08:02:00+00:00")
    made.round_of("one")
    made.round_of("other")
    assert list(state(other)) == ["agent-00002"]
    assert len(one._entries) == 3
    assert made.round_of("one") == made.round_of("one")


def test_heartbeats_alone_are_exchanged_too():
    made = acquainted("one", "other")
    one, other = made.nodes.values()
    asyncio.run(one.register_local("x", "X", "http://x", []))
    made.round_of("one")
    made.clock.advance(60)
    one.update_heartbeat("x")
    made.round_of("other")
    assert other.get_entry("x").last_heartbeat == one.get_entry("x").last_heartbeat


def test_a_node_that_lost_its_memory_gets_everything_again():
    made = acquainted("one", "other")
    fill(made.nodes["one"], range(100))
    made.round_of("one")
    made.nodes["other"]._entries.clear()
    made.round_of("one")
    assert state(made.nodes["other"]) == state(made.nodes["one"])


def test_a_peer_that_goes_back_to_v1_2_is_answered_as_one():
    made = acquainted("one", "other")
    one = made.nodes["one"]
    fill(one, [1])
    one.on_gossip("other", {"type": "gossip_digest", "digest": {}, "round": 3})
    assert [(to, message["type"]) for _, to, message in made.under_way] == [("other", "gossip_entries")]
    made.under_way.clear()
    asyncio.run(one._do_gossip_round())
    ((_, _, message),) = made.under_way
    assert message["digest"] == {"agent-00001": 1}


# -- what a peer can do


def answers(registry, **message):
    sent = Recorder(registry)
    registry.on_gossip("peer", {"type": "gossip_digest", "digest": {}, **message})
    registry._gossip_callbacks.remove(sent)
    return sent.sent


def test_a_reply_is_not_answered_by_a_digest():
    registry = make()
    fill(registry, range(3))
    digest = {"unknown": 5}
    kinds = [message["type"] for _, message in answers(registry, digest=digest, reply=True)]
    assert kinds == ["gossip_entries"]
    assert "gossip_digest" in [message["type"] for _, message in answers(registry, digest=digest)]


@pytest.mark.parametrize("stamps", [{}, {"want": []}, {"want": ["0" * 16]}, {"want": ["f" * 16] * 100}])
def test_stamps_that_ask_for_nothing_get_nothing(stamps):
    registry = make()
    fill(registry, range(3))
    assert answers(registry, stamps=stamps) == []


def test_asking_twice_for_the_same_gives_it_once():
    registry = make()
    fill(registry, range(3))
    other = make("other")
    ((_, message),) = answers(registry, stamps={"sketch": sketch_of(other)})
    assert len(message["entries"]) == 3
    ((_, message),) = answers(registry, stamps={"all": True})
    assert len(message["entries"]) == 3


def test_a_sketch_of_noise_costs_one_answer_at_the_most():
    registry = make()
    fill(registry, range(200))
    noise = make("noise")
    fill(noise, range(5000, 9000))
    sent = answers(registry, stamps={"sketch": sketch_of(noise)})
    # The entries that were registered just now, and then the versions of all.
    assert [message["type"] for _, message in sent] == ["gossip_entries", "gossip_digest"]
    check(registry)


@pytest.mark.parametrize("cut", [0, 1, 7, 50, -1, -4])
def test_a_sketch_that_was_cut_is_counted_and_the_list_is_answered(cut):
    registry = make()
    fill(registry, range(3))
    sketch = sketch_of(registry)[:cut]
    sent = answers(registry, stamps={"sketch": sketch}, digest={"agent-00001": 1})
    assert rejected(registry) == {"invalid_sketch": 1}
    assert [len(message["entries"]) for _, message in sent if message["type"] == "gossip_entries"] == [2]


def test_nobody_answers_for_a_node_that_is_silent():
    """Messages that are lost cost nothing but the next round."""
    made = acquainted("one", "other")
    fill(made.nodes["one"], range(5))
    asyncio.run(made.nodes["one"]._do_gossip_round())
    made.under_way.clear()
    made.round_of("one")
    assert state(made.nodes["one"]) == state(made.nodes["other"])


def test_a_digest_nobody_asked_for_in_a_long_time_is_right_again():
    registry = make()
    gossip(registry, wire("a"), wire("b"))
    assert registry.get_digest() == {"a": 1, "b": 1}
    for version in range(2, 3000):
        gossip(registry, wire("a", version=version, hlc=[version, 0]))
    del registry._entries["b"]
    assert registry.get_digest() == {"a": 2999}


# -- a node joins a registry that is larger than its queues. Every round sends the entries in the same order


@pytest.mark.integration
async def test_one_round_over_a_link_brings_all_entries():
    address = "tcp://127.0.0.1:0"
    async with Node(Identity.create(), address) as seed, Node(Identity.create(), address) as newcomer:
        newcomer.add_peer(seed.peer_id, seed.addresses[0])
        async with make(seed.peer_id, transport=seed) as full, make(newcomer.peer_id, transport=newcomer) as empty:
            for number in range(25_000):
                await full.register_local(str(number), "Agent", "http://agent", [])
            await empty._do_gossip_round()
            await until(lambda: len(empty._entries) == 25_000)


@pytest.mark.integration
async def test_each_round_brings_more_signed_entries():
    full = make("full", identity=Identity.create())
    empty = make("empty", validator=EntrySignatureValidator(), max_message_entries=1000)
    full.add_gossip_callback(lambda _, message: empty.on_gossip("full", message))
    empty.add_gossip_callback(lambda _, message: full.on_gossip("empty", message))
    for number in range(6000):
        await full.register_local(str(number), "Agent", "http://agent", [])
    for known in (2000, 6000):  # twice `max_message_entries` may wait for their check, plus as many as it has
        await empty._do_gossip_round()
        await empty.stop(timeout=60)  # waits for the signature checks
        assert len(empty._entries) == known
