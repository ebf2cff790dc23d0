"""Starts a task immediately, so that a handler that never suspends costs no iteration of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


def start_eagerly[T](work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None) -> asyncio.Task[T]:
    """Return a task that has run `work` up to its first suspension, and may already be done.

    Like any task, it is the current task while it runs, and has a copy of the context. If the application has set a
    task factory, for example for tracing, that factory creates the task and decides when it starts.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is not None:
        return loop.create_task(work)
    return asyncio.Task(work, loop=loop, eager_start=True)
