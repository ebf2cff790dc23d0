"""Lets other code fail a waiting task with a chosen exception.

A call must end when it times out or its node is gone, but a second task for each call would be slow. Like
`asyncio.timeout`, `Interruption` cancels the waiting task, which then converts the cancellation into the error.
"""

from __future__ import annotations

import asyncio
from typing import Any


class Interruption:
    """Interrupts the task that created it. That task must call `check` when it catches CancelledError."""

    __slots__ = ("_earlier_cancellations", "_error", "_task")

    def __init__(self) -> None:
        task: Any = asyncio.current_task()
        self._task = task
        self._error: Exception | None = None
        # A task that has survived a cancellation may go on to make calls.
        self._earlier_cancellations = task.cancelling()

    def end_with(self, error: Exception) -> None:
        """Cancel the task, so that its `check` raises `error`. Only the first call has an effect."""
        if self._error is None:
            self._error = error
            self._task.cancel()

    def check(self) -> None:
        """Raise the error, if `end_with` is the only cause of the cancellation."""
        if self._error and self._task.uncancel() <= self._earlier_cancellations:
            raise self._error from None
