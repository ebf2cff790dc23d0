"""The items that a worker keeps in memory, and the limits on them.

A task never waits for a reader, so a limit is enforced by dropping old items. Readers that keep up are unaffected. This
module reads no clock and sends nothing.
"""

from __future__ import annotations

from collections.abc import Callable

from peercore.mesh.tasks.output.channel import ITEM_OVERHEAD_BYTES
from peercore.mesh.tasks.wire import Key, Scope

KEEP_S = 300.0
MAX_ATTEMPT_BYTES = 32 << 20
MAX_WORKER_BYTES = 256 << 20
_BUFFER_OVERHEAD_BYTES = 1024
_KEPT_FRACTION = 0.75
"""What remains of a buffer that has to shrink. Dropping one item at a time would move the whole list for each."""

BufferName = tuple[Scope, Key, int]
"""An attempt's scope and key, and a serial number in case this worker executes the same attempt again."""


class Buffer:
    """The serialized items of one attempt, from the index `first` up to `total`. Only `Buffers` changes them."""

    def __init__(self, name: BufferName, route: str) -> None:
        self.name = name
        self.route = route
        self.items: list[bytes] = []
        self.first = 0
        self.total = 0
        self.size = 0
        self.has_ended = False

    def read(self, index: int, max_bytes: int) -> tuple[list[bytes], int]:
        """Return the items from `index` on, and their size. The last one may exceed `max_bytes`."""
        assert index >= self.first, "no item is skipped"
        start = end = index - self.first
        size = 0
        while end < len(self.items) and size < max_bytes:
            size += len(self.items[end]) + ITEM_OVERHEAD_BYTES
            end += 1
        return self.items[start:end], size


class Buffers:
    """All buffers of a worker. `on_change` is called when one gets an item or ends."""

    def __init__(self, on_change: Callable[[Buffer], None]) -> None:
        self._on_change = on_change
        self.by_name: dict[BufferName, Buffer] = {}
        self._ended_at: dict[Buffer, float] = {}  # the oldest first
        self._size = 0

    def open(self, scope: Scope, key: Key, route: str) -> Buffer:
        """Return a new buffer for an attempt."""
        serial = 0
        while (scope, key, serial) in self.by_name:
            serial += 1
        buffer = Buffer((scope, key, serial), route)
        self.by_name[buffer.name] = buffer
        self._size += _BUFFER_OVERHEAD_BYTES
        return buffer

    def append(self, buffer: Buffer, item: bytes) -> None:
        """Add an item, after making room for it. Ended attempts go first, and then the start of the largest output."""
        size = len(item) + ITEM_OVERHEAD_BYTES
        while buffer.items and buffer.size + size > MAX_ATTEMPT_BYTES:
            self._shrink(buffer, _KEPT_FRACTION)
        while self._size + size > MAX_WORKER_BYTES:
            if self._ended_at:
                self._delete(next(iter(self._ended_at)))
            elif (largest := max(self.by_name.values(), key=lambda each: each.size)).items:
                self._shrink(largest, _KEPT_FRACTION)
            else:
                break
        buffer.items.append(item)
        buffer.total += 1
        buffer.size += size
        self._size += size
        self._on_change(buffer)

    def end(self, buffer: Buffer, now: float) -> None:
        """Note that an attempt has ended."""
        buffer.has_ended = True
        self._ended_at[buffer] = now
        self._on_change(buffer)

    def expire(self, now: float) -> None:
        """Delete the buffers of attempts that ended more than `KEEP_S` ago."""
        for buffer in [each for each, ended_at in self._ended_at.items() if now > ended_at + KEEP_S]:
            self._delete(buffer)

    def _delete(self, buffer: Buffer) -> None:
        self._shrink(buffer, 0)  # a subscription may still refer to it
        self._size -= _BUFFER_OVERHEAD_BYTES
        del self.by_name[buffer.name]
        del self._ended_at[buffer]

    def _shrink(self, buffer: Buffer, kept_fraction: float) -> None:
        dropped, size = buffer.read(buffer.first, buffer.size - int(buffer.size * kept_fraction))
        del buffer.items[: len(dropped)]
        buffer.first += len(dropped)
        buffer.size -= size
        self._size -= size
