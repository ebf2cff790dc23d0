"""Clusters of native and v1.2 nodes that exchange real messages, as JSON: they agree wherever v1.2's rule allows it."""

import asyncio
import json
import random
import time

import pytest
from registry_baseline import baseline

from peercore.services.distributed_registry import DistributedRegistry

NATIVE, BASELINE = "native", "baseline"


class Cluster:
    """Nodes in one process. What is addressed to the sender itself goes to everybody, as v1.2's callers have it."""

    def __init__(self, kinds, chance=None, loss=0.0, **options):
        self.chance, self.loss = chance, loss
        self.wires = []
        self.nodes = {}
        for number, kind in enumerate(kinds):
            name = f"n{number} {kind}"
            make = DistributedRegistry if kind == NATIVE else baseline().DistributedRegistry
            self.join(name, make(name, **(options if kind == NATIVE else {})))

    def join(self, name, registry):
        self.nodes[name] = registry
        registry.add_gossip_callback(lambda to, message: self.send(name, to, message))

    def send(self, sender, to, message):
        for each in self.receivers(sender, to):
            copies = 1 if self.chance is None else self.chance.choice([1, 1, 2])
            if self.chance is None or self.chance.random() >= self.loss:
                self.wires += [(sender, each, json.dumps(message))] * copies

    def receivers(self, sender, to):
        return [to] if to != sender else [name for name in self.nodes if name != sender]

    def deliver(self, shuffle=False):
        """Deliver everything, and what that brings about."""
        while self.wires:
            at = self.chance.randrange(len(self.wires)) if shuffle else 0
            sender, to, text = self.wires.pop(at)
            self.nodes[to].on_gossip(sender, json.loads(text))

    def round_of(self, name, shuffle=False):
        asyncio.run(self.nodes[name]._do_gossip_round())
        self.deliver(shuffle)

    def settle(self, rounds=8):
        self.loss = 0.0
        for _ in range(rounds):
            for name in sorted(self.nodes):
                self.round_of(name)

    def states(self):
        return [
            {entity_id: each.to_dict() for entity_id, each in sorted(registry._entries.items())}
            for registry in self.nodes.values()
        ]

    def agree(self):
        states = self.states()
        assert all(state == states[0] for state in states[1:])
        return states[0]


def register(registry, entity_id, endpoint, capabilities=("cap",)):
    time.sleep(0.002)  # no two stamps of different nodes in one millisecond: there v1.2 and ours may pick differently
    return asyncio.run(registry.register_local(entity_id, entity_id.upper(), endpoint, list(capabilities)))


PAIRS = [(NATIVE, BASELINE), (BASELINE, NATIVE), (NATIVE, NATIVE)]


@pytest.mark.parametrize("kinds", PAIRS)
def test_one_learns_from_the_other_and_back(kinds):
    cluster = Cluster(kinds)
    first, second = cluster.nodes
    register(cluster.nodes[first], "x", "http://x", ["a", "é"])
    register(cluster.nodes[second], "y", "http://y", [])
    cluster.settle(2)
    state = cluster.agree()
    assert (list(state), state["x"]["capabilities"], state["y"]["node_id"]) == (["x", "y"], ["a", "é"], second)
    assert cluster.nodes[second].find_by_capability("é")[0].endpoint == "http://x"


@pytest.mark.parametrize("kinds", PAIRS)
def test_heartbeats_and_new_registrations_arrive(kinds):
    cluster = Cluster(kinds)
    nodes = list(cluster.nodes.values())
    for number, node in enumerate(nodes):
        register(node, f"agent {number}", "http://old")
    cluster.settle(2)
    for number, node in enumerate(nodes):
        node.update_heartbeat(f"agent {number}")
        register(node, f"agent {number}", "http://new")
        node.update_heartbeat(f"agent {number}")
    cluster.settle(2)
    assert {each["endpoint"] for each in cluster.agree().values()} == {"http://new"}


def test_what_is_withdrawn_here_is_a_tombstone_there():
    cluster = Cluster([NATIVE, BASELINE, NATIVE])
    ours, theirs, third = cluster.nodes.values()
    register(ours, "x", "http://x")
    cluster.settle(2)
    assert theirs.get_entry("x").status.value == "active"
    ours.unregister_local("x")
    cluster.settle(2)
    assert theirs.get_entry("x").status.value == "tombstone"
    assert third.get_entry("x") is None
    cluster.agree()


def test_a_v1_2_node_carries_between_two_of_ours():
    cluster = Cluster([NATIVE, BASELINE, NATIVE], digest_target="self")
    first, _, last = cluster.nodes
    far = {(first, last), (last, first)}
    send = cluster.send

    def only_through_the_middle(sender, to, message):
        for each in cluster.receivers(sender, to):
            if (sender, each) not in far:
                send(sender, each, message)

    cluster.send = only_through_the_middle
    register(cluster.nodes[first], "x", "http://x")
    register(cluster.nodes[last], "y", "http://y")
    cluster.settle(3)
    assert list(cluster.agree()) == ["x", "y"]


@pytest.mark.parametrize("kinds", PAIRS)
def test_the_later_of_two_registrations_of_one_agent_wins_everywhere(kinds):
    cluster = Cluster([*kinds, BASELINE])
    first, second, _ = cluster.nodes.values()
    register(first, "x", "http://first")
    cluster.settle(2)
    register(second, "other", "http://other")  # so that its counter is the larger one, which v1.2 goes by
    register(second, "x", "http://second")
    cluster.settle(3)
    assert cluster.agree()["x"]["endpoint"] == "http://second"


def test_a_native_node_that_restarted_is_believed_by_v1_2():
    """Once it has heard of its own past its counters go on, so v1.2's rule lets the new registration in."""
    cluster = Cluster([NATIVE, BASELINE])
    name, other = cluster.nodes
    for _ in range(5):
        register(cluster.nodes[name], "x", "http://old")
    cluster.settle(2)
    cluster.join(name, DistributedRegistry(name))
    cluster.round_of(name)
    register(cluster.nodes[name], "x", "http://restarted")
    cluster.settle(2)
    assert cluster.nodes[other].get_entry("x").endpoint == "http://restarted"
    assert cluster.agree()["x"]["version"] == 6


@pytest.mark.parametrize("seed", range(12))
def test_random_clusters_agree(seed):
    chance = random.Random(seed)
    kinds = [NATIVE, BASELINE, *(chance.choice([NATIVE, BASELINE]) for _ in range(chance.randint(0, 4)))]
    cluster = Cluster(kinds, chance, loss=0.2)
    names, done = list(cluster.nodes), set()
    for step in range(40):
        name = chance.choice(names)
        registry, agent = cluster.nodes[name], f"agent {chance.randint(0, 2)} of {name}"
        action = chance.choice(["register", "heartbeat", "withdraw", "round", "round"])
        if agent in done:
            continue
        if action == "register":
            register(registry, agent, f"http://{step}", chance.sample("abc", 2))
        elif action == "heartbeat" and agent in registry._entries:
            registry.update_heartbeat(agent)
            # An older copy may undo it at a v1.2 node, and a later version may then be no larger.
            done |= set() if isinstance(registry, DistributedRegistry) else {agent}
        elif action == "withdraw" and isinstance(registry, DistributedRegistry):
            registry.unregister_local(agent)
        elif action == "round":
            cluster.round_of(name, shuffle=True)
    cluster.settle()
    state = cluster.agree()
    for name, registry in cluster.nodes.items():
        for agent, wire in state.items():
            if agent.endswith(name):
                assert registry._entries[agent].to_dict() == wire
    for registry in cluster.nodes.values():
        for capability in "abc":
            found = {each.entity_id for each in registry.find_by_capability(capability)}
            expected = {agent for agent, wire in state.items() if capability in wire["capabilities"]}
            alive = {agent for agent in expected if state[agent]["status"] == "active"}
            assert found == (alive if isinstance(registry, DistributedRegistry) else expected)
