"""Extends and serializes bucket keys.

A key can be any hashable object, but Python's hashes differ between processes. A shared store therefore needs a
canonical string, which is the same for equal keys in every process.
"""

from __future__ import annotations

import hashlib
from typing import Any

_MAX_STORED_BYTES = 256


def extended_key(key: Any, suffix: str) -> Any:
    """Return the key of a narrower bucket."""
    return f"{key}:{suffix}" if isinstance(key, str) else (key, suffix)


def describe(key: Any) -> str:
    """Return the canonical string of a key. Raises TypeError if it is unhashable or its repr has a memory address."""
    hash(key)
    if isinstance(key, str):
        return str.__repr__(key)
    if isinstance(key, int) or (isinstance(key, float) and key.is_integer()):
        return str(int(key))  # 1, 1.0 and True are one key
    if isinstance(key, tuple):
        return f"({','.join(map(describe, key))})"
    if isinstance(key, frozenset):
        return f"{{{','.join(sorted(map(describe, key)))}}}"
    text = repr(key)
    if " at 0x" in text and not isinstance(key, bytes):
        raise TypeError(
            f"a key of type {type(key).__name__} cannot be shared between processes: use a string, a number or a tuple"
        )
    return text


def stored_key(key: Any) -> bytes:
    """Return the suffix of a bucket's Redis key: ":" and a string, "=" and another value, or "#" and a digest."""
    text = ":" + key if isinstance(key, str) else "=" + describe(key)
    encoded = text.encode("utf-8", "surrogatepass")
    if len(encoded) <= _MAX_STORED_BYTES:
        return encoded
    return b"#" + hashlib.sha256(encoded).hexdigest().encode()
