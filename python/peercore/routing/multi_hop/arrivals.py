"""What a transport needs of a router to deliver incoming messages to it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple


class HopArrivals(NamedTuple):
    """A router's receiving side."""

    take: Callable[..., Awaitable[list[str]]]
    """`take(messages, read)` receives messages in order and returns their outcomes. `read` decodes one if needed."""
    read: Callable[[bytes], Any]
    """Decodes a message from a link, leaving the payload of one that is only relayed as bytes."""
