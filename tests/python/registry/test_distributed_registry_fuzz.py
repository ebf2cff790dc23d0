"""Arbitrary Python objects as gossip: nothing raises, and every answer stays what a scan would say."""

import contextlib
import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from registry_hostile import FIELDS, MESSAGES, SENDERS, VALUES, Misbehaves, OddZone, entries
from registry_nodes import NOW_MS, Recorder, check, entry, gossip, make, rejected

from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry

ROUNDS = settings(max_examples=40, suppress_health_check=list(HealthCheck))


@contextlib.contextmanager
def misbehaving(act):
    """Meanwhile the misbehaving values do this."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Misbehaves, "act", staticmethod(act))
        yield


def fail():
    raise LookupError("not with me")


def filled(**options):
    registry = make(**options)
    Recorder(registry)
    gossip(registry, *(entry(name, hlc=[NOW_MS, 0]) for name in "uvwx"))
    return registry


class Meddler:
    """Changes the registry from inside whatever looks at a hostile value; now and then raises besides."""

    def __init__(self, registry, seed):
        self.registry = registry
        self.chance = random.Random(seed)
        self.left = 50
        self.count = 0

    def __call__(self):
        if self.left <= 0:
            return
        self.left -= 1
        self.count += 1
        actions = [self.clear, self.remove, self.add, self.gossip, self.merge, self.change, self.clean, self.ask, fail]
        self.chance.choice(actions)()

    def clear(self):
        self.registry._entries.clear()

    def remove(self):
        self.registry._entries.pop(self.chance.choice("uvwxyz"), None)

    def add(self):
        name = f"{self.chance.choice('uvwxyz')}{self.chance.choice(['', self.count])}"
        self.registry._entries[name] = entry(name, capabilities=["cap", name], hlc=[NOW_MS + self.count, 0])

    def gossip(self):
        gossip(self.registry, *(entry(name, hlc=[NOW_MS + self.count, 1]) for name in "xyz"), sender="meddler")

    def merge(self):
        name = self.chance.choice("uvwxyz")
        self.registry.merge_entry(entry(name, capabilities=["merged"], hlc=[NOW_MS + self.count, 2]))

    def change(self):
        for each in self.registry.get_all_entries()[:2]:
            each.capabilities.append(f"new {self.count}")
            each.version += 1

    def clean(self):
        self.registry.cleanup_expired()

    def ask(self):
        self.registry.get_digest()
        self.registry.get_all_entries()
        self.registry.get_stats()


def expect_answers(registry):
    """It works as before: indexes, statistics, and a valid entry that arrives."""
    check(registry)
    assert all(isinstance(count, int) and count > 0 for count in rejected(registry).values())
    gossip(registry, entry("fresh", hlc=[NOW_MS + 1000, 0]))
    assert registry.get_entry("fresh") is not None
    check(registry)


@pytest.mark.integration
@ROUNDS
@given(messages=st.lists(st.tuples(SENDERS, MESSAGES), min_size=1, max_size=4))
def test_messages_of_anything(messages):
    registry = filled()
    for sender, message in messages:
        assert registry.on_gossip(sender, message) is None
    expect_answers(registry)


@ROUNDS
@given(messages=st.lists(st.tuples(SENDERS, MESSAGES), min_size=1, max_size=4))
def test_values_that_raise_when_they_are_looked_at(messages):
    registry = filled()
    with misbehaving(fail):
        for sender, message in messages:
            assert registry.on_gossip(sender, message) is None
    expect_answers(registry)


@pytest.mark.parametrize("base", [str, list])
async def test_a_sender_that_cannot_be_compared_may_ask_to_forward(base):
    class Sender(base):
        __hash__ = None

        def __eq__(self, other):
            fail()

    owner, registry = DistributedRegistry("there"), DistributedRegistry("here")
    await owner.register_local("x", "X", "http://x", ["cap"])
    message = {"type": "gossip_entries", "entries": [owner.get_entry("x").to_dict()], "forward": True}
    registry.on_gossip(Sender("there"), message)
    assert registry.get_entry("x").endpoint == "http://x"


@pytest.mark.integration
@ROUNDS
@given(messages=st.lists(st.tuples(SENDERS, MESSAGES), min_size=1, max_size=4), seed=st.integers(0, 2**32))
def test_values_that_change_the_registry_when_they_are_looked_at(messages, seed):
    registry = filled()
    with misbehaving(Meddler(registry, seed)):
        for sender, message in messages:
            assert registry.on_gossip(sender, message) is None
    expect_answers(registry)


@ROUNDS
@given(found=entries(), seed=st.none() | st.integers(0, 2**32))
def test_entries_of_anything_are_merged_or_refused(found, seed):
    registry = filled()
    made = object_of(found)
    with misbehaving(fail if seed is None else Meddler(registry, seed)):
        assert registry.merge_entry(made) in (True, False)
    expect_answers(registry)


@ROUNDS
@given(found=entries(), seed=st.none() | st.integers(0, 2**32))
def test_entries_of_anything_are_put_or_raise(found, seed):
    registry = filled()
    made = object_of(found)
    act = fail if seed is None else Meddler(registry, seed)
    with misbehaving(act), contextlib.suppress(TypeError, ValueError, LookupError):
        registry._entries["x"] = made
    expect_answers(registry)


CHANGES = st.tuples(st.sampled_from([*FIELDS, "public_key"]), VALUES)


@ROUNDS
@given(changes=st.lists(CHANGES, max_size=4), seed=st.integers(0, 9))
def test_fields_of_a_stored_entry_take_a_value_or_raise(changes, seed):
    registry = filled()
    stored = registry.get_entry("x")
    for name, value in changes:
        before = registry._entries.get("x"), getattr(stored, name, None)
        with misbehaving(fail if seed == 0 else Meddler(registry, seed)):
            try:
                setattr(stored, name, value)
            except TypeError, ValueError, LookupError:
                unchanged = registry._entries.get("x") is stored is before[0] and seed == 0
                assert not unchanged or getattr(stored, name) == before[1]
    expect_answers(registry)


def object_of(fields):
    """An entry that holds what the dict holds, unchecked."""
    made = RegistryEntry.__new__(RegistryEntry)
    for name in [*FIELDS, "public_key"]:
        if dict.__contains__(fields, name):
            setattr(made, name, dict.__getitem__(fields, name))
    return made


class Duck:
    """Something with the attributes of an entry, whose times are made when they are asked for."""

    def __init__(self, name):
        self.entry = entry(name, endpoint="http://outer")

    def __getattr__(self, name):
        value = getattr(self.entry, name)
        return value.replace(tzinfo=OddZone()) if name in ("registered_at", "last_heartbeat") else value


@pytest.mark.parametrize("way", ["gossip", "merge", "merge a duck", "put"])
def test_an_entry_is_read_whole_whatever_is_merged_meanwhile(way):
    registry, outer = filled(), Duck("outer")
    plain = {name: getattr(outer, name) for name in FIELDS}
    ways = {
        "gossip": lambda: gossip(registry, {**plain, "status": "active", "vector_clock": {}}),
        "merge": lambda: registry.merge_entry(RegistryEntry(**plain)),
        "merge a duck": lambda: registry.merge_entry(outer),
        "put": lambda: registry._entries.update(outer=RegistryEntry(**plain)),
    }

    def merge_another():
        inner = entry("inner", endpoint="http://inner", hlc=[NOW_MS, len(registry._entries)])
        registry.merge_entry(inner)
        gossip(registry, inner)

    with misbehaving(merge_another):
        ways[way]()
    found = {name: each for name, each in registry._entries.items() if name in ("inner", "outer")}
    assert {name: each.endpoint for name, each in found.items()} == {"inner": "http://inner", "outer": "http://outer"}
    assert (found["outer"].hlc, found["outer"].registered_at) == ((0, 0), plain["registered_at"])
    check(registry)


# -- the ways through Python: overrides and validators


class Accepts:
    """A validator that looks at an entry and finds it good."""

    class Result:
        valid, reason = True, None

    def validate_entry(self, each):
        repr(each.entity_id)
        return self.Result


@pytest.mark.integration
@ROUNDS
@given(messages=st.lists(st.tuples(SENDERS, MESSAGES), min_size=1, max_size=3), raising=st.booleans())
def test_messages_of_anything_where_python_code_looks_at_them(messages, raising):
    from peercore.services.distributed_registry import DistributedRegistry

    class Watched(DistributedRegistry):
        def merge_entry(self, each):
            return super().merge_entry(each)

        def get_entries_since(self, versions):
            return super().get_entries_since(versions)

    for registry in (make(validator=Accepts(), require_signatures=False), Watched("here", clock=make()._clock)):
        Recorder(registry)
        with misbehaving(fail if raising else lambda: None):
            for sender, message in messages:
                assert registry.on_gossip(sender, message) is None
        expect_answers(registry)
