"""The interface between an agent and an external MCP server.

`StdioAgent` uses it to treat all servers alike. `Process` implements it for a child process. In mesh/servers/,
`HttpConnection` implements it for a URL, and `Guarded` wraps either.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Protocol

from peercore.agents.lines import Output


class Connection(Protocol):
    """JSON-RPC messages to and from one server. Its owner calls `close`."""

    @property
    def ending(self) -> asyncio.Task[None] | None:
        """The shutdown task, or None before the shutdown. It is done once all resources are released."""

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
        """Return the last lines of the server's stderr as a suffix for an error message, or ""."""

    async def cause(self) -> str:
        """Return why the connection has ended."""

    def stop(self) -> asyncio.Task[None]:
        """Begin a graceful shutdown, and return `ending`. The remaining messages can still be read."""

    def close(self) -> None:
        """Stop, and discard the messages that are still to come."""


Connect = Callable[[], Awaitable[Connection]]
"""Opens a new connection. Raises OSError."""
