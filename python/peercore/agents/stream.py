"""Ordered streams of messages with flow control, many to a link: what carries a session."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from peercore.agents.rpc import MAX_MESSAGE_BYTES, too_large
from peercore.node.errors import NodeError
from peercore.node.protocol import Protocol

PART, LAST, CREDIT, CLOSE, CANCEL, LEAVE = range(6)
"""Kinds of frames. The last two belong to no stream: they end a call, or all that a caller has."""

_PART_BYTES = 60_000  # a link keeps the order only among messages of one size class
_WINDOW = 1 << 20
_OVERHEAD = 256  # what a message costs beyond its bytes, so that empty ones are bounded too


class StreamClosed(ConnectionError):
    """The stream has ended. The text says why."""


class FrameSender:
    """Sends frames to one peer in order, without waiting."""

    def __init__(self, protocol: Protocol, peer_id: str, message_type: str) -> None:
        self._protocol, self._peer_id, self._type = protocol, peer_id, message_type
        self._backlog: list[Any] = []
        self.flushing: asyncio.Task[None] | None = None
        """Exists while frames wait for room on the link."""

    def post(self, frame: list[Any]) -> None:
        """Send a frame. If the peer is lost, so is the frame: streams learn that from their link."""
        with suppress(NodeError):
            if self.flushing is None:
                if self._protocol.send_nowait(self._peer_id, self._type, frame):
                    return
                self.flushing = self._protocol.spawn(self._flush())
            self._backlog.append(frame)

    async def _flush(self) -> None:
        try:
            with suppress(NodeError):
                while self._backlog:
                    frames, self._backlog = self._backlog, []
                    await self._protocol.node.send_many(self._peer_id, self._type, frames)
        finally:
            self._backlog, self.flushing = [], None


class Stream:
    """One end of a stream. A cancelled `send` or `receive` has had no effect.

    A sender may begin a message while less than `_WINDOW` of its bytes are unread at the other end.
    """

    def __init__(self, number: int, sender: FrameSender | None = None) -> None:
        self.on_close: Callable[[], object] = lambda: None
        self._number, self._sender = number, sender
        self._post: Callable[[list[Any]], None] = sender.post if sender else lambda frame: None
        self._closed: str | None = None
        self._is_paused = False
        self._frames_sent = self._frames_received = 0
        self._credit = _WINDOW
        self._parts: list[bytes] = []
        self._inbox: deque[bytes] = deque()
        self._uncredited = self._read = 0
        self._readable, self._writable = asyncio.Event(), asyncio.Event()

    @staticmethod
    def pair() -> tuple[Stream, Stream]:
        """Return the two ends of a stream within this node."""
        near, far = Stream(0), Stream(0)
        near._post, far._post = lambda frame: far.on_frame(*frame[1:]), lambda frame: near.on_frame(*frame[1:])
        return near, far

    async def send(self, message: bytes) -> None:
        """Queue a message once there is room. Raises StreamClosed, or ValueError above 16 MiB."""
        if len(message) > MAX_MESSAGE_BYTES:
            raise ValueError(too_large(len(message)))
        while not self.can_send():
            await self.wait_for_change()
        self._credit -= len(message) + _OVERHEAD
        for start in range(0, len(message) or 1, _PART_BYTES):
            end = start + _PART_BYTES
            self._send_frame(PART if end < len(message) else LAST, message[start:end])

    def can_send(self) -> bool:
        """Return whether `send` would not wait. Raises StreamClosed."""
        if self._closed is not None:
            raise StreamClosed(self._closed)
        return self._credit > 0 and not self._is_paused and not (self._sender and self._sender.flushing)

    async def wait_for_change(self) -> None:
        """After `can_send` has returned False, wait until it is worth asking again."""
        if self._sender and self._sender.flushing:
            await asyncio.wait([self._sender.flushing])
        else:
            self._writable.clear()
            await self._writable.wait()

    def pause(self, is_paused: bool) -> None:
        """Make `send` wait while the link is down: what was sent to a dead node cannot be told from what ran."""
        self._is_paused = is_paused
        self._writable.set()

    async def receive(self) -> bytes:
        """Return the next message. Raises StreamClosed after the last."""
        while not self._inbox:
            if self._closed is not None:
                raise StreamClosed(self._closed)
            self._readable.clear()
            await self._readable.wait()
        message = self._inbox.popleft()
        self._read += len(message) + _OVERHEAD
        if self._read >= _WINDOW // 2 and self._closed is None:
            read, self._read = self._read, 0
            self._uncredited -= read
            self._send_frame(CREDIT, read)
        return message

    def close(self, reason: str = "the session was closed", *, tell: bool = True) -> None:
        """End both directions. What has arrived can still be read."""
        if self._closed is None:
            self._closed = reason
            if tell:
                self._send_frame(CLOSE, reason.encode(errors="replace").decode())
            self._parts.clear()
            self._readable.set()
            self._writable.set()
            self.on_close()

    def on_frame(self, sequence: int, kind: int, value: object) -> None:
        """Take a frame of the other end, which is untrusted."""
        self._frames_received += 1
        if self._closed is not None:
            return
        if kind == CLOSE and isinstance(value, str):
            self.close(value[:1000], tell=False)
        elif sequence != self._frames_received:
            self.close("a part of the session was lost with its link")
        elif kind == CREDIT and isinstance(value, int) and 0 < value <= _WINDOW - self._credit:
            self._credit += value
            self._writable.set()
        elif isinstance(value, bytes) and (kind == LAST or (kind == PART and len(value) == _PART_BYTES)):
            self._on_part(value, kind == LAST)
        else:
            self.close("the session got a malformed frame")

    def _on_part(self, part: bytes, is_last: bool) -> None:
        if self._uncredited >= _WINDOW or len(self._parts) * _PART_BYTES + len(part) > MAX_MESSAGE_BYTES:
            return self.close("the session got more than its window, or a message above 16 MiB")
        self._parts.append(part)
        if is_last:
            self._inbox.append(message := b"".join(self._parts))
            self._parts.clear()
            self._uncredited += len(message) + _OVERHEAD
            self._readable.set()

    def _send_frame(self, kind: int, value: object) -> None:
        self._frames_sent += 1
        self._post([self._number, self._frames_sent, kind, value])
