"""Timeout and cancellation helpers."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

_Result = TypeVar("_Result")


async def end_task(task: asyncio.Task[None]) -> None:
    """Cancel a task and wait until it has finished. A task of another event loop is cancelled without waiting."""
    loop = task.get_loop()
    if task.done() or loop.is_closed():
        return
    if loop is asyncio.get_running_loop():
        task.cancel()
        await asyncio.wait([task])
    else:
        loop.call_soon_threadsafe(task.cancel)


async def is_set_within(event: asyncio.Event, timeout: float | None) -> bool:
    """Wait for an event, and return whether it was set within `timeout` seconds."""
    if not event.is_set():
        with suppress(asyncio.TimeoutError):
            await wait_for(event.wait(), timeout)
    return event.is_set()


async def poll_until(condition: Callable[[], object], timeout: float = float("inf"), interval: float = 0.01) -> None:
    """Wait for a condition that no event announces, for at most `timeout` seconds."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    while not condition() and clock() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(interval)


if sys.version_info >= (3, 12):
    wait_for = asyncio.wait_for
else:

    async def wait_for[Result](work: Awaitable[_Result], timeout: float | None) -> _Result:
        """Do what `asyncio.wait_for` does.

        Before CPython 3.12 that one loses its caller's cancellation when `work` ends in the same iteration of the
        loop, so a task that calls it repeatedly may never stop.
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
                raise TimeoutError
        return task.result()

    async def _end[Result](task: asyncio.Future[_Result]) -> None:
        """Cancel a task, wait until it has finished, and mark its exception as retrieved."""
        task.cancel()
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()
