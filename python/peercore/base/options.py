"""Checks of the options that callers pass. Each error names the option, what it must be, and the value."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import TypeVar

_Choice = TypeVar("_Choice")


def check_int(name: str, value: object, *, minimum: int = 1) -> int:
    """Return `value`. Raises TypeError unless it is an int, ValueError below `minimum`."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an int, got {value!r}")
    if value < minimum:
        raise ValueError(f"{name} must be at least {minimum}, got {value!r}")
    return value


def check_seconds(name: str, value: object, *, allow_zero: bool = False, allow_infinite: bool = False) -> float:
    """Return `value` as a float. Raises TypeError unless it is a number, ValueError unless positive and finite."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be a number of seconds, got {value!r}")
    if not (value >= 0 if allow_zero else value > 0):
        raise ValueError(
            f"{name} must be {'0 seconds or more' if allow_zero else 'more than 0 seconds'}, got {value!r}"
        )
    if value == math.inf and not allow_infinite:
        raise ValueError(f"{name} must be finite, got {value!r}")
    return float(value)


def check_choice(name: str, value: _Choice, choices: Collection[_Choice]) -> _Choice:
    """Return `value`. Raises ValueError unless it is one of `choices`."""
    if value not in tuple(choices):  # a set would raise TypeError for a value that cannot be hashed
        raise ValueError(f"{name} must be one of {', '.join(map(repr, choices))}, got {value!r}")
    return value
