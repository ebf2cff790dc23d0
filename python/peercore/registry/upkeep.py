"""Runs the periodic tasks of a `DistributedRegistry`: gossip, announcements, anti-entropy and cleanup.

The registry supplies the work and the intervals. The tasks survive errors, and can be stopped from another event loop
or from their own work.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping

from peercore.registry.callbacks import logger

_STEP_S = 60.0
"""A clock that gains this much between two cleanups has jumped."""
_SILENT_S = 120.0
"""An agent without a heartbeat for this long has expired."""

Interval = Callable[[], float]
"""Returns the seconds until a task's next run. Callers may change a registry's intervals while it runs."""
Work = Callable[[], Awaitable[None]]


def unless_clock_jumped(cleanup: Callable[[], int], interval: Interval, clock: Callable[[], float]) -> Work:
    """Return work that calls `cleanup`, except for a while after a step of the clock or a suspend.

    Agents then look expired before they could send a heartbeat, and a removed agent of this node would not come back.
    """
    loop = asyncio.get_running_loop()
    last_run = clock()
    jumped_at = -math.inf

    async def work() -> None:
        nonlocal last_run, jumped_at
        before, last_run = last_run, clock()
        if last_run - before >= interval() + _STEP_S:
            jumped_at = loop.time()
        if loop.time() - jumped_at >= _SILENT_S:
            cleanup()

    return work


class Upkeep:
    """Starts and stops the periodic tasks. An exception in one run is logged, and the task continues."""

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def running(self) -> bool:
        """Whether the tasks are there, none is cancelled and their loop is open."""
        tasks = self._tasks.values()
        return bool(tasks) and not any(task.done() or task.get_loop().is_closed() for task in tasks)

    def task(self, name: str) -> asyncio.Task[None] | None:
        return self._tasks.get(name)

    def start(self, node_id: str, schedule: Mapping[str, tuple[Interval, Work]]) -> None:
        """Start a task for each item of `schedule`. The caller has checked that they are not `running`."""
        self._end_later(list(self._tasks.values()))

        self._loop = loop = asyncio.get_running_loop()
        self._tasks = {
            name: loop.create_task(self._repeat(node_id, name, interval, work), name=f"registry {name} of {node_id}")
            for name, (interval, work) in schedule.items()
        }
        for task in self._tasks.values():
            # Nothing is lost if the loop or the interpreter ends while these run, so asyncio need not warn.
            task._log_destroy_pending = False  # type: ignore[attr-defined]

    async def stop(self) -> None:
        tasks = list(self._tasks.values())
        self._tasks = {}
        if self._loop is not asyncio.get_running_loop():
            self._end_later(tasks)
            return
        others = [task for task in tasks if task is not asyncio.current_task()]
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    def _end_later(self, tasks: list[asyncio.Task[None]]) -> None:
        """Have tasks of any loop end when that loop runs next, without waiting for it."""
        for task in tasks:
            with contextlib.suppress(RuntimeError):  # the loop is closed, so nothing runs
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _repeat(self, node_id: str, name: str, interval: Interval, work: Work) -> None:
        while True:
            await asyncio.sleep(interval())
            try:
                await work()
            except Exception:
                logger.exception("Registry %s of %s failed", name, node_id, extra={"node_id": node_id})
            if asyncio.current_task() not in self._tasks.values():
                return  # stopped from inside
