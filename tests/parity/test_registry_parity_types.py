"""Entries, statuses and vector clocks are those of v1.2: the same test on the baseline and on ours.

What differs on purpose is in registry_differences.py and nowhere else.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import itertools
import pickle
import weakref
from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from unittest import mock

import pytest
from registry_sides import MOMENT, Side, ago, fields_of, over_the_wire, parameters

WIRE = {
    "entity_id": "agent-1",
    "entity_name": "Agent Öne",
    "endpoint": "http://localhost:8001",
    "capabilities": ["review", "code", "review"],
    "registered_at": MOMENT,
    "last_heartbeat": "2026-01-02T03:04:06+00:00",
    "version": 7,
    "node_id": "node-a",
    "signature": "c2lnbmF0dXJl",
    "status": "tombstone",
    "vector_clock": {"node-b": 3, "node-a": 7},
    "hlc": [1767323045678, 2],
}
REQUIRED = list(WIRE)[:6]


# -- EntryStatus


def test_status_is_an_enum(registry: Side) -> None:
    status = registry.distributed.EntryStatus
    assert issubclass(status, enum.Enum)
    assert {each.name: each.value for each in status} == {"ACTIVE": "active", "TOMBSTONE": "tombstone"}
    assert status("active") is status.ACTIVE is status["ACTIVE"]
    assert pickle.loads(pickle.dumps(status.TOMBSTONE)) is status.TOMBSTONE
    assert copy.deepcopy(status.ACTIVE) is status.ACTIVE
    with pytest.raises(ValueError, match="gone"):
        status("gone")


# -- VectorClock


def test_clock_is_a_mutable_dataclass_with_one_field(registry: Side) -> None:
    cls = registry.distributed.VectorClock
    (field,) = dataclasses.fields(cls)
    assert field.name == "clocks"
    assert cls().clocks == {}
    assert cls().clocks is not cls().clocks
    assert cls({"a": 1}) == cls(clocks={"a": 1}) != cls({"a": 2})
    assert repr(cls({"a": 1})) == "VectorClock(clocks={'a': 1})"
    one = cls({"a": 1})
    one.clocks = {"b": 2}
    one.clocks["c"] = 3
    assert (one.clocks["b"], one.to_dict()) == (2, {"b": 2, "c": 3})
    with pytest.raises(TypeError, match="unhashable"):
        hash(one)


def test_clock_increments_into_a_new_one(registry: Side) -> None:
    one = registry.clock(a=1)
    assert one.increment("a").clocks == {"a": 2}
    assert one.increment(node_id="b").clocks == {"a": 1, "b": 1}
    assert one.clocks == {"a": 1}
    assert type(one.increment("a")) is type(one)


def test_clock_merges_into_a_new_one(registry: Side) -> None:
    one, other = registry.clock(a=3, b=1), registry.clock(b=2, c=5)
    assert one.merge(other).clocks == other.merge(one).clocks == {"a": 3, "b": 2, "c": 5}
    assert (one.clocks, other.clocks) == ({"a": 3, "b": 1}, {"b": 2, "c": 5})


@pytest.mark.parametrize(
    ("one", "other", "order"),
    [
        ({}, {}, 0),
        ({"a": 1}, {"a": 1}, 0),
        ({"a": 1}, {"a": 2}, -1),
        ({"a": 2}, {"a": 1}, 1),
        ({}, {"a": 1}, -1),
        ({"a": 1, "b": 1}, {"a": 1}, 1),
        ({"a": 1}, {"b": 1}, 0),
        ({"a": 2, "b": 1}, {"a": 1, "b": 2}, 0),
        ({"a": 0}, {}, 0),
    ],
)
def test_clock_comparisons(registry: Side, one: dict[str, int], other: dict[str, int], order: int) -> None:
    first, second = registry.clock(**one), registry.clock(**other)
    assert (first.compare(second), second.compare(first)) == (order, -order)
    assert type(first.compare(second)) is int
    if one != {"a": 0}:
        assert first.is_concurrent_with(second) is second.is_concurrent_with(first) is (order == 0 and one != other)


def test_clock_to_dict_is_a_copy(registry: Side) -> None:
    one = registry.distributed.VectorClock.from_dict({"a": 1})
    one.to_dict()["a"] = 9
    assert one.clocks == {"a": 1}


# -- RegistryEntry


def test_entry_fields_can_be_assigned(registry: Side) -> None:
    one, moment = registry.entry(), datetime.fromisoformat(MOMENT)
    values = {
        **dict.fromkeys(("entity_id", "entity_name", "endpoint", "node_id", "signature"), "new"),
        "capabilities": ["a", "b"],
        **dict.fromkeys(("registered_at", "last_heartbeat"), moment),
        "version": 2**40,
        "status": registry.distributed.EntryStatus.TOMBSTONE,
        "vector_clock": registry.clock(a=1),
        "hlc": (5, 6),
    }
    for name, value in values.items():
        setattr(one, name, value)
        assert getattr(one, name) == value
    one.note = "the caller's own"
    assert one.note == "the caller's own"


def test_entry_capabilities_and_clock_can_be_changed_in_place(registry: Side) -> None:
    one = registry.entry(capabilities=["a"])
    one.capabilities.append("b")
    one.vector_clock.clocks["n"] = 4
    assert (one.capabilities, one.to_dict()["capabilities"]) == (["a", "b"], ["a", "b"])
    assert one.to_dict()["vector_clock"] == {"n": 4}
    assert one.to_dict()["capabilities"] is one.capabilities


def test_entry_wire_form(registry: Side) -> None:
    one = registry.distributed.RegistryEntry.from_dict(over_the_wire(WIRE))
    made = one.to_dict()
    assert made == WIRE
    assert list(made) == list(WIRE)
    assert [type(value) for value in made.values()] == [type(value) for value in WIRE.values()]
    assert over_the_wire(made) == WIRE
    assert fields_of(one)["hlc"] == (1767323045678, 2)
    assert one.registered_at == datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
    assert one.status is registry.distributed.EntryStatus.TOMBSTONE
    made["vector_clock"]["node-a"] = 0
    assert one.vector_clock.clocks["node-a"] == 7


def test_entry_wire_form_of_the_least(registry: Side) -> None:
    least = {key: WIRE[key] for key in REQUIRED}
    made = registry.distributed.RegistryEntry.from_dict(least).to_dict()
    rest = {"version": 1, "node_id": "", "signature": None, "status": "active", "vector_clock": {}, "hlc": [0, 0]}
    assert made == {**least, **rest}
    assert list(made) == list(WIRE)


@pytest.mark.parametrize("key", REQUIRED)
def test_entry_required_keys(registry: Side, key: str) -> None:
    with pytest.raises(KeyError, match=key):
        registry.distributed.RegistryEntry.from_dict({name: value for name, value in WIRE.items() if name != key})


def test_entry_from_dict_ignores_what_it_does_not_know_and_refuses_an_unknown_status(registry: Side) -> None:
    from_dict = registry.distributed.RegistryEntry.from_dict
    assert from_dict({**WIRE, "color": "red", "": None}).to_dict() == WIRE
    with pytest.raises(ValueError, match="gone"):
        from_dict({**WIRE, "status": "gone"})


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-02T03:04:05+00:00",
        "2026-01-02T03:04:05.000001+00:00",
        "2026-01-02T03:04:05.678900+05:30",
        "2026-01-02T03:04:05-11:00",
        "1970-01-01T00:00:00+00:00",
        "9999-12-31T23:59:59.999999+00:00",
    ],
)
def test_entry_times_keep_their_text_and_offset(registry: Side, text: str) -> None:
    one = registry.distributed.RegistryEntry.from_dict({**WIRE, "registered_at": text, "last_heartbeat": text})
    assert (one.to_dict()["registered_at"], one.to_dict()["last_heartbeat"]) == (text, text)
    assert one.last_heartbeat == datetime.fromisoformat(text)
    assert one.last_heartbeat.utcoffset() == datetime.fromisoformat(text).utcoffset()


@pytest.mark.parametrize("text", ["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.500000Z"])
def test_entry_times_with_a_z(registry: Side, text: str) -> None:
    data = {**WIRE, "registered_at": text}
    found = registry.distributed.RegistryEntry.from_dict(data).registered_at
    assert found.replace(microsecond=0) == datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


def test_entry_expiry_and_life(registry: Side) -> None:
    def states(age_s: float, *timeout: int, **fields: Any) -> tuple[bool, bool]:
        one = registry.entry(last_heartbeat=ago(seconds=age_s), **fields)
        return one.is_expired(*timeout), one.is_alive(*timeout)

    assert states(1) == (False, True)
    assert states(61) == (False, False)
    assert states(119) == (False, False)
    assert states(121) == (True, False)
    assert states(11, 10) == (True, False)
    assert states(9, 10) == (False, True)
    assert states(86400 + 3) == (True, False)
    assert states(121, status="tombstone") == states(1, status="tombstone") == (False, False)
    one = registry.entry(last_heartbeat=ago(seconds=30))
    assert (one.is_expired(timeout_sec=20), one.is_alive(timeout_sec=20)) == (True, False)
    one.last_heartbeat = datetime.now(timezone(timedelta(hours=9)))
    assert (one.is_expired(20), one.is_alive(20)) == (False, True)


@pytest.mark.parametrize(("name", "default"), [("is_expired", 120), ("is_alive", 60)])
def test_entry_timeouts(registry: Side, name: str, default: int) -> None:
    assert parameters(getattr(registry.entry(), name)) == [("timeout_sec", default)]


# Stamps: (vector clock, hlc, node id), the winner first.
STAMPS = [
    (({"a": 2}, (9, 0), "a"), ({"a": 1}, (5, 0), "a")),
    (({"a": 2, "b": 1}, (9, 0), "a"), ({"b": 1}, (5, 0), "z")),
    (({"a": 1}, (9, 0), "a"), ({"b": 1}, (8, 5), "b")),
    (({"a": 1}, (9, 2), "a"), ({"b": 1}, (9, 1), "b")),
    (({"b": 1}, (9, 2), "b"), ({"a": 1}, (9, 2), "a")),
    (({}, (0, 0), "b"), ({}, (0, 0), "a")),
    (({"a": 1}, (0, 0), "a"), ({}, (0, 0), "z")),
    (({}, (9, 0), "ä"), ({}, (9, 0), "a")),
    (({}, (9, 0), "aa"), ({}, (9, 0), "a")),
]


@pytest.mark.parametrize(("winner", "loser"), STAMPS)
def test_entry_merge_picks_the_later_in_either_order(registry: Side, winner: Any, loser: Any) -> None:
    first, second = (
        registry.entry(vector_clock=registry.clock(**clocks), hlc=hlc, node_id=node_id)
        for clocks, hlc, node_id in (winner, loser)
    )
    for one, other in itertools.permutations((first, second)):
        assert fields_of(one.merge(other)) == fields_of(first)
    assert first.hlc == winner[1]


def test_entries_and_clocks_are_plain_objects(registry: Side) -> None:
    entry, clock = registry.entry(), registry.clock(a=1)
    for one in (entry, clock):
        assert weakref.ref(one)() is one
        one.note = "the caller's own"
        assert vars(one)["note"] == one.note
        assert one
        with pytest.raises(TypeError, match="unhashable"):
            hash(one)
        with mock.patch.object(type(one), "to_dict", return_value={"patched": True}):
            assert one.to_dict() == {"patched": True}
        assert "patched" not in one.to_dict()
    assert repr(entry).startswith("RegistryEntry(entity_id='x', entity_name='X', ")
    assert repr(entry).endswith("vector_clock=VectorClock(clocks={}), hlc=(0, 0))")


def test_subclasses_of_entries_and_clocks(registry: Side) -> None:
    class Entry(registry.distributed.RegistryEntry):  # type: ignore[name-defined,misc]
        def to_dict(self) -> Any:
            return {**super().to_dict(), "own": True}

    class Clock(registry.distributed.VectorClock):  # type: ignore[name-defined,misc]
        def compare(self, other: Any) -> int:
            return -1

    one = Entry.from_dict(WIRE)
    assert type(one) is Entry
    assert one.to_dict() == {**WIRE, "own": True}
    assert Clock({"b": 1}).is_concurrent_with(registry.clock(a=1)) is False
    assert type(Clock.from_dict({})) is Clock


def test_entry_copies(registry: Side) -> None:
    one = registry.distributed.RegistryEntry.from_dict(WIRE)
    for copied in (copy.copy(one), copy.deepcopy(one), pickle.loads(pickle.dumps(one)), dataclasses.replace(one)):
        assert copied == one
        assert copied is not one
        assert copied.to_dict() == WIRE
    deep = copy.deepcopy(one)
    deep.capabilities.append("new")
    deep.vector_clock.clocks["new"] = 1
    assert one.to_dict() == WIRE
    assert dataclasses.asdict(one)["capabilities"] == WIRE["capabilities"]
    assert dataclasses.asdict(one)["vector_clock"] == {"clocks": WIRE["vector_clock"]}
    assert dataclasses.astuple(one)[10:] == ((WIRE["vector_clock"],), (1767323045678, 2))
