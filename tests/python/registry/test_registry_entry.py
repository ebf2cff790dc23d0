"""Entries from their wire form: what the core reads says the same as what Python makes of the same values."""

import pytest
from registry_nodes import wire, without

from peercore.services.distributed_registry import EntryStatus, RegistryEntry
from peercore.services.entry_validator import EntrySignatureValidator, ValidationResult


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
