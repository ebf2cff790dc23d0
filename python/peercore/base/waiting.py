"""Waiting for something, but not for ever, and for the end of what is not wanted any more."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable
from typing import TypeVar

_Result = TypeVar("_Result")


async def end_task(task: asyncio.Task[None]) -> None:
    """Cancel a task, if it goes on, and wait for its end; one of another event loop is only told."""
    loop = task.get_loop()
    if task.done() or loop.is_closed():
        return
    if loop is asyncio.get_running_loop():
        task.cancel()
        await asyncio.wait([task])
    else:
        loop.call_soon_threadsafe(task.cancel)


if sys.version_info >= (3, 12):
    wait_for = asyncio.wait_for
else:

    async def wait_for(work: Awaitable[_Result], timeout: float | None) -> _Result:
        """Do what `asyncio.wait_for` does.

        Before CPython 3.12 that one forgets that its caller was cancelled when `work` ends in the same turn of the
        loop, and a task that goes round in a loop never ends then.
        """
        task = asyncio.ensure_future(work)
        try:
            await asyncio.wait((task,), timeout=timeout)
        except asyncio.CancelledError:
            await _end(task)
            raise
        if not task.done():
            await _end(task)
            if task.cancelled():
                raise asyncio.TimeoutError
        return task.result()

    async def _end(task: asyncio.Future[_Result]) -> None:
        """Cancel and wait for what is done then; nobody asks how it ended if the caller does not."""
        task.cancel()
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()
