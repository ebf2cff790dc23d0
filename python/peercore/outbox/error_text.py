"""Describes the application's exceptions, for dead letters and failed jobs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any


def describe_error(error: BaseException) -> str:
    """Return the name of an error's type, and its `error_text` if it has one."""
    text = error_text(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def error_text(error: BaseException) -> str:
    """Return an error's text. That of an exception group only counts its errors, so add those."""
    text = safe_text(str, error)
    if not _is_group(error):
        return text
    distinct = dict.fromkeys(map(describe_error, _leaves(error)))
    return f"{text}: {'; '.join(distinct)}"


def safe_text(to_text: Callable[[Any], str], value: object) -> str:
    """Return what `str` or `repr` makes of a value. A broken ``__str__`` must not hide the failure that is reported."""
    try:
        return to_text(value)
    except Exception as error:
        return f"<{type(value).__name__} whose {to_text.__name__}() raised {type(error).__name__}>"


def _is_group(error: BaseException) -> bool:
    # By name, because on Python 3.10 the class comes from the `exceptiongroup` package.
    return any(base.__name__ == "BaseExceptionGroup" for base in type(error).__mro__)


def _leaves(group: BaseException) -> Iterator[BaseException]:
    """Yield the errors in a group and in its nested groups, in order."""
    unvisited: list[Any] = [group]
    while unvisited:
        if _is_group(error := unvisited.pop()):
            unvisited.extend(reversed(error.exceptions))
        else:
            yield error
