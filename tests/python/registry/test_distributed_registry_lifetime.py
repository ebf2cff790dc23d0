"""Entries, registries and the collector: who outlives whom, cycles, weak references, threads, copies."""

import asyncio
import copy
import dataclasses
import datetime
import functools
import gc
import pickle
import threading
import unittest.mock
import weakref

import pytest
from registry_nodes import NOW, NOW_MS, check, entry, gossip, ids, make, moment, over_the_wire, rejected, state, wire
from stack_process import run_code

from peercore.services.distributed_registry import DistributedRegistry, EntryStatus, RegistryEntry, VectorClock


def filled(*names):
    registry = make()
    gossip(registry, *(wire(name, vector_clock={"a": 1}) for name in names))
    return registry


# -- entries beside their registry


def test_an_entry_whose_list_was_replaced_can_be_freed():
    code = """
        import asyncio
        from peercore.services.distributed_registry import DistributedRegistry

        registry = DistributedRegistry("here")
        entry = asyncio.run(registry.register_local("x", "X", "http://x", ["old"]))
        held, entry.capabilities = entry.capabilities, ["new"]
        del registry._entries["x"], entry
        print(registry.find_by_capability("new"))
    """
    assert run_code(code, environ={"PYTHONMALLOC": "malloc_debug"}) == "[]\n"  # reading freed memory crashes


def test_held_lists_stay_live_while_other_entries_go():
    registry = filled(*"uvwxyz")
    held = {each.entity_id: each.capabilities for each in registry.get_all_entries()}
    for name in "uzw":
        del registry._entries[name]
    for capabilities in held.values():
        capabilities.append("new")
    assert ids(registry.find_by_capability("new")) == list("vxy")


def test_entries_outlive_their_registry():
    registry = filled("x", "y")
    held, untouched = registry.get_all_entries()
    held.capabilities.append("new")
    clock = held.vector_clock
    before = over_the_wire(held.to_dict())
    del registry
    gc.collect()
    assert held.to_dict() == before
    assert held.capabilities == ["cap", "new"]
    assert held.vector_clock is clock
    assert untouched.to_dict() == wire("y", vector_clock={"a": 1})
    held.endpoint = "anything"
    held.version = None
    assert (held.endpoint, held.version) == ("anything", None)


@pytest.mark.parametrize("way", ["delete", "clean", "replace", "clear", "assign"])
def test_an_entry_that_is_gone_is_the_callers(way):
    registry = filled("x")
    held = registry.get_entry("x")
    before = held.to_dict()
    ways = {
        "delete": lambda: registry._entries.__delitem__("x"),
        "clean": lambda: (registry._clock.advance(121), registry.cleanup_expired()),
        "replace": lambda: registry._entries.update(x=entry(endpoint="http://other")),
        "clear": lambda: registry._entries.clear(),
        "assign": lambda: setattr(registry, "_entries", {}),
    }
    ways[way]()
    assert held.to_dict() == before
    held.capabilities.append("mine")
    held.endpoint = "http://mine"
    held.last_heartbeat = moment(5)
    assert registry.find_by_capability("mine") == []
    assert [each.endpoint for each in registry.get_all_entries()] in ([], ["http://other"])
    check(registry)


def test_code_that_runs_while_entries_go_sees_whole_ones():
    registry, seen = make(), []
    gossip(registry, *(wire(name, endpoint=f"http://{name * 60}") for name in "xyz"))
    first, second, last = registry.get_all_entries()
    before = [second.to_dict(), last.to_dict()]

    def look():
        new = entry("new", last_heartbeat=moment(NOW + 121).isoformat())
        seen.append([second.to_dict(), last.to_dict()])
        registry.merge_entry(new)  # takes a place that has just become free
        seen.append(new)

    weakref.finalize(first, look)
    del first
    registry._clock.advance(121)
    assert registry.cleanup_expired() == 3
    assert [second.to_dict(), last.to_dict()] == before == seen[0]
    assert registry.get_all_entries() == [seen[1]]
    check(registry)


def test_an_entry_that_is_gone_can_be_stored_again():
    registry = filled("x")
    held = registry._entries.pop("x")
    held.capabilities.append("new")
    held.last_heartbeat = moment(NOW - 5)
    registry._entries["x"] = held
    assert registry.get_entry("x") is held
    assert ids(registry.find_by_capability("new")) == ["x"]
    check(registry)


def test_an_entry_of_one_registry_is_copied_into_another():
    one, other = filled("x"), make("other")
    held = one.get_entry("x")
    other._entries["x"] = held
    assert one.get_entry("x") is held is not other.get_entry("x")
    held.endpoint = "http://changed"
    assert other.get_entry("x").endpoint == "http://x"
    check(one)
    check(other)


def test_attributes_of_the_callers_own():
    registry = filled("x")
    registry.get_entry("x").note = ["mine"]
    gossip(registry, wire(hlc=[5, 5], endpoint="http://new"))
    assert registry.get_entry("x").endpoint == "http://new"
    registry.anything = 1
    assert registry.anything == 1


# -- the collector


def test_weak_references():
    registry = filled("x")
    held = registry.get_entry("x")
    registry_reference, entry_reference = weakref.ref(registry), weakref.ref(held)
    del held
    gc.collect()
    assert entry_reference() is registry.get_entry("x")
    del registry._entries["x"]
    gc.collect()
    assert entry_reference() is None
    del registry
    gc.collect()
    assert registry_reference() is None


@pytest.mark.parametrize(
    "tie",
    [
        lambda registry: setattr(registry.get_entry("x"), "owner", registry),
        lambda registry: registry.add_gossip_callback(lambda *_: registry),
        lambda registry: registry.get_entry("x").capabilities.append(registry),
        lambda registry: registry.get_entry("x").vector_clock.clocks.update(a=registry),
        lambda registry: setattr(registry.get_entry("x").vector_clock, "owner", registry),
        lambda registry: setattr(registry, "_clock", lambda bound=registry: bound),
        lambda registry: registry._peers.update(me=registry),
    ],
)
def test_cycles_are_collected(tie):
    registry = filled("x")
    reference = weakref.ref(registry)
    tie(registry)
    del registry
    gc.collect()
    assert reference() is None


def test_a_free_entry_that_holds_itself_is_collected():
    made = entry()
    reference = weakref.ref(made)
    made.capabilities = [made]
    made.endpoint = made
    del made
    gc.collect()
    assert reference() is None


def test_an_entry_kept_alive_by_a_cycle_through_its_registry_is_whole_in_its_finalizer():
    seen = []

    class Watched(RegistryEntry):
        def __del__(self):
            seen.append((self.entity_id, list(self.capabilities), self.vector_clock.clocks, self.endpoint))

    registry = make()
    registry._entries["x"] = made = Watched.from_dict(wire(vector_clock={"a": 1}))
    assert made.capabilities == ["cap"]
    made.owner = registry
    del registry, made
    gc.collect()
    assert seen == [("x", ["cap"], {"a": 1}, "http://x")]


def collected_during(call, finalizer):
    """Call it so that the collector runs `finalizer` amid it, where this Python does that; the result."""

    class Garbage:
        def __del__(self):
            finalizer()

    threshold = gc.get_threshold()
    gc.collect()
    gc.disable()
    garbage = Garbage()
    garbage.itself = garbage
    del garbage
    spare = [[] for _ in range(9)]  # so many more objects than were freed
    gc.set_threshold(len(spare), 1, 1)
    gc.enable()
    try:
        return call()
    finally:
        gc.set_threshold(*threshold)


@pytest.mark.parametrize("field", ["capabilities", "vector_clock"])
def test_a_finalizer_may_change_the_entry_that_is_read(field):
    long = [f"capability {number}" for number in range(40)]
    for _ in range(50):
        registry = make()
        gossip(registry, wire(capabilities=long, vector_clock=dict.fromkeys(long, 1)))
        held = registry.get_entry("x")
        read = collected_during(
            functools.partial(getattr, held, field),
            lambda: setattr(registry.get_entry("x"), "capabilities", ["other"]),  # noqa: B023
        )
        assert read in (long, ["other"], VectorClock(dict.fromkeys(long, 1)))
        check(registry)


@pytest.mark.parametrize("copy_on_read", [False, True])
def test_a_finalizer_may_remove_the_entry_that_is_asked_for(copy_on_read):
    registry = make(copy_on_read=copy_on_read)
    gossip(registry, wire())

    def replace():
        registry._entries.clear()
        gossip(registry, wire("y"))

    found = collected_during(functools.partial(registry._table.get, "x", NOW), replace)
    assert found is None or found.to_dict() == wire()


def test_a_time_zone_may_change_the_entry_that_it_is_set_for():
    registry = filled("x")
    held, names = registry.get_entry("x"), ["y" * 500, "z" * 900]

    class Zone(datetime.tzinfo):
        def utcoffset(self, when):
            if names:
                held.entity_name = names.pop()
            return datetime.timedelta(0)

    held.registered_at = moment(NOW).replace(tzinfo=Zone())
    assert (held.entity_name, held.endpoint, held.registered_at) == ("y" * 500, "http://x", moment(NOW))
    check(registry)


# -- copies


def test_registries_are_not_copied():
    for make_copy in (copy.copy, copy.deepcopy, pickle.dumps):
        with pytest.raises(TypeError):
            make_copy(make())


@pytest.mark.parametrize("stored", [True, False])
def test_copies_and_pickles_of_an_entry(stored):
    registry = filled("x")
    original = registry.get_entry("x") if stored else registry._entries.pop("x")
    original.public_key = "k"
    made = [copy.copy(original), copy.deepcopy(original), dataclasses.replace(original)]
    made += [pickle.loads(pickle.dumps(original, protocol)) for protocol in range(pickle.HIGHEST_PROTOCOL + 1)]
    for each in made:
        assert each == original
        assert each is not original
        assert type(each) is RegistryEntry
        each.endpoint = "http://copy"
        assert original.endpoint == "http://x"
    assert [each.public_key for each in made] == ["k", "k", None, *["k"] * (len(made) - 3)]
    assert dataclasses.asdict(original)["vector_clock"] == {"clocks": {"a": 1}}
    check(registry)


def test_a_deep_copy_shares_nothing():
    original = filled("x").get_entry("x")
    made = copy.deepcopy(original)
    made.capabilities.append("new")
    made.vector_clock.clocks["b"] = 1
    assert (original.capabilities, original.vector_clock.clocks) == (["cap"], {"a": 1})


# -- subclasses


def test_an_overridden_merge_entry_sees_what_arrives():
    class Watched(DistributedRegistry):
        def merge_entry(self, each):
            if each.endpoint == "http://odd":
                raise LookupError("odd")
            return each.endpoint != "http://unwanted" and super().merge_entry(each)

    registry = Watched("here", clock=make()._clock)
    gossip(
        registry,
        wire("a"),
        wire("b", endpoint="http://unwanted"),
        wire("c", endpoint="http://odd"),
        wire("d", hlc="12"),
        wire("e"),
    )
    assert (ids(registry.get_all_entries()), rejected(registry)) == (["a", "e"], {"wrong_type": 1})


def test_a_patched_merge_entry_of_the_class_sees_what_arrives():
    registry = make()
    with unittest.mock.patch.object(DistributedRegistry, "merge_entry", autospec=True) as merge_entry:
        gossip(registry, wire("a"))
    assert [call.args[1].entity_id for call in merge_entry.call_args_list] == ["a"]
    assert len(registry._entries) == 0
    gossip(registry, wire("a"))
    assert len(registry._entries) == 1


async def test_an_overridden_digest_is_the_one_that_is_sent():
    class Quiet(DistributedRegistry):
        def get_digest(self):
            return {"x": 7}

    registry, sent = Quiet("here", clock=make()._clock), []
    registry.add_gossip_callback(lambda to, message: sent.append(message["digest"]))
    await registry._do_gossip_round()
    assert sent == [{"x": 7}]


def test_stored_entries_of_a_subclass_stay_what_they_are():
    class Special(RegistryEntry):
        @property
        def label(self):
            return f"{self.entity_name}!"

    registry = make()
    registry._entries["x"] = Special.from_dict(wire())
    assert registry.merge_entry(Special.from_dict(wire("y")))
    assert [each.label for each in registry.get_all_entries()] == ["X!", "Y!"]
    check(registry)


# -- threads


def test_four_threads_merge_while_one_reads():
    registry, errors, done = make(), [], threading.Event()

    def merge(number):
        try:
            for step in range(300):
                name = f"{step % 40}"
                gossip(registry, wire(name, hlc=[NOW_MS, step * 4 + number], capabilities=["cap", f"t{number}"]))
                registry.merge_entry(entry(f"own {number} {step % 10}", hlc=[NOW_MS, step]))
                if (held := registry.get_entry(name)) is not None:  # another thread may have taken it out again
                    held.capabilities.append(f"more {number}")
                if step % 50 == 0:
                    registry._entries.pop(name, None)
                    registry.cleanup_expired()
        except Exception as error:
            errors.append(error)

    def read():
        try:
            while not done.is_set():
                for each in registry.get_all_entries():
                    assert each.entity_id
                registry.find_by_capability("t1")
                registry.get_digest()
                registry.get_stats()
                registry.wire_entries()
                registry.on_gossip("reader", {"type": "gossip_digest", "digest": {}, "stamps": {}})
        except Exception as error:
            errors.append(error)

    mergers = [threading.Thread(target=merge, args=(number,)) for number in range(4)]
    reader = threading.Thread(target=read)
    for thread in (*mergers, reader):
        thread.start()
    for thread in mergers:
        thread.join()
    done.set()
    reader.join()
    assert errors == []
    assert len(registry._entries) >= 70
    check(registry)


def test_registrations_in_threads_have_stamps_of_their_own():
    registry, stamps = make(), []

    def register(number):
        for step in range(50):
            made = asyncio.run(registry.register_local(f"{number} {step}", "X", "http://x", []))
            stamps.append((made.hlc, made.version))

    threads = [threading.Thread(target=register, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len({hlc for hlc, _ in stamps}) == len({version for _, version in stamps}) == 200
    check(registry)


def test_values_of_entries_are_the_types_of_v1_2():
    found = filled("x").get_entry("x")
    assert type(found.capabilities) is list
    assert type(found.hlc) is tuple
    assert type(found.vector_clock) is VectorClock
    assert found.status is EntryStatus.ACTIVE
    assert state(filled("x")) == {"x": wire(vector_clock={"a": 1})}
