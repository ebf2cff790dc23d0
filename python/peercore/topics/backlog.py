"""Decides when a slow consumer should apply backpressure to publishers.

Publishers should wait for a busy consumer, so that no messages are dropped. They must not wait for a stuck one, or a
single node could block everyone. `Backlog` tells them apart by throughput. Each channel and subscription has one, and
`Overlay.flush` asks them which streams to pause.
"""

from __future__ import annotations

STUCK_S = 2.0
_STEP_BYTES = 1 << 20


class Backlog:
    """Counts the bytes queued for a neighbour or a handler.

    Above `high_water` it applies backpressure to the streams that feed it, but only while the consumer takes one step
    of `_STEP_BYTES` within every `STUCK_S`.
    """

    def __init__(self, high_water: int = 4 << 20) -> None:
        self.size = 0
        self._high_water = high_water
        self._streams: set[bytes] = set()  # empty unless it is congested
        self._step_left = 0  # bytes still to consume in the current step
        self._step_due = 0.0  # the deadline of the current step
        self._too_slow = False  # the last step took too long

    def add(self, size: int, stream: bytes, now: float) -> None:
        """Count bytes that a stream has brought."""
        if not self.size:
            self._step_left = _STEP_BYTES
            self._step_due = now + STUCK_S
            self._too_slow = False
        self.size += size
        if self._streams or self.size > self._high_water:
            self._streams.add(stream)

    def consumed(self, size: int, now: float) -> None:
        """Count bytes that the consumer has taken."""
        self._step_left -= size
        if self._step_left <= 0:
            self._too_slow = now > self._step_due
            self._step_left = _STEP_BYTES
            self._step_due = now + STUCK_S
        self.discarded(size)

    def discarded(self, size: int) -> None:
        """Count bytes that left the queue, without crediting the consumer with progress."""
        self.size -= size
        assert self.size >= 0, "bytes leave once, or the limit on the queue would not hold"
        if self.size <= self._high_water - _STEP_BYTES:  # one step of hysteresis
            self._streams.clear()

    def streams_to_pause(self, now: float) -> set[bytes]:
        """Return the streams whose publishers should wait."""
        return self._streams if now <= self._step_due and not self._too_slow else set()
