"""Tracks a component's background tasks, so that they stay alive and can be cancelled together when it stops."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


class TaskGroup(set["asyncio.Task[Any]"]):
    """A set of running tasks. The event loop holds tasks only weakly, so they need this reference.

    Unlike in `asyncio.TaskGroup`, a task that fails ends no other, and the group can be used again after `stop`.
    """

    def spawn[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Start a task on the running loop, and keep it until it is done."""
        return self.keep(asyncio.create_task(work))

    def keep[Result](self, task: asyncio.Task[Result]) -> asyncio.Task[Result]:
        """Keep a task until it is done."""
        self.add(task)
        task.add_done_callback(self.discard)
        return task

    def others(self) -> set[asyncio.Task[Any]]:
        """Return the tasks that the caller can wait for: not its own, nor those of a closed loop, which never end."""
        self.difference_update([task for task in self if task.get_loop().is_closed()])
        return {task for task in self if task is not asyncio.current_task(task.get_loop())}

    def cancel(self) -> set[asyncio.Task[Any]]:
        """Cancel the `others`, and return them."""
        tasks = self.others()
        for task in tasks:
            task.cancel()
        return tasks

    async def stop(self, timeout: float | None = None) -> None:
        """Cancel the `others`, and wait until they have ended or `timeout` seconds have passed."""
        if tasks := self.cancel():
            await asyncio.wait(tasks, timeout=timeout)
