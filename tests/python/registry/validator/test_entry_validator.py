"""Entry signatures, on our entries and on anything that looks like one."""

from __future__ import annotations

import base64
import gc
import logging
import pickle
import subprocess
import sys
import threading
import weakref
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from manual_clock import ManualClock
from signed_entries import PUBLIC_KEY, REGISTERED, SEED, SIGNATURE, entry, stand_in, v1_message

from peercore.identity import Identity
from peercore.registry.entry import RegistryEntry
from peercore.registry.key_manager import KeyManager, signing_identity
from peercore.services import entry_validator
from peercore.services.entry_validator import EntrySignatureValidator, LRUCache, ValidationResult


def signed(**changes: Any) -> RegistryEntry:
    return EntrySignatureValidator().sign_entry(entry(**changes), SEED)


def test_the_reference_vector() -> None:
    made = signed()
    assert (made.signature, made.public_key) == (SIGNATURE, PUBLIC_KEY)
    assert EntrySignatureValidator().validate_entry(made) == ValidationResult(True)


@pytest.mark.parametrize("make", [entry, stand_in])
def test_any_object_with_the_attributes_will_do(make: Any) -> None:
    validator = EntrySignatureValidator()
    made = make()
    assert validator.sign_entry(made, SEED) is made
    assert made.signature == SIGNATURE
    assert validator.validate_entry(made).valid


TEXTS = st.text(st.characters(blacklist_categories=["Cs"]), max_size=20)
PLAIN = TEXTS.map(lambda text: text.replace("|", "/"))
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=-5, seconds=7)), timezone(timedelta(0), "UTC"), None])


@given(
    entity_id=PLAIN,
    endpoint=PLAIN,
    node_id=PLAIN,
    capabilities=st.lists(TEXTS, max_size=6),
    version=st.integers(-(2**63), 2**63 - 1),
    registered_at=st.datetimes(timezones=ZONES),
)
def test_the_signed_bytes_are_those_of_v1_2(**changes: Any) -> None:
    validator = EntrySignatureValidator()
    made = validator.sign_entry(stand_in(**changes), SEED)
    assert Identity.verify(base64.b64decode(PUBLIC_KEY), v1_message(made), base64.b64decode(made.signature))
    assert validator.validate_entry(made) == ValidationResult(True)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"signature": None}, "Missing signature"),
        ({"signature": "", "public_key": None}, "Missing signature"),
        ({"signature": SIGNATURE}, "Missing public key"),
        ({"signature": SIGNATURE, "public_key": ""}, "Missing public key"),
        ({"signature": SIGNATURE, "public_key": "x"}, "Public key not in trusted set"),
        ({"signature": SIGNATURE[:-4] + "AA==", "public_key": PUBLIC_KEY}, "Signature verification failed"),
    ],
)
@pytest.mark.parametrize("scheme", ["v1", "v2"])
def test_reasons_come_in_the_documented_order(changes: dict[str, Any], reason: str, scheme: str) -> None:
    validator = EntrySignatureValidator({PUBLIC_KEY}, signature_scheme=scheme)
    made = stand_in(**changes, signature_v2=changes["signature"])
    assert validator.validate_entry(made) == ValidationResult(False, reason)


@pytest.mark.parametrize(
    "changes",
    [
        *({name: value} for name in ("entity_id", "endpoint", "node_id") for value in (None, 1, b"bytes", "\ud800")),
        *({"version": value} for value in (None, "1", 1.0, True, 2**63, -(2**63) - 1)),
        *({"capabilities": value} for value in (None, "text", {"a"}, [1], ["\ud800"], [None], {"a": 1})),
        *({"registered_at": value} for value in (None, "2026-01-02T03:04:05+00:00", 1.0, REGISTERED.date())),
        *({"signature": value} for value in (1, b"bytes", "\ud800", [SIGNATURE])),
        *({"public_key": value} for value in (1, b"bytes", "\ud800", [PUBLIC_KEY])),
        {"capabilities": ["x" * 300_000]},
        {"entity_id": "x" * 300_000},
    ],
    ids=lambda changes: f"{next(iter(changes))}={next(iter(changes.values()))!r}"[:40],
)
@pytest.mark.parametrize("scheme", ["v1", "v2"])
def test_what_is_no_entry_is_malformed_and_raises_nothing(changes: dict[str, Any], scheme: str) -> None:
    validator = EntrySignatureValidator(signature_scheme=scheme)
    made = stand_in(signature=SIGNATURE, public_key=PUBLIC_KEY)
    for name, value in changes.items():
        setattr(made, name, value)
    made.signature_v2 = made.signature
    assert validator.validate_entry(made) == ValidationResult(False, "Malformed entry")
    assert validator.get_stats()["cache_size"] == 0


@pytest.mark.parametrize("thing", [None, 5, object(), {}, []])
def test_other_objects_have_no_signature(thing: Any) -> None:
    assert EntrySignatureValidator().validate_entry(thing) == ValidationResult(False, "Missing signature")


class Hostile:
    """An entry whose attributes raise."""

    signature_v2, public_key = SIGNATURE, PUBLIC_KEY

    def __init__(self, error: BaseException) -> None:
        self._error = error

    @property
    def entity_id(self) -> str:
        raise self._error


def test_errors_of_attributes_are_the_entrys_fault_but_not_ctrl_c() -> None:
    validator = EntrySignatureValidator()
    for error in (RuntimeError("x"), AttributeError("x"), KeyError("x"), RecursionError()):
        assert validator.validate_entry(Hostile(error)).reason == "Malformed entry"
    for stop in (KeyboardInterrupt(), SystemExit(), MemoryError()):
        with pytest.raises(type(stop)):
            validator.validate_entry(Hostile(stop))


ANYTHING = st.recursive(st.none() | st.integers() | st.text() | st.binary(), st.lists)


@pytest.mark.integration
@given(thing=ANYTHING, name=st.sampled_from("abcdefgh"))
def test_arbitrary_values_in_fields_raise_nothing(thing: Any, name: str) -> None:
    names = ("entity_id", "endpoint", "capabilities", "version", "registered_at", "node_id", "signature", "public_key")
    made = stand_in(signature=SIGNATURE, public_key=PUBLIC_KEY)
    setattr(made, names["abcdefgh".index(name)], thing)
    made.signature_v2 = made.signature
    for scheme in ("v1", "v2"):
        assert EntrySignatureValidator(signature_scheme=scheme).validate_entry(made).valid is False


def test_an_answer_is_known_for_its_time() -> None:
    clock = ManualClock(1000.0)
    validator, made = EntrySignatureValidator(clock=clock), signed()
    assert validator.validate_entry(made).cached is False
    clock.advance(299.0)
    assert validator.validate_entry(made) == ValidationResult(True, None, True)
    clock.advance(1.0)
    assert validator.validate_entry(made).cached is False


def test_wrong_signatures_are_known_too() -> None:
    validator, made = EntrySignatureValidator(), signed()
    made.version = 2
    assert [validator.validate_entry(made).cached for _ in range(2)] == [False, True]
    assert validator.validate_entry(made).reason == "Signature verification failed"


def test_size_and_time_of_the_cache_are_the_classs() -> None:
    class Small(EntrySignatureValidator):
        CACHE_SIZE = 9
        CACHE_TTL = 5

    clock = ManualClock(0.0)
    validator = Small(clock=clock)
    entries = [signed(version=version) for version in range(20)]
    for made in entries:
        assert validator.validate_entry(made).valid
    assert validator.get_stats()["cache_size"] == 8
    assert validator.validate_entry(entries[-1]).cached
    clock.advance(5.0)
    assert not validator.validate_entry(entries[-1]).cached


def test_stats() -> None:
    validator = EntrySignatureValidator({PUBLIC_KEY, "another"})
    for _ in range(4):
        validator.validate_entry(signed())
    validator.validate_entry(entry())
    assert validator.get_stats() == {
        "validation_count": 5,
        "cache_hit_count": 3,
        "cache_hit_rate": 0.6,
        "trusted_keys_count": 2,
        "cache_size": 1,
    }


@pytest.mark.parametrize("key", [SEED, bytearray(SEED), base64.b64encode(SEED).decode(), Identity.from_seed(SEED)])
def test_what_is_taken_for_a_private_key(key: Any) -> None:
    assert signing_identity(key).export_seed() == SEED


def test_key_objects_of_v1_2s_package_are_taken() -> None:
    class SigningKey:
        def to_bytes(self) -> bytes:
            return SEED + base64.b64decode(PUBLIC_KEY)

    assert signing_identity(SigningKey()) == Identity.from_seed(SEED)


def test_what_is_no_private_key() -> None:
    for thing in (None, 5, object(), bytes):
        with pytest.raises(TypeError, match="a private key cannot be"):
            signing_identity(thing)
    for text in ("no base64!", "AAAA", base64.b64encode(bytes(64)).decode()):
        with pytest.raises(ValueError, match="private key") as caught:
            signing_identity(text)
        assert text not in str(caught.value)


def test_a_failed_signature_changes_nothing() -> None:
    made = entry(node_id="a|b")
    with pytest.raises(ValueError, match=r"node_id contains '\|'"):
        EntrySignatureValidator(signature_scheme="v1").sign_entry(made, SEED)
    assert (made.signature, made.public_key) == (None, None)
    with pytest.raises(TypeError, match="capabilities must be a list, not int"):
        EntrySignatureValidator(signature_scheme="v1").sign_entry(stand_in(capabilities=5), SEED)


def test_key_manager() -> None:
    keys = KeyManager("folder")
    private_key, public_key = keys.generate_keypair("a")
    assert isinstance(private_key, Identity)
    assert base64.b64decode(public_key) == private_key.public_key
    exported = keys.export_key("a")
    assert exported is not None
    keys.load_key("b", exported)
    assert keys.get_private_key("b") == private_key
    assert exported not in repr(keys)
    with pytest.raises(ValueError, match="private key"):
        keys.load_key("c", "AAAA")
    assert keys.get_private_key("c") is None


def test_create_signed_entry() -> None:
    keys, validator, capabilities = KeyManager(), EntrySignatureValidator(), ["code"]
    made = entry_validator.create_signed_entry("a", "A", "http://a", capabilities, "node", keys, validator)
    capabilities.append("more")
    assert validator.validate_entry(made).valid
    assert (made.version, made.capabilities) == (1, ["code"])
    again = entry_validator.create_signed_entry("a", "A", "http://a", [], "node", keys, validator)
    assert again.public_key == made.public_key


def test_singletons(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entry_validator, "_validator", None)
    monkeypatch.setattr(entry_validator, "_key_manager", None)
    validator = entry_validator.get_validator({"key"})
    assert entry_validator.get_validator(None) is validator
    assert validator.trusted_keys == {"key"}
    assert entry_validator.get_key_manager("folder") is entry_validator.get_key_manager()


def test_lru_cache_keeps_what_was_used() -> None:
    cache = LRUCache(maxsize=2)
    cache.set("a", 1)
    cache.set("b", 2)
    assert cache.get("a") == 1
    cache.set("c", 3)
    assert [name in cache for name in "abc"] == [True, False, True]
    assert cache
    assert repr(cache) == "<LRUCache of 2 of at most 2>"
    empty = LRUCache(0)
    empty.set("a", 1)
    assert "a" not in empty


def test_the_module_is_v1_2s() -> None:
    assert entry_validator.HAS_ED25519 is True
    assert entry_validator.logger is logging.getLogger("services.entry_validator")
    assert EntrySignatureValidator.__module__ == "peercore.services.entry_validator"
    assert pickle.loads(pickle.dumps(ValidationResult(True))) == ValidationResult(True)
    code = "import logging, threading, peercore.services.entry_validator as v; print(logging.root.handlers, "
    code += "threading.active_count())"
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("[] 1\n", "")


def test_a_validator_shows_no_keys_and_goes_when_it_is_dropped() -> None:
    validator = EntrySignatureValidator({PUBLIC_KEY})
    assert repr(validator) == "<EntrySignatureValidator scheme=v2 trusted_keys=1>"
    validator.validate_entry(signed())
    reference = weakref.ref(validator)
    del validator
    gc.collect()
    assert reference() is None


def test_threads_share_a_validator() -> None:
    validator = EntrySignatureValidator()
    good = [signed(version=version) for version in range(10)]
    bad = [signed(version=version) for version in range(10)]
    for made in bad:
        made.version += 1
    wrong: list[Any] = []

    def work() -> None:
        for _ in range(20):
            wrong.extend(made for made in good if not validator.validate_entry(made).valid)
            wrong.extend(made for made in bad if validator.validate_entry(made).valid)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert wrong == []
    assert validator.get_stats()["cache_size"] == 20


def test_times_are_those_of_isoformat() -> None:
    class Odd(datetime):
        def isoformat(self, *args: Any, **kwargs: Any) -> str:
            return "odd"

    validator = EntrySignatureValidator()
    times = [REGISTERED, REGISTERED.replace(microsecond=0), REGISTERED.replace(year=1), Odd(2026, 1, 1)]
    for time in times:
        made = validator.sign_entry(stand_in(registered_at=time), SEED)
        assert Identity.verify(base64.b64decode(PUBLIC_KEY), v1_message(made), base64.b64decode(made.signature))
