"""Flow control for the frames sent to one neighbour.

A slow neighbour must not use unbounded memory. `Broadcast` pushes batches into a bounded queue, which drops its oldest
entries when full. `Overlay.flush` sends from it while the window of unacknowledged bytes has room.
"""

from __future__ import annotations

import itertools
import math
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, NamedTuple

from peercore.topics.backlog import STUCK_S, Backlog
from peercore.topics.wire import Batch, Frame

MAX_QUEUE_BYTES = 32 << 20
_WINDOW_BYTES = 1 << 20
_numbers = itertools.count(1)  # shared, so that a late acknowledgement cannot count for a later channel


class Entry(NamedTuple):
    """A batch with its local metadata."""

    batch: Batch
    size: int  # with an allowance for the objects around it
    published: float  # an upper bound, because the time spent on links is unknown
    arrived: float
    uptime: float  # for a will, the seconds from its author's start until it was published; else 0


class Channel:
    """The send queue and window for one neighbour. `started` is when the neighbour started, on the local clock."""

    def __init__(self, send: Callable[[Frame], None], started: float) -> None:
        self.send = send
        self.started = started
        self.offered_since = started  # messages that were published earlier are not offered to it
        self.backlog = Backlog()
        self.queue: deque[Entry] = deque()
        self.topics: OrderedDict[str, None] = OrderedDict()  # topics whose retained messages are still to be sent
        self.has_compared = False  # its digest has come, so `topics` has listed all that it lacks
        self.gaps: dict[bytes, int] = {}  # gaps to report: stream -> the end of what this node cannot send
        self.to_acknowledge = 0  # the latest received frame number that is not yet acknowledged, or 0
        self.acknowledged_at = -math.inf  # when it last acknowledged a frame

        # Each item is a frame's number, its size, and for a batch its (stream, end).
        self._in_flight: deque[tuple[int, int, tuple[bytes, int] | None]] = deque()
        self._in_flight_bytes = 0
        self._waiting_since = 0.0
        self._last_retained = 0  # the number of the last frame with a retained message

    @property
    def is_established(self) -> bool:
        """Whether the neighbour has acknowledged something, and so has acted on our first frames."""
        return self.acknowledged_at > -math.inf

    @property
    def has_room(self) -> bool:
        """Whether the window is open."""
        return self._in_flight_bytes < _WINDOW_BYTES

    @property
    def has_room_for_urgent(self) -> bool:
        """Whether a frame may overtake those that wait for the window."""
        return self._in_flight_bytes < MAX_QUEUE_BYTES

    @property
    def has_all_retained(self) -> bool:
        """Whether the neighbour has acknowledged every retained message that it is known to have lacked."""
        is_acknowledged = not self._in_flight or self._in_flight[0][0] > self._last_retained
        return self.has_compared and not self.topics and is_acknowledged

    def is_stuck(self, now: float) -> bool:
        """Whether an acknowledgement is overdue."""
        return bool(self._in_flight) and now > self._waiting_since + STUCK_S

    def push(self, entry: Entry, now: float) -> int:
        """Queue a batch, and return the number of older messages that were dropped for it."""
        self.queue.append(entry)
        self.backlog.add(entry.size, entry.batch.stream, now)
        dropped = 0
        while self.backlog.size > MAX_QUEUE_BYTES:
            oldest = self.queue.popleft()
            self.backlog.discarded(oldest.size)
            self.gaps[oldest.batch.stream] = oldest.batch.end
            dropped += oldest.batch.end - oldest.batch.first
        return dropped

    def withdraw(self, stream: bytes) -> None:
        """Take a stream's batches out of the queue."""
        self.backlog.discarded(sum(each.size for each in self.queue if each.batch.stream == stream))
        self.queue = deque(each for each in self.queue if each.batch.stream != stream)

    def send_batches(self, now: float, *, ignore_window: bool = False) -> None:
        """Send what the window allows."""
        while self.queue and (ignore_window or self.has_room):
            batch, size, published, _, uptime = self.queue.popleft()
            self.backlog.consumed(size, now)
            fields = [max(now - published, 0.0), list(batch), uptime]
            self.send_numbered("batch", fields, size, now, (batch.stream, batch.end))

    def send_numbered(
        self, kind: str, fields: list[Any], size: int, now: float, position: tuple[bytes, int] | None = None
    ) -> None:
        """Send a frame that takes up `size` bytes of the window until it is acknowledged."""
        if not self._in_flight:
            self._waiting_since = now
        self._in_flight.append((number := next(_numbers), size, position))
        self._in_flight_bytes += size
        if kind == "retained":
            self._last_retained = number
        self.send([kind, number, *fields])

    def on_acknowledged(self, number: int, now: float) -> dict[bytes, int]:
        """Acknowledge all frames up to `number`. Return the neighbour's new position in each affected stream."""
        positions = []
        while self._in_flight and self._in_flight[0][0] <= number:
            _, size, position = self._in_flight.popleft()
            self._in_flight_bytes -= size
            self._waiting_since = now
            self.acknowledged_at = now
            positions.append(position)
        return dict(filter(None, positions))
