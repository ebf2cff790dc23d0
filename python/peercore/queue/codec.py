"""Checks callers' values and converts them to what the queue's file holds, raising v1.2's errors."""

from __future__ import annotations

import json
import math
import re
import sqlite3
import sys
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from peercore import _core

_encode_json = json.JSONEncoder(allow_nan=False).encode
_encode_compact_json = json.JSONEncoder(allow_nan=False, separators=(",", ":")).encode
_NUMBER = re.compile(r"\s*[+-]?(?:(\d{1,19})|(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)\s*", re.ASCII)


def _long_integer(digits: str) -> int:
    """What `int` gives for a text of any length, a part at a time: 640 digits are allowed everywhere."""
    number = 0
    for start in range(digits.startswith("-"), len(digits), 640):
        part = digits[start : start + 640]
        number = number * 10 ** len(part) + int(part)
    return -number if digits.startswith("-") else number


# A payload may have integers of 4300 digits, Python's usual limit. An interpreter with a lower one has to read them as
# well: a worker that fails to would deliver nothing at all.
_has_low_limit = 0 < getattr(sys, "get_int_max_str_digits", int)() < 4300
scan: Callable[[str, int], tuple[Any, int]] = vars(
    json.JSONDecoder(parse_int=_long_integer if _has_low_limit else None)
)["scan_once"]
"""(text, index) -> (value, index behind it): what json.loads does once it has skipped the white space."""

US_PER_HOUR = 3_600_000_000
_MAX_US = 2**62
_MAX_ID_LENGTH = 255
# What sqlite3 raises for a value that it cannot bind depends on the version of Python.
_CannotBind = sqlite3.InterfaceError if sys.version_info < (3, 11) else sqlite3.ProgrammingError


def text(value: Any, column: str) -> str:
    """The text that SQLite would store. IntegrityError for None, as v1.2's NOT NULL columns raised."""
    if type(value) is str and value.isascii():
        return value
    value = _adapted(value)
    if isinstance(value, str):
        if not value.isascii():
            value.encode()  # UnicodeEncodeError for lone surrogates, as sqlite3 raises it
        return value
    if value is None:
        raise sqlite3.IntegrityError(f"NOT NULL constraint failed: {column}")
    if isinstance(value, (int, float)):
        return str(int(value)) if isinstance(value, bool) else str(value)
    raise _CannotBind(f"{column}: type {type(value).__name__!r} is not supported")


def _adapted(value: Any) -> Any:
    """What sqlite3 would bind: applications register adapters for types such as UUID and Decimal."""
    return value if type(value) is str else sqlite3.adapt(value, sqlite3.PrepareProtocol, value)


def payload_text(value: Any, compact: bool = False) -> str:
    """A payload's JSON as v1.2 wrote it. ValueError for NaN, infinities and what could not be read back."""
    if encoded := _core.plain_json(value, compact):
        return encoded
    try:
        encoded = _encode_compact_json(value) if compact else _encode_json(value)
    except RecursionError:
        encoded = ""
    if not _core.is_readable_payload(encoded):
        raise ValueError("payload is nested deeper than 500, or has a number too long to read")
    return encoded


def priority(value: Any, name: str = "priority") -> int | float | str | None:
    """What SQLite keeps of a value in an INTEGER column: "1" and 1.0 become 1, NaN None; 1.5 and "high" stay.

    OverflowError for an int beyond 64 bits, TypeError for what is neither number nor text.
    """
    if type(value) is int and abs(value) < 2**63:
        return value
    value = _adapted(value)
    if isinstance(value, str):
        found = _NUMBER.fullmatch(value)
        if found is None:
            return text(value, name)
        value = int(value) if found[1] and abs(int(value)) < 2**63 else float(value)
    if isinstance(value, float):
        return None if math.isnan(value) else int(value) if value.is_integer() and abs(value) < 2**63 else value
    if value is None:
        return None
    if not hasattr(value, "__index__"):
        raise TypeError(f"{name} must be a number, not {type(value).__name__}")
    if not -(2**63) <= int(value) < 2**63:
        raise OverflowError("Python int too large to convert to SQLite INTEGER")
    return int(value)


def max_retries(value: Any) -> int | float | None:
    """As `priority`, but ValueError for text that is no number: v1.2 stores it, and raises at the first failure."""
    number = priority(value, "max_retries")
    if isinstance(number, str):
        raise ValueError(f"max_retries must be a number, got {value!r}")
    return number


def ttl_us(hours: Any, accept_past: bool) -> int:
    """Microseconds of a time to live in hours.

    ValueError for 0 and less unless `accept_past`, OverflowError beyond the calendar.
    """
    if not (hours > 0 or accept_past):
        raise ValueError(f"ttl_hours must be positive, got {hours!r}")
    us = hours * US_PER_HOUR if type(hours) is int else timedelta(hours=hours) // timedelta(microseconds=1)
    if not -_MAX_US < us < _MAX_US:
        raise OverflowError("date value out of range")
    return us


def days_us(days: Any) -> int:
    """Microseconds of an age in days. TypeError and OverflowError as datetime.timedelta raises them."""
    return timedelta(days=days) // timedelta(microseconds=1)


def message_id(value: Any) -> str:
    """A caller's message id: str of 1 to 255 characters. TypeError and ValueError otherwise."""
    if not isinstance(value, str):
        raise TypeError(f"message_id must be a str, not {type(value).__name__}")
    if not 1 <= len(value) <= _MAX_ID_LENGTH:
        raise ValueError(f"message_id must have 1 to {_MAX_ID_LENGTH} characters, got {len(value)}")
    return value


def reason(error: Any) -> str:
    """A failure's text as it is kept: str of whatever describes it, "" for None."""
    return "" if error is None else str(error).encode(errors="backslashreplace").decode()


def known_id(value: Any) -> str:
    """The id of a message to look for: None and "" match no message, as in v1.2."""
    return "" if value is None else text(value, "messages.message_id")
