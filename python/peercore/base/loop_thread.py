"""Runs an event loop on a background thread, so that synchronous code such as `SyncMesh` can call async code.

`LoopThread.call` posts a function to the loop, and blocks until it has a result. Every call must end exactly once, even
if the loop stops meanwhile. Whoever removes a call from `_calls` therefore sets its outcome.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakSet

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.serial_thread import SerialThread

logger = get_logger("peercore.mesh")

_inherited: list[object] = []
"""In the child of a fork, the parent's tasks. If they were collected, their clean-up would act on shared files."""
_threads: WeakSet[threading.Thread] = WeakSet()
"""The threads of all `LoopThread`s. A Thread subclass would not do, as gevent may replace Thread after the import."""


def user_errors(*more: type[BaseException]) -> tuple[type[BaseException], ...]:
    """Return the exception types to catch around the application's code.

    On a `LoopThread` they include SystemExit and KeyboardInterrupt, which cannot end the program from there.
    """
    can_exit = threading.current_thread() not in _threads
    return (Exception, *more) if can_exit else (Exception, SystemExit, KeyboardInterrupt, *more)


class _Executor(ThreadPoolExecutor):
    """Serves `asyncio.to_thread` also after the main thread's end, when executors refuse work."""

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        try:
            return super().submit(work, *arguments, **options)
        except RuntimeError:
            return SerialThread("peercore-late").submit(partial(work, *arguments, **options))


class _Call:
    """One pending call. The caller blocks on the lock `ended`, which is released once there is an outcome."""

    task: asyncio.Task[None] | None = None
    result: Any = None
    error: BaseException | None = None

    def __init__(self) -> None:
        self.ended = threading.Lock()
        self.ended.acquire()

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()


class LoopThread:
    """Runs functions for any other thread of its process, until `stop`.

    Callers share no lock, because a signal handler or the garbage collector may call while its thread is in a call.

    Parameters
    ----------
    stopped
        Makes the error for the calls that the end of the loop interrupts, and for all later ones.
    """

    def __init__(self, name: str, stopped: Callable[[], Exception]) -> None:
        self._stopped = stopped
        self._pid = os.getpid()
        self._calls: set[_Call] = set()
        self._is_open = self._is_serving = True
        self._failure: Exception | None = None
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(_Executor(thread_name_prefix=name))
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        _threads.add(self._thread)
        self._thread.start()
        reset_after_fork(self, lambda own: _inherited.append((own, asyncio.all_tasks(own._loop))))

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that has the thread."""
        return os.getpid() != self._pid

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's thread."""
        return threading.current_thread() is self._thread

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return what `function` returns on the loop, awaited if need be. It runs in a copy of the caller's context.

        An exception that ends the wait, such as that of Ctrl-C, cancels the work.
        """
        # Register before checking `_is_open`, so that a concurrent shutdown cannot miss this call.
        self._calls.add(call := _Call())
        try:
            if not (self._is_open and self._post(self._begin, call, function, arguments)):
                self._end(call, None, self._failure or self._stopped())
            call.ended.acquire()
        except BaseException:
            self._post(call.cancel)
            raise
        if call.error is not None:
            raise call.error
        return call.result

    def stop(self) -> None:
        """Cancel what still runs, and wait for the thread's end."""
        was_open = self._is_open
        self._is_open = False
        if was_open:
            self._post(self._stop_serving)
        self._thread.join()

    def _stop_serving(self) -> None:
        self._is_serving = False
        self._loop.stop()

    def _post(self, callback: Callable[..., object], *arguments: Any) -> bool:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback, *arguments)
            return True
        return False

    def _begin(self, call: _Call, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        try:
            result = function(*arguments)
        except BaseException as error:
            return self._end(call, None, error)
        if not inspect.isawaitable(result):
            return self._end(call, result, None)
        call.task = self._loop.create_task(self._await(call, result))
        return None

    async def _await(self, call: _Call, work: Any) -> None:
        try:
            self._end(call, await work, None)
        except asyncio.CancelledError as error:
            self._end(call, None, error if self._is_open else self._stopped())
        except BaseException as error:  # a `sys.exit` concerns the caller, and must not end the loop
            self._end(call, None, error)

    def _end(self, call: _Call, result: Any, error: BaseException | None) -> None:
        try:
            self._calls.remove(call)
        except KeyError:  # the call has already ended
            return
        call.result = result
        call.error = error
        call.task = None
        call.ended.release()

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            while self._is_serving:
                try:
                    self._loop.run_forever()
                except SystemExit, KeyboardInterrupt:  # on this thread neither can end the program
                    logger.exception("An agent or a handler has tried to exit; the mesh keeps running")
            self._loop.run_until_complete(_end_tasks())
        except RuntimeError as error:  # as under gevent, where all loops share one thread
            self._failure = RuntimeError(f"the mesh's event loop cannot run: {error}")
        finally:
            self._is_open = False
            self._loop.close()
            for call in list(self._calls):
                self._end(call, None, self._failure or self._stopped())


async def _end_tasks() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    await asyncio.get_running_loop().shutdown_asyncgens()
