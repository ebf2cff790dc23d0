"""Gossip that does not wait for a round: the exchange at the start, and batches of registrations and removals."""

import asyncio
import contextlib
import functools
import logging
import socket
import time

import pytest
import virtual_time
from node_pairs import identity
from registry_baseline import baseline
from registry_nodes import Recorder, gossip, ids, make, moment, over_the_wire, rejected, wire
from waiting import until

from peercore import Node
from peercore.registry.announcements import FORWARDERS, MAX_FORWARDED, MAX_RECIPIENTS
from peercore.registry.bootstrap import BootstrapPeer
from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry
from peercore.services.entry_validator import EntrySignatureValidator

NEVER = {"gossip_interval": 3600, "anti_entropy_interval": 3600}


def in_virtual_time(test):
    """Run an async test, whose only argument is a clock, without real waits."""
    return lambda: virtual_time.run(test)


def batches(recorder):
    """The entries sent since the last call, as (recipient, ids)."""
    sent = [(to, message["entries"]) for to, message in recorder.take() if "entries" in message]
    return [(to, [each["entity_id"] for each in entries]) for to, entries in sent]


def ask_to_forward(registry, *entries, sender="there", forward=True):
    registry.on_gossip(sender, {"type": "gossip_entries", "entries": list(entries), "forward": forward})


def forwarders(recorder):
    """The nodes that were asked to forward since the last call."""
    return [to for to, message in recorder.take() if "forward" in message]


async def register(registry, *entity_ids):
    for entity_id in entity_ids:
        await registry.register_local(entity_id, "Agent", "http://agent", ["cap"])


@in_virtual_time
async def test_the_first_round_is_at_the_start_and_the_second_after_the_interval(clock):
    registry = make(clock=clock, bootstrap=["seed"])
    sent = Recorder(registry)
    async with registry:
        await asyncio.sleep(0.001)
        assert [(to, message["type"]) for to, message in sent.take()] == [("seed", "gossip_digest")]
        await registry.start()
        await asyncio.sleep(29.9)
        assert sent.take() == []
        await asyncio.sleep(0.2)
        assert len(sent.take()) == 1


@in_virtual_time
async def test_a_change_goes_to_all_known_nodes_at_once_and_later_ones_in_one_batch(clock):
    registry = make(clock=clock, bootstrap=list("abcde"))
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x")
        await asyncio.sleep(0.001)
        assert batches(sent) == [(node_id, ["x"]) for node_id in "abcde"]
        for entity_id in "yzy":
            await register(registry, entity_id)
            await asyncio.sleep(0.3)
        registry.unregister_local("x")
        assert batches(sent) == []
        await asyncio.sleep(0.11)
        assert [each["status"] for each in sent.sent[0][1]["entries"]] == ["active", "active", "tombstone"]
        assert batches(sent) == [(node_id, ["y", "z", "x"]) for node_id in "abcde"]
    assert batches(sent) == []


@in_virtual_time
async def test_heartbeats_and_the_entries_of_others_wait_for_their_round(clock):
    registry = make(clock=clock, bootstrap=["seed"])
    sent = Recorder(registry)
    await register(registry, "x")
    async with registry:
        await asyncio.sleep(2)
        assert batches(sent) == [("seed", ["x"])]
        assert registry.update_heartbeat("x")
        assert not registry.unregister_local("unknown")
        gossip(registry, wire("theirs"))
        await asyncio.sleep(2)
    assert sent.take() == []


@in_virtual_time
async def test_an_agent_that_a_heartbeat_restores_is_announced(clock):
    registry = make(clock=clock, bootstrap=["seed"], **NEVER)
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x")
        await asyncio.sleep(130)
        assert registry.cleanup_expired() == 1
        sent.take()
        assert registry.update_heartbeat("x")
        await asyncio.sleep(0.001)
        assert batches(sent) == [("seed", ["x"])]


@in_virtual_time
async def test_stop_sends_the_last_batch_and_nothing_follows(clock):
    registry = make(clock=clock, bootstrap=["seed"])
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x", "gone")
        await asyncio.sleep(0.1)
        sent.take()
        registry.unregister_local("x")
        await register(registry, "gone")
        del registry._entries["gone"]
    assert batches(sent) == [("seed", ["x"])]
    await register(registry, "late")
    await asyncio.sleep(5)
    assert sent.take() == []


@in_virtual_time
async def test_with_compat_changes_wait_for_their_round(clock):
    registry = make(clock=clock, bootstrap=["seed"], compat="v1.2")
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x")
        await asyncio.sleep(5)
        registry.unregister_local("x")
        ask_to_forward(registry, wire("theirs", last_heartbeat=moment(clock()).isoformat()))
        assert registry.get_entry("theirs")
    assert sent.take() == []


@pytest.mark.parametrize("method", ["get_entries_since", "_request_updates"])
async def test_a_registry_that_chooses_the_entries_to_share_announces_none(method):
    withholding = type("Withholding", (DistributedRegistry,), {method: lambda *_: []})
    registry = withholding("here", bootstrap=["seed"])
    sent = Recorder(registry)
    async with registry:
        await register(registry, "private")
        ask_to_forward(registry, wire("theirs", last_heartbeat=moment(time.time()).isoformat()))
        assert registry.get_entry("theirs")
    assert batches(sent) == []


@in_virtual_time
async def test_a_node_that_knows_no_other_broadcasts(clock):
    registry = make("alone", clock)
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x")
    assert batches(sent) == [("alone", ["x"])]


@in_virtual_time
async def test_messages_and_recipients_are_bounded(clock):
    registry = make(clock=clock, **NEVER)
    sent = Recorder(registry)
    gossip(registry, *(wire(f"forged-{number}", node_id=f"node-{number}") for number in range(1000)))
    async with registry:
        await register(registry, *map(str, range(1001)))
    sizes = [len(entity_ids) for _, entity_ids in batches(sent)]
    assert sizes == [1000] * MAX_RECIPIENTS + [1] * MAX_RECIPIENTS


@in_virtual_time
async def test_announcements_to_dead_nodes_do_not_crowd_out_the_rounds(clock):
    registry, digests = make(clock=clock, bootstrap=[f"dead-{number}" for number in range(100)]), []

    async def send(_, message):
        if message["type"] == "gossip_digest":
            digests.append(message)
        else:
            await asyncio.sleep(3600)

    registry.add_gossip_callback(send)
    async with registry:
        for number in range(31):
            await register(registry, str(number))
            await asyncio.sleep(1)
        assert len(digests) == 6
        assert registry.get_stats()["dropped_messages"] > 0


@in_virtual_time
async def test_an_entry_that_is_changed_before_its_batch_has_a_valid_signature(clock):
    owner = make("owner", clock, bootstrap=["reader"], identity=identity(1))
    reader = make("reader", clock, validator=EntrySignatureValidator())
    sent = Recorder(owner)
    async with owner:
        await asyncio.sleep(1)
        await register(owner, "x")
        owner.get_entry("x").capabilities.append("more")
    assert reader.merge_entry(RegistryEntry.from_dict(*sent.sent[-1][1]["entries"]))
    assert (ids(reader.find_by_capability("more")), rejected(reader)) == (["x"], {})


async def test_a_removal_in_another_thread_is_announced():
    registry = make(bootstrap=["seed"])
    sent = Recorder(registry)
    async with registry:
        await register(registry, "x")
        await until(lambda: batches(sent))
        assert await asyncio.to_thread(registry.unregister_local, "x")
        await until(lambda: batches(sent))


def test_a_loop_that_closed_without_a_stop_does_not_break_a_removal():
    registry = make()
    asyncio.run(register(registry, "x", "y"))
    asyncio.run(registry.start())
    assert registry.unregister_local("x")
    assert registry.unregister_local("y")


async def test_a_v1_2_node_takes_an_announcement():
    registry, old = DistributedRegistry("new", bootstrap=["old"]), baseline().DistributedRegistry("old")
    registry.add_gossip_callback(lambda _, message: old.on_gossip("new", over_the_wire(message)))
    async with registry:
        await register(registry, "x")
    assert ids(old.find_by_capability("cap")) == ["x"]


# -- forwarding


@in_virtual_time
async def test_the_seeds_are_never_skipped_and_two_are_asked_to_forward(clock):
    seeds = ["seed-1", "seed-2", "seed-3"]
    registry = make(clock=clock, bootstrap=seeds, **NEVER)
    sent = Recorder(registry)
    gossip(registry, *(wire(f"forged-{number}", node_id=f"node-{number}") for number in range(1000)))
    async with registry:
        await register(registry, "x")
    recipients = [to for to, message in sent.sent if "entries" in message]
    assert (sorted(recipients[:3]), len(recipients)) == (seeds, MAX_RECIPIENTS)
    assert forwarders(sent) == recipients[:2]


@in_virtual_time
async def test_only_the_senders_own_new_and_valid_entries_are_forwarded_and_not_back_to_it(clock):
    registry = make(clock=clock, bootstrap=["peer"], **NEVER)
    sent = Recorder(registry)
    gossip(registry, wire("known"))
    async with registry:
        ask_to_forward(registry, wire("known"), wire("new"), wire("bad", version="1"), wire("far", node_id="peer"))
        ask_to_forward(registry, wire("unasked"), forward="yes")
        await register(registry, "own")
    messages = [(to, message) for to, message in sent.take() if "entries" in message]
    assert [(to, message["entries"][0]["entity_id"], "forward" in message) for to, message in messages] == [
        ("peer", "own", True),
        ("there", "own", False),
        ("peer", "new", False),
    ]
    assert [len(message["entries"]) for _, message in messages] == [1, 1, 1]


async def test_an_entry_is_forwarded_only_with_a_valid_signature():
    owner = make("there", identity=identity(1))
    await register(owner, "signed", "changed")
    signed, changed = owner.wire_entries()
    registry = make(bootstrap=["peer"], validator=EntrySignatureValidator())
    sent = Recorder(registry)
    async with registry:
        ask_to_forward(registry, signed, {**changed, "endpoint": "http://other"}, wire("unsigned"))
        await until(lambda: registry.get_entry("signed"))
    assert batches(sent) == [("peer", ["signed"])]


@in_virtual_time
async def test_a_flood_of_requests_is_forwarded_in_one_bounded_batch_a_second(clock):
    registry = make(clock=clock, bootstrap=["peer"], **NEVER)
    sent = Recorder(registry)
    async with registry:
        for request in range(19):
            ask_to_forward(registry, *(wire(f"{request}-{number}") for number in range(200)))
            await asyncio.sleep(0.1)
        assert [len(entity_ids) for _, entity_ids in batches(sent)] == [200, MAX_FORWARDED]


@in_virtual_time
async def test_a_change_that_a_round_takes_to_the_seed_before_its_batch_is_forwarded(clock):
    nodes = {name: make(name, clock, bootstrap=["seed"], **NEVER) for name in ("seed", "gateway", "agent")}

    def send(sender, to, message):
        if "seed" in (sender, to):
            asyncio.get_running_loop().call_later(0.01, nodes[to].on_gossip, sender, over_the_wire(message))

    for name, registry in nodes.items():
        registry.add_gossip_callback(functools.partial(send, name))
    async with nodes["seed"], nodes["gateway"]:
        await asyncio.sleep(1)
        await register(nodes["agent"], "first")
        async with nodes["agent"] as agent:
            await asyncio.sleep(0.1)
            await register(agent, "second")
            await agent._do_gossip_round()
            await asyncio.sleep(0.1)
            assert nodes["seed"].get_entry("second")
            await asyncio.sleep(2)
            assert ids(nodes["gateway"].get_all_entries()) == ["first", "second"]


# -- over links


def as_seeds(*nodes):
    return [BootstrapPeer(node.peer_id, node.addresses[0]) for node in nodes]


def seeded(node, seed):
    return DistributedRegistry(node.peer_id, transport=node, bootstrap=as_seeds(seed), **NEVER)


@contextlib.asynccontextmanager
async def cluster(size, seeds):
    """Yield (node, registry) pairs, in which each node has a link to the first `seeds` nodes."""
    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(Node(identity(number + 1))) for number in range(size)]
        bootstrap = as_seeds(*nodes[:seeds])
        options = {"bootstrap": bootstrap, "max_gossip_peers": 0, **NEVER}
        registries = [DistributedRegistry(node.peer_id, transport=node, **options) for node in nodes]
        for registry in registries:
            await stack.enter_async_context(registry)
        await until(lambda: all(len(node.links) == size - 1 for node in nodes[:seeds]))
        yield list(zip(nodes, registries, strict=True))


@pytest.mark.parametrize("stopped_seed", [None, 0, 1])
async def test_a_gateway_learns_through_the_seeds_that_an_agent_has_come_and_gone(stopped_seed):
    async with cluster(3, seeds=2) as (*seeds, (gateway_node, gateway)):
        bootstrap = as_seeds(*(node for node, _ in seeds))
        if stopped_seed is not None:
            for part in reversed(seeds[stopped_seed]):
                await part.stop()
        node = Node(identity(9))
        async with node, DistributedRegistry(node.peer_id, transport=node, bootstrap=bootstrap, **NEVER) as agent:
            await register(agent, "x")
            await until(lambda: gateway.get_entry("x"))
            assert node.peer_id not in gateway_node.links
            agent.unregister_local("x")
        await until(lambda: gateway.get_entry("x") is None)


async def test_a_full_mesh_sends_a_change_to_each_node_at_most_three_times():
    async with cluster(8, seeds=8) as members:
        registries = [registry for _, registry in members]
        recorders = [Recorder(registry) for registry in registries]
        await asyncio.sleep(0.5)  # the rounds of the start end
        await register(registries[0], "x")
        await until(lambda: all(registry.get_entry("x") for registry in registries))
    recipients = [to for recorder in recorders for to, _ in batches(recorder)]
    assert 7 < len(recipients) <= 7 * (1 + FORWARDERS)


@pytest.mark.parametrize("registry_starts_first", [False, True])
async def test_a_restarted_node_learns_the_agents_of_its_seed_at_once(registry_starts_first, caplog):
    async with Node(identity(1)) as seed, DistributedRegistry(seed.peer_id, transport=seed, **NEVER) as seeds:
        await register(seeds, "x")
        node = Node(identity(2))
        registry = seeded(node, seed)
        for part in (registry, node) if registry_starts_first else (node, registry):
            await part.start()
            await asyncio.sleep(0.01)
        await until(lambda: registry.find_by_capability("cap"))
        await registry.stop()
        await node.stop()
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


async def test_an_agent_that_unregisters_at_its_shutdown_is_no_longer_listed():
    async with Node(identity(1)) as seed, DistributedRegistry(seed.peer_id, transport=seed, **NEVER) as seeds:
        async with Node(identity(2)) as node, seeded(node, seed) as registry:
            await register(registry, "x")
            await until(lambda: seeds.find_by_capability("cap"))
            registry.unregister_local("x")
        assert seeds.find_by_capability("cap") == []


async def test_a_seed_that_is_down_does_not_hold_up_the_shutdown():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        seeds = [BootstrapPeer(identity(1).peer_id, f"tcp://127.0.0.1:{closed.getsockname()[1]}")]
        async with Node(identity(2)) as node:
            registry = DistributedRegistry(node.peer_id, transport=node, bootstrap=seeds)
            await registry.start()
            await register(registry, "x")
            await asyncio.sleep(0.01)
            await asyncio.wait_for(registry.stop(timeout=3600), 20)
            await asyncio.wait_for(node.stop(timeout=3600), 20)
    assert registry.get_stats()["dropped_messages"] == 2
