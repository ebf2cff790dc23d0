"""v1.2's bugs in entry signatures are not inherited."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

import pytest
from manual_clock import ManualClock
from signed_entries import PUBLIC_KEY, SEED, entry, stand_in

from peercore.registry.entry import RegistryEntry
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator, ValidationResult


def signed(**changes: Any) -> RegistryEntry:
    return EntrySignatureValidator().sign_entry(entry(**changes), SEED)


async def test_a_signature_survives_heartbeats() -> None:
    registry, validator = DistributedRegistry("node-a"), EntrySignatureValidator()
    made = validator.sign_entry(await registry.register_local("agent-1", "Agent", "http://a", ["code"]), SEED)
    made.last_heartbeat -= timedelta(seconds=10)
    before = made.last_heartbeat
    assert validator.validate_entry(made).valid
    assert registry.update_heartbeat("agent-1")
    stored = registry.get_entry("agent-1")
    assert stored is not None
    assert stored.last_heartbeat > before
    assert validator.validate_entry(stored).valid


def test_the_public_key_travels_with_the_entry() -> None:
    wire = json.loads(json.dumps(signed().to_dict()))
    received = RegistryEntry.from_dict(wire)
    assert EntrySignatureValidator({PUBLIC_KEY}).validate_entry(received) == ValidationResult(True)


def test_it_travels_through_gossip() -> None:
    here, there = DistributedRegistry("node-a"), DistributedRegistry("node-b")
    sent: list[dict[str, Any]] = []
    made = EntrySignatureValidator().sign_entry(entry(), SEED)
    made.last_heartbeat = datetime.now(UTC)
    here.merge_entry(made)
    here.add_gossip_callback(lambda node, message: sent.append(message))
    here.on_gossip("node-b", {"type": "gossip_digest", "digest": {}, "round": 1})
    for message in sent:
        there.on_gossip("node-a", json.loads(json.dumps(message)))
    received = there.get_entry("agent-1")
    assert received is not None
    assert EntrySignatureValidator({PUBLIC_KEY}).validate_entry(received).valid


def test_no_signature_is_no_signature_without_any_package() -> None:
    validator = EntrySignatureValidator()
    assert validator.validate_entry(stand_in(signature="stub-signature", public_key="stub-public-key")).valid is False
    assert validator.validate_entry(stand_in(signature="x" * 88, public_key=PUBLIC_KEY)).valid is False


TAMPERED = {"endpoint": "http://evil", "capabilities": ["admin"], "node_id": "evil", "registered_at": None}


@pytest.mark.parametrize("name", TAMPERED)
def test_a_tampered_entry_does_not_pass_as_known(name: str) -> None:
    validator, made = EntrySignatureValidator(), signed()
    assert validator.validate_entry(made).valid
    value = TAMPERED[name] or made.registered_at.replace(year=2027)
    setattr(made, name, value)
    assert validator.validate_entry(made) == ValidationResult(False, "Signature verification failed")


def test_the_rest_of_the_signature_and_the_key_count_too() -> None:
    validator, made = EntrySignatureValidator(), signed()
    assert validator.validate_entry(made).valid
    signature = made.signature_v2
    made.signature_v2 = signature[:16] + "A" * (len(signature) - 18) + "=="
    assert validator.validate_entry(made).valid is False
    made.signature_v2, made.public_key = signature, "B" + PUBLIC_KEY[1:]
    assert validator.validate_entry(made).valid is False


def test_changes_of_the_trusted_keys_hold_at_once() -> None:
    keys = {PUBLIC_KEY, "another"}
    validator, made = EntrySignatureValidator(keys), signed()
    assert [validator.validate_entry(made).valid for _ in range(2)] == [True, True]
    validator.remove_trusted_key(PUBLIC_KEY)
    assert validator.validate_entry(made).reason == "Public key not in trusted set"
    validator.add_trusted_key(PUBLIC_KEY)
    assert validator.validate_entry(made) == ValidationResult(True, None, True)


WAYS_TO_TRUST = {
    "add_trusted_key": lambda validator: validator.add_trusted_key(PUBLIC_KEY),
    "assignment": lambda validator: setattr(validator, "trusted_keys", {PUBLIC_KEY}),
    "attribute": lambda validator: validator.trusted_keys.add(PUBLIC_KEY),
}
WAYS_TO_REVOKE = {
    "remove_trusted_key": lambda validator: validator.remove_trusted_key(PUBLIC_KEY),
    "assignment": lambda validator: setattr(validator, "trusted_keys", set()),
    "attribute": lambda validator: validator.trusted_keys.clear(),
}


@pytest.mark.parametrize("revoke", WAYS_TO_REVOKE)
@pytest.mark.parametrize("trust", WAYS_TO_TRUST)
@pytest.mark.parametrize("compat", [None, "v1.2"])
def test_revoking_the_only_key_trusts_none_except_with_compat(trust: str, revoke: str, compat: str | None) -> None:
    validator = EntrySignatureValidator(compat=compat)
    WAYS_TO_TRUST[trust](validator)
    WAYS_TO_REVOKE[revoke](validator)
    assert validator.validate_entry(signed()).reason == (None if compat else "Public key not in trusted set")
    assert repr(validator).endswith("trusted_keys=all>" if compat else "trusted_keys=0>")


@pytest.mark.parametrize("is_filled_later", [False, True])
def test_emptying_the_callers_set_trusts_none(is_filled_later: bool) -> None:
    keys = set() if is_filled_later else {PUBLIC_KEY}
    validator = EntrySignatureValidator(keys)
    if is_filled_later:
        keys.add(PUBLIC_KEY)
        assert validator.validate_entry(signed()).valid
    keys.clear()
    assert validator.validate_entry(signed()).reason == "Public key not in trusted set"


@pytest.mark.parametrize("compat", [None, "v1.2"])
def test_an_empty_set_trusts_none_except_with_compat(compat: str | None) -> None:
    given, assigned = EntrySignatureValidator(set(), compat=compat), EntrySignatureValidator(None, compat=compat)
    assert assigned.validate_entry(signed()).valid
    assigned.trusted_keys = set()
    assert [each.validate_entry(signed()).valid for each in (given, assigned)] == [compat is not None] * 2


def test_a_patch_of_the_trusted_keys_is_undone() -> None:
    validator = EntrySignatureValidator({PUBLIC_KEY})
    with mock.patch.object(validator, "trusted_keys", {"another"}):
        assert not validator.validate_entry(signed()).valid
    assert validator.validate_entry(signed()).valid


def test_what_is_kept_is_bounded() -> None:
    class Small(EntrySignatureValidator):
        CACHE_SIZE = 64

    clock = ManualClock(0.0)
    validator, made = Small(clock=clock), signed()
    for version in range(1000):
        made.version = version
        validator.validate_entry(made)
        clock.advance(1.0)
    assert validator.get_stats()["cache_size"] <= 64


@pytest.mark.parametrize("signature", [None, ""])
def test_an_entry_without_signature_is_answered(signature: Any) -> None:
    result = EntrySignatureValidator().validate_entry(entry(signature=signature))
    assert result == ValidationResult(False, "Missing signature", False)


@pytest.mark.parametrize("name", ["entity_id", "endpoint", "node_id"])
def test_the_delimiter_in_a_field_is_refused(name: str) -> None:
    validator = EntrySignatureValidator(signature_scheme="v1")
    with pytest.raises(ValueError, match=f"{name} contains"):
        validator.sign_entry(entry(**{name: "a|b"}), SEED)
    made = signed()
    setattr(made, name, "a|b")
    assert validator.validate_entry(made) == ValidationResult(False, "Signed fields contain the delimiter |")


def test_two_entries_do_not_share_a_signature() -> None:
    # One payload for both in v1.2: "a|b" at "c" and "a" at "b|c".
    validator = EntrySignatureValidator(signature_scheme="v2")
    made = validator.sign_entry(entry(entity_id="a|b", endpoint="c"), SEED)
    assert validator.validate_entry(made).valid
    made.entity_id, made.endpoint = "a", "b|c"
    assert not validator.validate_entry(made).valid
