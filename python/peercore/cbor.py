"""CBOR (RFC 8949): Python values as bytes, the same value always the same bytes (section 4.2.1), and back.

Use it for what other programs are to read, or what is to be signed or compared. None, bool, int of any size, float,
str, bytes, list, dict, set and datetime keep their kind. A tuple comes back as a list, a bytearray or memoryview as
bytes, a frozenset as a set; in a key or a set, where only hashable values may stand, lists are read as tuples and sets
as frozensets. An object of a derived class is written as one of its base.
"""

from __future__ import annotations

# Functions without a Python frame around them: a short message takes no longer than one.
from peercore._core import decode_cbor as decode
from peercore._core import encode_cbor as encode

__all__ = ["CborError", "decode", "encode"]


class CborError(ValueError):
    """Invalid or unsupported CBOR. The message says what is wrong, and at which byte."""
