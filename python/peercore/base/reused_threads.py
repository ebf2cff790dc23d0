"""Runs the application's synchronous functions on threads, so that they do not block the event loop.

A ThreadPoolExecutor would make work wait for a free thread, and would delay the process's exit. This pool is unbounded
and uses daemon threads. It reuses them, because libraries often keep a connection for each thread. A caller takes a
thread with `ReusedThreads.lease`, and runs functions on it with `Lease.call`.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.base.serial_thread import SerialThread

_IDLE_S = 60.0


class NoThread(RuntimeError):
    """The system has refused a new thread, so the function has not run."""


class Lease:
    """The sole use of one thread. Its calls share a copy of the context in which it began."""

    def __init__(self, thread: SerialThread, may_abandon: Callable[[], bool]) -> None:
        self._thread = thread
        self._may_abandon = may_abandon
        self._context = contextvars.copy_context()
        self.has_raised = self.is_busy = False

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        """Queue a function behind the earlier ones, and return without waiting."""
        self.is_busy = True
        return self._thread.submit(partial(self._context.run, _call, function, arguments))

    async def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a function on the thread and return its result. Cancellation waits for it, unless `may_abandon()`."""
        loop = asyncio.get_running_loop()
        ended = asyncio.Event()
        cancellation = None

        def wake(_: Future[Any]) -> None:
            with suppress(RuntimeError):  # a thread may outlast the loop
                loop.call_soon_threadsafe(ended.set)

        outcome = self.submit(function, *arguments)
        outcome.add_done_callback(wake)
        while not ended.is_set():
            try:
                await ended.wait()
            except asyncio.CancelledError as error:
                if self._may_abandon():
                    raise
                cancellation = error
        self.is_busy = False
        self.has_raised |= (failure := outcome.exception()) is not None
        try:
            if cancellation:
                raise cancellation
            # `Future.result` overlooks an exception that is falsy.
            if failure is not None:
                raise failure
            return outcome.result()
        finally:
            del outcome, failure  # a cycle would keep the function's variables alive, such as an open transaction


class ReusedThreads:
    """Starts a thread whenever none is idle, and ends one that has been idle for a minute. It serves one event loop.

    Parameters
    ----------
    may_abandon
        Whether a call that is cancelled now ends at once, while its function goes on. Otherwise it first waits for the
        function, so that whatever limits the calls also limits the threads.
    """

    def __init__(self, name: str, may_abandon: Callable[[], bool] = lambda: True) -> None:
        self._name = name
        self.may_abandon = may_abandon
        self._idle: dict[SerialThread, asyncio.TimerHandle] = {}
        reset_after_fork(self, lambda own: own._idle.clear())

    @contextmanager
    def lease(self) -> Iterator[Lease]:
        """Reserve a thread for the block.

        It is not reused if a function has raised, as it may hold a dead connection.
        """
        loop = asyncio.get_running_loop()
        if self._idle:
            thread, expiry = self._idle.popitem()  # the most recently used, so that surplus threads expire
            expiry.cancel()
        else:
            try:
                thread = SerialThread(self._name)
            except RuntimeError as error:
                raise NoThread(*error.args) from None
        lease = Lease(thread, self.may_abandon)
        try:
            yield lease
        finally:
            if lease.has_raised or lease.is_busy or loop.is_closed():
                thread.end()
            else:
                self._idle[thread] = loop.call_later(_IDLE_S, self._end, thread, context=contextvars.Context())

    def end_idle(self) -> None:
        """End the threads that are not in use."""
        for thread in list(self._idle):
            self._end(thread)

    def _end(self, thread: SerialThread) -> None:
        self._idle.pop(thread).cancel()
        thread.end()


def _call(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    # Synchronous code often creates an event loop and closes it. The next function must not inherit the closed loop.
    with suppress(RuntimeError):
        if asyncio.get_event_loop().is_closed():
            asyncio.set_event_loop(None)
    return function(*arguments)
