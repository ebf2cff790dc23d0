"""Enums that are also texts or numbers. They travel as those, and the receiver restores them by its annotation."""

from __future__ import annotations

import typing
from collections.abc import Awaitable, Coroutine, Iterable, Mapping
from contextlib import suppress
from enum import EnumMeta
from functools import lru_cache, reduce
from types import UnionType
from typing import Any

from peercore.mesh.tasks.typed import annotation_of

_QUALIFIERS = ("Annotated", "Final", "Required", "NotRequired", "ReadOnly")  # by name, since Python 3.10 lacks some


def restore_enums(cls: type, name: str, value: Any) -> Any:
    """Return a decoded field or result with the enums that its annotation names. All else stays as it is."""
    annotation = _annotation_with_enums(cls, name)
    return value if annotation is None else _restore(value, annotation)


@lru_cache(maxsize=1024)
def _annotation_with_enums(cls: type, name: str) -> Any:
    with suppress(Exception):  # it may name what only type checkers import
        parts = [annotation_of(cls, name)]
        for part in parts:
            if isinstance(part, EnumMeta):
                return parts[0]
            inner = _alternatives(part) or [*typing.get_args(part), *_fields(part).values()]
            parts += [each for each in inner if each not in parts]
    return None


def _restore(value: Any, annotation: Any) -> Any:
    if isinstance(annotation, EnumMeta):
        return _member(value, annotation)
    if alternatives := _alternatives(annotation):
        return reduce(_restore, alternatives, value)
    kind, inner = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if not isinstance(kind, type):
        return value
    if type(value) is dict and issubclass(kind, Mapping):
        fields, (of_keys, of_values, *_) = _fields(kind), (*inner, Any, Any)
        return {_restore(key, of_keys): _restore(each, fields.get(key, of_values)) for key, each in value.items()}
    if type(value) in (list, tuple, set, frozenset) and issubclass(kind, Iterable) and not issubclass(kind, Mapping):
        is_by_position = issubclass(kind, tuple) and ... not in inner
        places = (inner or _fields(kind).values()) if is_by_position else inner[:1] * len(value)
        if len(places) == len(value):
            return type(value)(map(_restore, value, places))
    return value


def _member(value: Any, kind: Any) -> Any:
    if issubclass(kind, type(value)):
        with suppress(Exception):  # its `_missing_` may raise anything, or put a default in place of an unknown value
            if (member := kind(value)) == value:
                return member
    return value


def _alternatives(annotation: Any) -> tuple[Any, ...]:
    """Return the annotations that a union, an alias or another wrapper stands for."""
    origin, inner = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is None:  # it may be a NewType, or come from a `type` statement
        return tuple(getattr(annotation, each) for each in ("__supertype__", "__value__") if hasattr(annotation, each))
    if origin in (typing.Union, UnionType):
        return inner
    if origin in (Awaitable, Coroutine):
        return inner[-1:]
    if (name := getattr(origin, "__name__", "")) == "Literal":
        return tuple(map(type, inner))
    return inner[:1] if name in _QUALIFIERS else ()


def _fields(annotation: Any) -> dict[str, Any]:
    """Return the annotations in a TypedDict or a NamedTuple."""
    is_class = isinstance(annotation, type) and typing.get_origin(annotation) is None
    return _hints(annotation) if is_class and issubclass(annotation, dict | tuple) else {}


@lru_cache(maxsize=1024)
def _hints(cls: type) -> dict[str, Any]:
    with suppress(Exception):
        return typing.get_type_hints(cls)
    return {}
