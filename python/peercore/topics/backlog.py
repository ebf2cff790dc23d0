"""Tells a consumer that is busy, for which publishers wait, from one that is stuck."""

from __future__ import annotations

STUCK_S = 2.0
_STEP_BYTES = 1 << 20


class Backlog:
    """The bytes that wait for a neighbour or a handler.

    Above `high_water` it applies backpressure to the streams that feed it, but only while the consumer takes a
    step's worth of bytes within every `STUCK_S`. Nobody waits for a slower one.
    """

    def __init__(self, high_water: int = 4 << 20) -> None:
        self.size = 0
        self._high_water = high_water
        self._streams: set[bytes] = set()  # empty unless it is congested
        self._step_left = 0
        self._step_due = 0.0
        self._too_slow = False  # the last step took too long

    def add(self, size: int, stream: bytes, now: float) -> None:
        """Count bytes that a stream has brought."""
        if not self.size:
            self._step_left, self._step_due, self._too_slow = _STEP_BYTES, now + STUCK_S, False
        self.size += size
        if self._streams or self.size > self._high_water:
            self._streams.add(stream)

    def consumed(self, size: int, now: float) -> None:
        """Count bytes that the consumer has taken."""
        self._step_left -= size
        if self._step_left <= 0:
            self._too_slow = now > self._step_due
            self._step_left, self._step_due = _STEP_BYTES, now + STUCK_S
        self.discarded(size)

    def discarded(self, size: int) -> None:
        """Count bytes that it will not get."""
        self.size -= size
        assert self.size >= 0, "bytes leave once, or the limit on the queue would not hold"
        if self.size <= self._high_water - _STEP_BYTES:
            self._streams.clear()

    def streams_to_pause(self, now: float) -> set[bytes]:
        """Return the streams whose publishers should wait."""
        return self._streams if now <= self._step_due and not self._too_slow else set()
