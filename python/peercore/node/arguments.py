"""Checks of a node's arguments. Unlike `peercore.base.options`, they accept numeric strings and timedeltas."""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable
from datetime import timedelta
from typing import Any, NamedTuple

from peercore.base.options import check_choice
from peercore.base.url import without_credentials
from peercore.identity import Identity

PRIORITIES = {"critical": 0, "high": 1, "normal": 2, "low": 3, "background": 4, "urgent": 0}
"""Numbered as `Priority` in the core."""
NORMAL = "normal"
BLOCK, ERROR, SPILL = "block", "error", "spill"


class SendOptions(NamedTuple):
    """How a message is sent."""

    priority: int = PRIORITIES[NORMAL]
    compress: bool = True


DEFAULT_OPTIONS = SendOptions()


def check_options(identity: object, queue_policy: str, queue: Any) -> None:
    """Raise TypeError or ValueError for an invalid identity or queue."""
    if not isinstance(identity, Identity):
        raise TypeError(f"identity must be a peercore.Identity, not {type(identity).__name__}")
    check_choice("queue_policy", queue_policy, (BLOCK, ERROR, SPILL))
    if (queue is not None) != (queue_policy == SPILL):
        raise ValueError(f'queue_policy="{SPILL}" and queue go together')


def read_number(name: str, value: Any, low: float = -math.inf, high: float = math.inf) -> float:
    """Return a number, or a numeric string, as a float. Raises TypeError or ValueError with name and value."""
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
    """Return a limit of at least 1, rounded down; infinity becomes a count that is never reached."""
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


def read_addresses(listen: Any) -> list[str]:
    """Return one or several addresses as a list, stripped of blanks."""
    several = isinstance(listen, Iterable) and not isinstance(listen, str)
    given = list(listen) if several else [listen]
    if not all(isinstance(each, str) for each in given):
        shown = without_credentials(repr(listen))
        raise TypeError(f'listen must be an address such as "tcp://127.0.0.1:7400" or a list of them, not {shown}')
    return [each.strip() for each in given]


def check_text(**given: object) -> None:
    """Raise TypeError for the first argument that is not a str."""
    for name, value in given.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} must be a str, not {type(value).__name__}")


def check_handler(handler: object) -> None:
    """Raise TypeError unless it is a plain or async function."""
    if not callable(handler):
        raise TypeError(f"handler must be callable, not {type(handler).__name__}")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("handler must not be a generator: a function with `yield` in it does nothing when it is called")


def check_message_handler(message_type: str, handler: object, together: bool) -> None:
    """Raise TypeError or ValueError for invalid arguments of `Node.on`."""
    check_text(message_type=message_type)
    check_handler(handler)
    if together and message_type == "*":
        raise ValueError('a handler of "*" takes messages one by one: remove together=True')


def read_send_options(priority: str, compress: object) -> SendOptions:
    """Raise ValueError for an unknown priority."""
    if priority == NORMAL and compress is True:
        return DEFAULT_OPTIONS
    return SendOptions(
        PRIORITIES[check_choice("priority", priority, tuple(PRIORITIES))], read_flag("compress", compress)
    )
