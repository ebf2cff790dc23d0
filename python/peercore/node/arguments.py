"""What a node's methods are given."""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from peercore.identity import Identity

NORMAL, URGENT = "normal", "urgent"
BLOCK, ERROR, SPILL = "block", "error", "spill"


def check_options(identity: object, queue_policy: str, queue: Any) -> None:
    """Raise TypeError or ValueError for an identity or a queue that a Node cannot be made with."""
    if not isinstance(identity, Identity):
        raise TypeError(f"identity must be a peercore.Identity, not {type(identity).__name__}")
    if queue_policy not in (BLOCK, ERROR, SPILL):
        raise ValueError(f'queue_policy must be "{BLOCK}", "{ERROR}" or "{SPILL}", not {queue_policy!r}')
    if (queue is not None) != (queue_policy == SPILL):
        raise ValueError(f'queue_policy="{SPILL}" and queue go together')


def read_number(name: str, value: Any, low: float = -math.inf, high: float = math.inf) -> float:
    """Return a number, or a text that is one, as a float. Raises TypeError or ValueError with name and value."""
    try:
        number = float(value)
    except TypeError:
        raise TypeError(f"{name} must be a number, not {value!r}") from None
    except (ValueError, OverflowError):
        raise ValueError(f"{name} must be a number without a unit, not {value!r}") from None
    if not low <= number <= high:
        bounds = f"at least {low:g}" if high == math.inf else f"from {low:g} to {high:g}"
        raise ValueError(f"{name} must be {'a number' if low == -math.inf else bounds}, not {value!r}")
    return number


def read_count(name: str, value: Any) -> int:
    """Return a limit of at least 1, rounded down; infinity is more than is ever reached."""
    return int(min(read_number(name, value, 1), 1 << 62))


def read_timeout(value: Any, name: str = "timeout") -> float:
    """Return the seconds of a number or a timedelta; infinity for None."""
    if value is None:
        return math.inf
    return value.total_seconds() if isinstance(value, timedelta) else read_number(name, value)


def read_interval(name: str, value: Any) -> float:
    """As `read_timeout`, for a time that has to be above zero and finite."""
    seconds = read_timeout(value, name)
    if not 0 < seconds < math.inf:
        raise ValueError(f"{name} must be a finite number of seconds above zero, not {value!r}")
    return seconds


def read_flag(name: str, value: object) -> bool:
    """Raise TypeError for a text, since "false" is true to Python."""
    if isinstance(value, str) and value:
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return bool(value)


def read_addresses(listen: Any) -> list[str]:
    """Return one or several addresses as a list, without blanks around them."""
    several = isinstance(listen, Iterable) and not isinstance(listen, str)
    given = list(listen) if several else [listen]
    if not all(isinstance(each, str) for each in given):
        raise TypeError(f'listen must be an address such as "tcp://127.0.0.1:7400" or a list of them, not {listen!r}')
    return [each.strip() for each in given]


def check_text(**given: object) -> None:
    """Raise TypeError for the first argument that is no str."""
    for name, value in given.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} must be a str, not {type(value).__name__}")


def check_handler(handler: object) -> None:
    """Raise TypeError for what cannot take messages."""
    if not callable(handler):
        raise TypeError(f"handler must be callable, not {type(handler).__name__}")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("handler must not be a generator: a function with `yield` in it does nothing when it is called")


def is_urgent(priority: str) -> bool:
    """Raise ValueError for what is no priority of a message."""
    if priority not in (NORMAL, URGENT):
        raise ValueError(f'priority must be "{NORMAL}" or "{URGENT}", not {priority!r}')
    return priority == URGENT
