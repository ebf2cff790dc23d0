"""The native distributed registry answers as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in registry_differences.py and nowhere else. Gossip is in test_registry_parity_gossip.py.
"""

from __future__ import annotations

import asyncio
import inspect
from datetime import UTC, datetime
from typing import Any
from unittest import mock

import pytest
from registry_sides import Side, ago, fields_of, ids, now_ms, positional, register

DEFAULTS = {
    "local_registry": None,
    "gossip_interval": 30,
    "cleanup_interval": 300,
    "max_gossip_peers": 3,
    "anti_entropy_interval": 60,
    "tombstone_ttl": 600,
}
SIGNATURES: dict[str, tuple[bool, list[str]]] = {
    "register_local": (True, ["entity_id", "entity_name", "endpoint", "capabilities"]),
    "update_heartbeat": (False, ["entity_id"]),
    "merge_entry": (False, ["entry"]),
    "get_entry": (False, ["entity_id"]),
    "find_by_capability": (False, ["capability"]),
    "get_all_entries": (False, []),
    "get_digest": (False, []),
    "get_entries_since": (False, ["versions"]),
    "cleanup_expired": (False, []),
    "start": (True, []),
    "stop": (True, []),
    "on_gossip": (False, ["from_node", "message"]),
    "add_gossip_callback": (False, ["callback"]),
    "get_stats": (False, []),
    "_do_gossip_round": (True, []),
    "_request_updates": (False, ["from_node", "their_digest"]),
    "_update_hlc": (False, []),
    "_merge_hlc": (False, ["remote"]),
}
STATS = (
    *("node_id", "total_entries", "local_entries", "remote_entries"),
    *("expired_entries", "gossip_round", "known_nodes"),
)


def stats(registry: Any) -> dict[str, Any]:
    """The statistics that v1.2 has."""
    return {name: registry.get_stats()[name] for name in STATS}


# -- construction


def test_constructor(registry: Side) -> None:
    cls = registry.distributed.DistributedRegistry
    assert positional(cls) == ["node_id", *DEFAULTS.items()]
    made = cls("here")
    assert made.node_id == "here"
    assert {name: getattr(made, name) for name in DEFAULTS} == DEFAULTS
    made = cls("here", "local", 1, 2, 3, 4, 5)
    assert [getattr(made, name) for name in DEFAULTS] == ["local", 1, 2, 3, 4, 5]
    made = cls(node_id="here", **dict(zip(DEFAULTS, ("local", 1, 2, 3, 4, 5), strict=True)))
    assert [getattr(made, name) for name in DEFAULTS] == ["local", 1, 2, 3, 4, 5]


def test_private_state_of_a_new_one(registry: Side) -> None:
    made = registry.registry()
    assert made
    assert not hasattr(type(made), "__len__")
    assert dict(made._entries) == {}
    assert set(made._known_nodes) == set()
    assert dict(made._peers) == {}
    assert list(made._gossip_callbacks) == []
    assert (made._gossip_round, made._local_version, made._hlc_time, made._hlc_counter) == (0, 0, 0, 0)
    assert made._vector_clock == registry.clock()
    assert (made._gossip_task, made._cleanup_task, made._anti_entropy_task) == (None, None, None)
    assert made._running is False
    assert hasattr(made, "_lock")


@pytest.mark.parametrize("name", SIGNATURES)
def test_methods(registry: Side, name: str) -> None:
    is_async, names = SIGNATURES[name]
    made = registry.registry()
    for method in (getattr(type(made), name), getattr(made, name)):
        assert inspect.iscoroutinefunction(method) is is_async
        assert positional(method) == names


# -- registering


async def test_register_local(registry: Side) -> None:
    made, before, before_ms = registry.registry(), datetime.now(UTC), now_ms()
    entry = await made.register_local("x", "X", "http://x", ["a", "b"])
    assert type(entry) is registry.distributed.RegistryEntry
    assert entry is made.get_entry("x") is made._entries["x"]
    assert [getattr(entry, name) for name in ("entity_id", "entity_name", "endpoint", "capabilities")] == [
        "x",
        "X",
        "http://x",
        ["a", "b"],
    ]
    assert before <= entry.registered_at == entry.last_heartbeat <= datetime.now(UTC)
    assert entry.registered_at.utcoffset().total_seconds() == 0
    assert (entry.version, entry.node_id, entry.signature) == (1, "here", None)
    assert entry.status is registry.distributed.EntryStatus.ACTIVE
    assert entry.vector_clock.clocks == {"here": 1}
    assert type(entry.hlc) is tuple
    assert before_ms <= entry.hlc[0] <= now_ms()
    assert entry.hlc == (made._hlc_time, made._hlc_counter)


async def test_register_local_by_keyword(registry: Side) -> None:
    entry = await registry.registry().register_local(entity_id="x", entity_name="X", endpoint="e", capabilities=[])
    assert (entry.entity_id, entry.entity_name, entry.endpoint, entry.capabilities) == ("x", "X", "e", [])


async def test_counters_are_the_nodes_not_the_entitys(registry: Side) -> None:
    made = registry.registry()
    x, y, again = await register(made, "x", "y", "x")
    assert [each.version for each in (x, y, again)][1:] == [2, 3]
    assert again.vector_clock.clocks == {"here": 3}
    assert (made._local_version, made._vector_clock.clocks) == (3, {"here": 3})
    assert again.hlc > y.hlc
    assert again.registered_at == again.last_heartbeat >= y.registered_at
    assert ids(made.get_all_entries()) == ["x", "y"]
    assert made.get_digest() == {"x": 3, "y": 2}


async def test_register_local_replaces_what_it_had_before(registry: Side) -> None:
    made = registry.registry()
    await made.register_local("x", "X", "http://old", ["old"])
    new = await made.register_local("x", "XX", "http://new", ["new"])
    assert fields_of(made.get_entry("x")) == fields_of(new)
    assert (new.entity_name, new.endpoint) == ("XX", "http://new")
    assert made.find_by_capability("old") == []
    assert ids(made.find_by_capability("new")) == ["x"]


async def test_register_local_over_an_older_foreign_entry(registry: Side) -> None:
    made = registry.registry()
    made.merge_entry(registry.entry("x", vector_clock=registry.clock(there=1), hlc=(now_ms() - 5000, 0)))
    assert (await register(made, "x"))[0].node_id == made.get_entry("x").node_id == "here"


async def test_register_local_tells_the_local_registry(registry: Side) -> None:
    local = registry.service_registry()
    made = registry.registry(local_registry=local)
    await register(made, "x")
    found = local.find_by_id("x")
    assert (found.entity_name, found.endpoint, found.capabilities) == ("X", "http://x", ["cap"])
    local.list_all()[0].last_heartbeat = ago(seconds=50)
    assert made.update_heartbeat("x")
    assert local.find_by_id("x").last_heartbeat > ago(seconds=10)


async def test_a_local_registry_of_the_callers_own(registry: Side) -> None:
    local = mock.Mock()
    made = registry.registry(local_registry=local)
    await register(made, "x")
    made.update_heartbeat("x")
    local.register.assert_called_once()
    local.heartbeat.assert_called_once_with("x")


def test_register_local_from_several_event_loops(registry: Side) -> None:
    made = registry.registry()
    for name in ("x", "y", "z"):
        asyncio.run(register(made, name))
    assert made.get_digest() == {"x": 1, "y": 2, "z": 3}


async def test_concurrent_registrations(registry: Side) -> None:
    made = registry.registry()
    await asyncio.gather(*(register(made, f"x{number}") for number in range(50)))
    assert sorted(made.get_digest().values()) == list(range(1, 51))
    assert len({entry.hlc for entry in made.get_all_entries()}) == 50


# -- heartbeats


async def test_update_heartbeat(registry: Side) -> None:
    made = registry.registry()
    assert made.update_heartbeat("x") is False
    (entry,) = await register(made, "x")
    stamps = entry.hlc, entry.vector_clock.to_dict()
    await asyncio.sleep(0.002)
    assert made.update_heartbeat(entity_id="x") is True
    assert made.get_entry("x") is entry
    assert (entry.version, made.get_digest()) == (2, {"x": 2})
    assert entry.last_heartbeat > entry.registered_at
    assert (entry.hlc, entry.vector_clock.to_dict()) == stamps
    assert (made._local_version, made._vector_clock.clocks) == (1, {"here": 1})


# -- merging


def test_merge_entry(registry: Side) -> None:
    made = registry.registry()
    old = registry.entry(vector_clock=registry.clock(there=1), hlc=(1000, 0), endpoint="old")
    new = registry.entry(vector_clock=registry.clock(there=2), hlc=(2000, 0), endpoint="new", version=2)
    assert made.merge_entry(old) is True
    assert made.merge_entry(entry=new) is True
    assert fields_of(made.get_entry("x")) == fields_of(new)
    assert made.merge_entry(old) is False
    assert made.get_entry("x").endpoint == "new"
    assert made.get_digest() == {"x": 2}


def test_merge_entry_takes_an_unknown_one_as_it_is(registry: Side) -> None:
    made, entry = registry.registry(), registry.entry()
    assert made.merge_entry(entry) is True
    assert made.get_entry("x") is entry


def test_merging_keeps_the_place_in_the_order(registry: Side) -> None:
    made = registry.registry()
    for name in ("x", "y", "z"):
        made.merge_entry(registry.entry(name))
    made.merge_entry(registry.entry("x", vector_clock=registry.clock(there=1), hlc=(5, 0)))
    assert ids(made.get_all_entries()) == ids(made.find_by_capability("cap")) == list(made.get_digest()) == [*"xyz"]


# -- queries


def test_queries(registry: Side) -> None:
    made = registry.registry()
    for name, capabilities in (("x", ["a", "b"]), ("y", ["b"]), ("z", ["ab"]), ("w", []), ("v", ["b", "b"])):
        made.merge_entry(registry.entry(name, capabilities=capabilities))
    assert ids(made.find_by_capability("b")) == ["x", "y", "v"]
    assert ids(made.find_by_capability(capability="a")) == ["x"]
    assert made.find_by_capability("nobody's") == []
    assert ids(made.get_all_entries()) == ["x", "y", "z", "w", "v"]
    assert made.get_entry("nobody") is None
    assert made.get_entry(entity_id="w").capabilities == []
    made.get_all_entries().clear()
    made.find_by_capability("b").clear()
    made.get_digest().clear()
    assert len(made.get_all_entries()) == 5


def test_get_entries_since(registry: Side) -> None:
    made = registry.registry()
    for name, version in (("x", 3), ("y", 1), ("z", 7)):
        made.merge_entry(registry.entry(name, version=version))
    assert ids(made.get_entries_since({})) == ["x", "y", "z"]
    assert ids(made.get_entries_since({"x": 3, "y": 0, "z": 8, "other": 1})) == ["y"]
    assert made.get_entries_since(versions={"x": 3, "y": 1, "z": 7}) == []
    assert made.get_entries_since({"x": 2})[0] is made.get_entry("x")


def test_expired_entries_are_in_no_answer(registry: Side) -> None:
    made = registry.registry()
    for name in ("x", "y"):
        made.merge_entry(registry.entry(name))
    made.get_entry("x").last_heartbeat = ago(seconds=119)
    assert made.get_entry("x") is not None
    made.get_entry("x").last_heartbeat = ago(seconds=121)
    assert made.get_entry("x") is None
    assert ids(made.find_by_capability("cap")) == ids(made.get_all_entries()) == ["y"]
    assert made.get_digest() == {"y": 1}
    assert ids(made.get_entries_since({})) == ["y"]
    assert stats(made)["expired_entries"] == 1
    assert "x" in made._entries
    made._entries["x"].last_heartbeat = ago(seconds=1)
    assert ids(made.get_all_entries()) == ids(made.find_by_capability("cap")) == ["x", "y"]


def test_returned_entries_are_live(registry: Side) -> None:
    made = registry.registry()
    made.merge_entry(registry.entry(capabilities=["a"]))
    entry = made.get_all_entries()[0]
    assert entry is made.get_entry("x") is made.find_by_capability("a")[0] is made._entries["x"]
    entry.version, entry.endpoint, entry.capabilities = 9, "moved", ["b"]
    assert made.get_digest() == {"x": 9}
    assert made.get_entry("x").endpoint == "moved"
    assert ids(made.find_by_capability("b")) == ["x"]
    assert made.find_by_capability("a") == []
    entry.capabilities.append("c")
    assert ids(made.find_by_capability("c")) == ["x"]
    entry.capabilities.remove("b")
    assert made.find_by_capability("b") == []


async def test_cleanup_of_foreign_entries(registry: Side) -> None:
    made = registry.registry()
    await register(made, "own")
    made._entries["foreign"] = registry.entry("foreign", last_heartbeat=ago(seconds=200))
    made.merge_entry(registry.entry("fresh"))
    assert made.cleanup_expired() == 1
    assert ids(made._entries.values()) == ["own", "fresh"]
    assert made.cleanup_expired() == 0


async def test_get_stats(registry: Side) -> None:
    made = registry.registry()
    assert list(made.get_stats())[:7] == list(STATS)
    await register(made, "own")
    made.merge_entry(registry.entry("foreign"))
    made.merge_entry(registry.entry("mine too", node_id="here"))
    made._entries["old"] = registry.entry("old", last_heartbeat=ago(seconds=200))
    assert stats(made) == {
        "node_id": "here",
        "total_entries": 4,
        "local_entries": 2,
        "remote_entries": 2,
        "expired_entries": 1,
        "gossip_round": 0,
        "known_nodes": stats(made)["known_nodes"],
    }
    made.get_stats()["total_entries"] = 9
    assert made.get_stats()["total_entries"] == 4


# -- private attributes that callers touch


def test_entries_is_a_mutable_mapping(registry: Side) -> None:
    made, entry = registry.registry(), registry.entry()
    made._entries["x"] = entry
    assert made.get_entry("x") is entry is made._entries["x"] is made._entries.get("x")
    assert ids(made.find_by_capability("cap")) == ["x"]
    assert made.get_stats()["total_entries"] == len(made._entries) == 1
    assert "x" in made._entries
    assert "y" not in made._entries
    assert made._entries.get("y") is None
    assert (list(made._entries), list(made._entries.items())) == (["x"], [("x", entry)])
    with pytest.raises(KeyError):
        made._entries["y"]
    other = registry.entry(capabilities=["other"])
    made._entries["x"] = other
    assert made.get_entry("x") is other
    assert made.find_by_capability("cap") == []
    del made._entries["x"]
    assert (made.get_entry("x"), made.find_by_capability("other"), len(made._entries)) == (None, [], 0)
    made._entries.update({"x": entry, "y": registry.entry("y")})
    assert made._entries.pop("x") is entry
    made._entries.clear()
    assert made.get_all_entries() == []


async def test_a_backdated_own_entry_is_gone(registry: Side) -> None:
    made = registry.registry()
    await register(made, "x")
    made.get_entry("x").last_heartbeat = ago(seconds=300)
    assert made.get_entry("x") is None


# -- the hybrid clock


def test_update_hlc(registry: Side) -> None:
    made, before = registry.registry(), now_ms()
    first = made._update_hlc()
    assert before <= first[0] <= now_ms()
    assert first == (made._hlc_time, made._hlc_counter) == (first[0], 0)
    made._hlc_time, made._hlc_counter = now_ms() + 5000, 7
    assert made._update_hlc() == (made._hlc_time, 8)
    assert made._update_hlc() == (made._hlc_time, 9)
    made._hlc_time = 5
    assert made._update_hlc()[1] == 0


def test_merge_hlc(registry: Side) -> None:
    made = registry.registry()
    now = now_ms()
    made._hlc_time, made._hlc_counter = now, 3
    assert made._merge_hlc((now + 10, 5)) == (now + 10, 6) == (made._hlc_time, made._hlc_counter)
    assert made._merge_hlc((now + 10, 2)) == (now + 10, 7)
    assert made._merge_hlc(remote=(now + 10, 20)) == (now + 10, 21)
    assert made._merge_hlc((now, 99)) == (now + 10, 22)


# -- tasks


async def test_start_and_stop(registry: Side) -> None:
    made = registry.registry()
    await made.stop()
    await made.start()
    assert made._running is True
    assert isinstance(made._gossip_task, asyncio.Task)
    assert isinstance(made._cleanup_task, asyncio.Task)
    tasks = made._gossip_task, made._cleanup_task
    assert not any(task.done() for task in tasks)
    await made.stop()
    assert made._running is False
    await asyncio.wait(tasks, timeout=10)
    assert all(task.done() for task in tasks)


async def test_the_tasks_gossip_and_clean_up(registry: Side) -> None:
    made, rounds = registry.registry(gossip_interval=0.01, cleanup_interval=0.01), []
    made.add_gossip_callback(lambda node_id, message: rounds.append(message["round"]))
    made._entries["old"] = registry.entry("old", last_heartbeat=ago(seconds=200))
    await made.start()

    async def both_have_run() -> None:
        while made.get_stats()["gossip_round"] < 3 or "old" in made._entries:
            await asyncio.sleep(0.005)

    await asyncio.wait_for(both_have_run(), 30)
    await made.stop()
    assert rounds[:3] == [1, 2, 3]


# -- module functions
