"""Calls the application's send function and hooks, which may be synchronous or async.

Application code can block, raise anything, or be cancelled halfway, and none of that may break the delivery loop.
`Sender` runs a synchronous function in a thread, and turns its result or exception into a `SendResult`. `GuardedTask`
lets the outbox cancel a send without interrupting the writes to the store around it.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import os
import threading
from collections.abc import Callable
from types import CoroutineType
from typing import Any

from peercore.base.loop_thread import user_errors
from peercore.outbox.error_text import describe_error, safe_text
from peercore.outbox.errors import DoNotRetry, ungrouped
from peercore.outbox.store import DELIVERED, Message, SendResult

_MAX_ERROR_LENGTH = 1000
_ASYNCIO_FOLDER = os.path.dirname(asyncio.__file__) + os.sep


class Undeliverable(DoNotRetry):
    """A send function raises this exception when no retry can succeed. The message then becomes a dead letter.

    `MessageQueue` retries it like any other exception. Raise `DoNotRetry` to fail a message at once in either queue.
    """


class NotStarted(Exception):
    """The send function was not called, because its message was recalled while it waited for a thread."""


class GuardedTask(asyncio.Task[None]):
    """A task that ignores `cancel()` unless it is `cancellable`.

    A loop that shuts down cancels every task and waits for them. A guarded task first finishes its store call.
    """

    __slots__ = ("cancellable",)  # so that the task of a send needs no dict
    cancellable: bool  # False until it is set
    on_ignored_cancel: Callable[[], None] | None = None
    on_end: Callable[[], None]  # for the done callback of whoever starts the task

    def cancel(self, msg: Any | None = None) -> bool:
        """Cancel the task if it is `cancellable`, or else call `on_ignored_cancel`."""
        if getattr(self, "cancellable", False):
            return super().cancel(msg)
        if self.on_ignored_cancel is not None:
            self.on_ignored_cancel()
        return False

    def guard(self) -> None:
        """Ignore cancellation again, and forget earlier requests."""
        self.cancellable = False
        while self.cancelling():
            self.uncancel()


def is_cancelled() -> bool:
    """Whether the current task was asked to end. If not, a CancelledError is an error like any other."""
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def ends_task(error: BaseException) -> bool:
    """Return whether an exception from application code must propagate, instead of counting as a failure.

    Testing for `Exception` is not enough, because some failures, such as a Rust panic, derive from `BaseException`.
    """
    if isinstance(error, asyncio.CancelledError):
        return is_cancelled()
    return isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit) and not isinstance(error, user_errors())


class SendTimer:
    """Cancels a send's task when its time is up. `is_cancelled_anyway` says whether something else has done so."""

    def __init__(self, task: GuardedTask, seconds: float, is_cancelled_anyway: Callable[[], bool]) -> None:
        self.seconds = seconds
        self.has_timed_out = False
        self._task = task
        self._is_cancelled_anyway = is_cancelled_anyway
        self._handle: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def start(self) -> None:
        """Start to count. A send in a thread may report its start only after it was abandoned."""
        if not self._is_stopped:
            self._handle = self._task.get_loop().call_later(self.seconds, self._time_out)

    def stop(self) -> None:
        """Note that the send has ended."""
        self._is_stopped = True
        if self._handle is not None:
            self._handle.cancel()

    def _time_out(self) -> None:
        self.has_timed_out = not self._is_cancelled_anyway()
        self._task.cancel()


async def call_hook(hook: Callable[..., Any] | None, *arguments: Any) -> BaseException | None:
    """Call a sync or async hook on the loop, and return what it raised."""
    try:
        if hook is not None and inspect.isawaitable(value := hook(*arguments)):
            await value
    except BaseException as error:
        if ends_task(error):
            raise
        return error
    return None


class Sender:
    """Calls `send(*arguments(message))`. A truthy result means that the message was delivered.

    With `in_thread`, a synchronous function runs in the default executor, in the caller's context. If it returns an
    awaitable, that is awaited on the loop. With `may_use_loop`, such a function is called on the loop from then on.

    A thread cannot be cancelled, and its result may prevent a duplicate. A cancelled call therefore waits up to
    `thread_grace_s` seconds for its thread.
    """

    def __init__(
        self,
        send: Callable[..., Any],
        arguments: Callable[[Message], tuple[Any, ...]] = lambda message: (message,),
        *,
        in_thread: bool = True,
        may_use_loop: bool = False,
        thread_grace_s: float = 0.0,
    ) -> None:
        self._send = send
        self._arguments = arguments
        self._may_use_loop = may_use_loop
        self._thread_grace_s = thread_grace_s
        self.in_thread = in_thread and not is_async(send)

    async def attempt(
        self,
        message: Message,
        on_start: Callable[[], None] | None = None,
        is_recalled: Callable[[], bool] | None = None,
    ) -> SendResult:
        """Make one attempt. `on_start` is called on the loop when `send` begins, after any wait for a thread.

        That thread first calls `is_recalled`. If it returns True, this method raises NotStarted.
        """
        arguments = self._arguments(message)
        cancelled = False
        try:
            if self.in_thread:
                call, cancelled = await self._run_in_thread(arguments, on_start, is_recalled)
                value = self._value_of(call, arguments, cancelled)
            else:
                if on_start is not None:
                    on_start()
                value = self._send(*arguments)
            if type(value) is CoroutineType or inspect.isawaitable(value):
                self.in_thread = self.in_thread and not self._may_use_loop
                value = await value
            if (delivered := bool(value)) and not cancelled:
                return DELIVERED
            text = None if delivered else _storable(f"send returned {safe_text(repr, value)}")
            return SendResult(text, cancelled=cancelled)
        except NotStarted:
            raise
        except BaseException as error:
            if ends_task(error):
                raise
            cause = ungrouped(error)
            return SendResult(_storable(describe_error(error)), cause, isinstance(cause, DoNotRetry), cancelled)

    async def _run_in_thread(
        self, arguments: tuple[Any, ...], on_start: Callable[[], None] | None, is_recalled: Callable[[], bool] | None
    ) -> tuple[asyncio.Future[Any], bool]:
        """Return the finished call, and whether the caller was cancelled meanwhile."""
        loop = asyncio.get_running_loop()
        # The thread and a cancelled caller race for this lock. If the caller wins, the send never starts.
        first = threading.Lock()

        def run() -> Any:
            if not first.acquire(blocking=False):
                return None
            if is_recalled is not None and is_recalled():
                raise NotStarted
            if on_start is not None:
                loop.call_soon_threadsafe(on_start)
            try:
                return self._send(*arguments)
            except StopIteration as error:  # which a future cannot hold
                raise RuntimeError("send raised StopIteration") from error

        call = loop.run_in_executor(None, contextvars.copy_context().run, run)
        try:
            await asyncio.wait([call])
        except asyncio.CancelledError:
            try:
                if not first.acquire(blocking=False) and self._thread_grace_s:
                    await asyncio.wait([call], timeout=self._thread_grace_s)
                    if call.done():
                        return call, True
            finally:
                call.cancel()
            raise
        return call, False

    def _value_of(self, call: asyncio.Future[Any], arguments: tuple[Any, ...], cancelled: bool) -> Any:
        """Return the result of a call in a thread. If `send` failed for lack of an event loop, call it again here."""
        try:
            value = call.result()
        except RuntimeError as error:
            if cancelled or not (self._may_use_loop and _raised_by_asyncio(error)):
                raise
            self.in_thread = False  # `send` creates a Task or a Future, which needs the loop
            return self._send(*arguments)
        if cancelled and inspect.isawaitable(value):  # the awaitable would do the sending, so nothing was sent
            if inspect.iscoroutine(value):
                value.close()
            raise asyncio.CancelledError
        return value


def is_async(function: Any) -> bool:
    """Return whether a call of `function` is known to return a coroutine."""
    while isinstance(function, functools.partial):
        function = function.func
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def _raised_by_asyncio(error: BaseException) -> bool:
    """Return whether the innermost frame of the traceback is in asyncio, as for "no running event loop"."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is not None and trace.tb_frame.f_code.co_filename.startswith(_ASYNCIO_FOLDER)


def _storable(text: str) -> str:
    """Return `text` as a database column can hold it: of bounded length, without lone surrogates and NULs."""
    text = text if len(text) <= _MAX_ERROR_LENGTH else f"{text[:_MAX_ERROR_LENGTH]}... ({len(text)} characters)"
    return text.encode("utf-8", "backslashreplace").decode("utf-8").replace("\0", "\\x00")
