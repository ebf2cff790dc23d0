"""Runs many streams over one node's subscriptions at a broker.

All incoming messages arrive through one callback. `Multiplexer` performs the OPEN/ACK handshake of new streams, and
routes other frames to their `Channel`. It does no I/O: `Connection` calls `on_message` and supplies `publish`.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from collections import Counter
from collections.abc import Callable

from peercore.base import randomness
from peercore.base.backoff import backoff_delay
from peercore.transports.brokers.channel import FIRST_WINDOW, Channel
from peercore.transports.brokers.frames import (
    ACK,
    CLOSE,
    ECHO,
    FIND,
    ID_BYTES,
    OPEN,
    Frame,
    decode,
    encode,
    inbox_subject,
)
from peercore.transports.stream import Stream

_RETRY_DELAYS_S = 0.02, 0.5
_OPENS_FOR_ONE_PEER = 7
"""After this many OPENs (1.6 s) any listener may respond, so that the link's handshake reveals who has the name."""


class Multiplexer:
    """Opens streams and routes their frames. It belongs to the node's event loop.

    Attributes
    ----------
    publish
        Takes a subject and a message, and may lose it.
    accept
        Takes an incoming stream and its source; None unless the node listens.
    max_message_bytes
        The broker's limit, as far as it is known.
    """

    def __init__(self, peer_id: str, publish: Callable[[str, bytes], None], counts: Counter[str]) -> None:
        self.publish = publish
        self.counts = counts
        self.accept: Callable[[Stream, str], None] | None = None
        self.max_message_bytes = 1 << 20
        self.inbox = randomness.token(ID_BYTES)
        self.channels: dict[tuple[bytes, bytes], Channel] = {}  # by the peer's inbox and the stream's id
        self.waiters: dict[bytes, asyncio.Future[Frame]] = {}  # by the id of an OPEN or an ECHO
        self._peer_id = peer_id

    async def dial(self, subject: str, peer_id: str) -> Stream:
        """Return a stream to a listener; to `peer_id`, if several have the name. Tries until it is cancelled."""

        def request(stream_id: bytes, attempt: int) -> bytes:
            wanted = _tag(stream_id, peer_id) if attempt < _OPENS_FOR_ONE_PEER else b""
            return encode(OPEN, self.inbox, stream_id, window=FIRST_WINDOW, data=wanted)

        first = await self._ask(subject, request)
        channel = self._open(first)
        channel.find = subject, encode(FIND, self.inbox, first.stream, data=first.sender + _tag(first.stream, peer_id))
        return channel.stream

    async def echo(self, subject: str) -> None:
        """Return when a message of our own has come back, which shows that the subscription works."""
        await self._ask(subject, lambda echo_id, _: encode(ECHO, self.inbox, echo_id))

    def on_message(self, message: bytes) -> None:
        """Take whatever arrives on our subjects."""
        if (frame := decode(message)) is None:
            self.counts["broker_foreign_messages"] += 1
        elif frame.kind == OPEN:
            self._on_open(frame)
        elif frame.kind == FIND:
            self._on_find(frame)
        elif frame.kind == ECHO:
            self._resolve(frame)
        elif channel := self.channels.get((frame.sender, frame.stream)):
            channel.on_frame(frame)
        elif not (frame.kind == ACK and self._resolve(frame)) and frame.kind != CLOSE:
            # The stream is unknown, and the frame is not the response to a dial. Tell the sender to close it.
            self.counts["broker_stale_messages"] += 1
            if frame.stream not in self.waiters:  # else it may be from the listener that `dial` is about to take
                self.publish(inbox_subject(frame.sender), encode(CLOSE, self.inbox, frame.stream))

    def fail_waiters(self, error: Exception) -> None:
        """Make `dial` and `echo` raise."""
        for waiter in self.waiters.values():
            if not waiter.done():
                waiter.set_exception(error)

    def abort(self, error: Exception) -> None:
        """End all streams, and what waits for one."""
        self.fail_waiters(error)
        for channel in list(self.channels.values()):
            channel.abort(error)

    async def _ask(self, subject: str, request: Callable[[bytes, int], bytes]) -> Frame:
        """Publish `request(id, attempt)` with backoff until a frame with that id arrives, and return the frame."""
        request_id = randomness.token(ID_BYTES)
        attempts = itertools.count()
        response: asyncio.Future[Frame] = asyncio.get_running_loop().create_future()
        self.waiters[request_id] = response
        try:
            while not response.done():
                self.publish(subject, request(request_id, attempt := next(attempts)))
                await asyncio.wait([response], timeout=backoff_delay(attempt, *_RETRY_DELAYS_S))
            return response.result()
        finally:
            del self.waiters[request_id]
            if not response.cancel():
                response.exception()  # or asyncio logs one that came together with a cancellation

    def _resolve(self, frame: Frame) -> bool:
        waiter = self.waiters.get(frame.stream)
        if waiter is None or waiter.done():
            return False
        waiter.set_result(frame)
        return True

    def _on_open(self, frame: Frame) -> None:
        if channel := self.channels.get((frame.sender, frame.stream)):
            self.counts["broker_stale_messages"] += 1
            channel.send(ACK)
        elif self.accept is None:
            self.counts["broker_foreign_messages"] += 1
        elif self._is_addressed_to_us(frame, frame.data):
            channel = self._open(frame)
            channel.send(ACK)
            self.accept(channel.stream, frame.sender.hex())

    def _on_find(self, frame: Frame) -> None:
        """Close a stream that the dialer had with this node before a restart.

        Nobody reads the old inbox any more, so the CLOSE is sent with that inbox as its sender.
        """
        inbox = frame.data[:ID_BYTES]
        tag = frame.data[ID_BYTES:]
        if self.accept is not None and inbox != self.inbox and self._is_addressed_to_us(frame, tag):
            self.publish(inbox_subject(frame.sender), encode(CLOSE, inbox, frame.stream))

    def _is_addressed_to_us(self, frame: Frame, tag: bytes) -> bool:
        """Return whether a frame comes from another node, and is addressed to this peer or to any."""
        return frame.sender != self.inbox and tag in (b"", _tag(frame.stream, self._peer_id))

    def _open(self, first: Frame) -> Channel:
        channel = Channel(Stream(), first, self.inbox, self.channels, self.publish, self.counts, self.max_message_bytes)
        self.channels[first.sender, first.stream] = channel
        channel.stream.connection_made(channel)
        return channel


def _tag(stream_id: bytes, peer_id: str) -> bytes:
    """Return a hash that identifies a peer only to those who already know its id. An empty tag means any peer."""
    return hashlib.sha256(stream_id + peer_id.encode()).digest()[:ID_BYTES] if peer_id else b""
