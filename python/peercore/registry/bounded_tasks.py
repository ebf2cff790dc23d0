"""Runs background coroutines with limits on their number and duration.

`DistributedRegistry` starts gossip callbacks and signature checks without awaiting them. Without limits, a stuck
callback or a flood of messages would pile up tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

TIMEOUT_S = 60.0
"""Tasks are cancelled after this time."""
_GRACE_S = 1.0
"""How long `end` waits for the tasks that it has cancelled."""


class BoundedTaskSet:
    """Runs coroutines as tasks of the running event loop. Without a loop, `run` blocks until the coroutine ends.

    The caller gives each task a size, such as its number of entries. `max_size` limits the sum of the sizes, but a
    single larger task may run alone.
    """

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._sizes: dict[asyncio.Task[None], int] = {}
        self._total = 0
        self._ending: set[asyncio.Task[Any] | None] = set()

    def has_room(self, size: int = 1) -> bool:
        """Whether something of this size may begin."""
        if self._total and self._total + size > self._max_size:
            for task in [task for task in self._sizes if task.get_loop().is_closed()]:
                self._forget(task)  # it ended with its loop, and no callback ran
        return not self._total or self._total + size <= self._max_size

    def run(self, work: Coroutine[Any, Any, None], size: int = 1) -> None:
        """Start `work`. The caller has checked `has_room`."""
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            asyncio.run(_with_timeout(work))
            return
        task = loop.create_task(work)
        self._sizes[task] = size
        self._total += size
        limit = loop.call_later(TIMEOUT_S, task.cancel)
        task.add_done_callback(lambda _: limit.cancel())
        task.add_done_callback(self._forget)

    async def end(self, deadline: float) -> None:
        """Wait for this loop's tasks, until `deadline` on the loop's clock; then cancel them.

        Tasks that wait here themselves are not waited for.
        """
        loop = asyncio.get_running_loop()
        current = asyncio.current_task()
        self._ending.add(current)
        try:
            await asyncio.sleep(0)  # lets every task start, since Python warns about coroutines that never ran
            while (tasks := self._tasks_of(loop)) and (left := deadline - loop.time()) > 0:
                await asyncio.wait(tasks, timeout=left)
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=_GRACE_S)
        finally:
            self._ending.discard(current)

    def _tasks_of(self, loop: asyncio.AbstractEventLoop) -> list[asyncio.Task[None]]:
        return [task for task in list(self._sizes) if task not in self._ending and task.get_loop() is loop]

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._total -= self._sizes.pop(task, 0)


async def _with_timeout(work: Coroutine[Any, Any, None]) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(work, TIMEOUT_S)
