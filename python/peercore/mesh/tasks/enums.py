"""Restores enums such as `IntEnum` and `StrEnum` in a task's decoded fields and result.

CBOR encodes such a member as an ordinary number or string, so it bypasses typed.py and arrives without its type.
values.py calls `restore_enums`, which compiles the field's annotation into a cached *restorer* function. A restorer
converts the values at the positions where the annotation names an enum. It never validates: a value that does not match
stays as it is.
"""

from __future__ import annotations

import typing
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import suppress
from enum import EnumType
from functools import lru_cache, partial
from types import UnionType
from typing import Any

from peercore.mesh.tasks.typed import annotation_of

_QUALIFIERS = typing.Annotated, typing.Final, typing.Required, typing.NotRequired, typing.ReadOnly
_MAX_ALIAS_DEPTH = 8
"""Ends the expansion of an alias whose arguments grow, such as ``type Deep[T] = T | Deep[list[T]]``."""


def restore_enums(cls: type, name: str, value: Any) -> Any:
    """Return a decoded field or result with the enums that its annotation names. All else stays as it is."""
    return _restorer_of(cls, name)(value)


@lru_cache(maxsize=1024)
def _restorer_of(cls: type, name: str) -> Callable[[Any], Any]:
    with suppress(Exception):  # it may name what only type checkers import
        return _restorer(annotation_of(cls, name), {})
    return _unchanged


def _restorer(annotation: Any, known: dict[int, _Composite]) -> Callable[[Any], Any]:
    """Compile an annotation into a restorer.

    Inspecting the annotation again for each item of a large value would block the event loop for seconds.
    """
    if isinstance(annotation, EnumType):
        return partial(_to_member, annotation)
    if not _contains_enum(annotation):
        return _unchanged
    return (known.get(id(annotation)) or _Composite(annotation, known)).restore


class _Composite:
    """The restorer for a container, a union or a wrapper such as `Annotated`.

    An annotation may be recursive, so each instance registers in `known`, by the annotation's id, before it compiles
    its parts.
    """

    def __init__(self, annotation: Any, known: dict[int, _Composite]) -> None:
        known[id(annotation)] = self
        self._annotation = annotation  # keeps it alive, so that its id is not reused
        kind = typing.get_origin(annotation) or annotation
        inner = typing.get_args(annotation)
        kind = kind if isinstance(kind, type) else object
        self._alternatives = [_restorer(each, known) for each in _alternatives(annotation)]
        self._arguments = [_restorer(each, known) for each in inner]
        self._fields = {name: _restorer(each, known) for name, each in _fields(kind).items()}
        self._is_mapping = issubclass(kind, Mapping)
        self._is_collection = issubclass(kind, Iterable) and not self._is_mapping
        self._is_by_position = issubclass(kind, tuple) and ... not in inner

    def restore(self, value: Any) -> Any:
        for alternative in self._alternatives:
            value = alternative(value)
        if self._is_mapping and type(value) is dict:
            # A TypedDict has `_fields` instead of type arguments.
            restore_key, restore_value, *_ = *self._arguments, _unchanged, _unchanged
            return {restore_key(key): self._fields.get(key, restore_value)(each) for key, each in value.items()}
        if self._is_collection and type(value) in (list, tuple, set, frozenset):
            restorers: Collection[Callable[[Any], Any]]
            if self._is_by_position:  # tuple[A, B], or a NamedTuple
                restorers = self._arguments or self._fields.values()
            else:
                restorers = self._arguments[:1] * len(value)
            if len(restorers) == len(value):
                return type(value)(restore(each) for restore, each in zip(restorers, value, strict=True))
        return value


def _contains_enum(annotation: Any) -> bool:
    """Return whether an enum occurs anywhere in an annotation."""
    parts = [annotation]
    for part in parts:  # a breadth-first search, during which the list grows
        inner = _alternatives(part) or [*typing.get_args(part), *_fields(part).values()]
        parts += [each for each in inner if each not in parts]
    return any(isinstance(part, EnumType) for part in parts)


def _unchanged(value: Any) -> Any:
    return value


def _to_member(kind: Any, value: Any) -> Any:
    """Return the member of the enum `kind` that equals `value`, or else `value` itself."""
    if issubclass(kind, type(value)):
        with suppress(Exception):  # its `_missing_` may raise anything, or put a default in place of an unknown value
            if (member := kind(value)) == value:
                return member
    return value


def _alternatives(annotation: Any) -> tuple[Any, ...]:
    """Return the annotations that a union, an alias or another wrapper stands for."""
    origin = typing.get_origin(annotation)
    inner = typing.get_args(annotation)
    if origin is None:  # it may be a NewType, the name in a `type` statement, or a type parameter
        return tuple(
            filter(None, (getattr(annotation, each, None) for each in ("__supertype__", "__value__", "__bound__")))
        )
    if isinstance(origin, typing.TypeAliasType):
        return (_expanded(origin, inner),) if _depth(annotation) <= _MAX_ALIAS_DEPTH else ()
    if origin is UnionType:
        return inner
    if origin in (Awaitable, Coroutine):
        return inner[-1:]
    if origin is typing.Literal:
        return tuple(map(type, inner))
    return inner[:1] if origin in _QUALIFIERS else ()


@lru_cache(maxsize=1024)  # a recursive alias must yield the same object again, since `_restorer` goes by ids
def _expanded(alias: typing.TypeAliasType, arguments: tuple[Any, ...]) -> Any:
    """Return what a generic alias stands for with these arguments."""
    given = dict(zip(alias.__type_params__, arguments, strict=False))
    value = alias.__value__
    if typing.get_origin(value) and (parameters := value.__parameters__):
        return value[tuple(given.get(each, each) for each in parameters)]
    return given.get(value, value)


def _depth(annotation: Any) -> int:
    return 1 + max(map(_depth, typing.get_args(annotation)), default=0)


def _fields(annotation: Any) -> dict[str, Any]:
    """Return the annotations in a TypedDict or a NamedTuple."""
    is_class = isinstance(annotation, type) and typing.get_origin(annotation) is None
    return _hints(annotation) if is_class and issubclass(annotation, dict | tuple) else {}


@lru_cache(maxsize=1024)
def _hints(cls: type) -> dict[str, Any]:
    with suppress(Exception):
        return typing.get_type_hints(cls)
    return {}
