"""Connects a byte stream that is implemented in Python to a link in the C++ core.

The core can use sockets directly, but not WebSockets, QUIC streams or broker channels. For those, both sides share a
`_core.StreamBuffers`: `data_received` fills its input, and `_serve` writes its output to the transport.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger

logger = get_logger("peercore.transports")

_CLOSED = "the peer closed the connection"


class Stream(asyncio.Protocol):
    """An `asyncio.Protocol` that connects an ordered byte stream to a link. It belongs to the node's event loop.

    Pass the class to ``loop.create_connection``, or call the methods of an instance yourself. If your transport has
    lost bytes, call `connection_lost`. The link then resumes on the next stream. Bytes that arrive before the node has
    taken the stream are kept.
    """

    def __init__(self) -> None:
        self._buffers = _core.StreamBuffers()
        self._transport: Any = None
        self._is_reading = True
        self._is_paused = self._is_closed = False

    def connection_made(self, transport: Any) -> None:
        """Begin to write to `transport`.

        The transport needs four methods of `asyncio.Transport`: ``write``, ``close``, ``pause_reading`` and
        ``resume_reading``. Its ``close`` must first send what was written. The stream never calls one of these methods
        from inside another, or after ``close``.
        """
        self._transport = transport
        if self._is_closed:
            self.close()
        else:
            asyncio.get_running_loop().call_soon(self._serve)

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the link. If the buffer is full, this calls the transport's ``pause_reading``."""
        if not self._is_closed and self._buffers.feed(bytes(data)) and self._is_reading and self._transport:
            self._is_reading = False
            self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the stream. The stream makes no further calls to the transport."""
        self._transport = None
        self._is_closed = True
        self._buffers.end(_CLOSED if exc is None else f"the connection was lost ({type(exc).__name__})")

    def pause_writing(self) -> None:
        """Ask the stream to stop calling the transport's ``write`` until `resume_writing`.

        One more write may still come, of at most about 128 KB.
        """
        self._is_paused = True
        self._buffers.pause(True)

    def resume_writing(self) -> None:
        """Let the stream call the transport's ``write`` again after `pause_writing`."""
        self._is_paused = False
        self._buffers.pause(False)

    def close(self) -> None:
        """End the stream and close the transport."""
        transport = self._transport
        self.connection_lost(None)
        if transport is not None:
            if self._is_paused:  # a peer that does not read would keep it open forever
                with suppress(AttributeError, NotImplementedError):
                    transport.abort()
            transport.close()

    def _serve(self, _: object = None) -> None:
        """Write the link's pending output, resume reading if there is room, and close if the link has closed."""
        if self._transport is None:
            return
        output, is_full, is_closed = self._buffers.take()
        try:
            if output:
                self._transport.write(output)
            if not (self._is_reading or is_full or self._is_closed):
                self._is_reading = True
                self._transport.resume_reading()
        except Exception as error:  # log only the type, since the message may contain a password
            logger.warning("A stream of %s failed with %s", type(self._transport).__name__, type(error).__name__)
            is_closed = True
        if is_closed:
            self.close()


def respond_now(driver: _core.LoopIo, streams: list[Stream]) -> None:
    """Let the links read what has arrived and respond, instead of in the loop's next two iterations."""
    try:
        driver.drain()
    except (KeyboardInterrupt, SystemExit) as error:  # from here, uvloop would only log it
        asyncio.get_running_loop().call_soon(_raise, error)
    for stream in streams:
        stream._serve()


def _raise(error: BaseException) -> None:
    raise error
