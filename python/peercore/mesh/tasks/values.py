"""Serializes a task's fields and its result, and rebuilds them on the other side.

Most values are encoded directly as CBOR, with the order of dict keys preserved. If that fails, typed.py converts the
field or result to plain data, and a CBOR tag tells the receiver to rebuild it from its annotation.

The submitter calls `encode_fields` and `decode_result`, and the worker calls `build_task` and `encode_result`. The two
may have different versions of the class. `Unfit` reports such a mismatch, and makes the job wait instead of fail.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from peercore import cbor
from peercore._core import decode_cbor_with_tags, encode_cbor_in_order
from peercore.base.lazy_annotations import signature_of
from peercore.mesh.tasks import typed
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.enums import restore_enums
from peercore.mesh.tasks.typed import Converted
from peercore.mesh.tasks.wire import MAX_FIELDS_BYTES, MAX_RESULT_BYTES

# CBOR's major types, as the high three bits of an item's first byte (RFC 8949, section 3.1).
_BYTES = 0x40
_ARRAY = 0x80
_MAP = 0xA0
_TAG = 0xC0
_TYPED_TAG = 0x7063
_TYPED_PREFIX = bytes([_TAG | 25]) + _TYPED_TAG.to_bytes(2, "big")  # 25 announces a 16-bit number
"""Precedes a field or a result that `typed` has converted. `peercore.cbor` rejects it."""


class Unfit(Exception):
    """This member cannot take a job as it is. Another member may, or a later release of the program."""


class Shape(NamedTuple):
    """The properties of a job's fields that decide whether a worker's version of the class can accept them."""

    names: tuple[str, ...] = ()  # the field names
    is_typed: bool = False  # a field is a typed value, or the result may be one


def _read_converted(content: object) -> Converted:
    match content:
        case [plain, unset, *_]:
            return Converted(plain, unset)
    raise ValueError("expected a typed value's data, and its unset fields")


_TAGS: dict[int, Callable[[Any], Any]] = {_TYPED_TAG: _read_converted}


def encode_fields(task: Any) -> tuple[bytes, Shape]:
    """Return a task's serialized constructor arguments, and their shape. Raises TypeError or ValueError."""
    cls = task.__class__
    shape = _shape_of_class(cls)
    fields = {name: getattr(task, name) for name in shape.names}
    try:
        encoded = encode_cbor_in_order(fields)
    except TypeError, ValueError:
        encoded = b""
    if not encoded:
        # Encode the fields one by one, so that only those that need it are converted.
        parts = [cbor.encode(name) + _encode(cls, name, value) for name, value in fields.items()]
        encoded = b"".join([_head(_MAP, len(parts)), *parts])
        # This decodes the map, and so also rejects a value that exceeds the nesting limit only inside of it.
        shape = shape_of(encoded, is_typed=True)
    return _check_size("the task's fields", encoded, MAX_FIELDS_BYTES), shape


def shape_of(fields: bytes, is_typed: bool) -> Shape:
    """Return the shape of encoded fields. Raises ValueError."""
    return Shape(tuple(_decode_map(fields)), is_typed)


def plain_fields(fields: bytes) -> dict[str, Any]:
    """Return a task's fields by name, as plain data. Raises ValueError."""
    return {name: each.plain if type(each) is Converted else each for name, each in _decode_map(fields).items()}


def build_task(cls: type[BaseTask], fields: bytes) -> BaseTask:
    """Return a task for an attempt or a hook. Raises `Unfit`, or whatever the class itself raises."""
    values = _decode_map(fields)
    for name, value in values.items():
        if type(value) is Converted:
            try:
                values[name] = typed.from_plain(cls, name, value)
            except typed.Misfit as error:
                raise Unfit(str(error)) from None
        elif name in getattr(cls, "__dataclass_fields__", ()):  # other names are untrusted, and would be cached
            values[name] = restore_enums(cls, name, value)
    try:
        return cls(**values)
    except TypeError:
        try:
            signature_of(cls).bind(**values)
        except TypeError as error:
            raise Unfit(f"the class there does not take their fields ({error})") from None
        raise  # it comes from `__post_init__`


def encode_result(cls: type[BaseTask], result: Any) -> bytes:
    """Serialize a result. Raises as `encode_fields`."""
    encoded = _encode(cls, typed.RESULT, result)
    return _check_size("the result", encoded, MAX_RESULT_BYTES)


def decode_result(outcome: bytes, cls: type[BaseTask] | None = None) -> Any:
    """Return the result in an outcome, which stays plain data without a class. Raises TypeError or ValueError."""
    if not is_typed(outcome):
        result = cbor.decode(outcome)
        return restore_enums(cls, typed.RESULT, result) if cls else result
    converted = _read_converted(cbor.decode(outcome[len(_TYPED_PREFIX) :]))
    return typed.from_plain(cls, typed.RESULT, converted) if cls else converted.plain


def is_typed(outcome: bytes) -> bool:
    """Return whether a result was converted."""
    return outcome.startswith(_TYPED_PREFIX)


def encode_items(items: list[Any]) -> bytes:
    """Return ``cbor.encode(items)``, but copy a large byte string once and not three times."""
    parts = [_head(_ARRAY, len(items))]
    for each in items:
        parts += (_head(_BYTES, len(each)), each) if type(each) is bytes else (cbor.encode(each),)
    return b"".join(parts)


@lru_cache(maxsize=256)
def _shape_of_class(cls: Any) -> Shape:
    return Shape(tuple(each.name for each in dataclasses.fields(cls) if each.init), typed.may_return_typed(cls))


def _encode(cls: type[BaseTask], name: str, value: Any) -> bytes:
    """Encode one field or the result: directly if possible, and otherwise as a tagged typed value."""
    try:
        return encode_cbor_in_order(value)
    except (TypeError, ValueError) as error:
        error_class = type(error)  # a program may catch just the one that `peercore.cbor` raises
    try:
        return _TYPED_PREFIX + encode_cbor_in_order(typed.to_plain(cls, name, value))
    except (TypeError, ValueError) as error:
        raise error_class(str(error)) from error.__cause__


def _decode_map(fields: bytes) -> dict[str, Any]:
    if type(values := decode_cbor_with_tags(fields, _TAGS)) is not dict:
        raise ValueError("expected a map of a task's fields")
    return values


def _check_size(what: str, encoded: bytes, limit: int) -> bytes:
    if len(encoded) > limit:
        raise ValueError(f"{what} would take {len(encoded)} bytes, and the limit is {limit}")
    return encoded


def _head(major: int, count: int) -> bytes:
    """Return the CBOR header of a byte string, array or map of `count` elements."""
    number = cbor.encode(count)  # a head differs from a number only in its high bits
    return b"%c%b" % (major | number[0], number[1:])
