"""What v1.2 uses of the package ``ed25519``, in plain Python: the baseline signs with it where that is not installed.

Written from RFC 8032 (section 5.1; the points in extended coordinates) and checked by v1.2's test vector. Slow, and
not constant in time: for tests. It shares no line with the native implementation.
"""

from __future__ import annotations

import hashlib
import os

_P = 2**255 - 19
_ORDER = 2**252 + 27742317777372353535851937790883648493
_D = -121665 * pow(121666, -1, _P) % _P
_ROOT = pow(2, (_P - 1) // 4, _P)

Point = tuple[int, int, int, int]
"""Extended homogeneous coordinates (X, Y, Z, T)."""


class BadSignatureError(Exception):
    """The signature does not belong to the message and the key."""


class VerifyingKey:
    """The public half: 32 bytes."""

    def __init__(self, raw: bytes) -> None:
        if len(raw) != 32:
            raise ValueError("a verifying key has 32 bytes")
        self._raw = raw

    def to_bytes(self) -> bytes:
        return self._raw

    def verify(self, signature: bytes, message: bytes) -> None:
        """Raises BadSignatureError."""
        if len(signature) != 64:
            raise BadSignatureError("a signature has 64 bytes")
        key, first = _decompressed(self._raw), _decompressed(signature[:32])
        scalar = int.from_bytes(signature[32:], "little")
        if key is None or first is None or scalar >= _ORDER:
            raise BadSignatureError("no point of the curve, or no scalar")
        challenge = _hashed(signature[:32] + self._raw + message)
        if not _equal(_times(scalar, _BASE), _plus(first, _times(challenge, key))):
            raise BadSignatureError("the signature is another message's or another key's")


class SigningKey:
    """The private half: a seed of 32 bytes, or the seed and the public key."""

    def __init__(self, raw: bytes) -> None:
        if len(raw) not in (32, 64):
            raise ValueError("a signing key has 32 or 64 bytes")
        digest = hashlib.sha512(raw[:32]).digest()
        scalar = int.from_bytes(digest[:32], "little") & ((1 << 254) - 8) | (1 << 254)
        self._scalar, self._prefix = scalar, digest[32:]
        self._public = _compressed(_times(scalar, _BASE))
        self._raw = raw[:32] + self._public

    def to_bytes(self) -> bytes:
        return self._raw

    def get_verifying_key(self) -> VerifyingKey:
        return VerifyingKey(self._public)

    def sign(self, message: bytes) -> bytes:
        nonce = _hashed(self._prefix + message)
        first = _compressed(_times(nonce, _BASE))
        challenge = _hashed(first + self._public + message)
        return first + ((nonce + challenge * self._scalar) % _ORDER).to_bytes(32, "little")


def create_keypair() -> tuple[SigningKey, VerifyingKey]:
    key = SigningKey(os.urandom(32))
    return key, key.get_verifying_key()


def _hashed(data: bytes) -> int:
    return int.from_bytes(hashlib.sha512(data).digest(), "little") % _ORDER


def _plus(one: Point, other: Point) -> Point:
    a = (one[1] - one[0]) * (other[1] - other[0]) % _P
    b = (one[1] + one[0]) * (other[1] + other[0]) % _P
    c = 2 * one[3] * other[3] * _D % _P
    d = 2 * one[2] * other[2] % _P
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % _P, g * h % _P, f * g % _P, e * h % _P


def _times(scalar: int, point: Point) -> Point:
    found: Point = (0, 1, 1, 0)
    while scalar:
        if scalar & 1:
            found = _plus(found, point)
        point = _plus(point, point)
        scalar >>= 1
    return found


def _equal(one: Point, other: Point) -> bool:
    return (one[0] * other[2] - other[0] * one[2]) % _P == 0 and (one[1] * other[2] - other[1] * one[2]) % _P == 0


def _x_of(y: int, sign: int) -> int | None:
    square = (y * y - 1) * pow(_D * y * y + 1, -1, _P) % _P
    x = pow(square, (_P + 3) // 8, _P)
    if (x * x - square) % _P:
        x = x * _ROOT % _P
    if (x * x - square) % _P or (x == 0 and sign):
        return None
    return x if x & 1 == sign else _P - x


def _compressed(point: Point) -> bytes:
    inverse = pow(point[2], -1, _P)
    x, y = point[0] * inverse % _P, point[1] * inverse % _P
    return (y | (x & 1) << 255).to_bytes(32, "little")


def _decompressed(raw: bytes) -> Point | None:
    number = int.from_bytes(raw, "little")
    y, sign = number & ((1 << 255) - 1), number >> 255
    x = _x_of(y, sign) if y < _P else None
    return None if x is None else (x, y, 1, x * y % _P)


def _base() -> Point:
    y = 4 * pow(5, -1, _P) % _P
    x = _x_of(y, 0)
    assert x is not None
    return x, y, 1, x * y % _P


_BASE = _base()
