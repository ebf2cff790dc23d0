"""Encodes Python values as CBOR (RFC 8949), and decodes them again.

The same value always gives the same bytes, as section 4.2.1 of the RFC specifies. So you can use the encoding for data
that you sign or compare, and for data that other programs read.

None, bool, int of any size, float, str, bytes, list, dict, set and datetime keep their type. A tuple is decoded as a
list, a bytearray or memoryview as bytes, and a frozenset as a set. A dict's keys and a set's items must be hashable, so
lists in those places are decoded as tuples, and sets as frozensets. An instance of a subclass is encoded like an
instance of its base class.
"""

from __future__ import annotations

# The native functions are exported directly. A Python wrapper would cost as much as encoding a short message.
from peercore._core import decode_cbor as decode
from peercore._core import encode_cbor as encode

__all__ = ["CborError", "decode", "encode"]


class CborError(ValueError):
    """The data is invalid or unsupported CBOR. The error's text says what is wrong, and at which byte."""
