"""Timeout and cancellation helpers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress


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
        with suppress(TimeoutError):
            await asyncio.wait_for(event.wait(), timeout)
    return event.is_set()


async def poll_until(condition: Callable[[], object], timeout: float = float("inf"), interval: float = 0.01) -> None:
    """Wait for a condition that no event announces, for at most `timeout` seconds."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    while not condition() and clock() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(interval)
