"""The v1.2 entry signatures in plain Python: what the native ones are measured and compared with.

It keeps v1.2's bugs where they are behaviour: without the package ``ed25519`` everything validates, and a result is
remembered under a key that leaves most of the entry out. ``logging.basicConfig`` at import is left out: it would
reconfigure the process that imports this.
"""

from __future__ import annotations

import base64
import hashlib
import json
import logging
import time
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Dict, List, Optional, Set, Tuple  # noqa: UP035  # v1.2's annotations

try:
    from .distributed_registry import RegistryEntry
except ImportError:  # imported by its bare name
    from distributed_registry import RegistryEntry

try:
    import ed25519

    HAS_ED25519 = True
except ImportError:
    HAS_ED25519 = False

logger = logging.getLogger(__name__)


@dataclass
class ValidationResult:
    """What a validation found."""

    valid: bool
    reason: Optional[str] = None  # noqa: UP045
    cached: bool = False


class LRUCache:
    """A dict that forgets what was not used for longest."""

    def __init__(self, maxsize: int = 1000) -> None:
        self.maxsize = maxsize
        self._values: OrderedDict[str, Any] = OrderedDict()

    def get(self, key: str) -> Any:
        if key not in self._values:
            return None
        self._values.move_to_end(key)
        return self._values[key]

    def set(self, key: str, value: Any) -> None:
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self.maxsize:
            self._values.popitem(last=False)

    def __contains__(self, key: str) -> bool:
        return key in self._values


class EntrySignatureValidator:
    """Signs registry entries and checks their signatures."""

    CACHE_SIZE = 10000
    CACHE_TTL = 300

    def __init__(self, trusted_keys: Optional[Set[str]] = None) -> None:  # noqa: UP006, UP045
        self.trusted_keys = trusted_keys or set()
        self._cache = LRUCache(self.CACHE_SIZE)
        self._cache_times: dict[str, float] = {}  # nothing removes old ones
        self._validation_count = 0
        self._cache_hit_count = 0

    def validate_entry(self, entry: RegistryEntry) -> ValidationResult:
        """Check an entry's signature. Raises TypeError when there is none."""
        self._validation_count += 1
        cache_key = f"{entry.entity_id}:{entry.version}:{entry.signature[:16]}"
        known = self._cache.get(cache_key)
        if known is not None and time.time() - self._cache_times[cache_key] < self.CACHE_TTL:
            self._cache_hit_count += 1
            return ValidationResult(valid=known, cached=True)
        if not entry.signature:
            return ValidationResult(False, "Missing signature")
        public_key = getattr(entry, "public_key", None)
        if not public_key:
            return ValidationResult(False, "Missing public key")
        if self.trusted_keys and public_key not in self.trusted_keys:
            return ValidationResult(False, "Public key not in trusted set")
        valid = self._verify(entry, public_key)
        self._cache.set(cache_key, valid)
        self._cache_times[cache_key] = time.time()
        return ValidationResult(valid, None if valid else "Signature verification failed")

    def sign_entry(self, entry: RegistryEntry, private_key: Any) -> RegistryEntry:
        """Set `signature` and `public_key` of an entry; return it. Without the package a text that says so."""
        if not HAS_ED25519:
            logger.warning("The ed25519 package is missing: %s is not really signed", entry.entity_id)
            entry.signature, entry.public_key = "stub-signature", "stub-public-key"
            return entry
        signature = private_key.sign(self._message(entry))
        entry.signature = base64.b64encode(signature).decode("ascii")
        entry.public_key = base64.b64encode(private_key.get_verifying_key().to_bytes()).decode("ascii")
        return entry

    def add_trusted_key(self, public_key: str) -> None:
        self.trusted_keys.add(public_key)

    def remove_trusted_key(self, public_key: str) -> None:
        self.trusted_keys.discard(public_key)

    def get_stats(self) -> dict[str, Any]:
        count = self._validation_count
        return {
            "validation_count": count,
            "cache_hit_count": self._cache_hit_count,
            "cache_hit_rate": self._cache_hit_count / count if count else 0.0,
            "trusted_keys_count": len(self.trusted_keys),
            "cache_size": len(self._cache._values),
        }

    def _verify(self, entry: RegistryEntry, public_key: str) -> bool:
        if not HAS_ED25519:
            return True
        try:
            key = ed25519.VerifyingKey(base64.b64decode(public_key))
            key.verify(base64.b64decode(entry.signature), self._message(entry))
        except Exception as error:
            logger.warning("Signature of %s not valid: %s", entry.entity_id, error)
            return False
        return True

    def _message(self, entry: RegistryEntry) -> bytes:
        """Return the digest that is signed; an id with the delimiter in it makes it ambiguous."""
        capabilities = json.dumps(sorted(entry.capabilities)).encode()
        payload = "|".join(
            (
                entry.entity_id,
                entry.endpoint,
                hashlib.sha256(capabilities).hexdigest()[:16],
                str(entry.version),
                entry.registered_at.isoformat(),
                entry.node_id,
            )
        )
        return hashlib.sha256(payload.encode()).digest()


class KeyManager:
    """Private keys by entity, in memory."""

    def __init__(self, key_dir: Optional[str] = None) -> None:  # noqa: UP045
        self.key_dir = key_dir
        self._keys: Dict[str, Any] = {}  # noqa: UP006

    def generate_keypair(self, entity_id: str) -> Tuple[Any, str]:  # noqa: UP006
        """Make a key for `entity_id`; return it and its public half in base64. Raises RuntimeError without ed25519."""
        _require_ed25519()
        private_key, public_key = ed25519.create_keypair()
        self._keys[entity_id] = private_key
        return private_key, base64.b64encode(public_key.to_bytes()).decode("ascii")

    def get_private_key(self, entity_id: str) -> Any:
        return self._keys.get(entity_id)

    def load_key(self, entity_id: str, private_key_b64: str) -> None:
        """Keep a key given as base64 of 32 or 64 bytes. Raises RuntimeError without ed25519."""
        _require_ed25519()
        self._keys[entity_id] = ed25519.SigningKey(base64.b64decode(private_key_b64))

    def export_key(self, entity_id: str) -> Optional[str]:  # noqa: UP045
        private_key = self._keys.get(entity_id)
        return base64.b64encode(private_key.to_bytes()).decode("ascii") if private_key is not None else None


def _require_ed25519() -> None:
    if not HAS_ED25519:
        raise RuntimeError("The ed25519 package is not installed")


def create_signed_entry(
    entity_id: str,
    entity_name: str,
    endpoint: str,
    capabilities: List[str],  # noqa: UP006
    node_id: str,
    key_manager: KeyManager,
    validator: EntrySignatureValidator,
) -> RegistryEntry:
    """Make an entry of version 1, signed with the key of `entity_id`, which is made if there is none."""
    private_key = key_manager.get_private_key(entity_id)
    if private_key is None:
        private_key, _ = key_manager.generate_keypair(entity_id)
    now = datetime.now(UTC)
    entry = RegistryEntry(entity_id, entity_name, endpoint, capabilities, now, now, version=1, node_id=node_id)
    return validator.sign_entry(entry, private_key)


_validator: EntrySignatureValidator | None = None
_key_manager: KeyManager | None = None


def get_validator(trusted_keys: Optional[Set[str]] = None) -> EntrySignatureValidator:  # noqa: UP006, UP045
    global _validator
    if _validator is None:
        _validator = EntrySignatureValidator(trusted_keys)
    return _validator


def get_key_manager(key_dir: Optional[str] = None) -> KeyManager:  # noqa: UP045
    global _key_manager
    if _key_manager is None:
        _key_manager = KeyManager(key_dir)
    return _key_manager
