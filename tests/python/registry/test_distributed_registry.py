"""What callers rely on of the DistributedRegistry, and what it has beside v1.2's methods."""

import asyncio
import json
from datetime import UTC, datetime

import pytest
from registry_nodes import NOW, Recorder, check, entry, gossip, ids, make, moment, state, wire

from peercore.registry.bootstrap import BootstrapPeer
from peercore.services import distributed_registry
from peercore.services.distributed_registry import (
    DistributedRegistry,
    EntryStatus,
    RegistryEntry,
    VectorClock,
    get_distributed_registry,
)


async def register(registry, *names):
    return [await registry.register_local(name, name.upper(), f"http://{name}", ["cap", name]) for name in names]


# -- what callers rely on


def test_an_injected_entry_is_seen_by_everything():
    registry = make()
    registry._entries["x"] = injected = entry(last_heartbeat=moment(NOW - 200).isoformat())
    assert registry.get_entry("x") is None
    assert registry.get_stats()["expired_entries"] == 1
    assert registry.cleanup_expired() == 1
    assert registry.get_stats()["total_entries"] == 0
    assert injected.endpoint == "http://x"


def test_known_nodes_can_be_iterated():
    registry = make()
    gossip(registry, sender="b")
    gossip(registry, sender="a")
    assert sorted(registry._known_nodes) == ["a", "b"]


async def test_an_own_entry_without_a_heartbeat_is_cleaned_up():
    registry = make()
    await register(registry, "x")
    registry.get_entry("x").last_heartbeat = moment(NOW - 200)
    assert registry.cleanup_expired() == 1
    assert registry.get_entry("x") is None


async def test_one_fresh_own_and_one_expired_foreign_entry():
    registry = make()
    await register(registry, "own")
    registry._entries["foreign"] = entry("foreign", last_heartbeat=moment(NOW - 200).isoformat())
    assert registry.cleanup_expired() == 1
    assert ids(registry.get_all_entries()) == ["own"]


async def test_a_heartbeat_is_after_the_registration():
    registry = make()
    (found,) = await register(registry, "x")
    registry._clock.advance(0.001)
    assert registry.update_heartbeat("x")
    assert found.last_heartbeat > found.registered_at


async def test_digests_and_everything_since():
    registry = make()
    await register(registry, "x", "y")
    assert registry.get_digest()["x"] >= 1
    assert registry.get_entries_since({}) == registry.get_all_entries()
    assert registry.get_entries_since({"x": 10**30, "y": -(10**30), "z": 1}) == [registry.get_entry("y")]


@pytest.mark.parametrize("versions", [None, [], {"x": "1"}, {"x": None}])
async def test_versions_of_another_type_are_the_callers_mistake(versions):
    registry = make()
    await register(registry, "x")
    with pytest.raises(TypeError):
        registry.get_entries_since(versions)


def test_several_event_loops():
    registry = make()
    for name in "xyz":
        asyncio.run(register(registry, name))
    assert registry.get_digest() == {"x": 1, "y": 2, "z": 3}


def test_clocks_are_read_changed_and_assigned():
    registry = make()
    gossip(registry, wire(vector_clock={"a": 1}))
    found = registry.get_entry("x")
    assert found.vector_clock.clocks["a"] == 1
    found.vector_clock.clocks["b"] = 2
    found.vector_clock.clocks = {**found.vector_clock.clocks, "c": 3}
    assert registry.wire_entries()[0]["vector_clock"] == {"a": 1, "b": 2, "c": 3}
    registry._vector_clock = VectorClock({"here": 7})
    assert registry._vector_clock.clocks == {"here": 7}
    check(registry)


def test_entries_of_one_registry_merge_into_another():
    registry, other = make(), make("other")
    gossip(registry, wire("x", capabilities=["cap"]), wire("y"))
    for each in registry.get_all_entries():
        assert (each.entity_id, each.version, each.node_id) == (each.entity_id, 1, "there")
        assert each.last_heartbeat.isoformat() == moment().isoformat()
        assert other.merge_entry(each) is True
        assert other.get_entry(each.entity_id) is not each
    registry.get_entry("x").capabilities.append("new")
    assert other.find_by_capability("new") == []
    assert registry._entries["x"] is registry.get_entry("x")
    check(registry)
    check(other)


def test_an_empty_registry_is_true():
    assert make()
    assert not hasattr(DistributedRegistry, "__len__")


# -- what changes of an entry do


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("capabilities", None, TypeError),
        ("capabilities", ["cap", 5], TypeError),
        ("last_heartbeat", "no time", ValueError),
        ("last_heartbeat", 5, TypeError),
        ("version", "5", TypeError),
        ("version", -1, ValueError),
        ("hlc", (1,), TypeError),
        ("endpoint", None, TypeError),
        ("endpoint", "\ud800", ValueError),
        ("endpoint", "x" * 3000, ValueError),
        ("entity_id", "y", ValueError),
        ("entity_id", 5, TypeError),
        ("status", "gone", ValueError),
        ("vector_clock", {"a": -1}, ValueError),
        ("vector_clock", 5, TypeError),
    ],
)
def test_what_an_entry_cannot_have_is_refused_when_assigned(name, value, error):
    registry = make()
    gossip(registry, wire())
    found = registry.get_entry("x")
    before = getattr(found, name)
    with pytest.raises(error):
        setattr(found, name, value)
    assert getattr(found, name) == before
    check(registry)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("entity_name", "new"),
        ("endpoint", "new"),
        ("capabilities", ("new",)),
        ("registered_at", moment(5)),
        ("last_heartbeat", moment(NOW + 5)),
        ("version", 7),
        ("node_id", "new"),
        ("signature", "new"),
        ("status", "tombstone"),
        ("vector_clock", VectorClock({"new": 1})),
        ("hlc", (7, 7)),
        ("public_key", "new"),
        ("entity_id", "x"),
    ],
)
def test_every_field_of_a_stored_entry_can_be_assigned(name, value):
    registry = make(tombstone_ttl=10**10)
    gossip(registry, wire(signature="s", public_key="k"))
    found = registry._entries["x"]
    setattr(found, name, value)
    expected = {"capabilities": ["new"], "status": EntryStatus.TOMBSTONE}.get(name, value)
    assert getattr(found, name) == expected
    assert registry._entries["x"] is found
    check(registry)


def test_the_list_of_capabilities_of_a_stored_entry_is_live():
    registry = make()
    gossip(registry, wire("x", capabilities=["a"]), wire("y", capabilities=["b"]))
    held = registry.get_entry("x").capabilities
    held.append("b")
    assert ids(registry.find_by_capability("b")) == ["x", "y"]
    held[:] = ["c"]
    assert (ids(registry.find_by_capability("a")), ids(registry.find_by_capability("c"))) == ([], ["x"])
    held.clear()
    assert registry.find_by_capability("c") == []
    assert registry.get_entry("x").capabilities is held
    check(registry)


def test_a_list_with_what_no_entry_can_have_is_not_taken_over():
    registry = make()
    gossip(registry, wire(capabilities=["a"]))
    held = registry.get_entry("x").capabilities
    held.append(5)
    assert ids(registry.find_by_capability("a")) == ["x"]
    assert registry.wire_entries()[0]["capabilities"] == ["a"]
    held.remove(5)
    held.append("b")
    assert ids(registry.find_by_capability("b")) == ["x"]


async def test_a_change_of_an_own_entry_reaches_the_others():
    registry, other = make(), make("other")
    (found,) = await register(registry, "x")
    gossip(other, *registry.wire_entries())
    found.endpoint = "http://moved"
    found.capabilities.append("new")
    gossip(other, *registry.wire_entries())
    assert state(other) == state(registry)
    assert ids(other.find_by_capability("new")) == ["x"]


# -- v1.2's containers


def test_decision_views_of_entries_are_mappings():
    registry = make()
    view = registry._entries
    view.update({name: entry(name) for name in "ab"})
    assert (list(view), len(view), "a" in view, "z" in view) == (["a", "b"], 2, True, False)
    assert view.setdefault("a", None) is view["a"]
    assert view == dict(view.items())
    assert repr(view) == repr(dict(view))
    assert view.popitem()[0] in "ab"
    view.clear()
    assert (len(view), registry.get_all_entries()) == (0, [])
    registry._entries = {"c": entry("c")}
    assert ids(registry.get_all_entries()) == ["c"]


def test_what_cannot_be_stored_under_a_key():
    registry = make()
    with pytest.raises(ValueError, match="must be the entry's entity_id"):
        registry._entries["y"] = entry("x")
    for odd in (None, 5, {}, object()):
        with pytest.raises((TypeError, ValueError)):
            registry._entries["x"] = odd
    with pytest.raises(KeyError):
        del registry._entries["x"]
    assert len(registry._entries) == 0


def test_entries_may_be_removed_while_they_are_iterated():
    registry = make()
    gossip(registry, *(wire(str(number)) for number in range(10)))
    for name in registry._entries:
        del registry._entries[name]
    assert len(registry._entries) == 0


def test_decision_views_of_known_nodes_are_sets():
    registry = make()
    view = registry._known_nodes
    view |= {"a", "b"}
    view.add("c")
    view.discard("a")
    view.discard("nobody")
    assert (set(view), len(view), "b" in view, "a" in view, 5 in view) == ({"b", "c"}, 2, True, False, False)
    registry._known_nodes = {"z"}
    assert set(registry._known_nodes) == {"z"}


def test_known_nodes_have_what_a_set_has():
    view, plain, other = make(bootstrap=["a", "b", "c"])._known_nodes, {"a", "b", "c"}, {"c", "d"}
    assert {name for name in dir(set) if not name.startswith("_")} <= set(dir(view))
    for operator in ("__or__", "__and__", "__sub__", "__xor__"):
        assert getattr(view, operator)(other) == getattr(plain, operator)(other)
    assert (other | view, other & view, other - view, other ^ view) == (
        other | plain,
        other & plain,
        other - plain,
        other ^ plain,
    )
    for method in ("union", "intersection", "difference", "symmetric_difference"):
        made = getattr(view, method)(list(other))
        assert (type(made), made) == (set, getattr(plain, method)(other))
    assert (view.issubset("abcd"), view.issubset("ab"), view.issuperset("ab"), view.issuperset("d")) == (
        True,
        False,
        True,
        False,
    )
    for method in ("symmetric_difference_update", "update", "difference_update", "intersection_update"):
        for each in (view, plain):
            getattr(each, method)(["a", "d"] if method == "intersection_update" else ["b", "d"])
        assert set(view) == plain


def test_assigning_known_nodes_forgets_nothing_of_those_that_stay():
    registry = make(bootstrap=["there"])
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}, "stamps": {}})
    sent = Recorder(registry)
    gossip(registry, wire())
    registry._known_nodes |= {"elsewhere"}
    registry._known_nodes = ["there"]
    asyncio.run(registry._do_gossip_round())
    assert [(to, message["digest"]) for to, message in sent.sent] == [("there", {})], "it knows sketches"


# -- beside v1.2


async def test_the_export_is_what_the_command_line_reads():
    registry = make()
    (found,) = await register(registry, "é")
    gossip(registry, wire("signed", signature="s", public_key="k"), wire("old", last_heartbeat=moment(5).isoformat()))
    assert json.loads(registry.export_json()) == {"entries": registry.wire_entries()}
    assert registry.wire_entries() == [found.to_dict(), registry.get_entry("signed").to_dict()]


def test_an_export_of_nothing():
    assert json.loads(make().export_json()) == {"entries": []}


def test_repr_says_who_and_how_much_and_no_keys():
    registry = make()
    gossip(registry, wire(signature="c2lnbmVk", public_key="a2V5"))
    assert repr(registry) == "<DistributedRegistry 'here', 1 entries>"
    assert "a2V5" not in repr(registry.get_entry("x"))


@pytest.mark.parametrize("single", ["node-b", b"node-b", BootstrapPeer("node-b", "http://b")])
def test_a_single_bootstrap_node_is_no_list(single):
    with pytest.raises(TypeError, match="bootstrap must be a list"):
        make(bootstrap=single)


async def test_a_text_is_no_list_of_capabilities():
    registry = make()
    with pytest.raises(TypeError, match="capabilities must be a list of str, not str"):
        await registry.register_local("x", "X", "http://x", "xyz")
    assert len(registry._entries) == 0
    assert (await registry.register_local("x", "X", "http://x", (name for name in "ab"))).capabilities == ["a", "b"]


def test_bootstrap_nodes_are_known():
    registry = make(bootstrap=["a", "here", "", type("Peer", (), {"node_id": "b"})()])
    assert set(registry._known_nodes) == {"a", "b"}


def test_time_that_steps_back():
    registry = make()
    gossip(registry, wire("x"))
    registry._clock.advance(130)
    gossip(registry, wire("y", last_heartbeat=moment(NOW + 130).isoformat(), hlc=[5, 0]))
    check(registry)
    registry._clock.advance(-100)
    check(registry)
    assert ids(registry.get_all_entries()) == ["x", "y"]
    stamps = [registry._update_hlc()]
    registry._clock.advance(-NOW / 2)
    stamps += [registry._update_hlc(), registry._update_hlc()]
    assert stamps == sorted(set(stamps))
    check(registry)


@pytest.mark.parametrize("broken", [lambda: None, lambda: "now", lambda: float("nan"), lambda: 1 / 0])
def test_a_clock_that_is_none(broken):
    registry = make(clock=broken)
    with pytest.raises((TypeError, ValueError, ZeroDivisionError)):
        registry.get_entry("x")


def test_one_registry_for_each_node_id(monkeypatch, tmp_path):
    monkeypatch.setattr(distributed_registry, "_registry_instances", {}, raising=False)
    monkeypatch.chdir(tmp_path)
    assert get_distributed_registry("a") is get_distributed_registry("a") is not get_distributed_registry("b")
    assert get_distributed_registry("a").local_registry is None
    assert not (tmp_path / "data").exists()
    assert get_distributed_registry("local").local_registry is not None
    assert (tmp_path / "data" / "agents").is_dir()


def test_entries_that_python_made_and_nobody_stored():
    made = RegistryEntry("x", "X", "http://x", ["cap"], moment(), moment())
    made.capabilities = None
    made.anything = 5
    assert (made.capabilities, made.anything) == (None, 5)
    assert not entry(last_heartbeat=datetime.now(UTC).isoformat()).is_expired()
    old = entry(last_heartbeat=moment(0).isoformat())
    assert old.is_expired()
    assert not old.is_alive()
