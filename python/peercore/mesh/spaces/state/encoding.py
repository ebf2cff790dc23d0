"""Encodes and validates what goes into the dot store (docs/internals/formats/space_state.md).

The store treats values as opaque bytes, and applies a writer's batches strictly in order. A value that other replicas
reject would therefore block all later writes of its writer. The same limits are checked here on both sides: for local
writes, and for batches that arrive as news or in a pull.
"""

from __future__ import annotations

from peercore import cbor
from peercore._core import StateBatch, encode_cbor_in_order
from peercore.base import clock
from peercore.mesh.spaces.part import MAX_ITEM_BYTES
from peercore.signed import FromLaterRelease

# A collection is stored under one of these prefixes, followed by its name. Other prefixes are kept but not shown.
MAP = "m"
SET = "s"
COUNTER = "c"
TYPE_NAMES = {MAP: "map", SET: "set", COUNTER: "counter"}

# A writer's id is a nonce that is new for each start, followed by the member's 32-byte public key.
NONCE_BYTES = 8
WRITER_BYTES = 40
MAX_NAME_BYTES = 1 << 10
MAX_KEY_BYTES = 64 << 10
_VERSION = 1  # the first byte of a record


def now_ms() -> int:
    """Return the wall clock, which only orders concurrent writes."""
    return int(clock.wall() * 1000)


def checked_size(what: str, text: object, max_bytes: int) -> int:
    """Return the size of a name or a key in UTF-8. Raises TypeError and ValueError."""
    if not isinstance(text, str):
        raise TypeError(f"a {what} must be a str, not {type(text).__name__}")
    if (size := len(text.encode())) > max_bytes:
        raise ValueError(f"the {what} has {size} bytes, and the limit is {max_bytes}")
    return size


def encode_value(value: object) -> bytes:
    """Return a value as CBOR that every receiver accepts. Raises TypeError and ValueError."""
    encoded = encode_cbor_in_order(value)
    if len(encoded) > MAX_ITEM_BYTES:
        raise ValueError(f"the value has {len(encoded)} bytes as CBOR, and the limit is {MAX_ITEM_BYTES} (1 MiB)")
    cbor.decode(encoded)  # raises for a value that the receivers could not decode
    return encoded


def read_batch(writer: bytes, record: bytes) -> StateBatch:
    """Parse a batch from another replica, without verifying it. Raises ValueError."""
    if record and record[0] > _VERSION:
        raise FromLaterRelease(f"the changes have version {record[0]}, and this release reads version {_VERSION}")
    return StateBatch(writer, record)


def check_batch(batch: StateBatch, space_id: bytes) -> int:
    """Verify a batch, and return its number of writes. Raises ValueError if it is forged, or a read would fail."""
    if not batch.verify(space_id):
        raise ValueError("the signature of a batch of changes is wrong")
    writes = batch.writes()
    for collection in {write[0] for write in writes}:
        checked_size("name", collection[1:], MAX_NAME_BYTES)
    for collection, key, value in writes:
        if len(key.encode()) > MAX_KEY_BYTES or len(value) > MAX_ITEM_BYTES:
            raise ValueError("the key or the value of a change is too large")
        if collection[0] in TYPE_NAMES:  # a later release's types need not hold CBOR
            decoded = cbor.decode(value)  # this validates the values of maps and sets too
            if collection[0] == COUNTER and type(decoded) is not int:
                raise ValueError("the value of a counter is not an integer")
    return len(writes)
