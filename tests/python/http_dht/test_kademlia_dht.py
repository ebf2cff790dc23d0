"""`DHTRegistry`: records by id and by capability."""

import asyncio
import hashlib
import json
from types import SimpleNamespace

import pytest
from v12_dht import request

from peercore import Identity
from peercore.http_dht import records
from peercore.services.kademlia_dht import DHTRegistry, PeerInfo, create_dht_registry

ALICE = hashlib.sha256(b"peer:alice").digest()


def ids(peers):
    return sorted(peer.peer_id for peer in peers)


@pytest.mark.integration
async def test_peers_are_found_by_id_and_capability(network):
    names = ["a", "b", "c", "d", "e"]
    registries, seen = [await network.registry(name) for name in names], []
    last = registries[-1]
    last.add_peer_discovered_callback(seen.append)
    done = [each.register_peer(each.entity_id, "http://x", "key", ["all", each.entity_id]) for each in registries]
    assert await asyncio.gather(*done) == [True] * 5
    assert ids(await last.find_peers_by_capability("all")) == names
    assert ids(await last.discover_random_peers()) == ids(seen) == names[:4]
    assert len(await last.find_peers_by_capability("all", count=2)) == 2
    assert await registries[0].register_peer("a", "http://moved", "key", ["other"], {"m": 1})
    found = await last.lookup_peer("a")
    assert (found.endpoint, found.metadata) == ("http://moved", {"m": 1})
    assert (await last.find_peers_by_capability("a"), await last.lookup_peer("nobody")) == ([], None)


async def test_nodes_without_a_record_are_no_peers(network):
    await network.node()
    assert await (await network.registry("a")).discover_random_peers() == []


async def test_records_and_pages_work_on_v1_2s_nodes(network):
    old = await network.old()
    for name in ("alice", "carol"):
        registry = await network.registry(name, Identity.create())
        assert await registry.register_peer(name, "http://x", "key", ["c"])
        await registry.stop()
    assert json.loads(old.storage[ALICE]).keys() > PeerInfo("", "", "").to_dict().keys()
    reader = await network.registry("reader")
    assert ids(await reader.find_peers_by_capability("c")) == ["alice", "carol"]
    old.contacts = {reader.node_id: old.contacts[reader.node_id]}
    await old.store(records.peer_key("old"), json.dumps(PeerInfo("old", "e", "k", ["c"]).to_dict()).encode())
    assert ids(await reader.find_peers_by_capability("c")) == ["alice", "carol", "old"]


async def test_only_its_owner_replaces_a_signed_record(network):
    key = Identity.create()
    alice = await network.registry("alice", SimpleNamespace(private_key=key.export_seed(), public_key=key.public_key))
    other, plain = await network.registry("other", Identity.create()), await network.registry("plain")
    old = await network.old()
    assert await alice.register_peer("alice", "http://first", "key")
    first = alice._dht_node.get_local_value(ALICE)
    assert await alice.register_peer("alice", "http://second", "key")
    assert not await plain.register_peer("alice", "http://forged", "key")
    assert not await other.register_peer("alice", "http://forged", other.keypair.public_key.hex())
    for value in (first, json.dumps(PeerInfo("alice", "http://forged", "key").to_dict()).encode()):
        statuses = [(await request(port, "store", key=ALICE.hex(), value=value.hex()))[0] for port in network.ports]
        assert (statuses, old.storage[ALICE]) == ([400, 400, 400, 200], value)
        assert (await plain.lookup_peer("alice")).endpoint == "http://second"
    await alice.stop()
    network.ports.pop(0)
    assert await (await network.registry("alice", key)).register_peer("alice", "http://restarted", "key")
    assert (await plain.lookup_peer("alice")).endpoint == "http://restarted"


async def test_a_refresh_keeps_the_record_and_finds_peers(network):
    reader, seen = await network.registry("reader", refresh_interval=0.05), []
    reader.add_peer_discovered_callback(seen.append)
    alice = await network.registry("alice", Identity.create(), refresh_interval=0.05)
    await alice.register_peer("alice", "http://x", "key", ["c"], {"m": 1})
    assert not await alice.register_peer("alice", "http://too-large", "key", metadata={"m": "x" * 5000})
    first = alice.get_cached_peers()[0].last_seen
    await network.until(lambda: alice.get_stats()["registrations_sent"] > 2 and seen)
    found = await reader.lookup_peer("alice")
    assert (found.endpoint, found.public_key, found.capabilities, found.metadata) == (
        "http://x",
        "key",
        ["c"],
        {"m": 1},
    )
    assert found.last_seen > first


async def test_a_callback_may_stop_the_registry(network):
    reader, alice = await network.registry("reader", refresh_interval=0.05), await network.registry("alice")
    node = reader._dht_node
    reader.add_peer_discovered_callback(lambda peer: reader.stop())
    await alice.register_peer("alice", "http://x", "key")
    await network.until(lambda: reader._refresh_task.done() and not node._started)


async def test_the_cache_is_read_at_the_start(network, tmp_path):
    registry = await network.registry("a")
    await registry.register_peer("b", "http://x", "key", ["c"])
    await registry.stop()
    assert list(json.loads((tmp_path / "a/peer_cache.json").read_text())) == ["peers", "saved_at"]
    next(tmp_path.glob("a/node_*")).unlink()
    again, seen = await network.registry("a"), []
    again.add_peer_discovered_callback(seen.append)
    assert again.get_cached_peers() == registry.get_cached_peers() == await again.find_peers_by_capability("c") == seen


@pytest.mark.parametrize("value", [b"\xff", b"[]", b'{"peer_id": "bob", "endpoint": "e", "public_key": "k"}'])
async def test_a_value_that_is_not_the_peers_record_is_none(network, value):
    registry = await network.registry("a")
    await request(network.ports[0], "store", key=ALICE.hex(), value=value.hex())
    assert (await registry.lookup_peer("alice"), await registry.discover_random_peers()) == (None, [])


async def test_failure_is_false_none_or_empty(network, caplog):
    idle = DHTRegistry("idle")
    assert (await idle.register_peer("a", "e", "k"), await idle.lookup_peer("a")) == (False, None)
    assert await idle.discover_random_peers() == await idle.find_peers_by_capability("c") == []
    registry = await network.registry("a", object())
    assert "will not be signed" in caplog.text
    for capabilities, metadata in (("text", None), ([1], None), (None, {"m": object()}), (None, {"m": "x" * 5000})):
        assert await registry.register_peer("a", "e", "k", capabilities, metadata) is False
    assert (await registry.lookup_peer("\ud800"), await registry.find_peers_by_capability("\ud800")) == (None, [])
    assert await create_dht_registry("b", listen_port=network.ports[0]) is None


async def test_a_seed_that_is_of_no_use_is_named(network, caplog):
    first = await network.node()
    await network.node(seeds=[first.port, 1])
    assert caplog.messages == ["No DHT node responds at the seed 127.0.0.1, port 1. It will be tried again."]
    assert not await DHTRegistry("a", bootstrap_nodes=["127.0.0.1:1"]).start()
    assert "'127.0.0.1:1' is not a pair of host and port" in caplog.text


async def test_a_tilde_is_the_home_folder(network, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    registry = DHTRegistry("a", data_dir="~/dht")
    assert await registry.start()
    await registry.stop()
    assert (tmp_path / "home/dht/peer_cache.json").exists()
    assert not (tmp_path / "~").exists()
