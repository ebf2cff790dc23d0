"""Entry signatures: both schemes, and `allow_unsigned_dev`."""

from __future__ import annotations

import base64
import hashlib
import logging
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from signed_entries import PUBLIC_KEY, SEED, SIGNATURE, entry, stand_in

from peercore.identity import Identity
from peercore.registry.entry import EntryStatus, RegistryEntry
from peercore.registry.vector_clock import VectorClock
from peercore.services.entry_validator import EntrySignatureValidator, ValidationResult

STUB = {"signature": "stub-signature", "public_key": "stub-public-key"}


def signed(scheme: str, **changes: Any) -> RegistryEntry:
    return EntrySignatureValidator(signature_scheme=scheme).sign_entry(entry(**changes), SEED)


def unsigned_dev(**options: Any) -> EntrySignatureValidator:
    return EntrySignatureValidator(**options, allow_unsigned_dev=True)


# -- the scheme


def test_decision_signature_scheme_default() -> None:
    assert EntrySignatureValidator().signature_scheme == "v2"
    made = signed("v1")
    assert made.signature == SIGNATURE
    assert made.signature_v2 is None


def test_a_v1_signature_removes_the_v2_signature_of_an_earlier_signer() -> None:
    assert EntrySignatureValidator(signature_scheme="v1").sign_entry(signed("v2"), bytes(32)).signature_v2 is None


def test_decision_signature_scheme_unknown() -> None:
    with pytest.raises(ValueError, match="signature_scheme must be one of"):
        EntrySignatureValidator(signature_scheme="v3")


def test_decision_signature_scheme_v2_stands_beside_v1_so_that_both_kinds_of_node_find_theirs() -> None:
    made = signed("v2")
    assert made.signature == SIGNATURE
    assert len(base64.b64decode(made.signature_v2, validate=True)) == 64
    assert made.signature_v2 != made.signature
    assert EntrySignatureValidator(signature_scheme="v1").validate_entry(made).valid
    assert EntrySignatureValidator(signature_scheme="v2").validate_entry(made).valid


def test_decision_signature_scheme_v2_asks_for_its_own_signature() -> None:
    made = signed("v1")
    assert EntrySignatureValidator(signature_scheme="v2").validate_entry(made).reason == "Missing signature"
    made.signature_v2 = made.signature
    result = EntrySignatureValidator(signature_scheme="v2").validate_entry(made)
    assert result.reason == "Signature verification failed"


COVERED = {
    "entity_id": "agent-2",
    "entity_name": "Other",
    "endpoint": "http://evil",
    "capabilities": ["code", "review"],
    "registered_at": datetime(2026, 1, 2, tzinfo=UTC),
    "version": 2,
    "node_id": "node-b",
    "status": EntryStatus.TOMBSTONE,
    "vector_clock": VectorClock({"node-a": 1}),
    "hlc": (0, 1),
}


@pytest.mark.parametrize("name", COVERED)
def test_decision_signature_scheme_v2_covers(name: str) -> None:
    validator = EntrySignatureValidator(signature_scheme="v2")
    made = signed("v2")
    assert validator.validate_entry(made).valid
    setattr(made, name, COVERED[name])
    assert validator.validate_entry(made) == ValidationResult(False, "Signature verification failed")


def test_decision_signature_scheme_v2_does_not_cover_the_heartbeat() -> None:
    made = signed("v2")
    made.last_heartbeat += timedelta(days=1)
    assert EntrySignatureValidator(signature_scheme="v2").validate_entry(made).valid


def test_decision_signature_scheme_v2_takes_ids_that_v1_cannot() -> None:
    made = signed("v2", entity_id="a|b")
    assert made.signature is None
    assert EntrySignatureValidator(signature_scheme="v2").validate_entry(made).valid
    made.entity_id, made.endpoint = "a", f"b|{made.endpoint}"
    assert not EntrySignatureValidator(signature_scheme="v2").validate_entry(made).valid


def test_decision_signature_scheme_v2_does_not_count_zeros_of_the_clock_nor_their_order() -> None:
    validator = EntrySignatureValidator(signature_scheme="v2")
    made = stand_in(vector_clock=VectorClock({"b": 2, "a": 1, "c": 0}))
    validator.sign_entry(made, SEED)
    made.vector_clock = VectorClock({"a": 1, "b": 2})
    assert validator.validate_entry(made).valid


def test_decision_signature_scheme_v2_message_is_the_documented_one() -> None:
    def text(value: str) -> bytes:
        return len(value.encode()).to_bytes(4, "big") + value.encode()

    def number(value: int, size: int = 8) -> bytes:
        return value.to_bytes(size, "big", signed=True)

    made = signed("v2", hlc=(17, -2), vector_clock=VectorClock({"node-b": 1, "node-a": 3}))
    payload = b"".join(
        (
            *(text("agent-1"), text("http://localhost:8001"), number(2, 4), text("review"), text("code"), number(1)),
            *(text("2026-01-02T03:04:05.678900+00:00"), text("node-a"), text(PUBLIC_KEY), text("Agent")),
            *(text("active"), number(2, 4), text("node-a"), number(3), text("node-b"), number(1)),
            *(number(17), number(-2)),
        )
    )
    message = b"peercore-entry-v2\n" + hashlib.sha256(payload).digest()
    assert Identity.verify(base64.b64decode(PUBLIC_KEY), message, base64.b64decode(made.signature_v2))


@pytest.mark.parametrize(
    "changes",
    [
        *({"status": value} for value in (None, 1, "\ud800")),
        *({"hlc": value} for value in (None, (1,), (1, 2, 3), (1.0, 2), "12", (2**63, 0))),
        *({"vector_clock": value} for value in (None, {"a": 1}, VectorClock({"a": 2**63}), VectorClock({1: 1}))),
        {"entity_name": None},
    ],
    ids=repr,
)
def test_decision_signature_scheme_v2_fields_of_another_type_are_malformed(changes: dict[str, Any]) -> None:
    made = stand_in(signature=SIGNATURE, signature_v2=SIGNATURE, public_key=PUBLIC_KEY, **changes)
    validator = EntrySignatureValidator(signature_scheme="v2")
    assert validator.validate_entry(made).reason == "Malformed entry"
    assert EntrySignatureValidator(signature_scheme="v1").validate_entry(made).valid


# -- no Ed25519


@pytest.mark.parametrize("fields", [{}, {"signature": None}, {"signature": ""}, STUB, {"signature": "stub-signature"}])
@pytest.mark.parametrize("scheme", ["v1", "v2"])
def test_decision_stub_mode_lets_unsigned_entries_pass_only_when_asked_for(fields: dict[str, Any], scheme: str) -> None:
    made, validator = stand_in(**fields), unsigned_dev(signature_scheme=scheme)
    assert EntrySignatureValidator(signature_scheme=scheme).validate_entry(made).valid is False
    if fields == {"signature": "stub-signature"} and scheme == "v1":
        assert validator.validate_entry(made).reason == "Missing public key"
    else:
        assert validator.validate_entry(made) == ValidationResult(True)
        assert validator.validate_entry(made) == ValidationResult(True)


@pytest.mark.parametrize("scheme", ["v1", "v2"])
def test_decision_stub_mode_checks_a_real_signature_all_the_same(scheme: str) -> None:
    made, validator = signed(scheme), unsigned_dev(signature_scheme=scheme)
    assert validator.validate_entry(made).valid
    made.version = 2
    assert validator.validate_entry(made).reason == "Signature verification failed"


@pytest.mark.parametrize(("scheme", "reason"), [("v1", "Public key not in trusted set"), ("v2", "Missing signature")])
def test_decision_stub_mode_ends_with_trusted_keys(scheme: str, reason: str) -> None:
    validator = unsigned_dev(trusted_keys={PUBLIC_KEY}, signature_scheme=scheme)
    for _ in ("while the key is trusted", "after its revocation"):
        assert validator.validate_entry(entry()).reason == "Missing signature"
        assert validator.validate_entry(stand_in(**STUB)).reason == reason
        validator.remove_trusted_key(PUBLIC_KEY)


async def test_decision_stub_mode_holds_for_batches() -> None:
    entries = [entry(), stand_in(**STUB), signed("v2"), stand_in(signature=SIGNATURE, public_key=PUBLIC_KEY, version=2)]
    assert [result.valid for result in await unsigned_dev().validate_entries(entries)] == [True, True, True, False]
    results = await EntrySignatureValidator().validate_entries(entries)
    assert [result.valid for result in results] == [False, False, True, False]


def test_decision_stub_mode_writes_the_stub_only_when_asked_for() -> None:
    made = unsigned_dev().sign_entry(entry(), None)
    assert {"signature": made.signature, "public_key": made.public_key} == STUB
    assert unsigned_dev().sign_entry(entry(), SEED).signature == SIGNATURE
    with pytest.raises(TypeError, match="private key"):
        EntrySignatureValidator().sign_entry(entry(), None)


def test_decision_stub_mode_says_so_when_it_is_made(caplog: pytest.LogCaptureFixture) -> None:
    EntrySignatureValidator()
    assert caplog.records == []
    unsigned_dev()
    assert [(record.name, record.levelno) for record in caplog.records] == [
        ("services.entry_validator", logging.WARNING)
    ]


def test_decision_stub_mode_of_v1_2() -> None:
    validator = EntrySignatureValidator(compat="v1.2")
    assert (validator.signature_scheme, validator.allow_unsigned_dev) == ("v1", True)
    assert EntrySignatureValidator(compat="v1.2", allow_unsigned_dev=False).allow_unsigned_dev is False
    with pytest.raises(ValueError, match="compat"):
        EntrySignatureValidator(compat="v1.1")


def test_a_clock_that_is_none_is_refused() -> None:
    with pytest.raises(TypeError, match="clock must be callable"):
        EntrySignatureValidator(clock=5)  # type: ignore[arg-type]
