"""`Change`, and the queue in front of each handler."""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import Any

from peercore import cbor
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mesh.spaces.part import Frame
from peercore.mesh.spaces.state.encoding import TYPE_NAMES

logger = get_logger("peercore.mesh")

EncodedChange = tuple[str, str | None, bytes | None, str | None]
"""The collection, the key, the value and the author."""

_MAX_BACKLOG_BYTES = 16 << 20
_OVERHEAD_BYTES = 200
_TIME_SLICE_S = 0.02


@dataclass(slots=True)
class Change:
    """What a handler of `Space.on_change` gets.

    Attributes
    ----------
    type, name
        "map", "set" or "counter", and its name.
    key
        The map's key or the set's item. It is None for a counter.
    value
        A copy of the map's value, True for a set, or the counter's new total. It is None if `deleted`.
    author
        The name of the member that made the change. It is None for a delete that was learned by catching up.
    """

    type: str
    name: str
    key: str | None
    value: Any
    deleted: bool
    author: str | None


class Subscription:
    """Calls one handler with one change at a time. A handler that lags far behind gets only each key's latest."""

    def __init__(self, frame: Frame, handler: Callable[[Change], object]) -> None:
        self._frame, self.handler = frame, handler
        self._backlog: deque[EncodedChange] = deque()
        self._bytes, self._max_bytes = 0, _MAX_BACKLOG_BYTES
        self._task: asyncio.Task[None] | None = None
        self._log = LogThrottle(10, 60.0)

    def post(self, changes: list[EncodedChange]) -> None:
        """Have the handler called soon."""
        self._backlog.extend(changes)
        self._bytes += sum(map(_size_of, changes))
        if self._bytes > self._max_bytes:
            self._collapse()
        if self._task is None or self._task.done():
            self._task = self._frame.spawn(self._deliver())

    def cancel(self) -> None:
        """Drop the changes that wait. A call in progress goes on."""
        self._backlog.clear()

    def _collapse(self) -> None:
        latest: dict[object, EncodedChange] = {}
        for change in reversed(self._backlog):
            latest.setdefault(change[:2], change)
        self._frame.count("changes_skipped", len(self._backlog) - len(latest))
        self._backlog = deque(reversed(latest.values()))
        self._bytes = sum(map(_size_of, self._backlog))
        self._max_bytes = max(_MAX_BACKLOG_BYTES, 2 * self._bytes)

    async def _deliver(self) -> None:
        pause_at = monotonic() + _TIME_SLICE_S
        while self._backlog:
            collection, key, encoded, author = queued = self._backlog.popleft()
            self._bytes -= _size_of(queued)
            value = None if encoded is None else cbor.decode(encoded)
            change = Change(TYPE_NAMES[collection[0]], collection[1:], key, value, encoded is None, author)
            try:
                result = self.handler(change)
                if result is not None and inspect.isawaitable(result):
                    await result
            except asyncio.CancelledError:
                # The handler may only have awaited something cancelled. At a stop the backlog is empty.
                if self._backlog:
                    self._task = self._frame.spawn(self._deliver())
                raise
            except Exception:
                self._frame.count("change_handler_errors")
                if self._log.admit() is not None:
                    logger.exception("a handler of on_change failed on a change of %r", change.name)
            if monotonic() > pause_at:
                await asyncio.sleep(0)
                pause_at = monotonic() + _TIME_SLICE_S


def _size_of(change: EncodedChange) -> int:
    return _OVERHEAD_BYTES + len(change[1] or "") + len(change[2] or b"")
