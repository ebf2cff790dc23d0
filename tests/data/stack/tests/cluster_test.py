"""What agents know of each other: signed entries, gossip, and entries that nobody keeps alive."""

from datetime import UTC, datetime, timedelta

from conftest import until


def test_a_signed_entry_is_taken_and_a_changed_one_is_not(met, alice, bob, carol):
    assert alice.call(alice.agent.announce(alice.url, ["lead"])) == {"bob": True, "carol": True}
    assert bob.client.get("/cluster").json()["alice"] == ["lead"]
    entry = bob.agent.discovery.cluster.get_entry("alice")
    moved = {**entry.to_dict(), "endpoint": "http://elsewhere", "version": 9}
    changed = {"entry": moved, "public_key": entry.public_key}
    alice.call(alice.agent.peers.send_message("bob", "registry_sync", changed))
    assert bob.agent.refused == ["alice"]
    assert bob.agent.discovery.cluster.get_entry("alice").endpoint == alice.url


def test_gossip_brings_what_others_know(met, alice, bob):
    bob.meet(alice)
    cluster = bob.agent.discovery.cluster
    entry = bob.call(cluster.register_local("calculator", "Calculator", bob.url, ["add"]))
    assert (entry.node_id, cluster.get_digest()["calculator"]) == ("bob", entry.version)
    until(lambda: "calculator" in alice.client.get("/cluster").json())
    assert alice.agent.discovery.cluster.find_by_capability("add")[0].entity_id == "calculator"


def test_an_entry_without_heartbeats_is_forgotten(alice):
    from distributed_registry import DistributedRegistry, RegistryEntry

    registry = DistributedRegistry("here")
    now = datetime.now(UTC)
    registry._entries["old"] = RegistryEntry("old", "Old", "http://old", [], now, now, node_id="there")
    assert registry.get_stats()["total_entries"] == 1
    registry.get_entry("old").last_heartbeat = now - timedelta(seconds=121)
    assert registry.get_entry("old") is None
    assert registry.cleanup_expired() == 1
    assert registry.get_all_entries() == []
