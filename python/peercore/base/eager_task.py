"""Tasks that take their first step where they are made: a handler that never waits costs no loop iteration."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

Work = Coroutine[Any, Any, Any]


def start_eagerly(work: Work, loop: asyncio.AbstractEventLoop | None = None) -> asyncio.Task[Any]:
    """Return a Task of `work` that has run up to where it first waits, and may be done.

    It is the current task meanwhile and has a copy of the context, as any other. Where the application has a task
    factory, which may be what traces or counts its tasks, that one makes the Task and decides when it begins.
    """
    loop = loop or asyncio.get_running_loop()  # which costs a system call before CPython 3.12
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
        asyncio.Future.__init__(task, loop=loop)
        caller = asyncio.current_task(loop)
        if caller is not None:
            asyncio._leave_task(loop, caller)
        try:
            first.context.run(first.step)
        finally:
            if caller is not None:
                asyncio._enter_task(loop, caller)
        return task
