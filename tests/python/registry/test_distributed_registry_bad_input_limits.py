"""Limits on sizes, who may change an entry, signed entries, and what the log says."""

import asyncio
import logging

import pytest
from registry_nodes import NOW, Recorder, check, entry, expect_refused, gossip, make, moment, rejected, state, wire

from peercore.registry.refusals import RefusalLog
from peercore.services.distributed_registry import RegistryEntry


def at(seconds):
    return moment(NOW + seconds).isoformat()


# -- sizes and numbers


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"entity_id": "x" * 2049}, "text_too_long"),
        ({"entity_name": "é" * 1025}, "text_too_long"),
        ({"endpoint": "x" * 10_000_000}, "text_too_long"),
        ({"node_id": "x" * 2049}, "text_too_long"),
        ({"signature": "x" * 2049}, "text_too_long"),
        ({"public_key": "x" * 2049}, "text_too_long"),
        ({"capabilities": ["x" * 257]}, "text_too_long"),
        ({"vector_clock": {"x" * 2049: 1}}, "text_too_long"),
        ({"capabilities": [str(number) for number in range(257)]}, "too_many_items"),
        ({"capabilities": ["x"] * 100_000}, "too_many_items"),
        ({"vector_clock": {str(number): 1 for number in range(1025)}}, "too_many_items"),
        ({"vector_clock": {str(number): 1 for number in range(100_000)}}, "too_many_items"),
    ],
)
def test_sizes_of_an_entry(fields, reason):
    expect_refused(wire(**fields), reason)


def test_what_is_just_within_bounds_is_taken():
    registry = make()
    largest = {
        "entity_name": "x" * 2048,
        "endpoint": "é" * 1024,
        "capabilities": [str(number) for number in range(255)] + ["x" * 256],
        "vector_clock": {str(number): 1 for number in range(1024)},
    }
    gossip(registry, wire("x" * 2048, **largest))
    assert (len(registry._entries), rejected(registry)) == (1, {})
    check(registry)


def test_the_number_of_entries_is_bounded():
    registry = make(max_entries=10)
    gossip(registry, *(wire(str(number)) for number in range(12)))
    assert (len(registry._entries), rejected(registry)) == (10, {"registry_full": 2})
    gossip(registry, wire("3", hlc=[1, 0], endpoint="http://new"))
    assert registry.get_entry("3").endpoint == "http://new"
    del registry._entries["0"]
    gossip(registry, wire("again"))
    assert "again" in registry._entries
    check(registry)


def test_the_bound_on_others_leaves_room_for_the_own():
    registry = make(max_entries=2)
    gossip(registry, wire("a"), wire("b"))
    made = asyncio.run(registry.register_local("own", "Own", "http://own", []))
    assert registry.get_entry("own") is made


def test_their_bytes_are_bounded():
    registry = make(max_bytes=20_000)
    gossip(registry, *(wire(str(number), endpoint="x" * 2000) for number in range(50)))
    assert 5 <= len(registry._entries) < 10
    assert rejected(registry) == {"registry_full": 50 - len(registry._entries)}


def test_what_one_message_can_do_is_bounded():
    registry = make(max_message_entries=5)
    gossip(registry, *(wire(str(number)) for number in range(1000)))
    assert (len(registry._entries), rejected(registry)) == (5, {"too_many_entries": 1})


def test_so_is_a_digest():
    registry = make(max_message_entries=5)
    Recorder(registry)
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {str(number): 1 for number in range(1000)}})
    assert rejected(registry) == {"too_many_entries": 1}


def test_the_number_of_known_nodes_is_bounded():
    registry = make()
    for number in range(10_100):
        registry.on_gossip(f"n{number}", {"type": "gossip_entries", "entries": []})
    assert registry.get_stats()["known_nodes"] == 10_000


# -- whose word counts


@pytest.mark.parametrize(("seconds", "reason"), [(60, None), (60.001, "heartbeat_ahead"), (10**9, "heartbeat_ahead")])
def test_a_heartbeat_from_the_future(seconds, reason):
    registry = make()
    gossip(registry, wire(last_heartbeat=at(seconds)))
    assert rejected(registry) == ({reason: 1} if reason else {})
    registry._clock.advance(181)
    assert registry.get_all_entries() == []


def test_a_stored_one_of_the_future_ends_with_the_next_heartbeat():
    registry = make()
    asyncio.run(registry.register_local("x", "X", "http://x", []))
    registry.get_entry("x").last_heartbeat = moment(NOW + 10**8)
    registry.update_heartbeat("x")
    assert registry.get_entry("x").last_heartbeat == moment()


def test_a_registration_from_the_future_harms_nobody():
    registry = make()
    gossip(registry, wire(registered_at="9999-12-31T00:00:00+00:00"))
    registry._clock.advance(121)
    assert registry.cleanup_expired() == 1


def test_only_own_entries_take_a_heartbeat():
    registry = make()
    gossip(registry, wire())
    before = state(registry)
    assert registry.update_heartbeat("x") is False
    assert registry.update_heartbeat("nobody") is False
    assert state(registry) == before


@pytest.mark.parametrize("odd", [None, 5, ["x"], "\ud800", b"x"])
def test_ids_that_are_no_text_are_unknown(odd):
    registry = make()
    assert registry.get_entry(odd) is None
    assert registry.update_heartbeat(odd) is False
    assert registry.unregister_local(odd) is False
    assert registry.find_by_capability(odd) == []
    assert odd not in registry._entries
    with pytest.raises(KeyError):
        registry._entries[odd]


# -- signed entries


def signed(**fields):
    return wire(signature="c2lnbmVk", public_key="a2V5", **fields)


def test_a_heartbeat_leaves_the_signed_fields():
    registry = make()
    registry._entries["x"] = RegistryEntry.from_dict(signed(node_id="here"))
    registry._clock.advance(5)
    assert registry.update_heartbeat("x")
    found = registry.get_entry("x")
    assert (found.version, found.signature, found.last_heartbeat) == (1, "c2lnbmVk", moment(NOW + 5))


def test_so_does_the_withdrawal():
    registry = make()
    registry._entries["x"] = RegistryEntry.from_dict(signed(node_id="here"))
    assert registry.unregister_local("x")
    found = registry._entries["x"]
    assert (found.version, found.signature, found.public_key) == (1, "c2lnbmVk", "a2V5")


def test_the_public_key_travels():
    one, other = make("one"), make("other")
    one.add_gossip_callback(lambda _, message: other.on_gossip("one", message))
    gossip(one, signed(hlc=[1, 0]))
    assert one.get_entry("x").public_key == "a2V5"
    one.on_gossip("other", {"type": "gossip_digest", "digest": {}})
    assert other.get_entry("x").public_key == "a2V5"
    assert state(one) == state(other)


# -- what is said about it


def test_refusals_are_logged_at_a_bounded_rate(caplog):
    registry, now = make(), [0.0]
    registry._refusals = RefusalLog(registry._table, "here", monotonic=lambda: now[0])
    with caplog.at_level(logging.WARNING, "services.distributed_registry"):
        for _ in range(1000):
            registry.on_gossip("there", {"type": "gossip_entries", "entries": [wire(hlc="12"), None]})
        assert len(caplog.records) == 1
        now[0] = 10.0
        registry.on_gossip("there", None)
    assert [record.getMessage() for record in caplog.records] == [
        "Registry of here refused what it received (not_a_mapping: 1, wrong_type: 1) from 'there' (2)",
        "Registry of here refused what it received (not_a_mapping: 1000, wrong_type: 999) from 'there' (1999)",
    ]


def test_the_log_names_those_who_sent_most_of_it(caplog):
    registry, now = make(), [0.0]
    registry._refusals = RefusalLog(registry._table, "here", monotonic=lambda: now[0])
    registry.merge_entry(entry(hlc=(2**62, 0)))  # of no sender
    registry.on_gossip("first", None)
    for number, sender in enumerate(["a\n", "b" * 1000, "c", "d", "e", 5]):
        gossip(registry, *[None] * (6 - number), sender=sender)
    now[0] = 10.0
    registry.on_gossip("honest", {"type": "gossip_digest", "digest": {}})
    assert [record.getMessage().partition(") from ")[2] for record in caplog.records] == [
        "'first' (1)",
        f"'a\\n' (6), '{'b' * 80}' (5), 'c' (4) and 3 others",
    ]


def test_nothing_is_logged_of_honest_messages(caplog):
    registry = make()
    with caplog.at_level(logging.INFO, "services.distributed_registry"):
        for _ in range(3):
            gossip(registry, wire(hlc=[1, 0]))
    assert caplog.records == []
