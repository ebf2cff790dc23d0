"""One end of a reliable, ordered byte stream over broker messages, which may be lost or duplicated.

The protocol is go-back-N with a receive window. The sender buffers bytes until they are acknowledged. A receiver that
sees a gap drops the frame and sends RESEND, and the sender starts again at the first unacknowledged byte.

A broker may silently drop messages above an unknown size. The sender therefore halves its frame size after repeated
losses, and later tries larger frames again. `Multiplexer` creates the channels and passes them their frames.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from peercore.base.backoff import backoff_delay
from peercore.transports.brokers.frames import ACK, CLOSE, DATA, OVERHEAD, POLL, RESEND, Frame, encode, inbox_subject
from peercore.transports.stream import Stream

FIRST_WINDOW = 16 << 10
"""The initial receive window. It grows with the received bytes, so that idle streams use little of the budget."""
MAX_WINDOW = 512 << 10
WINDOW_BUDGET = 4 << 20
"""Shared by a connection's streams. Redis drops a subscriber that is 8 MiB behind for a minute, or 32 MiB at all."""
_MAX_DATA_BYTES = 64 << 10
_MIN_DATA_BYTES = 128
_FRAMES_IN_FLIGHT = 16
_POLL_DELAYS_S = 0.1, 1.0
_POLLS_BEFORE_FINDING = 3  # unanswered polls after which a dialer checks whether its listener has restarted
_MAX_POLLS_WHILE_CLOSING = 5


class Channel:
    """Acts as the asyncio transport of a `Stream`. `first` is the peer's OPEN or ACK frame that opened the stream.

    Offsets count bytes, so retransmitted data can be cut into smaller frames. Data is retransmitted only at the
    receiver's request. A sender that gets no response only polls, so that nothing piles up in a frozen broker.
    """

    def __init__(
        self,
        stream: Stream,
        first: Frame,
        inbox: bytes,
        channels: dict[tuple[bytes, bytes], Channel],
        publish: Callable[[str, bytes], None],
        counts: Counter[str],
        max_message_bytes: int,
    ) -> None:
        self.stream = stream
        self.find: tuple[str, bytes] | None = None
        """On the dialling side, the subject and the FIND message that ask whether the listener has restarted."""
        self._inbox = inbox
        self._publish = publish
        self._counts = counts
        self._channels = channels  # all that share the budget; a channel removes itself when it ends
        self._peer = first.sender
        self._id = first.stream
        self._subject = inbox_subject(first.sender)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_closing = self._has_ended = False

        self._buffer = bytearray()  # the unacknowledged and unsent bytes, from the offset `_acked` on
        # Offsets: acknowledged by the peer, next to send, highest ever sent, and the end of the last POLL.
        self._acked = self._sent = self._max_sent = self._polled = 0
        self._limit = first.window  # the offset up to which the peer allows sending
        self._is_writing = True
        self._losses = 0  # how often in a row the frame at `_acked` was lost
        self._size = self._max_size = min(_MAX_DATA_BYTES, max_message_bytes - OVERHEAD)  # data bytes per frame
        self._proven_size = 0  # the size of the largest frame that the peer has acknowledged
        self._trial_size = self._trial_end = 0  # the size and end offset of the largest frame in flight
        self._grow_at = 0  # the offset from which a larger size is tried
        self._frames_before_growing = 2

        self._received = 0  # the bytes received in order
        self._granted = FIRST_WINDOW  # the offset up to which the peer may send
        self._reported_gap = -1  # the offset for which RESEND was last sent
        self._is_reading = True

    # -- called by the stream

    def write(self, data: bytes) -> None:
        self._buffer += data
        self._send_data()
        if self._is_writing and len(self._buffer) > MAX_WINDOW:
            self._is_writing = False
            self.stream.pause_writing()

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self.send(ACK)

    def close(self) -> None:
        self._is_closing = True
        self._send_data()

    def abort(self, error: Exception | None = None) -> None:
        """End at once, and tell the peer."""
        if not self._has_ended:
            self.send(CLOSE)
            self._end(error)

    # -- called by the multiplexer

    def on_frame(self, frame: Frame) -> None:
        """Take a frame of this stream."""
        kind, _, _, offset, received, window, data = frame
        if kind == CLOSE:
            self._end(None)
        elif received > self._max_sent or offset + len(data) > self._granted:  # impossible for the real peer
            self._counts["broker_foreign_messages"] += 1
        elif received < self._acked or (data and offset + len(data) <= self._received):
            self._counts["broker_stale_messages"] += 1
        else:
            self._limit = max(self._limit, received + window)
            if received > self._acked:
                self._on_acknowledged(received)
            if kind == RESEND:
                self._go_back()
            elif kind != ACK:
                self._on_data(offset, data, kind == POLL)
            if self._buffer or self._is_closing:
                self._send_data()

    def send(self, kind: int, data: bytes | bytearray = b"") -> None:
        """Publish a frame. Each one acknowledges what has arrived, and moves the window on."""
        received = self._received
        if self._is_reading:
            share = min(MAX_WINDOW, WINDOW_BUDGET // len(self._channels), FIRST_WINDOW + received)
            self._granted = max(self._granted, received + share)
        message = encode(kind, self._inbox, self._id, self._sent, received, self._granted - received, data)
        self._publish(self._subject, message)

    # -- receiving

    def _on_data(self, offset: int, data: bytes, wants_response: bool) -> None:
        if offset > self._received:
            # Report a gap once, not for every frame after it. Repeat it for an empty poll, in case it was lost.
            if self._reported_gap != self._received or not data:
                self._reported_gap = self._received
                self.send(RESEND)
            return
        if data := data[self._received - offset :]:
            self._received += len(data)
            self.stream.data_received(data)
        if wants_response and not self._has_ended:
            self.send(ACK)

    # -- sending

    def _on_acknowledged(self, received: int) -> None:
        del self._buffer[: received - self._acked]
        self._acked = received
        self._sent = max(self._sent, received)
        self._losses = 0
        if received >= self._trial_end:
            self._proven_size = max(self._proven_size, self._trial_size)
        if self._size < self._max_size and received >= self._grow_at:  # the losses may have been chance
            self._resize(min(2 * self._size, self._max_size))
        if not self._is_writing and len(self._buffer) <= MAX_WINDOW:
            self._is_writing = True
            self.stream.resume_writing()

    def _go_back(self) -> None:
        """Handle RESEND: rewind to the first unacknowledged byte, and shrink the frames if they seem too large."""
        self._counts["broker_resends"] += 1
        self._losses += 1
        lost_size = min(self._size, self._sent - self._acked)
        # The broker may have a size limit that it has not announced.
        if self._losses > 1 and lost_size > max(self._proven_size, _MIN_DATA_BYTES):
            if self._proven_size:
                self._frames_before_growing *= 4
            self._resize(max(lost_size // 2, self._proven_size, _MIN_DATA_BYTES))
        if self._losses % 3 == 0:  # an extra message shifts the pattern if the broker drops every Nth one
            self.send(ACK)
        self._sent = self._polled = self._acked
        self._trial_size = 0
        self._stop_timer()

    def _resize(self, size: int) -> None:
        self._size = size
        self._grow_at = self._acked + size * self._frames_before_growing

    def _send_data(self) -> None:
        """Send what the window allows, and ask for an acknowledgement after each quarter of the window."""
        if self._has_ended:
            return
        acked = self._acked
        written = self._acked + len(self._buffer)
        window = min(self._limit - acked, self._size * (1 if self._losses > 1 else _FRAMES_IN_FLIGHT))
        end = min(written, acked + window)
        while self._sent < end:
            stop = min(end, self._sent + self._size)
            if stop - self._sent > self._trial_size:
                self._trial_size = stop - self._sent
                self._trial_end = stop
            kind = DATA
            if stop - max(self._polled, acked) >= window // 4:
                kind = POLL
                self._polled = stop
            self.send(kind, self._buffer[self._sent - acked : stop - acked])
            self._sent = stop
            self._max_sent = max(self._max_sent, stop)
        if self._is_closing and self._sent == written:
            self.abort()
        elif self._timer is None:
            self._start_timer(0)

    def _start_timer(self, polls: int) -> None:
        delay = backoff_delay(polls, *_POLL_DELAYS_S)
        self._timer = self._loop.call_later(delay, self._on_timer, self._acked, polls)

    def _on_timer(self, acked_before: int, polls: int) -> None:
        """Poll the peer, with exponential backoff, if it has acknowledged nothing since the timer was set."""
        self._timer = None
        if not self._buffer:
            return
        if self._acked > acked_before:
            self._start_timer(0)
        elif self._is_closing and polls >= _MAX_POLLS_WHILE_CLOSING:
            self.abort()
        else:
            self._start_timer(polls + 1)
            self.send(POLL)
            if polls >= _POLLS_BEFORE_FINDING and polls % 2 and self.find:
                self._publish(*self.find)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _end(self, error: Exception | None) -> None:
        self._has_ended = True
        self._stop_timer()
        del self._channels[self._peer, self._id]
        self.stream.connection_lost(error)
