"""Where native entry signatures differ from v1.2's on purpose.

In the form of registry_differences.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from difference import Difference
from registry_sides import BASELINE, PUBLIC_KEY, Side, base64_of, connect, outcome, settle

_FAILED = "Signature verification failed"


async def _signed_local(side: Side, registry: Any) -> Any:
    entry = await registry.register_local("x", "X", "http://x", ["cap"])
    return side.validator().sign_entry(entry, side.vector_key())


async def _after_a_heartbeat(side: Side) -> Any:
    registry = side.registry()
    entry = await _signed_local(side, registry)
    registry.update_heartbeat("x")
    return side.validator().validate_entry(entry).reason


async def _after_gossip(side: Side) -> Any:
    one, other = side.registry("one"), side.registry("other")
    connect(one, other)
    await _signed_local(side, one)
    await other._do_gossip_round()
    await settle()
    return side.validator().validate_entry(other.get_entry("x")).reason


@contextmanager
def _package_missing(side: Side) -> Iterator[None]:
    """v1.2 where the package ``ed25519`` is not installed; ours never needs it."""
    if side.name == BASELINE:
        with mock.patch.object(side.signatures, "HAS_ED25519", False):
            yield
    else:
        yield


async def _without_the_package(side: Side) -> Any:
    entry = side.signed_entry()
    entry.endpoint = "http://evil"
    with _package_missing(side):
        return side.validator().validate_entry(entry).valid


async def _keys_without_the_package(side: Side) -> Any:
    with _package_missing(side):
        made = await outcome(lambda: side.key_manager().generate_keypair("x"))
    return made if isinstance(made, str) else len(made)


async def _tampered_after_caching(side: Side) -> Any:
    validator, entry = side.validator(), side.signed_entry()
    validator.validate_entry(entry)
    entry.endpoint = "http://evil"
    result = validator.validate_entry(entry)
    return result.valid, result.cached


async def _key_no_longer_trusted(side: Side) -> Any:
    validator, entry = side.validator({PUBLIC_KEY, base64_of(bytes(32))}), side.signed_entry()
    validator.validate_entry(entry)
    validator.remove_trusted_key(PUBLIC_KEY)
    return validator.validate_entry(entry).valid


async def _only_key_revoked(side: Side) -> Any:
    validator = side.validator({PUBLIC_KEY})
    validator.remove_trusted_key(PUBLIC_KEY)
    return validator.validate_entry(side.signed_entry()).valid


async def _no_key_listed(side: Side) -> Any:
    return side.validator(set()).validate_entry(side.signed_entry()).valid


async def _default_scheme(side: Side) -> Any:
    return side.signatures.EntrySignatureValidator(**side.compat).validate_entry(side.signed_entry()).reason


async def _no_signature(side: Side) -> Any:
    result = await outcome(lambda: side.validator().validate_entry(side.entry()))
    return result if isinstance(result, str) else result.reason


async def _delimiter(side: Side) -> Any:
    """Whether the signature of one entry is good for another."""

    def entry(entity_id: str, endpoint: str) -> Any:
        made = side.signed_entry()
        made.entity_id, made.endpoint = entity_id, endpoint
        return made

    one, other = entry("a", "b|c"), entry("a|b", "c")
    signed = await outcome(lambda: side.validator().sign_entry(one, side.vector_key()))
    if isinstance(signed, str):
        return signed
    other.signature = one.signature
    return side.validator().validate_entry(other).valid


DIFFERENCES = (
    Difference("heartbeat", "what is signed stays", _after_a_heartbeat, _FAILED, None, None),
    Difference(
        "gossip",
        "the key goes with the signature",
        _after_gossip,
        "Missing public key",
        None,
        "Missing public key",
    ),
    Difference("package missing", "what cannot be checked is not good", _without_the_package, True, False, False),
    Difference("keys without it", "none is needed", _keys_without_the_package, "RuntimeError", 2, 2),
    Difference(
        "tampered",
        "all of it is looked up",
        _tampered_after_caching,
        (True, True),
        (False, False),
        (False, False),
    ),
    Difference("trust", "the set that is asked is today's", _key_no_longer_trusted, True, False, False),
    Difference("only key revoked", "a revocation lets nobody in", _only_key_revoked, True, False, True),
    Difference("no key listed", "an empty list lets nobody in", _no_key_listed, True, False, True),
    Difference("scheme", "a v1 signature does not cover the status", _default_scheme, None, "Missing signature", None),
    Difference(
        "no signature",
        "a result, no error",
        _no_signature,
        "TypeError",
        "Missing signature",
        "Missing signature",
    ),
    Difference("delimiter", "one payload is one entry's", _delimiter, True, "ValueError", "ValueError"),
)
