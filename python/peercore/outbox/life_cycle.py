"""Runs an outbox's tasks, and ends them in order.

An outbox goes through four stages, and never back:

| Stage | Meaning |
|---|---|
| running | It claims and sends. |
| stopping | It starts no more sends, and releases the waiting messages. The sends in progress have a grace period. |
| aborted | It also cancels the sends and hooks in progress, and no longer repeats a store call that fails. |
| ended | No task is left. |

Every task is a `GuardedTask`, which ignores cancellation unless `cancellable` is set.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from peercore.outbox.sender import GuardedTask

type Work = Coroutine[Any, Any, None]


class LifeCycle:
    """The stage and the tasks of one outbox, on the running loop.

    `on_stop`, `on_abort` and `on_end` are each called once, in this order, as their stage begins. `log` takes the
    arguments of `Logger.log`. `request_stop`, `abort`, `wait` and `on_loop` may be used from any thread.
    """

    def __init__(
        self,
        grace_s: float | None,
        log: Callable[..., None],
        *,
        on_stop: Callable[[], None],
        on_abort: Callable[[], None],
        on_end: Callable[[], None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.context = contextvars.copy_context()  # the starter's, of which each task gets a copy
        # Each of the two stages has a flag, which every send checks, and a future to wait for.
        self.is_stopping = False
        self.is_aborted = False
        self.stopping: asyncio.Future[None] = self.loop.create_future()
        self.aborted: asyncio.Future[None] = self.loop.create_future()
        self.tasks: set[GuardedTask] = set()  # the tasks that a shutdown waits for
        self._ended: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._grace_s = grace_s
        self._log = log
        self._on_stop = on_stop
        self._on_abort = on_abort
        self._on_end = on_end
        self._grace_timer: asyncio.TimerHandle | None = None
        self._error: Exception | None = None

    @property
    def has_ended(self) -> bool:
        """Whether no task is left."""
        return self._ended.done()

    def is_caller(self) -> bool:
        """Return whether the current task is a send or a hook, which would deadlock if it waited for the outbox."""
        return asyncio.current_task() in self.tasks

    def request_stop(self) -> None:
        """Start no more sends, and abort when the grace period is over."""
        self.on_loop(self._stop)

    def abort(self) -> None:
        """Stop, and cancel the sends and hooks in progress. Their messages are released as untried."""
        self.on_loop(self._abort)

    async def wait(self) -> None:
        """Wait for the end. Raises the error that caused it, if any."""
        await asyncio.shield(asyncio.wrap_future(self._ended))

    def on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function on the outbox's loop: at once if that is the running one, and never if it is closed."""
        if asyncio._get_running_loop() is self.loop:
            function(*arguments)
        else:
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(function, *arguments)

    def start(self, main: Callable[[], Work], periodic: Iterable[Callable[[], Work]]) -> None:
        """Run `main`, which has to return once the outbox is stopping, and the `periodic` jobs until the very end.

        Cancelling the task of `main`, as a loop that shuts down does, aborts.
        """
        task = self._create_task(self._run(main, periodic), self._end, self.context)
        task.on_ignored_cancel = self._abort

    def spawn(self, work: Work, then: Callable[[], None], context: contextvars.Context | None = None) -> GuardedTask:
        """Run `work` in a copy of `context`, or else of the starter's, and call `then` however it ends."""
        task = self._create_task(work, then, self.context if context is None else context)
        self.tasks.add(task)
        return task

    def watch(self, task: GuardedTask, then: Callable[[], None]) -> None:
        """When the task ends, take it out of `tasks`, abort if it has failed, and call `then`."""
        task.on_end = then
        task.add_done_callback(self._task_ended)

    def _create_task(self, work: Work, then: Callable[[], None], context: contextvars.Context) -> GuardedTask:
        task = GuardedTask(work, loop=self.loop, context=context.copy())
        self.watch(task, then)
        return task

    def _task_ended(self, task: GuardedTask) -> None:
        self.tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._crashed(error)
        task.on_end()

    async def _run(self, main: Callable[[], Work], periodic: Iterable[Callable[[], Work]]) -> None:
        jobs = [self._create_task(job(), self._abort, self.context) for job in periodic]
        for task in jobs:
            task.cancellable = True
        try:
            await main()
        except Exception as error:
            self._crashed(error)
        while self.tasks:
            await asyncio.wait(self.tasks)
        for task in jobs:
            task.cancel()
        await asyncio.gather(*jobs, return_exceptions=True)

    def _stop(self) -> None:
        if not self.is_stopping:
            self.is_stopping = True
            self.stopping.set_result(None)
            if self._grace_s is not None:
                self._grace_timer = self.loop.call_later(self._grace_s, self._abort)
            self._on_stop()

    def _abort(self) -> None:
        self._stop()
        if not self.is_aborted:
            self.is_aborted = True
            self.aborted.set_result(None)
            self._on_abort()

    def _crashed(self, error: BaseException) -> None:
        self._log(logging.ERROR, "a task ended unexpectedly", exc_info=error)
        if isinstance(error, Exception):  # KeyboardInterrupt and SystemExit have left the loop already
            self._error = self._error or error
        self._abort()

    def _end(self) -> None:
        self._abort()
        if self._grace_timer is not None:
            self._grace_timer.cancel()
        self._on_end()
        if self._error is None:
            self._ended.set_result(None)
        else:
            self._ended.set_exception(self._error)
