"""Lets other code fail a waiting task with a chosen exception.

A call must end when it times out or its node is gone, but a second task for each call would be slow. Like
`asyncio.timeout`, `Interruption` cancels the waiting task, which then converts the cancellation into the error.
"""

from __future__ import annotations

import asyncio
from typing import Any

_COUNTS_CANCELLATIONS = hasattr(asyncio.Task, "uncancel")  # from CPython 3.11 on


class Interruption:
    """Interrupts the task that created it. That task must call `check` when it catches CancelledError."""

    __slots__ = ("_earlier_cancellations", "_error", "_task")

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        # Naming the loop saves a system call before CPython 3.12.
        task: Any = asyncio.current_task(loop) or asyncio.current_task()
        self._task = task
        self._error: Exception | None = None
        # A task that has survived a cancellation may go on to make calls.
        self._earlier_cancellations = task.cancelling() if _COUNTS_CANCELLATIONS else 0

    def end_with(self, error: Exception) -> None:
        """Cancel the task, so that its `check` raises `error`. Only the first call has an effect."""
        if self._error is None:
            self._error = error
            self._task.cancel()

    def check(self) -> None:
        """Raise the error, if `end_with` is the only cause of the cancellation."""
        if not self._error:
            return
        also_cancelled_by_others = _COUNTS_CANCELLATIONS and self._task.uncancel() > self._earlier_cancellations
        if not also_cancelled_by_others:
            raise self._error from None
