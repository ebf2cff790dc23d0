"""The node's end of a byte stream that Python carries."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger

logger = get_logger("peercore.transports")

_CLOSED = "the peer closed the connection"


class Stream(asyncio.Protocol):
    """An ordered byte stream under one link, as an `asyncio.Protocol`. Belongs to the node's event loop.

    Give it to ``loop.create_connection``, or call its methods yourself. If bytes were lost, call `connection_lost`:
    the link resumes on the next stream. What arrives before the node has the stream is kept.
    """

    def __init__(self) -> None:
        self._buffers = _core.StreamBuffers()
        self._transport: Any = None
        self._is_reading = True
        self._is_paused = self._is_closed = False

    def connection_made(self, transport: Any) -> None:
        """Begin to write to `transport`.

        It needs four methods of `asyncio.Transport`: `write`, `close` (after what was written has left),
        `pause_reading` and `resume_reading`. None is called from inside another, or after `close`.
        """
        self._transport = transport
        if self._is_closed:
            self.close()
        else:
            asyncio.get_running_loop().call_soon(self._serve)

    def data_received(self, data: bytes) -> None:
        """Pass on the next bytes. May call `pause_reading`."""
        if not self._is_closed and self._buffers.feed(bytes(data)) and self._is_reading and self._transport:
            self._is_reading = False
            self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the stream. The transport is not called any more."""
        self._transport, self._is_closed = None, True
        self._buffers.end(_CLOSED if exc is None else f"the connection was lost ({type(exc).__name__})")

    def pause_writing(self) -> None:
        """Stop the calls of `write` until `resume_writing`. One more may come, of about 128 KB at most."""
        self._is_paused = True
        self._buffers.pause(True)

    def resume_writing(self) -> None:
        """Undo `pause_writing`."""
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
        """Do what the link wants of the transport."""
        if self._transport is None:
            return
        output, is_full, is_closed = self._buffers.take()
        try:
            if output:
                self._transport.write(output)
            if not (self._is_reading or is_full or self._is_closed):
                self._is_reading = True
                self._transport.resume_reading()
        except Exception as error:  # its text may have a password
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
