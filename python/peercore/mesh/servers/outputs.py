"""The messages of a connection that several tasks produce."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from peercore.agents import rpc
from peercore.agents.lines import Output
from peercore.agents.rpc import RpcError


class Outputs:
    """A queue for one reader. It never refuses a message, and stays short because producers await `drain`."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[Output | None] = asyncio.Queue()
        self._has_room = asyncio.Event()
        self._has_ended = False
        self._has_room.set()

    def put(self, output: Output) -> None:
        """Add a message."""
        if not self._has_ended:
            self._queue.put_nowait(output)
            self._has_room.clear()

    def fail(self, request_id: Any, error: RpcError) -> None:
        """Respond in the server's place."""
        self.put(Output(rpc.error_response(request_id, error)))

    def end(self) -> None:
        """Let `read` end after what is queued."""
        self._has_ended = True
        self._queue.put_nowait(None)
        self._has_room.set()

    async def drain(self) -> None:
        """Wait until the reader has caught up."""
        await self._has_room.wait()

    async def read(self) -> AsyncIterator[Output]:
        """Yield each message until the end."""
        while (output := await self._queue.get()) is not None:
            if self._queue.empty():
                self._has_room.set()
            yield output
