"""Signs registry entries and checks their signatures.

Gossip relays entries through other nodes, which could alter them. An Ed25519 signature lets the receiver detect that.
`_core.EntryVerifier` builds the signed bytes, verifies them, and caches the results. This module adds the policy on
trusted keys and unsigned entries.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Optional, Set, cast  # noqa: UP035  # v1.2's annotations

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_choice
from peercore.compat import check_compat
from peercore.identity import Identity
from peercore.originals import Originals
from peercore.registry.key_manager import signing_identity, text_of

logger = get_logger("services.entry_validator")

SCHEMES = ("v1", "v2")
MAX_CACHE_BYTES = 16 << 20

# v1.2 writes these placeholders when it cannot sign.
STUB_SIGNATURE = "stub-signature"
STUB_PUBLIC_KEY = "stub-public-key"


_FAILED = "Signature verification failed"
_UNSIGNED = "Missing signature"
_MALFORMED = "Malformed entry"
_PLAIN_SETS = (set, frozenset)


@dataclass
class ValidationResult:
    """The result of checking an entry's signature.

    Attributes
    ----------
    reason
        Why the entry is not valid, or None if it is valid.
    cached
        Whether the result came from the validator's cache.
    """

    valid: bool
    reason: Optional[str] = None  # noqa: UP045
    cached: bool = False


@monitored
class EntrySignatureValidator:
    """Signs registry entries, and checks their signatures.

    An entry may be any object with the attributes of a `RegistryEntry`. An entry that cannot be checked is not valid.
    The validator is thread-safe.

    Parameters
    ----------
    trusted_keys
        The public keys to accept, as base64 text. The validator does not copy the set, so your changes to it apply at
        once, also to cached results. An empty set accepts no key. With None, every key is accepted until you add a
        trusted key or assign a set.
    signature_scheme
        The signature that an entry must have. The default, ``"v2"``, covers every field except ``last_heartbeat``. An
        entry carries it in ``signature_v2``, in addition to the v1 signature. ``"v1"`` is v1.2's scheme, which covers
        neither the name nor the status.
    allow_unsigned_dev
        Accept entries that have no signature or v1.2's stub signature, as long as every key is accepted. Real
        signatures are still checked. With this option, `sign_entry` writes the stub if the private key is None. Use it
        only for development.
    clock
        A function that returns seconds, by which cached results expire. The default is the monotonic clock.
    compat
        ``"v1.2"`` makes `signature_scheme` default to ``"v1"``, and `allow_unsigned_dev` to True. An empty set of
        trusted keys then always accepts every key.
    """

    CACHE_SIZE = 10000
    """Cached results (int). Read when a validator is made."""
    CACHE_TTL = 300
    """Seconds for which a cached result is used. Read when a validator is made."""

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
        check_choice("signature_scheme", signature_scheme, (*SCHEMES, None))
        if clock is not None and not callable(clock):
            raise TypeError(f"clock must be callable, not {type(clock).__name__}")
        self._v1_2 = v1_2
        self.trusted_keys = set() if trusted_keys is None else trusted_keys
        self._was_given_keys = trusted_keys is not None  # once it is True, an empty set accepts no key
        self.signature_scheme = signature_scheme or ("v1" if v1_2 else "v2")
        self.allow_unsigned_dev = v1_2 if allow_unsigned_dev is None else allow_unsigned_dev
        self._clock = clock or time.monotonic
        self._validations = self._hits = 0
        # The signer of "v2" makes v1 signatures too.
        self._verifiers = {
            scheme: _core.EntryVerifier(scheme == "v2", max(self.CACHE_SIZE, 0), MAX_CACHE_BYTES, self.CACHE_TTL)
            for scheme in SCHEMES[: SCHEMES.index(self.signature_scheme) + 1]
        }
        self._verifier = self._verifiers[self.signature_scheme]
        self._signature_field = "signature_v2" if self.signature_scheme == "v2" else "signature"
        if self.allow_unsigned_dev:
            logger.warning("Entries without a signature are accepted (allow_unsigned_dev): for development only")

    # -- checking

    def validate_entry(self, entry: Any) -> ValidationResult:
        """Check an entry's signature. The content of an entry never makes this method raise an exception.

        For an invalid entry, the result's ``reason`` is the first of these that applies:

        - ``"Missing signature"``
        - ``"Missing public key"``
        - ``"Public key not in trusted set"``
        - ``"Malformed entry"`` or ``"Signed fields contain the delimiter |"``, for an entry that cannot be signed at
          all
        - ``"Signature verification failed"``

        The check releases the GIL, and its result is cached.
        """
        now = self._clock()
        found = self._examine(entry, now)
        return found if isinstance(found, ValidationResult) else _result(self._verifier.verify([found], now)[0])

    async def validate_entries(self, entries: Iterable[Any]) -> list[ValidationResult]:
        """Check several entries in a thread, and return the results of `validate_entry` in the same order.

        The method reads the entries before it first waits. If you change an entry during the call, validate it again.
        If `validate_entry` is overridden or patched, this method calls it for each entry on the event loop instead.
        """
        listed = list(entries)
        if _METHODS.overridden(self, "validate_entry"):
            return [self.validate_entry(entry) for entry in listed]
        now = self._clock()
        found = [self._examine(entry, now) for entry in listed]
        checks = [each for each in found if not isinstance(each, ValidationResult)]
        valid = iter(await asyncio.to_thread(self._verifier.verify, checks, now) if checks else ())
        return [each if isinstance(each, ValidationResult) else _result(next(valid)) for each in found]

    def _examine(self, entry: Any, now: float) -> ValidationResult | tuple[Any, ...]:
        """Return the result if it takes no signature check, else the check for `EntryVerifier.verify`."""
        self._validations += 1
        try:
            signature = _optional_text(entry, self._signature_field)
            public_key = _optional_text(entry, "public_key")
        except MemoryError:
            raise
        except Exception:
            return ValidationResult(False, _MALFORMED)
        if not signature:
            return ValidationResult(True) if self._passes_unsigned(entry) else ValidationResult(False, _UNSIGNED)
        if not public_key:
            return ValidationResult(False, "Missing public key")
        if self._restricts_keys() and public_key not in self.trusted_keys:
            return ValidationResult(False, "Public key not in trusted set")
        try:
            found = self._verifier.look_up(entry, public_key, signature, now)
        except MemoryError:
            raise
        except Exception:
            return ValidationResult(False, _MALFORMED)
        if found is None:
            return ValidationResult(False, "Signed fields contain the delimiter |")
        if isinstance(found, bool):
            self._hits += 1
            return _result(found, cached=True)
        return ValidationResult(True) if signature == STUB_SIGNATURE and self._passes_unsigned(entry) else found

    def _passes_unsigned(self, entry: Any) -> bool:
        if not self.allow_unsigned_dev or self._restricts_keys():
            return False
        signature = getattr(entry, "signature", None)
        return not signature or signature == STUB_SIGNATURE

    # -- signing

    def sign_entry[Entry](self, entry: Entry, private_key: Any) -> Entry:
        """Sign an entry in place, and return it.

        The method sets the entry's ``signature`` and ``public_key`` to base64 text. With the scheme v2, it also sets
        ``signature_v2``. A later change to a signed field makes the signature invalid.

        Parameters
        ----------
        private_key
            An `Identity`, a key of 32 or 64 bytes, or the base64 text of such a key. A key object of PyNaCl, of
            ``cryptography`` or of the package ``ed25519`` works too.

        Raises
        ------
        TypeError
            The key or a field of the entry has the wrong type.
        ValueError
            The key is invalid, or the entity id, endpoint or node id contains ``|``. The scheme v2 accepts that
            character, and then sets ``signature`` to None.
        """
        made: Any = entry
        if private_key is None and self.allow_unsigned_dev:
            made.signature = STUB_SIGNATURE
            made.public_key = STUB_PUBLIC_KEY
            return entry
        identity = signing_identity(private_key)
        public_key = text_of(identity.public_key)
        v2 = self._signature("v2", made, identity, public_key) if self.signature_scheme == "v2" else None
        v1 = None if v2 and _is_ambiguous(made) else self._signature("v1", made, identity, public_key)
        # The entry is modified last, so that an error leaves it unchanged.
        made.signature = v1
        made.public_key = public_key
        if v2 is not None or getattr(made, "signature_v2", None) is not None:  # an earlier signer's must not stay
            made.signature_v2 = v2
        return entry

    def _signature(self, scheme: str, entry: Any, identity: Identity, public_key: str) -> str:
        return text_of(identity.sign(self._verifiers[scheme].message(entry, public_key)))

    # -- the trusted keys and the statistics

    @property
    def trusted_keys(self) -> set[str]:
        """The trusted public keys, as base64 text. You may change the set, or assign another. None trusts all."""
        # The set is stored under its own name, because `mock.patch.object` could not undo a change otherwise.
        keys: set[str] = self.__dict__["trusted_keys"]
        if keys:  # noted at each access, since the caller may be about to empty the set
            self._was_given_keys = True
        return keys

    @trusted_keys.setter
    def trusted_keys(self, keys: set[str] | None) -> None:
        self._was_given_keys = keys is not None
        self.__dict__["trusted_keys"] = set() if keys is None else keys

    def _restricts_keys(self) -> bool:
        """Return whether only the trusted keys are accepted, even if there are none."""
        return bool(self.trusted_keys) or (self._was_given_keys and not self._v1_2)

    def add_trusted_key(self, public_key: str) -> None:
        """Trust a public key, given as base64 text. Once any key is trusted, the validator rejects all others."""
        self.trusted_keys.add(public_key)
        self._was_given_keys = True

    def remove_trusted_key(self, public_key: str) -> None:
        """Stop trusting a public key. An unknown key is ignored.

        If you remove the last trusted key, the validator accepts no key. To accept all keys, create a new validator.
        """
        self.trusted_keys.discard(public_key)

    def get_stats(self) -> dict[str, Any]:
        """Return the validator's counters.

        ``validation_count`` and ``cache_hit_count`` count since the validator was created. ``cache_hit_rate`` is their
        ratio, from 0 to 1. ``trusted_keys_count`` and ``cache_size`` are the present numbers of trusted keys and of
        cached results.
        """
        count = self._validations
        hits = self._hits
        return {
            "validation_count": count,
            "cache_hit_count": hits,
            "cache_hit_rate": hits / count if count else 0.0,
            "trusted_keys_count": len(self.trusted_keys),
            "cache_size": self._verifier.cache_size,
        }

    def __repr__(self) -> str:
        trusted = len(self.trusted_keys) if self._restricts_keys() else "all"
        return f"<{type(self).__name__} scheme={self.signature_scheme} trusted_keys={trusted}>"


_METHODS = Originals(EntrySignatureValidator, "validate_entry", "validate_entries")


def keys_trusted_again(validator: object) -> list[str] | None:
    """Return the keys whose entries would pass `validator` again if they passed it once. None stands for all keys.

    The list is empty for a validator with code of the application's, which may give another result at any time.
    """
    if not issubclass(type(validator), EntrySignatureValidator):  # `isinstance` would believe a mock or a proxy
        return []
    ours = cast("EntrySignatureValidator", validator)
    if _METHODS.overridden(ours, "validate_entry", "validate_entries") or type(ours.trusted_keys) not in _PLAIN_SETS:
        return []
    if ours.allow_unsigned_dev:  # a stub signature may have passed under a key that has become trusted since
        return []
    return list(ours.trusted_keys) if ours._restricts_keys() else None


def _result(valid: bool, cached: bool = False) -> ValidationResult:
    return ValidationResult(valid, None if valid else _FAILED, cached)


def _optional_text(entry: Any, name: str) -> str | None:
    value = getattr(entry, name, None)
    return None if value is None else str.__str__(value)  # raises TypeError for what is no str


def _is_ambiguous(entry: Any) -> bool:
    """Return whether a field contains ``|``, which separates the fields that a v1 signature covers."""
    return any("|" in text for text in (entry.entity_id, entry.endpoint, entry.node_id))
