"""Describes the application's exceptions, for dead letters and failed jobs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from peercore.outbox.errors import errors_inside


def describe_error(error: BaseException) -> str:
    """Return the name of an error's type, and its `error_text` if it has one."""
    text = error_text(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def error_text(error: BaseException) -> str:
    """Return an error's text and its notes. The text of an exception group only counts its errors, so add those."""
    text = safe_text(str, error)
    if isinstance(notes := vars(error).get("__notes__"), list):
        text = " ".join([text, *(f"({note})" for note in notes if isinstance(note, str))]).lstrip()
    distinct = dict.fromkeys(map(describe_error, errors_inside(error)))
    return f"{text}: {'; '.join(distinct)}" if distinct else text


def safe_text(to_text: Callable[[Any], str], value: object) -> str:
    """Return what `str` or `repr` makes of a value. A broken ``__str__`` must not hide the failure that is reported."""
    try:
        return to_text(value)
    except Exception as error:
        return f"<{type(value).__name__} whose {to_text.__name__}() raised {type(error).__name__}>"
