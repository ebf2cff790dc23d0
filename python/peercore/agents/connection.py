"""What an agent needs of the way to its MCP server, be that a process or a session over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Protocol

from peercore.agents.lines import Output


class Connection(Protocol):
    """JSON-RPC messages to and from one server. Its owner calls `close`."""

    @property
    def ending(self) -> asyncio.Task[None] | None:
        """Exists once the connection is being ended, and is done when nothing of it is left."""

    @property
    def has_responded(self) -> bool:
        """Whether any response has come."""

    def write(self, message: dict[str, Any], data: bytes) -> bool:
        """Queue a message, given parsed and as JSON. Return False if the server cannot have read it."""

    async def drain(self) -> None:
        """Wait until more may be written."""

    def messages(self) -> AsyncIterator[Output]:
        """Yield each message until the end."""

    def stderr_tail(self) -> str:
        """Return the end of the server's stderr as an addition to an error's text, if it is known."""

    async def cause(self) -> str:
        """Return why it has ended."""

    def stop(self) -> asyncio.Task[None]:
        """Begin to end it, and return `ending`."""

    def close(self) -> None:
        """Stop, and discard the messages that are still to come."""


Connect = Callable[[], Awaitable[Connection]]
"""Raises OSError."""
