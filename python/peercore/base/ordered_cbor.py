"""CBOR that keeps the order of dicts, for the values of users. `peercore.cbor` sorts keys, and decodes any order."""

from __future__ import annotations

from itertools import chain
from typing import Any

from peercore._core import encode_cbor

_FLAT = frozenset({type(None), bool, int, float, str, bytes})
_ARRAY, _MAP = 0x80, 0xA0


def encode_in_order(value: Any) -> bytes:
    """As `cbor.encode`, with the same errors and the same size, but the keys of each dict stay in their order."""
    encoded = encode_cbor(value)
    return encoded if type(value) in _FLAT else _in_order(value)


def _in_order(value: Any) -> bytes:
    if isinstance(value, dict):
        major, items = _MAP, list(chain.from_iterable(value.items()))
    elif isinstance(value, list | tuple) and not _FLAT.issuperset(map(type, value)):
        major, items = _ARRAY, list(value)
    else:
        return encode_cbor(value)
    count = encode_cbor(len(items) // 2 if major == _MAP else len(items))  # a head is a number with other high bits
    head = b"%c%b" % (major | count[0], count[1:])
    if len(items) < 24 and _FLAT.issuperset(map(type, items)):  # as a short array, whose head is one byte
        return head + encode_cbor(items)[1:]
    return b"".join([head, *map(_in_order, items)])
