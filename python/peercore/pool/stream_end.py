"""Reports how an open response ends. The router counts it as a running send until then."""

from __future__ import annotations

import asyncio
from enum import Enum, auto
from typing import Any, Protocol

from peercore import _core


class StreamEnd(Enum):
    """How an open response has ended."""

    COMPLETE = auto()
    """The peer has sent the whole body, which the caller may still be reading."""
    BROKEN = auto()
    """The connection broke, or a timeout has passed."""
    RELEASED = auto()
    """The caller has released or dropped the response before its end."""


class StreamWatcher(Protocol):
    """Waits for the end of a response. It must not refer to the response, which could then never be dropped."""

    def on_end(self, end: StreamEnd) -> None:
        """Take note of the end. This is called once."""

    def annotate(self, error: Exception) -> None:
        """Add context to the error that the reader of a broken response is about to get."""


class EndWatch:
    """Tells a watcher of an exchange's end, also if nobody reads the response.

    The exchange's callback comes one iteration of the loop later. So the response also calls `check` and `cancel`,
    and its reader's next request finds the slot free.
    """

    __slots__ = ("_exchange", "_is_reported", "watcher")

    def __init__(self, exchange: Any, watcher: StreamWatcher) -> None:
        self.watcher = watcher
        self._exchange = exchange
        self._is_reported = False
        if exchange.complete:
            self.check()
        elif isinstance(exchange, _core.HttpExchange):  # one through aiohttp ends only while it is read
            exchange.ended().add_done_callback(self.check)

    def check(self, _ended: object = None) -> None:
        """Report the end if it has come."""
        if self._exchange.complete:
            self._report(StreamEnd.BROKEN if self._exchange.failed else StreamEnd.COMPLETE)

    def cancel(self) -> None:
        """End the exchange, and report that."""
        self.check()
        self._exchange.cancel()
        self._report(StreamEnd.RELEASED)

    def cancel_soon(self, loop: asyncio.AbstractEventLoop) -> None:
        """Call `cancel` on the exchange's loop, from any thread."""
        if self._is_reported:
            return
        try:
            loop.call_soon_threadsafe(self.cancel)
        except RuntimeError:  # the loop was closed, and the connection with it
            self._report(StreamEnd.RELEASED)

    def _report(self, end: StreamEnd) -> None:
        if not self._is_reported:
            self._is_reported = True
            self.watcher.on_end(end)
