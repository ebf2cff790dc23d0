"""Checks of the options that callers pass. Each error names the option, what it must be, and the value.

`check_` functions are strict. `read_` functions also convert numeric strings and timedeltas, as `Node` promises.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from datetime import timedelta
from typing import Any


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


def check_choice[Choice](name: str, value: Choice, choices: Collection[Choice]) -> Choice:
    """Return `value`. Raises ValueError unless it is one of `choices`."""
    if value not in tuple(choices):  # a set would raise TypeError for a value that cannot be hashed
        raise ValueError(f"{name} must be one of {', '.join(map(repr, choices))}, got {value!r}")
    return value


def check_text(**given: object) -> None:
    """Raise TypeError for the first argument that is not a str."""
    for name, value in given.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} must be a str, not {type(value).__name__}")


def read_number(name: str, value: Any, low: float = -math.inf, high: float = math.inf) -> float:
    """Return a number, or a numeric string, as a float. Raises TypeError or ValueError with name and value."""
    try:
        number = float(value)
    except TypeError:
        raise TypeError(f"{name} must be a number, not {value!r}") from None
    except ValueError, OverflowError:
        raise ValueError(f"{name} must be a number without a unit, not {value!r}") from None
    if not low <= number <= high:
        bounds = f"at least {low:g}" if high == math.inf else f"from {low:g} to {high:g}"
        raise ValueError(f"{name} must be {'a number' if low == -math.inf else bounds}, not {value!r}")
    return number


def read_count(name: str, value: Any) -> int:
    """Return a limit of at least 1, rounded down; infinity becomes a count that is never reached."""
    return int(min(read_number(name, value, 1), 1 << 62))


def read_duration(name: str, value: object, *, allow_zero: bool = False, allow_infinite: bool = False) -> float:
    """As `check_seconds`, but also accept a timedelta."""
    if not isinstance(value, (int, float)):
        if not isinstance(value, timedelta):
            raise TypeError(f"{name} must be a number of seconds or a timedelta, got {value!r}")
        value = value.total_seconds()
    return check_seconds(name, value, allow_zero=allow_zero, allow_infinite=allow_infinite)


def read_timeout(value: Any, name: str = "timeout") -> float:
    """Return the seconds of a number or a timedelta; infinity for None."""
    if value is None:
        return math.inf
    return value.total_seconds() if isinstance(value, timedelta) else read_number(name, value)


def read_interval(name: str, value: Any) -> float:
    """As `read_timeout`, for a time that has to be above zero and finite."""
    if not 0 < (seconds := read_timeout(value, name)) < math.inf:
        raise ValueError(f"{name} must be a finite number of seconds above zero, not {value!r}")
    return seconds


def read_rate(name: str, value: Any) -> float:
    """Return a limit in bytes a second; infinity for None."""
    rate = math.inf if value is None else read_number(name, value)
    if rate <= 0 or isinstance(value, bool):
        raise ValueError(f"{name} must be bytes a second above zero, or None for no limit, not {value!r}")
    return rate


def read_flag(name: str, value: object) -> bool:
    """Raise TypeError for a string, since "false" is true to Python."""
    if isinstance(value, str) and value:
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return bool(value)
