"""Encryption for an identity: libsodium's sealed box, on the X25519 form of an Ed25519 key."""

from __future__ import annotations

from peercore import _core
from peercore.identity import Identity

__all__ = ["seal", "unseal"]


def seal(recipient_public_key: bytes, data: bytes | bytearray | memoryview) -> bytes:
    """Return `data` encrypted so that only one identity can read it; 48 bytes longer.

    The result does not prove who made it: sign it, or what is in it.

    Raises
    ------
    ValueError
        `recipient_public_key` is not an `Identity.public_key`.
    """
    return _core.seal(recipient_public_key, data)


def unseal(identity: Identity, sealed: bytes | bytearray | memoryview) -> bytes:
    """Return the data that `seal` was given.

    Raises
    ------
    ValueError
        It is damaged, or sealed for another identity.
    """
    return _core.unseal(identity._key, sealed)
