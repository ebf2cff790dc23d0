"""Malformed messages are refused and counted, and nothing breaks."""

import asyncio
import math

import pytest
from registry_nodes import (
    NOW,
    NOW_MS,
    Recorder,
    check,
    entry,
    expect_refused,
    gossip,
    ids,
    make,
    moment,
    rejected,
    state,
    wire,
    without,
)

from peercore.services.registry import ServiceRegistry

BIG = 2**63


def at(seconds):
    return moment(NOW + seconds).isoformat()


# -- times without an offset


@pytest.mark.parametrize("text", ["2027-01-15T07:59:00", "2027-01-15 07:59:00.000000"])
def test_a_time_without_offset_is_utc(text):
    registry = make()
    gossip(registry, wire(registered_at=text, last_heartbeat=text))
    (found,) = registry.get_all_entries()
    assert found.last_heartbeat == found.registered_at == moment(NOW - 60)
    assert found.to_dict()["last_heartbeat"] == "2027-01-15T07:59:00+00:00"
    check(registry)


def test_so_is_that_of_an_object():
    registry, made = make(), entry()
    made.registered_at = made.last_heartbeat = moment().replace(tzinfo=None)
    assert registry.merge_entry(made)
    registry.get_entry("x").last_heartbeat = moment(NOW - 121).replace(tzinfo=None)
    assert registry.get_entry("x") is None
    check(registry)


@pytest.mark.parametrize("name", ["registered_at", "last_heartbeat"])
def test_or_refused(name):
    expect_refused(wire(**{name: "2027-01-15T07:59:00"}), "naive_time", reject_naive=True)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("2027-01-15T08:00:00Z", 0),
        ("2027-01-15T09:00:00+01:00", 0),
        ("2027-01-15T08:00:00.5+00:00", 0.5),
        ("2027-01-15T08:00:00.123456+00:00", 0.123456),
        ("2027-01-15T02:15:00-05:45", 0),
    ],
)
def test_other_offsets_are_understood(text, seconds):
    registry = make()
    gossip(registry, wire(last_heartbeat=text))
    assert registry.get_entry("x").last_heartbeat == moment(NOW + seconds)


# -- malformed messages and fields


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (None, "not_a_mapping"),
        ("gossip_digest", "not_a_mapping"),
        ([], "not_a_mapping"),
        ({"type": "gossip_digest"}, "wrong_type"),
        ({"type": "gossip_digest", "digest": None}, "wrong_type"),
        ({"type": "gossip_digest", "digest": [1]}, "wrong_type"),
        ({"type": "gossip_digest", "digest": {"x": "1"}}, "wrong_type"),
        ({"type": "gossip_digest", "digest": {"x": None}}, "wrong_type"),
        ({"type": "gossip_digest", "digest": {"x": True}}, "wrong_type"),
        ({"type": "gossip_digest", "digest": {"x": 1.0}}, "wrong_type"),
        ({"type": "gossip_digest", "digest": {"x": BIG}}, "out_of_range"),
        ({"type": "gossip_digest", "digest": {"x": -BIG - 1}}, "out_of_range"),
        ({"type": "gossip_digest", "digest": {}, "stamps": 5}, "invalid_sketch"),
        ({"type": "gossip_digest", "digest": {}, "stamps": {"sketch": "no sketch"}}, "invalid_sketch"),
        ({"type": "gossip_digest", "digest": {}, "stamps": {"sketch": None}}, "invalid_sketch"),
        ({"type": "gossip_digest", "digest": {}, "stamps": {"want": {}}}, "invalid_sketch"),
        ({"type": "gossip_digest", "digest": {}, "stamps": {"want": ["g" * 16]}}, "invalid_sketch"),
        ({"type": "gossip_digest", "digest": {}, "stamps": {"want": ["0" * 16] * 4097}}, "invalid_sketch"),
        ({"type": "gossip_entries"}, "wrong_type"),
        ({"type": "gossip_entries", "entries": None}, "wrong_type"),
        ({"type": "gossip_entries", "entries": {"x": 1}}, "wrong_type"),
        ({"type": "gossip_entries", "entries": "xyz"}, "wrong_type"),
        ({"type": "gossip_entries", "entries": [None]}, "not_a_mapping"),
        ({"type": "gossip_entries", "entries": [[]]}, "not_a_mapping"),
    ],
)
def test_malformed_messages(message, reason):
    registry = make()
    gossip(registry, wire())
    before = state(registry)
    Recorder(registry)
    assert registry.on_gossip("there", message) is None
    assert rejected(registry) == {reason: 1}
    assert state(registry) == before
    check(registry)


@pytest.mark.parametrize("message", [{}, {"type": None}, {"type": "other", "entries": 5}, {"type": ["gossip_digest"]}])
def test_messages_of_other_types_are_ignored(message):
    registry = make()
    sent = Recorder(registry)
    registry.on_gossip("there", message)
    assert (rejected(registry), sent.sent, len(registry._entries)) == ({}, [], 0)


@pytest.mark.parametrize("sender", [None, 5, b"there", "\ud800", ["there"]])
def test_senders_that_are_no_text(sender):
    registry = make()
    Recorder(registry)
    for message in ({"type": "gossip_digest", "digest": {}}, {"type": "gossip_entries", "entries": [wire()]}):
        registry.on_gossip(sender, message)
    assert set(rejected(registry)) <= {"not_a_mapping", "wrong_type", "not_text"}
    assert set(registry._known_nodes) <= {"there"}
    check(registry)


@pytest.mark.parametrize("name", list(wire())[:6])
def test_a_required_field_is_missing(name):
    expect_refused(without(wire(), name), "missing_field")


def test_the_others_have_defaults():
    registry = make()
    gossip(registry, without(wire(), "version", "node_id", "signature", "status", "vector_clock", "hlc"))
    found = registry.get_entry("x")
    assert (found.version, found.node_id, found.signature, found.hlc) == (1, "", None, (0, 0))
    assert found.vector_clock.clocks == {}
    assert rejected(registry) == {}


WRONG = {
    "entity_id": [5, None, ["x"], b"x", True],
    "entity_name": [5, None, {}],
    "endpoint": [5, None, 1.5],
    "capabilities": [None, "cap", {"cap": 1}, ["cap", 5], ["cap", None], [["cap"]], 7],
    "registered_at": [None, 5, NOW, [at(0)], {}],
    "last_heartbeat": [None, 5, NOW, True, b"2027-01-15T08:00:00+00:00"],
    "version": ["2", None, 1.5, math.nan, True, [1]],
    "node_id": [5, None, ["there"]],
    "signature": [5, b"s", ["s"], False],
    "status": [5, None, ["active"]],
    "vector_clock": [None, 5, [], "a", {"a": "1"}, {"a": None}, {"a": 1.5}, {5: 1}, {"a": True}],
    "hlc": [None, "12", 5, [1], [1, 2, 3], {}, ["1", "2"], [1, None], [1.5, 0], [True, 0]],
    "public_key": [5, b"k", ["k"]],
}


@pytest.mark.parametrize(("name", "value"), [(name, value) for name, values in WRONG.items() for value in values])
def test_a_field_of_the_wrong_type(name, value):
    expect_refused({**wire(), name: value}, "wrong_type")


NO_TIMES = [
    "",
    "now",
    "2027-02-30T08:00:00+00:00",
    "2027-01-15T25:00:00+00:00",
    "2027-01-15T08:00:00+24:00",
    "x" * 9999,
]


@pytest.mark.parametrize("name", ["registered_at", "last_heartbeat"])
@pytest.mark.parametrize("text", [*NO_TIMES, "0001-01-01T00:00:00+00:01", "9999-12-31T23:59:59-00:01"])
def test_times_that_do_not_exist(name, text):
    expect_refused(wire(**{name: text}), "invalid_time")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"version": -1}, "out_of_range"),
        ({"version": BIG}, "out_of_range"),
        ({"version": 10**400}, "out_of_range"),
        ({"hlc": [-1, 0]}, "out_of_range"),
        ({"hlc": [0, -1]}, "out_of_range"),
        ({"hlc": [0, BIG]}, "out_of_range"),
        ({"vector_clock": {"a": -1}}, "out_of_range"),
        ({"vector_clock": {"a": BIG}}, "out_of_range"),
        ({"entity_id": ""}, "empty_id"),
        ({"status": "gone"}, "invalid_status"),
        ({"status": "ACTIVE"}, "invalid_status"),
        ({"status": ""}, "invalid_status"),
        ({"entity_id": "x\ud800"}, "not_text"),
        ({"entity_name": "\udfff"}, "not_text"),
        ({"capabilities": ["cap", "\ud800"]}, "not_text"),
        ({"vector_clock": {"\ud800": 1}}, "not_text"),
        ({"node_id": "\ud800"}, "not_text"),
        ({"last_heartbeat": "2027-01-15T08:00:00+00:0\ud800"}, "not_text"),
    ],
)
def test_values_out_of_bounds(fields, reason):
    expect_refused(wire(**fields), reason)


def test_the_largest_and_the_smallest_values_are_kept():
    registry = make()
    gossip(
        registry,
        wire("a", version=BIG - 1, vector_clock={"a": BIG - 1, "b": BIG - 1}, hlc=[NOW_MS, BIG - 1]),
        wire("b", version=0, vector_clock={"": 0}, endpoint="", entity_name="", capabilities=["", "\0"], node_id=""),
        wire("c", registered_at="0001-01-01T00:00:00+00:00"),
        wire("d\0", registered_at="9999-12-31T23:59:59.999999+00:00", entity_name="e\0"),
    )
    assert rejected(registry) == {}
    assert [each.version for each in registry._entries.values()] == [BIG - 1, 0, 1, 1]
    assert ids(registry.find_by_capability("\0")) == ["b"]
    assert registry._entries["c"].registered_at.year == 1
    check(registry)


def test_a_counter_at_its_end_stays_there():
    registry = make()
    registry._entries["x"] = entry(
        node_id="here", version=BIG - 1, vector_clock={"here": BIG - 1}, hlc=[NOW_MS, BIG - 1]
    )
    assert registry.update_heartbeat("x")
    made = asyncio.run(registry.register_local("x", "X", "http://new", []))
    assert (made.version, made.vector_clock.clocks["here"]) == (BIG - 1, BIG - 1)
    assert made.hlc > (NOW_MS, BIG - 1)
    assert registry.get_entry("x").endpoint == "http://new"
    check(registry)


def test_one_bad_entry_spoils_nothing_else():
    registry = make()
    gossip(registry, wire("a"), None, wire("b", hlc="12"), {}, wire("c"), [], wire("d", version="1"), wire("e"))
    assert ids(registry.get_all_entries()) == ["a", "c", "e"]
    assert rejected(registry) == {"not_a_mapping": 2, "wrong_type": 2, "missing_field": 1}


def test_unknown_keys_are_ignored():
    registry = make()
    registry.on_gossip("there", {"type": "gossip_entries", "entries": [wire(new=[1], z=object())], "more": object()})
    assert (ids(registry.get_all_entries()), rejected(registry)) == (["x"], {})


@pytest.mark.integration
@pytest.mark.parametrize("depth", [2, 100_000])
async def test_a_nested_value_gets_the_same_error_at_any_depth(tmp_path, depth):
    nested = []
    for _ in range(depth):
        nested = [nested]
    registry, local = make(), ServiceRegistry(str(tmp_path))
    for fields in ((nested, "X", "http://x", []), ("x", "X", "http://x", [nested])):
        with pytest.raises(TypeError, match="wrong_type"):
            await registry.register_local(*fields)
        with pytest.raises(TypeError, match="must be a str"):
            local.register(*fields)
    gossip(registry, wire(capabilities=nested), wire("y", metadata=nested))
    assert (ids(registry.get_all_entries()), rejected(registry)) == (["y"], {"wrong_type": 1})
