"""Converts *typed values*, which CBOR cannot encode, to plain data and back. Examples are dataclasses and UUIDs.

Nothing is pickled, and no type names are sent. `to_plain` reduces a value to dicts, lists and scalars, and `from_plain`
has pydantic rebuild it from the receiver's own annotation of the field or result. The sender tries that round trip
first, so that a value that would arrive changed is rejected at once.

values.py calls this module when CBOR rejects a value, and pydantic is imported only then. Below, a *model* is a
pydantic model, and `where` is the path to a value for error messages. `TaskOf` and `AsyncTaskOf` only serve to infer a
job's result type.
"""

from __future__ import annotations

import dataclasses
import datetime
import inspect
import sys
import typing
from collections.abc import Awaitable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from peercore.base.extras import needs_extra
from peercore.base.lazy_annotations import own_annotations

_SENT_AS_STRING = UUID, Decimal, PurePath
_CBOR_SCALARS = type(None), bool, int, float, str, bytes, bytearray, memoryview
_NO_ANNOTATION = object()
RESULT = "return"
"""Stands for the result where a field's name is expected. No field can have this name."""


class TaskOf[Result = Any](Protocol):
    """For type checkers: a task whose synchronous `process` returns `Result`."""

    def process(self) -> Result:
        """As `Task.process`."""


class AsyncTaskOf[Result = Any](Protocol):
    """For type checkers: a task whose async `process` returns `Result`.

    This cannot be an alias of ``TaskOf[Awaitable[Result]]``. If the overloads of `Tasks.submit` share one protocol,
    pyright rejects every synchronous task.
    """

    def process(self) -> Awaitable[Result]:
        """As `Task.process`."""


class Misfit(TypeError):
    """Data does not fit an annotation, or this process cannot use the annotation."""


class Converted(NamedTuple):
    """A typed value as plain data. `unset` records which fields of its models were not given (see `_unset_in`)."""

    plain: Any
    unset: Any = None


class UnorderedList(list[Any]):
    """The items of a set whose converted items may not be hashable. The type shows that their order is arbitrary."""


def may_return_typed(cls: Any) -> bool:
    """Return whether a task's annotation of its result names a type that has to be converted."""
    try:
        return _needs_conversion(annotation_of(cls, RESULT))
    except Exception:  # it may name what only type checkers import
        return False


def to_plain(cls: type, name: str, value: Any) -> Converted:
    """Return a field or the result of a task as plain data.

    Raises
    ------
    TypeError
        The value has no plain form, or its annotation would not rebuild an equal value.
    ValueError
        The value contains itself.
    """
    what = _title(cls, name)
    try:
        plain = _plain(value, what)
    except RecursionError:
        raise ValueError(f"{what} contains itself, or is nested too deeply") from None
    try:
        if (adapter := _adapter(cls, name)) is None:
            return Converted(plain)
        rebuilt = _rebuild(adapter, plain)
    except Exception as error:  # also those of the user's validators
        raise TypeError(f"{what} cannot be deserialized from its type annotation: {_reason(error)}") from error
    if found := _first_difference(value, rebuilt, what):
        raise TypeError(f"{found}. Give it an annotation that states its exact type")
    return Converted(plain, _unset_in(value))


def from_plain(cls: type, name: str, converted: Converted) -> Any:
    """Return what `to_plain` was given, by this class's own annotation. Without one, return the plain data.

    Raises `Misfit`, or what the value's own classes raise beyond their validation.
    """
    what = _title(cls, name)
    plain = converted.plain
    adapter = None
    try:
        if (adapter := _adapter(cls, name)) is None:
            return plain
        rebuilt = _rebuild(adapter, plain)
    except Exception as error:
        if adapter is not None and not isinstance(error, ValueError):
            raise
        raise Misfit(f"{what} cannot be deserialized from its type annotation: {_reason(error)}") from error
    # pydantic drops unknown keys. A task would then run without something that a newer release has asked for.
    if name != RESULT and (lost := _first_unknown(plain, _plain(rebuilt, what), what)):
        raise Misfit(f"{lost} is unknown to its type annotation")
    _restore_unset(rebuilt, converted.unset)
    return rebuilt


def _title(cls: type, name: str) -> str:
    return f"the result of {cls.__name__}" if name == RESULT else f"{cls.__name__}.{name}"


def _reason(error: Exception) -> str:
    """Return a one-line cause. pydantic's own message would repeat the value, which may be large or secret."""
    if not callable(details := getattr(error, "errors", None)):
        return str(error).partition("\n")[0]
    first = details()[0]
    path = ".".join(map(str, first["loc"]))
    message: str = first["msg"]
    return f"{path}: {message}" if path else message


# -- annotations


@lru_cache(maxsize=1024)
def _adapter(cls: Any, name: str) -> Any:
    """Return the pydantic `TypeAdapter` for a field or the result, or None if that has no annotation."""
    if (annotation := annotation_of(cls, name)) is _NO_ANNOTATION:
        return None
    with needs_extra("typed", "it"):
        from pydantic import TypeAdapter
    return TypeAdapter(annotation)


def annotation_of(cls: Any, name: str) -> Any:
    """Return the evaluated annotation of a field or the result, or `_NO_ANNOTATION`.

    The class's other annotations are not evaluated, since they may name something that only type checkers import.
    """
    if name == RESULT:
        owner = inspect.unwrap(cls.process)
    else:
        owner = next((each for each in cls.__mro__ if name in own_annotations(each)), object)
    if name not in (annotations := own_annotations(owner)):
        return _NO_ANNOTATION
    # The module's names take precedence, because `date: date = None` also makes an attribute of the class.
    names = {key: each for base in cls.__mro__[::-1] for key, each in vars(base).items() if inspect.isclass(each)}
    names |= getattr(owner, "__globals__", None) or vars(sys.modules[owner.__module__])
    for scope in (*cls.__mro__[::-1], owner):
        names |= {each.__name__: each for each in getattr(scope, "__type_params__", ())}
    alone = SimpleNamespace(__annotations__={name: annotations[name]})
    annotation = typing.get_type_hints(alone, names, include_extras=True)[name]
    is_iterator = (typing.get_origin(annotation) or annotation) in (Generator, Iterator, Iterable)
    if is_iterator and inspect.isgeneratorfunction(owner):
        arguments = typing.get_args(annotation)  # of ``Generator[Yielded, Sent, Returned]``
        return arguments[2] if len(arguments) == 3 else _NO_ANNOTATION
    return annotation


def _needs_conversion(annotation: Any, aliases: tuple[object, ...] = ()) -> bool:
    """Return whether an annotation contains a type that CBOR cannot encode. `aliases` are those that it is part of."""
    if isinstance(annotation, typing.TypeAliasType):
        return annotation not in aliases and _needs_conversion(annotation.__value__, (*aliases, annotation))
    if (origin := typing.get_origin(annotation)) is not None:
        inner = typing.get_args(annotation)[: 1 if origin is typing.Annotated else None]
        return any(_needs_conversion(each, aliases) for each in (origin, *inner))
    # An aware datetime needs no conversion, nor does an enum that is also a number or a string.
    if not isinstance(annotation, type) or issubclass(annotation, (*_CBOR_SCALARS, datetime.datetime)):
        return False
    is_class = dataclasses.is_dataclass(annotation) or hasattr(annotation, "model_fields_set")
    return is_class or issubclass(annotation, (*_SENT_AS_STRING, Enum, datetime.date))


def _rebuild(adapter: Any, plain: Any) -> Any:
    return adapter.validate_python(plain, strict=False, by_alias=False, by_name=True)


# -- values


def _is_model(value: object) -> bool:
    return "pydantic" in sys.modules and isinstance(value, sys.modules["pydantic"].BaseModel)


def _attributes(value: Any) -> dict[str, Any] | None:
    """Return what a dataclass or a model consists of, and None for any other value."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    return dict(value) if _is_model(value) else None


def _plain(value: Any, where: str, is_in_class: bool = False) -> Any:
    """Convert a value recursively. Within a dataclass, model or enum (`is_in_class`), more types are accepted."""
    if isinstance(value, Enum):
        return _plain(value.value, where, True)
    if isinstance(value, _CBOR_SCALARS) or (isinstance(value, datetime.datetime) and value.utcoffset() is not None):
        return value
    if isinstance(value, _SENT_AS_STRING):
        return str(value)
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, list | tuple):
        return [_plain(each, where, is_in_class) for each in value]
    if isinstance(value, set | frozenset):
        items = [_plain(each, where, is_in_class) for each in value]
        are_scalars = all(isinstance(each, str | int | float | bytes) for each in items)
        return set(items) if are_scalars else UnorderedList(items)
    if isinstance(value, dict):
        plain = {_plain_key(key, where): _plain(each, where, is_in_class) for key, each in value.items()}
        if len(plain) < len(value):
            raise TypeError(f"{where} has two keys that would be equal after serialization")
        return plain
    if _is_model(value):  # its serializers are the counterpart of its validators
        return _plain(value.model_dump(by_alias=False, round_trip=True, warnings=False), where, True)
    if (attributes := _attributes(value)) is not None:
        return {key: _plain(each, f"{where}.{key}", True) for key, each in attributes.items()}
    # pydantic would exhaust an iterator, and replace a secret with asterisks.
    if is_in_class and not (isinstance(value, Iterator) or hasattr(value, "get_secret_value")):
        with suppress(Exception):  # what models commonly hold, such as a URL or a timedelta
            from pydantic import TypeAdapter

            return TypeAdapter(type(value)).dump_python(value, mode="json")
    raise TypeError(f"{where}: an object of type {type(value).__name__} cannot be encoded")


def _plain_key(key: Any, where: str) -> Any:
    if isinstance(key, tuple):
        return tuple(_plain_key(each, where) for each in key)
    if isinstance(plain := _plain(key, where), dict | list | set):
        raise TypeError(f"{where} has a key of type {type(key).__name__}, which cannot be encoded")
    return plain


def _parts(value: Any) -> Mapping[Any, Any] | None:
    """Return a container's children by index, key or attribute name, or None for any other value."""
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if _is_model(value):
        return dict(value) | (value.__pydantic_private__ or {})
    return value if isinstance(value, dict) else _attributes(value)


def _first_difference(sent: Any, rebuilt: Any, where: str) -> str | None:
    """Describe the first difference that the round trip has made, or return None.

    Unlike with ``==``, NaN equals NaN, a class needs no ``__eq__``, and a Decimal must not become an int.
    """
    sent_parts = _parts(sent)
    rebuilt_parts = _parts(rebuilt)
    if isinstance(sent, dict | list):
        has_same_type = isinstance(rebuilt, dict if isinstance(sent, dict) else list)
    else:
        has_same_type = type(sent) is type(rebuilt) or (isinstance(sent, _CBOR_SCALARS) and not isinstance(sent, Enum))
    if not has_same_type:
        return f"{where} is of type {type(sent).__name__}, and would arrive as {type(rebuilt).__name__}"
    if sent_parts is None or rebuilt_parts is None or sent_parts.keys() != rebuilt_parts.keys():
        is_same = sent == rebuilt or (sent != sent and rebuilt != rebuilt)
        return None if is_same else f"{where} would be changed by serialization"
    differences = (
        _first_difference(each, rebuilt_parts[key], f"{where}[{key!r:.40}]") for key, each in sent_parts.items()
    )
    return next(filter(None, differences), None)


def _children(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return the parts by name in a class, and by position elsewhere, since a dict's keys may be typed values."""
    return enumerate(value.values()) if isinstance(value, dict) else (_parts(value) or {}).items()


def _unset_in(value: Any) -> dict[Any, Any]:
    """Return a tree of the model fields that only have their defaults.

    A task that applies a model as a patch needs to know which fields were given. The tree's keys are those of
    `_children`. At a model, the key None holds the names of the unset fields.
    """
    unset: dict[Any, Any] = {step: inner for step, each in _children(value) if (inner := _unset_in(each))}
    if _is_model(value) and (names := type(value).model_fields.keys() - value.model_fields_set):
        unset[None] = names
    return unset


def _restore_unset(value: Any, unset: Any) -> None:
    """Mark the fields in a tree from `_unset_in` as unset again. The tree comes from a peer, and is untrusted."""
    if unset and isinstance(unset, dict):
        if _is_model(value) and isinstance(names := unset.get(None), set):
            value.model_fields_set.difference_update(names)
        for step, each in _children(value):
            _restore_unset(each, unset.get(step))


def _first_unknown(received: Any, kept: Any, where: str) -> str | None:
    """Return the path of the first item in `received` that is missing from `kept`, or None."""
    if not isinstance(received, dict | list) or type(kept) is not type(received):
        return None
    known = _parts(kept) or {}
    for key, each in (_parts(received) or {}).items():
        path = f"{where}[{key!r:.40}]"
        if key not in known:
            return path
        if lost := _first_unknown(each, known[key], path):
            return lost
    return None
