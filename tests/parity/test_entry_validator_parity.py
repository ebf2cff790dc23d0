"""Entry signatures are those of v1.2: the same test on the baseline and on ours.

What differs on purpose is in entry_validator_differences.py and nowhere else. The baseline signs with the package
``ed25519`` or what stands in for it: its results are those of v1.2 where the package is installed.
"""

from __future__ import annotations

import base64
import dataclasses
import inspect
from datetime import datetime
from typing import Any

import pytest
from registry_sides import MOMENT, PUBLIC_KEY, SEED, SIDES, SIGNATURE, Side, base64_of, positional

SIGNATURES: dict[str, dict[str, list[Any]]] = {
    "EntrySignatureValidator": {
        "validate_entry": ["entry"],
        "sign_entry": ["entry", "private_key"],
        "get_stats": [],
    },
    "LRUCache": {"get": ["key"], "set": ["key", "value"]},
    "KeyManager": {"generate_keypair": ["entity_id"], "get_private_key": ["entity_id"], "export_key": ["entity_id"]},
}
METHODS = [(name, method) for name, methods in SIGNATURES.items() for method in methods]
OTHER_SEED = bytes(32)


def made(registry: Side, name: str) -> Any:
    return registry.validator() if name == "EntrySignatureValidator" else getattr(registry.signatures, name)()


# -- small parts


def test_validation_result(registry: Side) -> None:
    cls = registry.signatures.ValidationResult
    assert [field.name for field in dataclasses.fields(cls)] == ["valid", "reason", "cached"]
    assert (cls(True).reason, cls(True).cached) == (None, False)
    assert cls(False, "why", True) == cls(valid=False, reason="why", cached=True) != cls(False, "why")
    assert repr(cls(True)) == "ValidationResult(valid=True, reason=None, cached=False)"


def test_lru_cache(registry: Side) -> None:
    assert positional(registry.signatures.LRUCache) == [("maxsize", 1000)]
    cache = registry.signatures.LRUCache(maxsize=2)
    assert cache.get("a") is None
    assert cache.set("a", 1) is None
    cache.set("b", 2)
    assert ("a" in cache, "c" in cache) == (True, False)
    assert cache.get("a") == 1
    cache.set("c", 3)
    assert [cache.get(key) for key in "abc"] == [1, None, 3]
    cache.set(key="a", value=9)
    cache.set("d", 4)
    assert [cache.get(key) for key in "acd"] == [9, None, 4]


def test_lru_cache_of_falsy_values(registry: Side) -> None:
    cache = registry.signatures.LRUCache()
    cache.set("a", False)
    assert cache.get("a") is False
    assert "a" in cache
    assert cache


def test_looking_with_in_does_not_refresh(registry: Side) -> None:
    cache = registry.signatures.LRUCache(2)
    cache.set("a", 1)
    cache.set("b", 2)
    assert "a" in cache
    cache.set("c", 3)
    assert "a" not in cache


def test_constants_and_constructors(registry: Side) -> None:
    module = registry.signatures
    assert (module.EntrySignatureValidator.CACHE_SIZE, module.EntrySignatureValidator.CACHE_TTL) == (10000, 300)
    assert positional(module.EntrySignatureValidator) == [("trusted_keys", None)]
    assert positional(module.KeyManager) == [("key_dir", None)]
    assert module.HAS_ED25519 is True
    assert module.EntrySignatureValidator()
    assert module.KeyManager()


@pytest.mark.parametrize(("name", "method"), METHODS)
def test_methods(registry: Side, name: str, method: str) -> None:
    found = getattr(made(registry, name), method)
    assert positional(found) == SIGNATURES[name][method]
    assert not inspect.iscoroutinefunction(found)


# -- signing


def test_the_reference_vector(registry: Side) -> None:
    entry = registry.signed_entry()
    assert (entry.signature, entry.public_key) == (SIGNATURE, PUBLIC_KEY)
    assert registry.validator().validate_entry(entry) == registry.signatures.ValidationResult(True)


@pytest.mark.parametrize("key", [SEED, SEED + base64.b64decode(PUBLIC_KEY)])
def test_keys_of_both_lengths(registry: Side, key: bytes) -> None:
    keys = registry.key_manager()
    assert keys.get_private_key("a") is None
    assert keys.export_key("a") is None
    keys.load_key("a", base64_of(key))
    assert keys.export_key("a") == base64_of(SEED + base64.b64decode(PUBLIC_KEY))
    entry = registry.signed_entry()
    assert registry.validator().sign_entry(entry, keys.get_private_key("a")) is entry
    assert entry.signature == SIGNATURE


def test_generated_keys(registry: Side) -> None:
    keys = registry.key_manager()
    private_key, public_key = keys.generate_keypair("a")
    assert len(base64.b64decode(public_key, validate=True)) == 32
    exported = base64.b64decode(keys.export_key("a"), validate=True)
    assert (len(exported), base64_of(exported[32:])) == (64, public_key)
    assert keys.get_private_key("a") is private_key
    assert keys.generate_keypair("b")[1] != public_key
    entry = registry.validator().sign_entry(registry.entry(), private_key)
    assert entry.public_key == public_key
    assert registry.validator().validate_entry(entry).valid is True


@pytest.mark.parametrize("capabilities", [[], ["b", "a"], ["ä", '"', "\\", "\x7f", "\U0001f600"], ["a", "a"]])
@pytest.mark.parametrize("fields", [{}, {"version": 12345}, {"node_id": ""}, {"endpoint": "http://ä?x=1&y=2"}])
def test_signatures_are_the_same_everywhere(registry: Side, capabilities: list[str], fields: dict[str, Any]) -> None:
    expected = Side(SIDES[0], registry.folder).signed_entry(capabilities=capabilities, **fields)
    entry = registry.signed_entry(capabilities=capabilities, **fields)
    assert entry.signature == expected.signature


@pytest.mark.parametrize("signer", SIDES)
def test_each_side_validates_what_the_others_sign(registry: Side, signer: str) -> None:
    signed = Side(signer, registry.folder).signed_entry(version=3)
    entry = registry.distributed.RegistryEntry.from_dict(signed.to_dict())
    entry.public_key = signed.public_key
    assert registry.validator().validate_entry(entry).valid is True
    entry.version = 4
    assert registry.validator().validate_entry(entry).valid is False


def test_create_signed_entry(registry: Side) -> None:
    keys, validator = registry.key_manager(), registry.validator()
    keys.load_key("x", base64_of(SEED))
    entry = registry.signatures.create_signed_entry(
        entity_id="x",
        entity_name="X",
        endpoint="http://x",
        capabilities=["a"],
        node_id="here",
        key_manager=keys,
        validator=validator,
    )
    assert type(entry) is registry.distributed.RegistryEntry
    assert (entry.entity_id, entry.entity_name, entry.endpoint, entry.capabilities) == ("x", "X", "http://x", ["a"])
    assert (entry.version, entry.node_id, entry.public_key) == (1, "here", PUBLIC_KEY)
    assert entry.registered_at == entry.last_heartbeat
    assert validator.validate_entry(entry).valid is True
    assert positional(registry.signatures.create_signed_entry) == [
        *("entity_id", "entity_name", "endpoint", "capabilities", "node_id", "key_manager", "validator")
    ]


def test_create_signed_entry_makes_a_missing_key(registry: Side) -> None:
    keys = registry.key_manager()
    entry = registry.signatures.create_signed_entry("x", "X", "http://x", [], "here", keys, registry.validator())
    assert base64_of(base64.b64decode(keys.export_key("x"))[32:]) == entry.public_key


# -- validating


SIGNED_FIELDS = {
    "entity_id": "agent-2",
    "endpoint": "http://evil",
    "capabilities": ["admin"],
    "version": 2,
    "registered_at": datetime.fromisoformat(MOMENT).replace(microsecond=0),
    "node_id": "node-b",
}


@pytest.mark.parametrize("name", SIGNED_FIELDS)
def test_changed_fields_are_found(registry: Side, name: str) -> None:
    entry = registry.signed_entry()
    setattr(entry, name, SIGNED_FIELDS[name])
    result = registry.validator().validate_entry(entry)
    assert (result.valid, result.reason, result.cached) == (False, "Signature verification failed", False)


def test_fields_that_are_not_covered(registry: Side) -> None:
    entry = registry.signed_entry()
    entry.entity_name, entry.hlc, entry.vector_clock = "other", (5, 5), registry.clock(a=1)
    entry.capabilities = list(reversed(entry.capabilities))
    entry.last_heartbeat = datetime.fromisoformat(MOMENT)
    entry.status = registry.distributed.EntryStatus.TOMBSTONE
    assert registry.validator().validate_entry(entry).valid is True


@pytest.mark.parametrize(
    "signature",
    ["", "no base64!", "AAAA", base64_of(bytes(64)), SIGNATURE[:-4], SIGNATURE[:-3] + "AA=", "é" * 88],
)
def test_damaged_signatures(registry: Side, signature: str) -> None:
    entry = registry.signed_entry()
    entry.signature = signature
    result = registry.validator().validate_entry(entry)
    reason = "Signature verification failed" if signature else "Missing signature"
    assert (result.valid, result.reason) == (False, reason)


@pytest.mark.parametrize("public_key", ["", None])
def test_a_missing_public_key(registry: Side, public_key: Any) -> None:
    entry = registry.signed_entry()
    entry.public_key = public_key
    result = registry.validator().validate_entry(entry)
    assert (result.valid, result.reason) == (False, "Missing public key")
    plain = registry.entry(signature=SIGNATURE)
    assert registry.validator().validate_entry(plain).reason == "Missing public key"


@pytest.mark.parametrize(
    "public_key", ["AAAA", base64_of(b"\xff" * 32), "no base64!", base64_of(SEED), PUBLIC_KEY[:-4]]
)
def test_damaged_public_keys(registry: Side, public_key: str) -> None:
    entry = registry.signed_entry()
    entry.public_key = public_key
    assert registry.validator().validate_entry(entry).reason == "Signature verification failed"


def test_assigning_none_trusts_every_key_again(registry: Side) -> None:
    validator = registry.validator({base64_of(bytes(32))})
    validator.trusted_keys = None
    assert validator.validate_entry(registry.signed_entry()).valid is True


def test_trusted_keys(registry: Side) -> None:
    entry = registry.signed_entry()
    other = base64_of(bytes(32))
    assert registry.validator(trusted_keys={PUBLIC_KEY}).validate_entry(entry).valid is True
    assert registry.validator({other}).validate_entry(entry).reason == "Public key not in trusted set"
    assert registry.validator(None).validate_entry(entry).valid is True
    validator = registry.validator({other})
    assert validator.add_trusted_key(PUBLIC_KEY) is None
    assert validator.validate_entry(entry).valid is True
    validator.remove_trusted_key(PUBLIC_KEY)
    validator.remove_trusted_key("unknown")
    assert validator.get_stats()["trusted_keys_count"] == 1


def test_results_are_cached_and_counted(registry: Side) -> None:
    validator, entry = registry.validator({PUBLIC_KEY}), registry.signed_entry()
    names = ["validation_count", "cache_hit_count", "cache_hit_rate", "trusted_keys_count", "cache_size"]
    assert list(validator.get_stats())[:5] == names
    assert [validator.get_stats()[name] for name in names] == [0, 0, 0.0, 1, 0]
    found = [validator.validate_entry(entry) for _ in range(4)]
    assert [(result.valid, result.reason, result.cached) for result in found] == [
        (True, None, False),
        *[(True, None, True)] * 3,
    ]
    assert [validator.get_stats()[name] for name in names] == [4, 3, 0.75, 1, 1]


# -- the singletons


def test_singletons(registry: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    module = registry.signatures
    for name in ("_validator", "_key_manager"):
        if hasattr(module, name):
            monkeypatch.setattr(module, name, None)
    assert positional(module.get_validator) == [("trusted_keys", None)]
    assert positional(module.get_key_manager) == [("key_dir", None)]
    one = module.get_validator()
    assert type(one) is module.EntrySignatureValidator
    assert one is module.get_validator({"another"})
    assert "another" not in one.trusted_keys
    keys = module.get_key_manager()
    assert type(keys) is module.KeyManager
    assert keys is module.get_key_manager(key_dir="elsewhere")
