"""`Change`, and the queue in front of each handler."""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.loop_thread import user_errors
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
    """One change to a map, set or counter, as a handler of `Space.on_change` receives it.

    Attributes
    ----------
    type
        ``"map"``, ``"set"`` or ``"counter"``.
    name
        The name of the map, set or counter.
    key
        The map's key or the set's item. It is None for a counter.
    value
        A copy of the map's value, True for a set, or the counter's new total. It is None after a delete.
    deleted
        Whether the key or item was deleted.
    author
        The name of the member that made the change. It is None for a delete that this member learned of while catching
        up.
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
        self._frame = frame
        self.handler = handler
        self._backlog: deque[EncodedChange] = deque()
        self._bytes = 0
        self._max_bytes = _MAX_BACKLOG_BYTES
        self.is_due = self._may_be_early = self._was_cut_short = False
        self._task: asyncio.Task[None] | None = None  # while the handler is awaited
        self._log = LogThrottle(10, 60.0)

    def post(self, changes: list[EncodedChange]) -> None:
        """Have the handler called soon."""
        self._backlog.extend(changes)
        self._bytes += sum(map(size_of, changes))
        if self._bytes > self._max_bytes:
            self._collapse()
        self._deliver_soon()

    def deliver_early(self) -> None:
        """Call the handler now. This works once in each iteration of the loop, which a slow handler must not block."""
        if self._may_be_early:
            self._deliver()

    def cancel(self) -> None:
        """Drop the changes that wait. A call in progress goes on."""
        self._backlog.clear()

    def count_unhandled(self) -> int:
        """Return how many changes wait, with the one whose handler a stop has cancelled."""
        return len(self._backlog) + self._was_cut_short

    def _collapse(self) -> None:
        latest: dict[object, EncodedChange] = {}
        for change in reversed(self._backlog):
            latest.setdefault(change[:2], change)
        self._frame.count("changes_skipped", len(self._backlog) - len(latest))
        self._backlog = deque(reversed(latest.values()))
        self._bytes = sum(map(size_of, self._backlog))
        self._max_bytes = max(_MAX_BACKLOG_BYTES, 2 * self._bytes)

    def _deliver_soon(self) -> None:
        if self._backlog and not (self.is_due or self._task or self._frame.gate.is_closed):
            self.is_due = self._may_be_early = True
            asyncio.get_running_loop().call_soon(self._deliver_when_due)

    def _deliver_when_due(self) -> None:
        self.is_due = False
        self._deliver()
        self._deliver_soon()

    def _deliver(self) -> None:
        """Use one time slice. Only an async handler costs a task."""
        self._may_be_early, pause_at = False, clock.monotonic() + _TIME_SLICE_S
        if not self._task and (call := self._call_until(pause_at)):
            self._task = self._frame.handler_tasks.keep(self._frame.spawn(self._await_calls(call, pause_at)))
            self._task.add_done_callback(partial(self._on_awaited, call))

    def _call_until(self, pause_at: float) -> Awaitable[object] | None:
        """Pass changes to the handler until a time, or until it returns something to await."""
        while self._backlog and clock.monotonic() < pause_at and not self._frame.gate.is_closed:
            collection, key, encoded, author = queued = self._backlog.popleft()
            self._bytes -= size_of(queued)
            value = None if encoded is None else cbor.decode(encoded)
            change = Change(TYPE_NAMES[collection[0]], collection[1:], key, value, encoded is None, author)
            try:
                if (result := self.handler(change)) is not None and inspect.isawaitable(result):
                    return result
            except user_errors(asyncio.CancelledError) as error:
                self._report(error)
        return None

    async def _await_calls(self, call: Awaitable[object] | None, pause_at: float) -> None:
        while call is not None:
            try:
                await call
            except user_errors() as error:
                self._report(error)
            call = self._call_until(pause_at)

    def _on_awaited(self, first: Awaitable[object], task: asyncio.Task[None]) -> None:
        """Go on also after a cancellation, which may be the handler's own."""
        if inspect.iscoroutine(first):
            first.close()  # the task may have been cancelled before it began
        self._task, self._was_cut_short = None, task.cancelled() and self._frame.gate.is_closed
        self._deliver_soon()

    def _report(self, error: BaseException) -> None:
        self._frame.count("change_handler_errors")
        if self._log.admit() is not None:
            logger.error("A handler of on_change failed", exc_info=error)


def size_of(change: EncodedChange) -> int:
    """Return about how much memory a change takes."""
    return _OVERHEAD_BYTES + len(change[1] or "") + len(change[2] or b"")
