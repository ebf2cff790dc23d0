"""Encodes and decodes the extra CBOR types in v1.2's frames, such as dates, decimals and UUIDs.

v1.2 uses the cbor2 package, which supports more types than `peercore.cbor`. To stay compatible with it, the encoder
falls back to `convert`, and the decoder to `TAGS`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime
from typing import Any
lazy from decimal import Decimal
lazy from uuid import UUID

# Registered CBOR tag numbers.
_TIME = 0
_DECIMAL = 4
_UUID = 37
_DATE = 1004


def convert(value: Any) -> tuple[int | None, Any]:
    """Return the tag, if any, and the content that stand for `value`. Raises TypeError and ValueError."""
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"{value!r} needs a time zone; set its tzinfo")
        text = value.isoformat()
        return _TIME, text[:-6] + "Z" if text.endswith("+00:00") else text
    if isinstance(value, date):
        return _DATE, value.isoformat()
    if isinstance(value, UUID):
        return _UUID, value.bytes
    if isinstance(value, Decimal):
        if not value.is_finite():
            return None, float("nan" if value.is_nan() else value)
        negative, digits, exponent = value.as_tuple()
        return _DECIMAL, (exponent, int("-" * negative + "".join(map(str, digits))))
    if isinstance(value, Mapping):
        return None, dict(value)
    if isinstance(value, Sequence):
        return None, list(value)
    raise TypeError(f"an object of type {type(value).__name__} cannot be encoded; convert it to a plain value")


def _decimal(content: Any) -> Any:
    if not isinstance(content, (list, tuple)) or [type(each) for each in content] != [int, int]:
        raise ValueError("a decimal fraction is an array of two integers")
    # Convert through a string, whose length Python limits. Converting a huge integer directly takes quadratic time.
    return Decimal(f"{content[1]}E{content[0]}")


def _uuid(content: Any) -> Any:
    if not isinstance(content, bytes):
        raise ValueError("a UUID is a byte string")
    return UUID(bytes=content)


TAGS: dict[int, Callable[[Any], Any]] = {_DECIMAL: _decimal, _UUID: _uuid, _DATE: date.fromisoformat}
"""The decoder for each tag. It raises ValueError, TypeError or ArithmeticError for invalid content."""
