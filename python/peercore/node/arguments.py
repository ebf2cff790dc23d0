"""Validates the arguments of `Node` and its protocols: queue policies, addresses, handlers and priorities.

A `check_*` function only raises errors. A `read_*` function also returns the normalized value. The validators that
other packages share are in `base/options.py`.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore.base.options import check_choice, check_text, read_flag
from peercore.base.platform import require_linux
from peercore.base.url import scheme_of, without_credentials
from peercore.identity import Identity

PRIORITIES = {"critical": 0, "high": 1, "normal": 2, "low": 3, "background": 4, "urgent": 0}
"""The priorities, numbered as `Priority` in the core."""
NORMAL = "normal"
# The values of `queue_policy`, which decides what happens when a send queue is full.
BLOCK = "block"
ERROR = "error"
SPILL = "spill"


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
        raise ValueError(f'queue_policy="{SPILL}" and queue must be used together')


def as_list(given: Any) -> list[Any]:
    """Return the items of an iterable as a list. A string or any other single value becomes a list of one item."""
    return list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [given]


def read_addresses(listen: Any) -> list[str]:
    """Return one or several addresses as a list, stripped of blanks."""
    given = as_list(listen)
    if not all(isinstance(each, str) for each in given):
        shown = without_credentials(repr(listen))
        raise TypeError(f'listen must be an address such as "tcp://127.0.0.1:7400" or a list of them, not {shown}')
    return [each.strip() for each in given]


def check_ported(own_addresses: Iterable[str], stun: object, turn: object) -> None:
    """Raise `NotPorted` if a node's addresses or servers need QUIC, and this build lacks it."""
    if stun:
        require_linux("STUN")
    if turn:
        require_linux("TURN")
    if "quic" in map(scheme_of, own_addresses):
        require_linux("QUIC")


def check_handler(handler: object) -> None:
    """Raise TypeError unless the handler is a synchronous or async function."""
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
    """Return the options in the form that the core takes. Raises ValueError for an unknown priority."""
    if priority == NORMAL and compress is True:
        return DEFAULT_OPTIONS
    return SendOptions(
        PRIORITIES[check_choice("priority", priority, tuple(PRIORITIES))], read_flag("compress", compress)
    )
