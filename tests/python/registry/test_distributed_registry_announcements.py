"""Gossip that does not wait for a round: the exchange at the start, and batches of registrations and removals."""

import asyncio
import logging
import socket

import pytest
import virtual_time
from node_pairs import identity
from registry_baseline import baseline
from registry_nodes import Recorder, gossip, ids, make, over_the_wire, rejected, wire
from waiting import until

from peercore import Node
from peercore.registry.announcements import MAX_RECIPIENTS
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
    assert sent.take() == []


@pytest.mark.parametrize("method", ["get_entries_since", "_request_updates"])
async def test_a_registry_that_chooses_the_entries_to_share_announces_none(method):
    withholding = type("Withholding", (DistributedRegistry,), {method: lambda *_: []})
    registry = withholding("here", bootstrap=["seed"])
    sent = Recorder(registry)
    async with registry:
        await register(registry, "private")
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


# -- over links


def seeded(node, seed):
    seeds = [BootstrapPeer(seed.peer_id, seed.addresses[0])]
    return DistributedRegistry(node.peer_id, transport=node, bootstrap=seeds, **NEVER)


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
