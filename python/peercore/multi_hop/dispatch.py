"""Schedules a router's sending: one task for each next hop with due messages, so that a slow hop delays no other.

`wake` claims the due lanes with `forwarding.serve()`, and starts a task for each. A task that fails must release its
lane, or nothing would be sent to that hop again. A single timer fires at the core's next deadline.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from peercore import _core
from peercore.base.eager_task import start_eagerly
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup

logger = get_logger("services.multi_hop_router")

Serve = Callable[[str], Coroutine[Any, Any, None]]


class HopDispatcher:
    """Owns a router's tasks, on the loop that started it. A lane is the messages for one next hop."""

    def __init__(self, forwarding: _core.HopForwarding) -> None:
        self._forwarding = forwarding
        self._serve: Serve | None = None
        self._after_tick: Callable[[], None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = os.getpid()
        self._timer: asyncio.TimerHandle | None = None
        self._tasks = TaskGroup()
        self._lanes = TaskGroup()  # this and the next are the parts of `_tasks` that a stopping router waits for
        self._handlers = TaskGroup()
        # The hops whose task was cancelled, each with whether `wake` has claimed its lane since.
        self._paused: dict[str, bool] = {}

    @property
    def running(self) -> bool:
        """Whether the dispatcher has been started, in this process and on a loop that is not closed."""
        return self._loop is not None and not self._loop.is_closed() and self._pid == os.getpid()

    def start(self, serve: Serve, after_tick: Callable[[], None]) -> None:
        """Start on the running loop. `serve` sends the messages of a lane, and `after_tick` follows each timer."""
        if not self.running:
            # Tasks of the last run may not have released their lanes: they were lost with their loop, or cancelled
            # before their first step.
            self._forget_lost_tasks()
            self._forwarding.release_all()
            self._paused.clear()
        self._cancel_timer()
        self._serve = serve
        self._after_tick = after_tick
        self._loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        for hop in list(self._paused):  # their timers may be on a loop that no longer runs
            self._resume(hop)
        self.wake()

    def wake(self) -> None:
        """Start a task for each lane that is due. Callable from any thread; does nothing before `start`."""
        loop = self._loop
        serve = self._serve
        if loop is None or serve is None:
            return
        if asyncio._get_running_loop() is not loop:
            if not loop.is_closed():
                loop.call_soon_threadsafe(self.wake)
            return
        for hop in self._forwarding.serve():
            if hop in self._paused:
                self._paused[hop] = True
            else:
                self._lanes.keep(self.spawn(self._run_lane(serve, hop)))
        self._set_timer(loop)

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run `work` as a task that `stop` cancels."""
        task = asyncio.ensure_future(work)
        self._tasks.keep(task)
        return task

    def spawn_handler(self, work: Callable[..., Awaitable[None]], *arguments: Any) -> asyncio.Task[None]:
        """Spawn `work(*arguments)`, and run it at once until it first waits. The task may be done on return."""

        async def run() -> None:
            task: Any = asyncio.current_task()
            self._tasks.add(task)  # before the work begins, since a handler may stop the router
            await work(*arguments)

        task = start_eagerly(run())
        if task.done():
            self._tasks.discard(task)
        else:
            self._tasks.keep(task)
            self._handlers.keep(task)
        return task

    def handler_tasks(self) -> set[asyncio.Task[Any]]:
        """Return the running handlers that the caller can wait for."""
        return self._awaitable(self._handlers)

    def lane_tasks(self) -> set[asyncio.Task[Any]]:
        """Return the tasks that are sending, and that the caller can wait for."""
        return self._awaitable(self._lanes)

    def _awaitable(self, tasks: TaskGroup) -> set[asyncio.Task[Any]]:
        loop = asyncio.get_running_loop()
        return {task for task in tasks.others() if task.get_loop() is loop and not task.done()}

    def owns(self, task: asyncio.Task[Any] | None) -> bool:
        """Whether a task is one of those that `stop` would end."""
        return task is not None and task in self._tasks and not task.done()

    async def _run_lane(self, serve: Serve, hop: str) -> None:
        """Send a lane's messages. After an error or a cancellation, release the lane and wake up a second later."""
        try:
            await serve(hop)
        except GeneratorExit:  # a task whose loop has closed: the next `start` has given the lane to another
            raise
        except BaseException as error:
            self._forwarding.release(hop)
            asyncio.get_running_loop().call_later(1.0, self._resume, hop)  # a persistent error must not flood the log
            if not isinstance(error, Exception):
                # `asyncio.run` cancels the tasks only once, so a new task during its shutdown would never end.
                self._paused.setdefault(hop, False)
                raise  # `stop` has cancelled this task, or the caller's own method raises CancelledError
            logger.exception("Sending to next hop %s failed", hop, extra={"peer_id": hop})
        else:
            self.wake()

    def _resume(self, hop: str) -> None:
        if self._paused.pop(hop, False):
            self._forwarding.release(hop)
        self.wake()

    def _set_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        due = loop.time() + max(self._forwarding.next_due(), 0.001)
        if self._timer is None or due < self._timer.when():  # a timer that is too early is set again when it fires
            self._cancel_timer()
            self._timer = loop.call_at(due, self._on_timer)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        try:
            self._forwarding.tick()
            if self._after_tick is not None:
                self._after_tick()
        finally:
            self.wake()

    def _forget_lost_tasks(self) -> None:
        """Forget the tasks of a loop that has closed, or of this process's parent: they never end."""
        forked = self._pid != os.getpid()
        for tasks in (self._tasks, self._lanes, self._handlers):
            tasks.difference_update([task for task in tasks if forked or task.get_loop().is_closed()])

    async def stop(self) -> None:
        """End every task and wait for them."""
        self._loop = self._serve = self._after_tick = None  # so that the router can be freed
        self._cancel_timer()
        self._forget_lost_tasks()
        await asyncio.gather(*self._tasks.cancel(), return_exceptions=True)
