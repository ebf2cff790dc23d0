"""Starts a task immediately, so that a handler that never suspends costs no iteration of the event loop.

Python 3.12 has `eager_start` for this. On older versions it is emulated: the task is created on a fake loop that
captures its first step, is then bound to the real loop, and that step is run by hand.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

Work = Coroutine[Any, Any, Any]


def start_eagerly(work: Work, loop: asyncio.AbstractEventLoop | None = None) -> asyncio.Task[Any]:
    """Return a task that has run `work` up to its first suspension, and may already be done.

    Like any task, it is the current task while it runs, and has a copy of the context. If the application has set a
    task factory, for example for tracing, that factory creates the task and decides when it starts.
    """
    loop = loop or asyncio.get_running_loop()  # this call costs a system call before CPython 3.12
    return _stepped(work, loop) if loop.get_task_factory() is None else loop.create_task(work)


if sys.version_info >= (3, 12):

    def _stepped(work: Work, loop: asyncio.AbstractEventLoop) -> asyncio.Task[None]:
        return asyncio.Task(work, loop=loop, eager_start=True)

else:

    class _FirstStep:
        """Stands in for the loop while a Task is made, and keeps the step that the Task wants to have scheduled."""

        __slots__ = ("context", "step")

        def get_debug(self) -> bool:
            return False

        def call_soon(self, step: Callable[[], None], *, context: Context) -> None:
            self.step = step
            self.context = context

    def _stepped(work: Work, loop: asyncio.AbstractEventLoop) -> asyncio.Task[None]:
        # Stepping the bare coroutine would not do: `asyncio.timeout`, TaskGroup and anyio need a Task from the start.
        first: Any = _FirstStep()
        task = asyncio.Task(work, loop=first)
        asyncio.Future.__init__(task, loop=loop)  # rebinds the task to the real loop
        caller = asyncio.current_task(loop)
        if caller is not None:
            asyncio._leave_task(loop, caller)  # asyncio allows only one current task
        try:
            first.context.run(first.step)
        finally:
            if caller is not None:
                asyncio._enter_task(loop, caller)
        return task
