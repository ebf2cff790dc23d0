"""Multiplexes ordered, two-way message streams over one link. Each stream carries one session.

A slow reader must not block the other sessions or exhaust memory, so each stream has credit-based flow control. A
frame is ``[stream number, sequence, kind, value]``, and a gap in the sequence closes the stream. `Client` and
`Server` create the two ends, and pass incoming frames to `Stream.on_frame`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from peercore.agents.rpc import MAX_MESSAGE_BYTES, too_large
from peercore.node.errors import NodeError
from peercore.node.ordered import OrderedStream

MESSAGE, CREDIT, CLOSE, CANCEL, LEAVE = range(1, 6)
"""Frame kinds. CANCEL ends a call, and LEAVE ends all of a caller's work. Those two belong to no stream."""

MAX_FRAME_BYTES = MAX_MESSAGE_BYTES + 64
_WINDOW = 1 << 20
_OVERHEAD = 256  # what a message costs beyond its bytes, so that empty ones are bounded too


class StreamClosed(ConnectionError):
    """The stream has ended. The text says why."""


class FrameSender:
    """Sends frames to one peer in order, without waiting."""

    def __init__(self, frames: OrderedStream, peer_id: str) -> None:
        self._post = partial(frames.post, peer_id)
        self.is_congested = partial(frames.is_congested, peer_id)
        self.drain = partial(frames.drain, peer_id)

    def post(self, frame: list[Any]) -> None:
        """Send a frame. If the peer is lost, so is the frame: streams learn that from their link."""
        with suppress(NodeError):
            self._post(frame)


class Stream:
    """One end of a stream. A cancelled `send` or `receive` has had no effect.

    A sender may begin a message while less than `_WINDOW` of its bytes are unread at the other end.
    """

    def __init__(self, number: int, sender: FrameSender | None = None) -> None:
        self.on_close: Callable[[], object] = lambda: None
        self._number = number
        self._sender = sender
        self._post: Callable[[list[Any]], None] = sender.post if sender else lambda frame: None
        self._close_reason: str | None = None
        self._is_paused = False
        self._frames_sent = 0
        self._frames_received = 0
        self._credit = _WINDOW  # bytes that may still be sent; a large message makes it negative
        self._sending = asyncio.Lock()
        self._inbox: deque[bytes] = deque()
        self._uncredited = 0  # bytes received for which no credit has been returned
        self._consumed = 0  # the part of `_uncredited` that `receive` has returned
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()

    @staticmethod
    def pair() -> tuple[Stream, Stream]:
        """Return the two ends of a stream within this node."""
        near = Stream(0)
        far = Stream(0)
        near._post = lambda frame: far.on_frame(*frame[1:])
        far._post = lambda frame: near.on_frame(*frame[1:])
        return near, far

    async def send(self, message: bytes) -> None:
        """Queue a message once there is room. Raises StreamClosed, or ValueError above 16 MiB."""
        if len(message) > MAX_MESSAGE_BYTES:
            raise ValueError(too_large(len(message)))
        async with self._sending:  # so that no sender overtakes one that waits
            while not self.can_send():
                await self.wait_for_change()
        self._credit -= len(message) + _OVERHEAD
        self._send_frame(MESSAGE, message)

    def can_send(self) -> bool:
        """Return whether `send` would not wait. Raises StreamClosed."""
        if self._close_reason is not None:
            raise StreamClosed(self._close_reason)
        return self._credit > 0 and not self._is_paused and not (self._sender and self._sender.is_congested())

    async def wait_for_change(self) -> None:
        """After `can_send` has returned False, wait until it is worth asking again."""
        if self._sender and self._sender.is_congested():
            await self._sender.drain()
        else:
            self._writable.clear()
            await self._writable.wait()

    def pause(self, is_paused: bool) -> None:
        """Pause or resume `send` as the link goes down or up. An unsent request is known not to have run."""
        self._is_paused = is_paused
        self._writable.set()

    async def receive(self) -> bytes:
        """Return the next message. Raises StreamClosed after the last."""
        while not self._inbox:
            if self._close_reason is not None:
                raise StreamClosed(self._close_reason)
            self._readable.clear()
            await self._readable.wait()

        message = self._inbox.popleft()
        self._consumed += len(message) + _OVERHEAD
        if self._consumed >= _WINDOW // 2 and self._close_reason is None:
            read = self._consumed
            self._consumed = 0
            self._uncredited -= read
            self._send_frame(CREDIT, read)
        return message

    def close(self, reason: str = "the session was closed", *, tell: bool = True) -> None:
        """Close both directions, and notify the other end if `tell` is set. Received messages can still be read."""
        if self._close_reason is None:
            self._close_reason = reason
            if tell:
                self._send_frame(CLOSE, reason.encode(errors="replace").decode())
            self._readable.set()
            self._writable.set()
            self.on_close()

    def on_frame(self, sequence: int, kind: int, value: object) -> None:
        """Handle an untrusted frame from the other end. A protocol violation closes the stream."""
        if kind > LEAVE and not sequence:  # a later release's frame that, like CANCEL, is outside the sequence
            return
        self._frames_received += 1
        if self._close_reason is not None:
            return

        if kind == CLOSE and isinstance(value, str):
            self.close(value[:1000], tell=False)
        elif sequence != self._frames_received:
            self.close("a part of the session was lost with its link")
        elif kind == CREDIT and isinstance(value, int) and 0 < value <= _WINDOW - self._credit:
            self._credit += value
            self._writable.set()
        elif kind == MESSAGE and isinstance(value, bytes):
            self._on_message(value)
        elif kind <= LEAVE:  # a later release's kind is skipped
            self.close("the session got a malformed frame")

    def _on_message(self, message: bytes) -> None:
        if self._uncredited >= _WINDOW or len(message) > MAX_MESSAGE_BYTES:
            return self.close("the session got more than its window, or a message above 16 MiB")
        self._inbox.append(message)
        self._uncredited += len(message) + _OVERHEAD
        self._readable.set()

    def _send_frame(self, kind: int, value: object) -> None:
        self._frames_sent += 1
        self._post([self._number, self._frames_sent, kind, value])
