"""The registries' rules in both C++ and Python: an entry's dict, gossip, liveness, expiry and vector clocks."""

import itertools
from unittest.mock import patch

import pytest
from agents import Clock, at, made
from registry_nodes import NOW, entry, ids, make, moment, rejected, state, wire, without

from peercore import _core
from peercore.registry.service_info import alive_at
from peercore.services.distributed_registry import DistributedRegistry, EntryStatus, RegistryEntry, VectorClock
from peercore.services.entry_validator import EntrySignatureValidator, ValidationResult
from peercore.services.registry import ServiceInfo

DAY_S = 86_400


class Derived(RegistryEntry):
    """Python makes its instances, whatever the wire form."""


UNUSUAL = [
    {"entity_id": "é€😀"},
    {"entity_id": "\ud800"},
    {"entity_name": None},
    {"entity_name": 5},
    {"endpoint": "x" * 10_000},
    {"capabilities": ["b", "a", "b"]},
    {"capabilities": ("b", "a")},
    {"capabilities": "ab"},
    {"capabilities": []},
    {"capabilities": [1, None]},
    {"capabilities": 5},
    {"registered_at": "2026-01-02T03:04:05"},
    {"registered_at": "2026-01-02T03:04:05+05:30"},
    {"registered_at": "2026-01-02 03:04:05.500Z"},
    {"registered_at": "20260102T030405Z"},
    {"registered_at": "yesterday"},
    {"last_heartbeat": 5},
    {"last_heartbeat": "0001-01-01T00:00:00+00:00"},
    {"version": True},
    {"version": -1},
    {"version": 2**70},
    {"version": "1"},
    {"node_id": None},
    {"signature": ""},
    {"signature": "text"},
    {"status": "tombstone"},
    {"status": "gone"},
    {"status": EntryStatus.TOMBSTONE},
    {"vector_clock": {"b": 2, "a": 1}},
    {"vector_clock": {"a": 0}},
    {"vector_clock": {"a": "1"}},
    {"vector_clock": None},
    {"hlc": (7, 8)},
    {"hlc": [7, 8, 9]},
    {"hlc": [1.5, 0]},
    {"public_key": "key", "signature_v2": "text"},
    {"public_key": None, "colour": "red"},
]


@pytest.mark.parametrize("fields", [{}, *UNUSUAL], ids=repr)
def test_an_entry_read_by_the_core_is_the_one_that_python_makes(fields):
    outcomes = []
    for cls in (RegistryEntry, Derived):
        try:
            made = cls.from_dict(wire(**fields))
            names = (*RegistryEntry.__dataclass_fields__, "public_key", "signature_v2")
            outcomes.append([(name, value, type(value)) for name in names for value in [getattr(made, name)]])
        except (TypeError, ValueError, AttributeError) as error:
            outcomes.append((type(error), str(error)))
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize("missing", [*wire()])
def test_keys_that_may_be_missing_are_the_same_for_both(missing):
    short = without(wire(), missing)
    made = []
    for cls in (RegistryEntry, Derived):
        try:
            made.append(cls.from_dict(short).to_dict())
        except KeyError as error:
            made.append(error.args)
    assert made[0] == made[1]


@pytest.mark.parametrize("scheme", ["v1", "v2"])
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"entity_id": "é€😀", "capabilities": ["b", "ü", "a"]},
        {"registered_at": "2026-01-02T03:04:05+05:30", "status": "tombstone"},
        {"vector_clock": {"b": 2, "a": 1}, "hlc": [7, 8], "version": 2**60},
    ],
    ids=repr,
)
def test_a_signature_is_about_the_same_bytes_for_both(scheme, fields):
    validator = EntrySignatureValidator(signature_scheme=scheme)
    signed = validator.sign_entry(RegistryEntry.from_dict(wire(**fields)), bytes(32)).to_dict()
    validator.add_trusted_key(signed["public_key"])
    assert validator.validate_entry(RegistryEntry.from_dict(signed)) == ValidationResult(True)
    assert validator.validate_entry(Derived.from_dict(signed)) == ValidationResult(True, cached=True)


def around(*limits):
    """Return each limit in seconds, and its neighbours at a distance of a microsecond and of half a second."""
    return [limit + offset for limit in limits for offset in (-0.5, -1e-6, 0, 1e-6, 0.5)]


@pytest.mark.parametrize("compat", [None, "v1.2"])
@pytest.mark.parametrize(("timeout", "skew"), [(60, 60), (1, 0), (2.5, 0.25), (3600, DAY_S)])
def test_an_agent_is_alive_for_the_index_when_it_is_for_python(tmp_path, compat, timeout, skew):
    registry = made(tmp_path, auto_save=False, clock=Clock(), compat=compat)
    ages = around(0, timeout, -skew, DAY_S, DAY_S + timeout, -DAY_S, timeout - DAY_S)
    agents = {str(age): ServiceInfo(str(age), "A", "http://a", ["x"], at(0), at(-age)) for age in ages}
    registry._services.update(agents)
    alive = [name for name, agent in agents.items() if alive_at(agent, at(0), timeout, skew, compat == "v1.2")]
    assert 0 < len(alive) < len(agents)

    select = registry._table.select  # unlike the public queries, it never falls back to Python
    assert ids(select(True, timeout, skew)) == ids(select(True, timeout, skew, "x")) == alive
    assert ids(select(False, timeout, skew)) == [name for name in agents if name not in alive]


@pytest.mark.parametrize("status", ["active", "tombstone"])
@pytest.mark.parametrize("age", around(0, 120))
def test_an_entry_has_expired_for_the_table_when_it_has_for_python(status, age):
    registry, stored = make(), entry(status=status, last_heartbeat=moment(NOW - age).isoformat())
    registry._entries["x"] = stored
    with patch("time.time", return_value=NOW):
        in_python = stored.is_expired()
    in_the_table = "x" not in registry._table.digest(NOW)
    assert in_python == in_the_table == (status == "active" and age > 120)


def test_vector_clocks_have_the_same_order_in_a_merge_as_in_python():
    def native_order(first, second):
        """v1.2's merge goes by the clocks. If they are equal or concurrent, its argument wins."""
        a, b = entry(vector_clock=first), entry(vector_clock=second)
        return (a.merge(b, merge_policy="v1.2") is a) - (b.merge(a, merge_policy="v1.2") is b)

    clocks = [
        {node: count for node, count in zip(("é", "ab", "a"), counts, strict=True) if count is not None}
        for counts in itertools.product((None, 0, 1, 2**40), repeat=3)
    ]
    for first, second in itertools.combinations_with_replacement(clocks, 2):
        assert native_order(first, second) == VectorClock(first).compare(VectorClock(second)), (first, second)


async def test_the_vector_clock_of_a_node_merges_and_increments_as_in_python():
    registry, expected = make("here"), VectorClock()
    for received in ({"a": 3, "z": 1}, {"a": 2, "é": 5}, {}, {"z": 2**40, "here": 1}):
        registry.merge_entry(entry("theirs", vector_clock=received))
        await registry.register_local("mine", "Mine", "http://mine", [])
        expected = expected.merge(VectorClock(received)).increment("here")
        assert registry._vector_clock == expected


@pytest.mark.parametrize("fields", [{}, {"status": "tombstone"}, {"vector_clock": {"b": 2, "a": 1}, "hlc": [7, 8]}])
def test_an_entry_has_the_same_dict_for_both(fields):
    one = entry(**fields)
    by_core = _core.entry_to_wire(one, True)
    with patch.object(_core, "entry_to_wire", return_value=None):
        assert list(one.to_dict().items()) == list(by_core.items())


class Overriding(DistributedRegistry):
    """Python dispatches its gossip."""

    def merge_entry(self, entry):
        return super().merge_entry(entry)

    def get_entries_since(self, digest):
        return super().get_entries_since(digest)


GOSSIP = [
    {"type": "gossip_entries", "entries": [wire("a", version=2), wire("b"), wire("c", hlc="12"), 5]},
    {"type": "gossip_entries", "entries": []},
    {"type": "gossip_entries", "entries": "a"},
    {"type": "gossip_entries"},
    {"type": "gossip_digest", "digest": {}},
    {"type": "gossip_digest", "digest": {"a": 1}},
    {"type": "gossip_digest", "digest": {"a": "1"}},
    {"type": "gossip_digest"},
    {"type": "unknown"},
    {},
    None,
]


@pytest.mark.parametrize("message", GOSSIP, ids=lambda message: f"{message!r:.50}")
async def test_a_gossip_message_has_the_same_effects_for_both(message):
    def effects(cls):
        registry = cls("here", clock=make()._clock)
        sent = []
        registry.add_gossip_callback(lambda *each: sent.append(each))
        registry.merge_entry(entry("a"))
        registry.on_gossip("sender", message)
        return state(registry), rejected(registry), sorted(registry._known_nodes), sent

    assert effects(DistributedRegistry) == effects(Overriding)
