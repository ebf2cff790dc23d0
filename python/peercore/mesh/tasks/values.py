"""How a task's fields and its result become bytes, and what the other side makes of those."""

from __future__ import annotations

import dataclasses
import inspect
from functools import lru_cache
from itertools import chain
from typing import Any

from peercore import cbor
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.wire import MAX_FIELDS_BYTES, MAX_RESULT_BYTES

_FLAT = frozenset({type(None), bool, int, float, str, bytes})
_BYTES, _ARRAY, _MAP = 0x40, 0x80, 0xA0


class Unfit(Exception):
    """This member cannot take a job as it is. Another member may, or a later release of the program."""


def encode_fields(task: Any) -> tuple[bytes, tuple[str, ...]]:
    """Return the arguments from which the task is built again, and their names. Raises TypeError or ValueError."""
    names = _field_names(task.__class__)
    fields = {name: getattr(task, name) for name in names}
    encoded = _encode_within("the task's fields", fields, MAX_FIELDS_BYTES)
    return encoded if _FLAT.issuperset(map(type, fields.values())) else _in_order(fields), names


def decode_fields(fields: bytes) -> dict[str, Any]:
    """Return a task's fields by name. Raises ValueError."""
    if type(values := cbor.decode(fields)) is not dict:
        raise ValueError("expected a map of a task's fields")
    return values


def build_task(cls: type[BaseTask], fields: bytes) -> BaseTask:
    """Return a task for an attempt or a hook. Raises `Unfit`, or whatever the class itself raises."""
    values = decode_fields(fields)
    try:
        return cls(**values)
    except TypeError:
        try:
            inspect.signature(cls).bind(**values)
        except TypeError as error:
            raise Unfit(f"the class there does not take their fields ({error})") from None
        raise  # it comes from `__post_init__`


def encode_result(result: Any) -> bytes:
    """Return the outcome of a job that is done. Raises TypeError or ValueError."""
    encoded = _encode_within("the result", result, MAX_RESULT_BYTES)
    return encoded if type(result) in _FLAT else _in_order(result)


def decode_result(outcome: bytes) -> Any:
    """Return the result in an outcome. Raises ValueError."""
    return cbor.decode(outcome)


def encode_items(items: list[Any]) -> bytes:
    """Return ``cbor.encode(items)``, but copy a large byte string once and not three times."""
    parts = [_head(_ARRAY, len(items))]
    for each in items:
        parts += (_head(_BYTES, len(each)), each) if type(each) is bytes else (cbor.encode(each),)
    return b"".join(parts)


@lru_cache(maxsize=256)
def _field_names(cls: Any) -> tuple[str, ...]:
    return tuple(each.name for each in dataclasses.fields(cls) if each.init)


def _encode_within(what: str, value: Any, limit: int) -> bytes:
    if len(encoded := cbor.encode(value)) > limit:
        raise ValueError(f"{what} would take {len(encoded)} bytes, and the limit is {limit}")
    return encoded


def _head(major: int, count: int) -> bytes:
    number = cbor.encode(count)  # a head differs from a number only in its high bits
    return b"%c%b" % (major | number[0], number[1:])


def _in_order(value: Any) -> bytes:
    """Return what `cbor.encode` has accepted, but with the keys of each dict in their own order, and not sorted."""
    if isinstance(value, dict):
        major, items = _MAP, list(chain.from_iterable(value.items()))
    elif isinstance(value, list | tuple) and not _FLAT.issuperset(map(type, value)):
        major, items = _ARRAY, list(value)
    else:
        return cbor.encode(value)
    head = _head(major, len(items) // 2 if major == _MAP else len(items))
    if len(items) < 24 and _FLAT.issuperset(map(type, items)):  # as a short array, whose head is one byte
        return head + cbor.encode(items)[1:]
    return b"".join([head, *map(_in_order, items)])
