"""How a task's fields and its result become bytes, and what the other side makes of those."""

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

_BYTES = 0x40
_ARRAY = 0x80
_MAP = 0xA0
_TAG = 0xC0
_TYPED_TAG = 0x7063
_MARK = bytes([_TAG | 25]) + _TYPED_TAG.to_bytes(2, "big")
"""Stands before a field or a result that `typed` has converted. `peercore.cbor` refuses it, and so does 0.7.0."""


class Unfit(Exception):
    """This member cannot take a job as it is. Another member may, or a later release of the program."""


class Shape(NamedTuple):
    """What decides whether a worker can take a job. `is_typed` says that a field is, or that the result may be."""

    names: tuple[str, ...] = ()
    is_typed: bool = False


def _read_converted(content: object) -> Converted:
    match content:
        case [plain, unset, *_]:
            return Converted(plain, unset)
    raise ValueError("expected a typed value's data, and its unset fields")


_TAGS: dict[int, Callable[[Any], Any]] = {_TYPED_TAG: _read_converted}


def encode_fields(task: Any) -> tuple[bytes, Shape]:
    """Return the arguments from which the task is built again. Raises TypeError or ValueError."""
    shape = _shape_of_class(cls := task.__class__)
    fields = {name: getattr(task, name) for name in shape.names}
    try:
        encoded = encode_cbor_in_order(fields)
    except (TypeError, ValueError):
        encoded = b""
    if not encoded:
        parts = [cbor.encode(name) + _encode(cls, name, value) for name, value in fields.items()]
        encoded = b"".join([_head(_MAP, len(parts)), *parts])
        shape = shape_of(encoded, True)  # which also finds a value that is too deep by one level
    return _within("the task's fields", encoded, MAX_FIELDS_BYTES), shape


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


def encode_result(cls: type[BaseTask], result: Any, may_convert: bool) -> bytes:
    """Return the outcome of a job that is done. Raises TypeError or ValueError."""
    encoded = _encode(cls, typed.RESULT, result) if may_convert else encode_cbor_in_order(result)
    return _within("the result", encoded, MAX_RESULT_BYTES)


def decode_result(outcome: bytes, cls: type[BaseTask] | None = None) -> Any:
    """Return the result in an outcome, which stays plain data without a class. Raises TypeError or ValueError."""
    if not is_typed(outcome):
        result = cbor.decode(outcome)
        return restore_enums(cls, typed.RESULT, result) if cls else result
    converted = _read_converted(cbor.decode(outcome[len(_MARK) :]))
    return typed.from_plain(cls, typed.RESULT, converted) if cls else converted.plain


def is_typed(outcome: bytes) -> bool:
    """Return whether a result was converted."""
    return outcome.startswith(_MARK)


def as_plain(outcome: bytes) -> bytes:
    """Return an outcome that every release can read."""
    return encode_cbor_in_order(decode_result(outcome)) if is_typed(outcome) else outcome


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
    try:
        return encode_cbor_in_order(value)
    except (TypeError, ValueError) as error:
        kind = type(error)  # a program may catch just the one that `peercore.cbor` raises
    try:
        return _MARK + encode_cbor_in_order(typed.to_plain(cls, name, value))
    except (TypeError, ValueError) as error:
        raise kind(str(error)) from error.__cause__


def _decode_map(fields: bytes) -> dict[str, Any]:
    if type(values := decode_cbor_with_tags(fields, _TAGS)) is not dict:
        raise ValueError("expected a map of a task's fields")
    return values


def _within(what: str, encoded: bytes, limit: int) -> bytes:
    if len(encoded) > limit:
        raise ValueError(f"{what} would take {len(encoded)} bytes, and the limit is {limit}")
    return encoded


def _head(major: int, count: int) -> bytes:
    number = cbor.encode(count)  # a head differs from a number only in its high bits
    return b"%c%b" % (major | number[0], number[1:])
