"""Ends a caller's wait with an error, as `asyncio.timeout` does, without the cost of a second task."""

from __future__ import annotations

import asyncio
from typing import Any

_COUNTS_CANCELLATIONS = hasattr(asyncio.Task, "uncancel")  # from CPython 3.11 on


class Interruption:
    """Belongs to the task that made it, which calls `check` when it catches CancelledError."""

    __slots__ = ("_earlier", "_error", "_task")

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        # Naming the loop saves a system call before CPython 3.12.
        task: Any = asyncio.current_task(loop) or asyncio.current_task()
        self._task = task
        self._error: Exception | None = None
        # A task that has survived a cancellation may go on to make calls.
        self._earlier = task.cancelling() if _COUNTS_CANCELLATIONS else 0

    def end_with(self, error: Exception) -> None:
        """Cancel the task's wait."""
        if self._error is None:
            self._error = error
            self._task.cancel()

    def check(self) -> None:
        """Raise the error, if `end_with` is the only cause of the cancellation."""
        if self._error and not (_COUNTS_CANCELLATIONS and self._task.uncancel() > self._earlier):
            raise self._error from None
