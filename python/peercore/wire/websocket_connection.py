"""An open WebSocket (RFC 6455) on an asyncio or uvloop transport.

The C++ base class `_core.WebSocketStream` handles the hot path: framing, `send`, `receive`, and the methods used here
but not defined, such as `_attach` and `_end`. This subclass adds pings, backpressure and closing.

A connection ends in two steps. First `_error` is set, which makes `closed` true and stops sending. Then the transport
is lost, which resolves `_over`.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any

from peercore import _core
from peercore.wire import errors as wire_errors
from peercore.wire.json_text import json_text

READ_BUFFER_BYTES = 64 * 1024
DEFAULT_MAX_MESSAGE_BYTES = 1 << 20
NORMAL_CLOSURE = 1000
GOING_AWAY = 1001
_ABNORMAL_CLOSURE = 1006
POLICY_VIOLATION = 1008
_MESSAGE_TOO_BIG = 1009
_PING = 9
CLOSE_TIMEOUT_S = 5.0

# All connections of a loop share one read buffer. Each read is consumed before the loop serves the next connection.
_buffers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, memoryview] = weakref.WeakKeyDictionary()


def _buffer_of(loop: asyncio.AbstractEventLoop) -> memoryview:
    buffer = _buffers.get(loop)
    if buffer is None:
        buffer = _buffers[loop] = memoryview(bytearray(READ_BUFFER_BYTES))
    return buffer


class WebSocketConnection(_core.WebSocketStream, asyncio.BufferedProtocol):
    """Either side of a WebSocket, opened by `connect` or by a `WebSocketListener`. It belongs to its event loop.

    `send` and `receive` carry str or bytes, and `send_json` and `receive_json` carry JSON values. All four are awaited.
    Calling `send` already queues the message, and awaiting it applies backpressure. Tasks that wait to receive get one
    message each, in order, and a cancelled task loses none. With `on_message`, every message goes to that callback
    instead, which runs on the loop and must not block. The connection responds to pings itself.

    `subprotocol` is the one that the server chose, or "". permessage-deflate is not supported.

    After the connection has closed, messages that arrived earlier can still be received. Then the methods raise
    WebSocketClosed, which has `code` and `reason`, or WebSocketError if the peer broke the protocol or exceeded the
    size limit. Both classes are taken from the module passed as `errors`.
    """

    def __init__(
        self,
        *,
        max_message_bytes: int = DEFAULT_MAX_MESSAGE_BYTES,
        on_message: Callable[[Any], object] | None = None,
        on_closed: Callable[[WebSocketConnection], object] | None = None,
        server: bool = False,
        errors: ModuleType = wire_errors,
    ) -> None:
        self._loop = loop = asyncio.get_running_loop()
        super().__init__(loop, _buffer_of(loop), max_message_bytes, server)
        self._errors = errors
        self._transport: asyncio.Transport | None = None
        self._on_closed = on_closed
        self._over = loop.create_future()
        self._may_write = asyncio.Event()
        self._may_write.set()
        self._pings: dict[bytes, tuple[float, asyncio.Future[float]]] = {}  # payload -> send time, pong's future
        self._pings_sent = 0
        self._drains = 0  # how often the write buffer has drained, as a sign of progress
        self._cut_off: asyncio.TimerHandle | None = None  # aborts a close that takes too long
        self._error: Exception | None = None
        self._on_full: Callable[[], object] | None = None
        self.subprotocol = ""
        if on_message is not None:
            self._set_callback(on_message)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'closed' if self.closed else 'open'}>"

    @property
    def error(self) -> Exception:
        """What ended the connection."""
        return self._error or self._errors.WebSocketClosed(_ABNORMAL_CLOSURE)

    @property
    def closed(self) -> bool:
        """Whether the connection is over, or about to be."""
        return self._error is not None

    @property
    def has_unread(self) -> bool:
        """Whether a received message waits to be read."""
        return self._has_message()

    @property
    def unread_bytes(self) -> int:
        """The size of the messages that wait to be read. Text counts by its characters."""
        return self._unread_bytes()

    @property
    def reading_paused(self) -> bool:
        """Whether reading is paused because too many messages are unread. Pongs are behind those."""
        transport = self._transport
        return transport is not None and not transport.is_closing() and not transport.is_reading()

    def watch_sending(self) -> Callable[[], bool]:
        """Return a function that tells whether the peer has, since now, read any of what waits to be sent."""
        drains = self._drains
        unsent = self._unsent()
        return lambda: not self.closed and (self._drains != drains or self._unsent() < unsent)

    def _unsent(self) -> int:
        return 0 if self._transport is None or self.closed else self._transport.get_write_buffer_size()

    # -- what users call

    def send_nowait(self, message: str | bytes) -> None:
        """Send without backpressure, for a subclass that applies its own in `pause_writing`."""
        drained: Any = self.send(message)
        drained.close()  # the message is queued already, so discard the awaitable

    def read_ahead(self, size: int, on_full: Callable[[], object] | None = None) -> None:
        """Keep reading until `size` bytes are unread, then pause and call `on_full`.

        Reading never pauses before the usual limit of 256 messages or 1 MiB, which a size of 0 restores.
        """
        self._on_full = on_full
        self._set_read_ahead(size)
        if self.reading_paused:
            self._on_read_ahead_full()

    def discard_messages(self, on_discarded: Callable[[], object]) -> None:
        """Drop the unread messages and all later ones, and call `on_discarded` for each. This replaces `on_message`."""
        self._set_callback(lambda _message: on_discarded())
        for _ in range(self._drop_messages()):
            on_discarded()

    def keep_messages(self) -> None:
        """Undo `discard_messages` for the messages that arrive from now on."""
        self._set_callback(None)

    async def ping(self) -> float:
        """Send a ping, and return the seconds until its pong. Raises WebSocketClosed if the connection closes first."""
        self._pings_sent += 1
        payload = self._pings_sent.to_bytes(8, "big")
        pong: asyncio.Future[float] = self._loop.create_future()
        self._pings[payload] = (time.monotonic(), pong)
        try:
            self._send_control(_PING, payload)
            return await pong
        finally:
            self._pings.pop(payload, None)

    async def keep_alive(self, interval: float, timeout: float | None) -> None:
        """Ping every `interval` seconds until the connection is over. Cut it when a pong is `timeout` seconds late.

        A pong is not late while the peer reads a backlog of ours, or while it may be behind unread messages.
        """
        while not (await asyncio.wait([self._over], timeout=interval))[0]:
            still_reads = self.watch_sending()
            try:
                await asyncio.wait_for(self.ping(), timeout)
            except TimeoutError:
                if not (still_reads() or (self.reading_paused and not self._unsent())):
                    self._finish(self._errors.WebSocketClosed(_ABNORMAL_CLOSURE, f"no pong in {timeout} s"), cut=False)
                    self.abort()
            except self._errors.WebSocketError:
                return

    async def close(
        self, code: int = NORMAL_CLOSURE, reason: str = "", timeout: float = CLOSE_TIMEOUT_S, *, receive_on: bool = True
    ) -> None:
        """Close: send a close frame, wait for the peer's. After `timeout` seconds the connection is cut.

        Messages that the peer sent before it saw ours can be received, up to 2,048 or 8 MB. Tasks that wait for one
        go on waiting meanwhile, unless `receive_on` is False. Can be repeated. Raises ValueError for a code that may
        not be sent, a reason above 123 bytes.
        """
        if not self.closed:
            self._send_close(code, reason.encode())
            self._error = error = self._errors.WebSocketClosed(code, reason)
            self._begin_closing(error)
            if self._transport is not None and self.reading_paused:  # the peer's close frame is behind unread messages
                self._transport.resume_reading()
        if not receive_on:
            self._finish(self.error, cut=False)
        try:
            if not self._over.done():
                await asyncio.wait([self._over], timeout=timeout)
        finally:  # also when the caller is cancelled
            self.abort()

    def abort(self) -> None:
        """Cut the connection, without a close frame."""
        self._finish(self.error, cut=False)
        if self._transport is not None:
            self._transport.abort()

    async def wait_closed(self) -> None:
        """Wait until the connection is over."""
        await asyncio.wait([self._over])

    # -- what the transport calls

    def begin(self, transport: asyncio.Transport, received: bytes) -> None:
        """Take over `transport` after the handshake. `received` holds the bytes that followed the handshake."""
        self._transport = transport
        transport.set_protocol(self)
        plain = transport.get_extra_info("ssl_object") is None and transport.get_extra_info("socket")
        self._attach(transport, plain.fileno() if plain else -1)
        if received:
            self.feed(received)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all waiters and call `on_closed`."""
        reason = "" if exc is None else f"{type(exc).__name__}: {exc}"
        self._finish(self._errors.WebSocketClosed(_ABNORMAL_CLOSURE, reason), cut=False)
        self._transport = None
        if self._cut_off is not None:
            self._cut_off.cancel()
        if not self._over.done():
            self._over.set_result(None)
        self._may_write.set()
        on_closed = self._on_closed
        self._on_closed = None
        if on_closed is not None:
            on_closed(self)

    def eof_received(self) -> None:
        """Let the transport close: the peer cannot send a close frame any more."""
        self._detach()

    def pause_writing(self) -> None:
        """Apply backpressure to senders."""
        self._set_write_paused(True)
        self._may_write.clear()

    def resume_writing(self) -> None:
        """Release the senders."""
        self._drains += 1
        self._may_write.set()
        self._set_write_paused(False)

    # -- what the native half calls

    async def _drained(self) -> None:
        await self._may_write.wait()
        if self._transport is None:  # what was to be sent never went out
            raise self.error

    def _dumps(self, message: Any) -> str:
        """Serialize a value that the native JSON encoder does not handle."""
        return json_text(message, (",", ":"))

    def _on_pong(self, _code: int, payload: bytes) -> None:
        if payload in self._pings:  # it stands for the earlier ones too (RFC 6455, section 5.5.3)
            for number, (sent, pong) in self._pings.items():
                if number <= payload and not pong.done():
                    pong.set_result(time.monotonic() - sent)

    def _on_close(self, code: int, reason: bytes) -> None:
        self._send_close(code, reason)
        self._finish(self._errors.WebSocketClosed(code, reason.decode()), cut=True)

    def _on_error(self, code: int, text: bytes) -> None:
        self._send_close(code, text[:120])  # a close reason has at most 123 bytes
        self._finish(self._errors.WebSocketError(text.decode()), cut=code != _MESSAGE_TOO_BIG)
        if code == _MESSAGE_TOO_BIG and self._transport is not None:
            # The rest is read and dropped. Closing now would reset a peer that is still sending, before it reads why.
            self._cut_off = self._loop.call_later(CLOSE_TIMEOUT_S, self.abort)
            self._transport.resume_reading()
            if self._transport.can_write_eof():
                with suppress(OSError):
                    self._transport.write_eof()

    def _on_read_ahead_full(self) -> None:
        if self._on_full is not None:
            self._on_full()

    def _on_callback_error(self, error: Exception) -> None:
        context = {"message": "Callback of a WebSocket failed", "exception": error, "protocol": self}
        self._loop.call_exception_handler(context)

    def _finish(self, error: Exception, *, cut: bool) -> None:
        """Stop sending and wake all waiters. With `cut`, also close the transport once its buffer is flushed."""
        error = self._error = self._error or error
        self._end(error)
        for _, pong in self._pings.values():
            if not pong.done():
                pong.set_exception(error)
        if cut and self._transport is not None:
            self._detach()
            self._transport.close()
            if self._cut_off is None:  # a peer that reads no more would keep it open for ever
                self._cut_off = self._loop.call_later(CLOSE_TIMEOUT_S, self.abort)
