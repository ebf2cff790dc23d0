"""v1.2's `services.entry_validator`: signs registry entries, and checks their signatures.

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

import threading
from datetime import UTC, datetime
from typing import List, Optional, Set  # noqa: UP035  # v1.2's annotations

from peercore.registry.entry import RegistryEntry
from peercore.registry.key_manager import KeyManager
from peercore.registry.lru_cache import LRUCache
from peercore.registry.validator import EntrySignatureValidator, ValidationResult, logger

__all__ = [
    "HAS_ED25519",
    "EntrySignatureValidator",
    "KeyManager",
    "LRUCache",
    "ValidationResult",
    "create_signed_entry",
    "get_key_manager",
    "get_validator",
    "logger",
]

HAS_ED25519 = True
"""Always True, because Ed25519 is built into peercore. There is no fallback that accepts every signature."""

_validator: Optional[EntrySignatureValidator] = None  # noqa: UP045
_key_manager: Optional[KeyManager] = None  # noqa: UP045
_making = threading.Lock()


def create_signed_entry(
    entity_id: str,
    entity_name: str,
    endpoint: str,
    capabilities: List[str],  # noqa: UP006
    node_id: str,
    key_manager: KeyManager,
    validator: EntrySignatureValidator,
) -> RegistryEntry:
    """Return a new, signed entry with version 1.

    The entry is signed with the key that `key_manager` has for `entity_id`. If there is no such key, it is created.
    """
    private_key = key_manager.get_private_key(entity_id)
    if private_key is None:
        private_key, _ = key_manager.generate_keypair(entity_id)
    now = datetime.now(UTC)
    entry = RegistryEntry(entity_id, entity_name, endpoint, list(capabilities), now, now, version=1, node_id=node_id)
    return validator.sign_entry(entry, private_key)


def get_validator(trusted_keys: Optional[Set[str]] = None) -> EntrySignatureValidator:  # noqa: UP006, UP045
    """Return the process's validator. The first call creates it, and later calls ignore `trusted_keys`."""
    global _validator
    with _making:
        if _validator is None:
            _validator = EntrySignatureValidator(trusted_keys)
        return _validator


def get_key_manager(key_dir: Optional[str] = None) -> KeyManager:  # noqa: UP045
    """Return the process's `KeyManager`. The first call creates it, and later calls ignore `key_dir`."""
    global _key_manager
    with _making:
        if _key_manager is None:
            _key_manager = KeyManager(key_dir)
        return _key_manager


# Pickles name the public module, not the one that defines the class.
for _public in (EntrySignatureValidator, KeyManager, LRUCache, ValidationResult):
    _public.__module__ = __name__
del _public
