"""Ends a caller's wait with an error, as `asyncio.timeout` does, without the cost of a second task."""

from __future__ import annotations

import asyncio
import sys


class Interruption:
    """Belongs to the task that made it, which calls `check` when it catches CancelledError."""

    __slots__ = ("_earlier", "_error", "_task")

    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._error: Exception | None = None
        # A task that has survived a cancellation may go on to make calls.
        self._earlier = self._task.cancelling() if sys.version_info >= (3, 11) and self._task else 0

    def end_with(self, error: Exception) -> None:
        """Cancel the task's wait."""
        if self._task and self._error is None:
            self._error = error
            self._task.cancel()

    def check(self) -> None:
        """Raise the error, if `end_with` is the only cause of the cancellation."""
        if self._task and self._error:
            if sys.version_info >= (3, 11) and self._task.uncancel() > self._earlier:
                return
            raise self._error from None
