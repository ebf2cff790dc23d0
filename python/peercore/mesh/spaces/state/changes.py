"""Delivers changes to the handlers of `Space.on_change`.

A slow handler must not hold up replication, starve the event loop or use unlimited memory. `State` therefore posts
changes to one `Subscription` for each handler. It queues them, calls the handler in time slices, and keeps only each
key's latest change when the queue grows too large.

One time slice covers the changes of many writers, such as web requests that keep their user in a context variable. Each
change is therefore queued with its own context. An async handler runs in a task, which has the member's start context.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import Context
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
"""The collection, the key (None for a counter), the CBOR value (None for a delete) and the author's name."""

_MAX_BACKLOG_BYTES = 16 << 20
_OVERHEAD_BYTES = 200  # the estimated memory of a queued change, without its key and value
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
        self._backlog: deque[tuple[EncodedChange, Context]] = deque()
        self._bytes = 0
        self._max_bytes = _MAX_BACKLOG_BYTES
        self.is_due = False  # a delivery is scheduled on the loop
        self._may_deliver_early = False  # no time slice has been used since it was scheduled
        self._was_interrupted = False  # a shutdown has cancelled the handler
        self._task: asyncio.Task[None] | None = None  # while the handler is awaited
        self._log_throttle = LogThrottle(10, 60.0)

    def post(self, changes: list[EncodedChange], context: Context) -> None:
        """Queue changes, and schedule their delivery. Each call of the handler gets a copy of `context`."""
        self._backlog.extend([(change, context) for change in changes])
        self._bytes += sum(map(size_of, changes))
        if self._bytes > self._max_bytes:
            self._coalesce()
        self._deliver_soon()

    def deliver_early(self) -> None:
        """Deliver ahead of the scheduled call, but only once per loop iteration, so as not to starve the loop."""
        if self._may_deliver_early:
            self._deliver()

    def cancel(self) -> None:
        """Drop the changes that wait. A call in progress goes on."""
        self._backlog.clear()

    def count_unhandled(self) -> int:
        """Return the number of queued changes, plus one if a shutdown has cancelled the handler."""
        return len(self._backlog) + self._was_interrupted

    def _coalesce(self) -> None:
        """Keep only the latest change of each key, in order."""
        latest: dict[object, tuple[EncodedChange, Context]] = {}
        for change, context in reversed(self._backlog):
            latest.setdefault(change[:2], (change, context))
        self._frame.count("changes_skipped", len(self._backlog) - len(latest))
        self._backlog = deque(reversed(latest.values()))
        self._bytes = sum(size_of(change) for change, _ in self._backlog)
        # With many distinct keys the queue stays large. Raising the limit avoids scanning it again at every post.
        self._max_bytes = max(_MAX_BACKLOG_BYTES, 2 * self._bytes)

    def _deliver_soon(self) -> None:
        if self._backlog and not (self.is_due or self._task or self._frame.gate.is_closed):
            self.is_due = self._may_deliver_early = True
            asyncio.get_running_loop().call_soon(self._deliver_when_due)

    def _deliver_when_due(self) -> None:
        self.is_due = False
        self._deliver()
        self._deliver_soon()

    def _deliver(self) -> None:
        """Call the handler for one time slice. A task is created only if the handler returns an awaitable."""
        self._may_deliver_early = False
        pause_at = clock.monotonic() + _TIME_SLICE_S
        if not self._task and (call := self._call_until(pause_at)):
            self._task = self._frame.handler_tasks.keep(self._frame.spawn(self._await_calls(call, pause_at)))
            self._task.add_done_callback(partial(self._on_awaited, call))

    def _call_until(self, pause_at: float) -> Awaitable[object] | None:
        """Pass changes to the handler until a time, or until it returns something to await."""
        while self._backlog and clock.monotonic() < pause_at and not self._frame.gate.is_closed:
            queued, context = self._backlog.popleft()
            collection, key, encoded, author = queued
            self._bytes -= size_of(queued)
            value = None if encoded is None else cbor.decode(encoded)
            change = Change(TYPE_NAMES[collection[0]], collection[1:], key, value, encoded is None, author)
            try:
                result = context.copy().run(self.handler, change)
                if result is not None and inspect.isawaitable(result):
                    return result
            except user_errors(asyncio.CancelledError) as error:
                self._log_failure(error)
        return None

    async def _await_calls(self, call: Awaitable[object] | None, pause_at: float) -> None:
        while call is not None:
            try:
                await call
            except user_errors() as error:
                self._log_failure(error)
            call = self._call_until(pause_at)

    def _on_awaited(self, first: Awaitable[object], task: asyncio.Task[None]) -> None:
        """Schedule the next time slice, even after a cancellation, which the handler itself may have raised."""
        if inspect.iscoroutine(first):
            first.close()  # the task may have been cancelled before it began
        self._task = None
        self._was_interrupted = task.cancelled() and self._frame.gate.is_closed
        self._deliver_soon()

    def _log_failure(self, error: BaseException) -> None:
        self._frame.count("change_handler_errors")
        if self._log_throttle.admit() is not None:
            logger.error("A handler of on_change failed", exc_info=error)


def size_of(change: EncodedChange) -> int:
    """Return about how much memory a change takes."""
    _, key, value, _ = change
    return _OVERHEAD_BYTES + len(key or "") + len(value or b"")
