"""Validates the arguments of the queue's methods, and converts them to the values that are stored.

v1.2 passes its arguments straight to the `sqlite3` module, so applications rely on SQLite's type conversions and on
that module's exceptions. Our engines do not use the module, so these functions reproduce both.
"""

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
from peercore.base.options import read_duration

_NOT_ASCII = re.compile(r"[^\0-\x7f]+")
_NUMBER = re.compile(r"\s*[+-]?(?:(\d{1,19})|(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)\s*", re.ASCII)


def _long_integer(digits: str) -> int:
    """Parse an integer of any length, in parts of 640 digits. Python's limit on digits cannot be set lower."""
    number = 0
    for start in range(digits.startswith("-"), len(digits), 640):
        part = digits[start : start + 640]
        number = number * 10 ** len(part) + int(part)
    return -number if digits.startswith("-") else number


# A payload may have integers of 4300 digits, Python's usual limit. An interpreter with a lower one has to read them as
# well: a worker that fails to would deliver nothing at all.
_has_low_limit = 0 < sys.get_int_max_str_digits() < 4300
scan: Callable[[str, int], tuple[Any, int]] = vars(
    json.JSONDecoder(parse_int=_long_integer if _has_low_limit else None)
)["scan_once"]
"""The scanner behind `json.loads`. ``scan(text, index)`` returns the value that starts at `index`, and its end."""

US_PER_HOUR = 3_600_000_000
_MAX_US = 2**62
_MAX_ID_LENGTH = 255
_MAX_DELAY_DAYS = 366


def text(value: Any, column: str) -> str:
    """Return the string that SQLite would store in a TEXT NOT NULL column. None raises IntegrityError."""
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
    raise sqlite3.ProgrammingError(f"{column}: type {type(value).__name__!r} is not supported")


def _adapted(value: Any) -> Any:
    """Apply sqlite3's adapters, which applications register for types such as UUID and Decimal."""
    return value if type(value) is str else sqlite3.adapt(value, sqlite3.PrepareProtocol, value)


def payload_text(value: Any, compact: bool = False, ensure_ascii: bool = False) -> str:
    """Encode a payload. Lone surrogates are always escaped, because UTF-8 cannot hold them.

    Raises ValueError for NaN, infinities and JSON that could not be read back.
    """
    if encoded := _core.plain_json(value, compact, ensure_ascii):  # the fast native encoder handles only plain types
        return encoded
    encoder = json.JSONEncoder(ensure_ascii=ensure_ascii, allow_nan=False, separators=(",", ":") if compact else None)
    try:
        encoded = encoder.encode(value).encode(errors="backslashreplace").decode()
    except RecursionError:
        encoded = ""  # rejected below
    if not _core.is_readable_payload(encoded):
        raise ValueError("payload is nested deeper than 500, or has a number too long to read")
    return encoded


def escaped(payload: str) -> str:
    """Return the same JSON value in ASCII. Other characters can occur only inside its strings."""
    return payload if payload.isascii() else _NOT_ASCII.sub(lambda run: json.dumps(run[0])[1:-1], payload)


def utf8_size(payload: str) -> int:
    """Return the bytes of a payload's text, by which the queue's limits count."""
    return len(payload if payload.isascii() else payload.encode())


def read_payload(payload: bytes) -> Any:
    """Parse a readable payload."""
    try:
        return _core.read_json(payload)
    except ValueError:  # an integer is too long for this interpreter
        return scan(payload.decode().lstrip(), 0)[0]


def priority(value: Any, name: str = "priority") -> int | float | str | None:
    """Convert a value as SQLite does for an INTEGER column.

    "1" and 1.0 become 1, and NaN becomes None, while 1.5 and "high" stay as they are. Raises OverflowError for an int
    beyond 64 bits, and TypeError for a value that is neither a number nor a string.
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
    """Convert like `priority`, but reject a non-numeric string. v1.2 stores one, and raises at the first failure."""
    number = priority(value, "max_retries")
    if isinstance(number, str):
        raise ValueError(f"max_retries must be a number, got {value!r}")
    return number


def ttl_us(hours: Any, accept_past: bool) -> int:
    """Convert a time to live from hours to microseconds. It must be positive, unless `accept_past` is set."""
    if not (hours > 0 or accept_past):
        raise ValueError(f"ttl_hours must be positive, got {hours!r}")
    us = hours * US_PER_HOUR if type(hours) is int else timedelta(hours=hours) // timedelta(microseconds=1)
    if not -_MAX_US < us < _MAX_US:
        raise OverflowError("date value out of range")
    return us


def delay_us(delay: object) -> int:
    """Convert a delay from seconds or a `timedelta` to microseconds."""
    seconds = read_duration("delay", delay, allow_zero=True)
    if seconds > _MAX_DELAY_DAYS * 86_400:
        raise ValueError(f"delay must be at most a year ({_MAX_DELAY_DAYS} days), got {delay!r}")
    return round(seconds * 1e6)


def days_us(days: Any) -> int:
    """Convert days to microseconds. Invalid values raise the errors of `timedelta`."""
    return timedelta(days=days) // timedelta(microseconds=1)


def message_id(value: Any) -> str:
    """Validate the id that a caller has chosen for a new message."""
    if not isinstance(value, str):
        raise TypeError(f"message_id must be a str, not {type(value).__name__}")
    if not 1 <= len(value) <= _MAX_ID_LENGTH:
        raise ValueError(f"message_id must have 1 to {_MAX_ID_LENGTH} characters, got {len(value)}")
    return value


def reason(error: Any) -> str:
    """Convert the description of a failure to a string that can be stored as UTF-8."""
    return "" if error is None else str(error).encode(errors="backslashreplace").decode()


def known_id(value: Any) -> str:
    """Convert a message id for a lookup. As in v1.2, None matches no message and raises no error."""
    return "" if value is None else text(value, "messages.message_id")
