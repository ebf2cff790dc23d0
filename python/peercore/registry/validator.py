"""Signs registry entries and checks their signatures (contract: distributed_registry, section 5; decision 0008)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Optional, Set, TypeVar  # noqa: UP035  # v1.2's annotations

from peercore import _core
from peercore.base.logs import get_logger
from peercore.compat import check_compat
from peercore.identity import Identity
from peercore.originals import Originals
from peercore.registry.key_manager import signing_identity, text_of

logger = get_logger("services.entry_validator")

SCHEMES = ("v1", "v2")
MAX_CACHE_BYTES = 16 << 20
STUB_SIGNATURE, STUB_PUBLIC_KEY = "stub-signature", "stub-public-key"
"""What v1.2 writes where it cannot sign."""

_Entry = TypeVar("_Entry")

_FAILED = "Signature verification failed"
_REASONS: dict[str, str | None] = {
    "valid": None,
    "known_valid": None,
    "known_invalid": _FAILED,
    "invalid": _FAILED,
    "no_signature": "Missing signature",
    "no_public_key": "Missing public key",
    "untrusted": "Public key not in trusted set",
    "ambiguous": "Signed fields contain the delimiter |",
    "malformed": "Malformed entry",
    "unverified": "Signature not checked",
}


@dataclass
class ValidationResult:
    """What a validation found. reason: why it is not valid (str), else None. cached: the answer was known already."""

    valid: bool
    reason: Optional[str] = None  # noqa: UP045
    cached: bool = False


_OUTCOMES = tuple(
    (name in ("valid", "known_valid"), _REASONS[name], name.startswith("known")) for name in _core.ENTRY_VERDICTS
)
"""Verdict number -> the fields of its ValidationResult."""
_core._bind_validation(ValidationResult, tuple(ValidationResult.__dataclass_fields__), _OUTCOMES)


class EntrySignatureValidator:
    """Signs entries and checks them. Thread-safe. Fails closed: what cannot be shown to be valid is not.

    trusted_keys: base64 texts of the public keys that count; empty or None: every key does. Taken as it is, so later
    changes hold at once, for known answers too (fault F24).
    signature_scheme: "v1" is v1.2's; "v2" covers every field but `last_heartbeat`. A v2 signature stands in
    `signature_v2`, beside the v1 one that older nodes look at.
    allow_unsigned_dev: an entry without a signature, or with v1.2's stub, passes while no keys are trusted. A real
    signature is checked all the same. Also what `sign_entry` needs to write the stub, for a private key of None.
    clock: callable returning seconds as float, for the age of cached answers; None: the machine's monotonic clock.
    compat: "v1.2" selects v1.2's side of these decisions: scheme v1, unsigned entries pass.

    The entries are any objects with the attributes of a `RegistryEntry`. Raises ValueError and TypeError for arguments
    out of range. Source: contract sections 5, 7 (F21 to F26), 8.
    """

    CACHE_SIZE = 10000
    """Answers kept (int). Read when a validator is made."""
    CACHE_TTL = 300
    """Seconds for which an answer is good. Read when a validator is made."""

    def __init__(
        self,
        trusted_keys: Optional[Set[str]] = None,  # noqa: UP006, UP045
        *,
        signature_scheme: str | None = None,
        allow_unsigned_dev: bool | None = None,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        v1_2 = check_compat(compat)
        if signature_scheme not in (None, *SCHEMES):
            raise ValueError(f"signature_scheme must be one of {SCHEMES}, got {signature_scheme!r}")
        if clock is not None and not callable(clock):
            raise TypeError(f"clock must be callable, not {type(clock).__name__}")
        self.trusted_keys: set[str] = set() if trusted_keys is None else trusted_keys
        self.signature_scheme = signature_scheme or "v1"
        self.allow_unsigned_dev = v1_2 if allow_unsigned_dev is None else allow_unsigned_dev
        self._clock = clock
        # The signer of "v2" makes v1 signatures too.
        self._verifiers = {
            scheme: _core.EntryVerifier(scheme == "v2", self.CACHE_SIZE, MAX_CACHE_BYTES, self.CACHE_TTL)
            for scheme in SCHEMES[: SCHEMES.index(self.signature_scheme) + 1]
        }
        self._verifier = self._verifiers[self.signature_scheme]
        self._validate = self._verifier.validate
        if self.allow_unsigned_dev:
            logger.warning("Entries without a signature are accepted (allow_unsigned_dev): for development only")

    # -- checking

    def validate_entry(self, entry: Any) -> ValidationResult:
        """Tell whether the entry's signature is valid.

        Reasons, in this order: "Missing signature", "Missing public key", "Public key not in trusted set", and then
        "Signature verification failed", or what keeps the entry from being signed at all ("Malformed entry", "Signed
        fields contain the delimiter |", fault F26). Never raises for what an entry contains. About 60 microseconds,
        without the GIL; below one for an answer that is known.
        """
        clock = self._clock
        result: ValidationResult = self._validate(entry, self.trusted_keys, None if clock is None else clock())
        if self.allow_unsigned_dev and self._passes_unsigned(entry, result):
            return ValidationResult(True)
        return result

    async def validate_entries(self, entries: Iterable[Any]) -> list[ValidationResult]:
        """`validate_entry` for each of `entries`, in order; the checks run in a thread, without the GIL.

        The entries are read before this first waits: what is changed meanwhile has to be validated again. Where
        `validate_entry` is overridden or patched, it is called for each instead.
        """
        listed = list(entries)
        if _METHODS.overridden(self, "validate_entry"):
            return [self.validate_entry(entry) for entry in listed]
        now = None if self._clock is None else self._clock()
        batch = _core.EntryBatch(self._verifier, listed, self.trusted_keys, now)
        passes = [
            self.allow_unsigned_dev and self._passes_unsigned(entry, ValidationResult(*_OUTCOMES[verdict]))
            for entry, verdict in zip(listed, batch.verdicts(), strict=True)
        ]
        if batch.pending:
            await asyncio.to_thread(batch.verify)
        return [
            ValidationResult(True) if unsigned else ValidationResult(*_OUTCOMES[verdict])
            for unsigned, verdict in zip(passes, batch.verdicts(), strict=True)
        ]

    def _passes_unsigned(self, entry: Any, result: ValidationResult) -> bool:
        # A stub is no base64, so it is found to be invalid without a check.
        if self.trusted_keys or result.cached or result.reason not in (_REASONS["no_signature"], _FAILED):
            return False
        signature = getattr(entry, "signature", None)
        return not signature or signature == STUB_SIGNATURE

    # -- signing

    def sign_entry(self, entry: _Entry, private_key: Any) -> _Entry:
        """Set `signature` and `public_key` (base64 texts) of the entry, with scheme v2 also `signature_v2`; return it.

        private_key: an `Identity`, bytes of 32 or 64, their base64 text, or a key object of PyNaCl, `cryptography` or
        v1.2's package. Raises TypeError for another one and for fields of the wrong type, ValueError for an id that
        contains "|" (fault F26; scheme v2 then leaves `signature` at None). Sign last: a change ends the signature.
        """
        made: Any = entry
        if private_key is None and self.allow_unsigned_dev:
            made.signature, made.public_key = STUB_SIGNATURE, STUB_PUBLIC_KEY
            return entry
        identity = signing_identity(private_key)
        public_key = text_of(identity.public_key)
        v2 = self._signature("v2", made, identity, public_key) if self.signature_scheme == "v2" else None
        v1 = None if v2 and _is_ambiguous(made) else self._signature("v1", made, identity, public_key)
        # Nothing is changed before everything is there.
        made.signature, made.public_key = v1, public_key
        if v2 is not None:
            made.signature_v2 = v2
        return entry

    def _signature(self, scheme: str, entry: Any, identity: Identity, public_key: str) -> str:
        return text_of(identity.sign(self._verifiers[scheme].message(entry, public_key)))

    # -- the trusted keys and the figures

    def add_trusted_key(self, public_key: str) -> None:
        """Trust a key, base64 text. The first one ends trusting all."""
        self.trusted_keys.add(public_key)

    def remove_trusted_key(self, public_key: str) -> None:
        """Stop trusting a key. An unknown one is no error. Removing the last one trusts all again, as in v1.2."""
        self.trusted_keys.discard(public_key)

    def get_stats(self) -> dict[str, Any]:
        """Return the figures since construction, and the answers kept now: ints, `cache_hit_rate` a float in 0..1."""
        count, hits = self._verifier.validations, self._verifier.hits
        return {
            "validation_count": count,
            "cache_hit_count": hits,
            "cache_hit_rate": hits / count if count else 0.0,
            "trusted_keys_count": len(self.trusted_keys),
            "cache_size": self._verifier.cache_size,
        }

    def __repr__(self) -> str:
        trusted = len(self.trusted_keys) or "all"
        return f"<{type(self).__name__} scheme={self.signature_scheme} trusted_keys={trusted}>"


_METHODS = Originals(EntrySignatureValidator, "validate_entry")


def _is_ambiguous(entry: Any) -> bool:
    return any("|" in text for text in (entry.entity_id, entry.endpoint, entry.node_id))
