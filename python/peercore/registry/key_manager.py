"""Holds the private keys that sign registry entries.

Applications have their Ed25519 keys as bytes, as base64 or as objects of various libraries. `signing_identity` converts
them all to an `Identity`. `KeyManager` is v1.2's in-memory key store.
"""

from __future__ import annotations

import base64
import binascii
from typing import Any, Dict, Optional, Tuple  # noqa: UP035  # v1.2's annotations

from peercore.identity import Identity


class KeyManager:
    """Keeps Ed25519 private keys in memory, by entity id.

    Each key is an `Identity`, which can sign, and whose ``repr`` shows only the public key. The class needs no further
    package, so it never raises v1.2's `RuntimeError` for a missing one.

    Parameters
    ----------
    key_dir
        This value is stored but not used, as in v1.2. To write a key to a file, call `Identity.save`.
    """

    def __init__(self, key_dir: Optional[str] = None) -> None:  # noqa: UP045
        self.key_dir = key_dir
        self._keys: Dict[str, Identity] = {}  # noqa: UP006

    def generate_keypair(self, entity_id: str) -> Tuple[Identity, str]:  # noqa: UP006
        """Create and keep a key for `entity_id`. Return the private key, and the public key as base64 text."""
        key = self._keys[entity_id] = Identity.create()
        return key, text_of(key.public_key)

    def get_private_key(self, entity_id: str) -> Optional[Identity]:  # noqa: UP045
        """Return the key of `entity_id`, or None."""
        return self._keys.get(entity_id)

    def load_key(self, entity_id: str, private_key_b64: str) -> None:
        """Keep an existing private key for `entity_id`.

        The text is the base64 of the 32-byte seed, or of the 64 bytes of seed and public key. Any other text raises
        `ValueError`.
        """
        self._keys[entity_id] = signing_identity(private_key_b64)

    def export_key(self, entity_id: str) -> Optional[str]:  # noqa: UP045
        """Return an entity's private key in the form that `load_key` reads, or None if the entity has no key.

        The text is the base64 of 64 bytes, which are the seed and the public key.
        """
        key = self._keys.get(entity_id)
        return None if key is None else text_of(key.export_seed() + key.public_key)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self._keys)} keys>"


def text_of(raw: bytes) -> str:
    """Return base64 text, with padding."""
    return base64.b64encode(raw).decode("ascii")


def signing_identity(private_key: Any) -> Identity:
    """Return the `Identity` of whatever holds an Ed25519 private key.

    private_key: an Identity; bytes of 32 or 64; base64 text of them; a `SigningKey` of PyNaCl or of v1.2's package
    `ed25519`; an `Ed25519PrivateKey` of `cryptography`. Raises TypeError for anything else, ValueError for a key of
    another size. No error shows the key.
    """
    if isinstance(private_key, Identity):
        return private_key
    if isinstance(private_key, str):
        try:
            return Identity.from_seed(base64.b64decode(private_key, validate=True))
        except binascii.Error:
            raise ValueError("the private key is not valid base64") from None
    if isinstance(private_key, (bytes, bytearray, memoryview)):
        return Identity.from_seed(private_key)
    for method in ("private_bytes_raw", "to_seed", "to_bytes", "__bytes__"):
        raw = getattr(private_key, method, None)
        if raw is not None and not isinstance(private_key, (int, type)):
            return Identity.from_seed(raw())
    raise TypeError(f"a private key cannot be a {type(private_key).__name__}")
