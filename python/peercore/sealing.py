"""Encrypts data for one identity. The format is libsodium's sealed box, with the X25519 form of the Ed25519 key."""

from __future__ import annotations

from peercore import _core
from peercore.identity import Identity

__all__ = ["seal", "unseal"]


def seal(recipient_public_key: bytes, data: bytes | bytearray | memoryview) -> bytes:
    """Encrypt `data` so that only the identity with this public key can read it, and return the result.

    The result is 48 bytes longer than the data. It does not prove who made it. If the recipient must know the sender,
    sign the data or the result.

    Raises
    ------
    ValueError
        `recipient_public_key` is not an `Identity.public_key`.
    """
    return _core.seal(recipient_public_key, data)


def unseal(identity: Identity, sealed: bytes | bytearray | memoryview) -> bytes:
    """Decrypt what `seal` has encrypted for this identity, and return the data.

    Raises
    ------
    ValueError
        The sealed data is damaged, or was sealed for another identity.
    """
    return _core.unseal(identity._key, sealed)
