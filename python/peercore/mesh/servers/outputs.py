"""The queue behind `messages()` of `Guarded` and `HttpConnection`.

Several tasks and timers produce a connection's messages, and a timer cannot wait for room in a bounded queue. `put`
therefore never blocks. The producers that can wait apply backpressure by awaiting `drain`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from peercore.agents import rpc
from peercore.agents.lines import Output
from peercore.agents.rpc import RpcError


class Outputs:
    """An unbounded queue of messages with many producers and one reader."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[Output | None] = asyncio.Queue()  # None marks the end
        self._has_room = asyncio.Event()  # set while the queue is empty, and after the end
        self._has_ended = False
        self._has_room.set()

    def put(self, output: Output) -> None:
        """Queue a message. After `end`, it is dropped."""
        if not self._has_ended:
            self._queue.put_nowait(output)
            self._has_room.clear()

    def fail(self, request_id: Any, error: RpcError) -> None:
        """Queue an error response to a request, in place of the server's response."""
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
