"""Accepts a link on a WebSocket of an ASGI server, so that a node can share a web application's port.

`node/asgi.py` calls `serve_link` for each such WebSocket. A `Stream` makes synchronous calls, while ASGI's `send` and
`receive` must be awaited, so `_Carrier` bridges the two with a reader task and a writer task.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import MutableMapping
from contextlib import suppress
from typing import Any

from peercore.asgi import Receive, Send
from peercore.transports.addresses import source_of
from peercore.transports.host import Host
from peercore.transports.stream import Stream
from peercore.transports.websocket import SUBPROTOCOL, refusal, split

_MAX_UNSENT_MESSAGES = 8


async def serve_link(host: Host | None, scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
    """Carry a link until either side ends it. Without a `host`, or for a web page, the server responds with 403."""
    if (await receive())["type"] != "websocket.connect":
        return
    has_origin = any(name.lower() == b"origin" for name, _ in scope["headers"])
    if host is None or refusal(scope.get("subprotocols", ()), has_origin):
        await send({"type": "websocket.close"})
        return
    await send({"type": "websocket.accept", "subprotocol": SUBPROTOCOL})
    stream = Stream()
    carrier = _Carrier(stream, receive, send)
    try:
        stream.connection_made(carrier)
        host.accept(stream, "wss" if scope.get("scheme") == "wss" else "ws", source_of(scope.get("client")))
        await asyncio.wait(carrier.tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        stream.connection_lost(None)
        carrier.abort()
    await asyncio.wait(carrier.tasks)


class _Carrier:
    """An ASGI WebSocket as the transport of a Stream. It is over when one of its `tasks` ends."""

    def __init__(self, stream: Stream, receive: Receive, send: Send) -> None:
        self._stream = stream
        self._unsent: deque[bytes] = deque()
        self._is_closing = False
        self._has_work = asyncio.Event()
        self._may_read = asyncio.Event()
        self._may_read.set()
        self.pause_reading = self._may_read.clear
        self.resume_reading = self._may_read.set
        self.tasks = [asyncio.create_task(self._read(receive)), asyncio.create_task(self._write(send))]

    def write(self, data: bytes) -> None:
        self._unsent.extend(split(data))
        self._has_work.set()
        if len(self._unsent) >= _MAX_UNSENT_MESSAGES:
            self._stream.pause_writing()

    def close(self) -> None:
        self._is_closing = True
        self._has_work.set()

    def abort(self) -> None:
        for task in self.tasks:
            task.cancel()

    async def _read(self, receive: Receive) -> None:
        while (data := (await receive()).get("bytes")) is not None:  # a text message or a disconnect ends the loop
            self._stream.data_received(data)
            await self._may_read.wait()

    async def _write(self, send: Send) -> None:
        with suppress(Exception):  # each ASGI server raises its own exception for a disconnected client
            while not self._is_closing:
                await self._has_work.wait()
                while self._unsent:
                    await send({"type": "websocket.send", "bytes": self._unsent.popleft()})
                self._has_work.clear()
                self._stream.resume_writing()
            await send({"type": "websocket.close"})
