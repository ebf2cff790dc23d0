"""Runs one attempt of a job on a worker, and reports its progress, its output and its outcome.

Task code may raise anything, call ``sys.exit()``, exceed its timeout or ignore cancellation. The submitter must still
get exactly one outcome, so the first call of `Attempt.end` wins, even while the code is still running.

A failure that the worker's shutdown has caused must not use up a retry. Failures are therefore reported after a short
delay. If a shutdown begins in that time, the attempt is reported as "returned", and the submitter queues the job again.

`Worker` creates an `Attempt` for each "run" request, and awaits `Attempt.run` in a new asyncio task.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from peercore.base import tracing
from peercore.base.reused_threads import Lease, ReusedThreads
from peercore.mesh.tasks.attempt_input import AttemptInput
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.exits import ACTOR, exit_of, is_from_signal
from peercore.mesh.tasks.output.generators import call_process
from peercore.mesh.tasks.retry_advice import RetryAdvice, advice_for
from peercore.mesh.tasks.room import Demand
from peercore.mesh.tasks.values import Unfit
from peercore.mesh.tasks.wire import Key, Scope, Session, encode_error, encode_exception, read_error

if TYPE_CHECKING:
    from peercore.mesh.tasks.children import Children
    from peercore.mesh.tasks.output.buffers import Buffer
    from peercore.mesh.tasks.output.server import OutputServer

_PROGRESS_INTERVAL_S = 0.05
_FAILURE_REPORT_DELAY_S = 0.25
"""A signal to all processes may kill a task's subprocess just before the worker itself begins to shut down."""
_HUNG_AFTER_S = 2.0
"""How long a synchronous task has after its timeout to notice `Task.cancelled`."""


class EndedInChild(Exception):
    """An attempt in a child process did not succeed. The arguments are its status, outcome and retry advice."""


class Log(Protocol):
    """The methods of `FailureLog`, which describes them."""

    def write(self, attempt: Attempt, error_type: str, text: str, traceback: str) -> None: ...
    def write_hang(self, attempt: Attempt, thread_id: int) -> None: ...


class Attempt:
    """Runs a task, and reports to the sessions that watch it.

    Parameters
    ----------
    log
        Gets each failure, even if a stop then hands the job back.

    Attributes
    ----------
    status
        "running", then "done", "failed", "returned" or "refused". After `abort` the task's code may still be running.
    retry_advice
        What the task's exception says about a retry. A requested delay also holds if the job is handed back.
    is_hung
        Its thread is still running, well after its timeout.
    """

    retry_advice: RetryAdvice = None
    is_hung = False
    _thread_id: int | None = None  # set while a synchronous task runs
    _buffer: Buffer | None = None  # opened by the first item
    _is_append_scheduled = False

    def __init__(
        self,
        scope: Scope,
        key: Key,
        demand: Demand,
        timeout: float | None,
        session: Session,
        loop: asyncio.AbstractEventLoop,
        log: Log,
        output: OutputServer,
    ) -> None:
        self.scope = scope
        self.key = key
        self.demand = demand
        self.watchers = {session.peer_id: session}  # the submitters that get reports; a takeover adds one
        self.status = "running"
        self.outcome = b""
        self._loop = loop
        self._timeout = timeout
        self._log = log
        self._output = output
        self._new_items: list[bytes] = []  # emitted on any thread, and not yet in the buffer
        self._span: Any = None
        self.ended_at = float("inf")
        self._task: BaseTask | None = None
        self._interrupt: Callable[[], object] | None = None  # stops the task's code, unless that runs in a thread
        self._progress: float | None = None
        self._is_progress_scheduled = False
        self._has_thread_failed = False  # a thread's exception cannot come from a signal, or stop the event loop
        self._is_stopping = False
        self._delayed_failure: asyncio.TimerHandle | None = None  # set while a failure waits to be reported
        self._timeout_timer: asyncio.TimerHandle | None = None

    async def run(self, work: Callable[[], Awaitable[bytes]]) -> None:
        """Return when the task's code has ended, whatever it raises. `work` returns the encoded result.

        The current span gets the cause unless the attempt ends as "done".
        """
        runner = asyncio.current_task(self._loop)
        cancellation = None
        ACTOR.set(self)
        self._span = tracing.current_span()
        try:
            if self.status == "running":
                self.end("done", await work())
            else:
                # The attempt was aborted before its asyncio task started.
                self._record_error(self.status, self.outcome)
        except EndedInChild as ending:
            self.end(*ending.args)
        except Unfit as error:
            self.end("refused", encode_error("Unfit", str(error)))
        except asyncio.CancelledError as error:
            cancellation = encode_exception(error)
        except BaseException as error:  # a task's sys.exit() must not end the worker
            # Outside its own asyncio task, this coroutine is being closed, for example by the garbage collector.
            is_closing = asyncio.current_task(self._loop) is not runner
            if is_closing or (not self._has_thread_failed and is_from_signal(error)):
                raise
            if isinstance(error, Exception):
                tracing.fail(self._span, error)  # with its code, which the outcome lacks
            self.fail_if_exiting(error)
            self.end("failed", encode_exception(error), advice_for(error))
        finally:
            self._task = self._interrupt = None
            self._stop_timer()
        if cancellation:
            self.fail_if_exiting()  # now, while the asyncio task that it has awaited still exists
            await asyncio.sleep(0)  # if all tasks were cancelled, the worker hands this one back first
            self.end("failed", cancellation)
        self._span = None

    def end(self, status: str, outcome: bytes = b"", advice: RetryAdvice = None) -> None:
        """Set the outcome and report it, unless the attempt has ended already. A failure is reported after a delay."""
        if self.status == "running":
            self._end_output()
            self.status = status
            self.outcome = outcome
            self.ended_at = self._loop.time()
            if status != "done":
                self.retry_advice = advice
                self._record_error(status, outcome)
            if self._task is not None:
                self._task.cancelled = status != "done"
            if status != "failed":
                self.report(*self.watchers.values())
            elif self._is_stopping:
                self._report_now("returned")
            else:
                self._delayed_failure = self._loop.call_later(
                    _FAILURE_REPORT_DELAY_S, self._report_now, status, outcome
                )

    def _report_now(self, status: str, outcome: bytes = b"") -> None:
        """Report this outcome at once. It replaces a failure whose report is still delayed."""
        if self._delayed_failure:
            self._delayed_failure.cancel()
        self.status = status
        self.outcome = outcome
        self._delayed_failure = None
        self.report(*self.watchers.values())

    def on_worker_stopping(self) -> None:
        """Hand the job back if the attempt fails from now on, or has just failed. The stop may be the cause."""
        self._is_stopping = True
        if self._delayed_failure:
            self._report_now("returned")

    def fail_if_exiting(self, error: BaseException | None = None) -> None:
        """Fail at once if this attempt's code is ending the worker. See `exit_of`."""
        if self.status == "running" and not self._has_thread_failed and (error := exit_of(self, error)):
            self._end_output()
            self.ended_at = self._loop.time()
            self._report_now("failed", encode_exception(error))
            self._record_error(self.status, self.outcome)

    def abort(self, status: str = "returned", outcome: bytes = b"") -> None:
        """End the attempt now if it runs, and ask its code to stop."""
        if self.status == "running":
            self.end(status, outcome)
            if self._interrupt:
                self._interrupt()

    def report(self, *sessions: Session) -> None:
        """Send the status, the progress, the outcome, any retry advice, and what the task has emitted."""
        if self._delayed_failure:
            return
        item: tuple[object, ...] = ("report", self.key, self.status, self._progress, self.outcome)
        if buffer := self._buffer:
            _, _, serial = buffer.name
            item += (self.retry_advice, (serial, buffer.total if buffer.has_ended else None))
        elif self.retry_advice is not None:
            item += (self.retry_advice,)
        for session in sessions:
            session.send(*item, size=len(self.outcome))

    async def process(self, task: BaseTask, threads: ReusedThreads) -> Any:
        """Return the result of a task that runs in this process."""
        self._start_timer()
        self._task = task
        task._on_progress = self._set_progress
        task._peercore_on_item = self._on_item
        if inspect.iscoroutinefunction(task.process):
            result = task.process()
        elif inspect.isasyncgenfunction(task.process):
            result = call_process(task)
        else:
            with threads.lease() as thread:
                try:
                    result = await thread.call(self._process_in_thread, task)
                finally:
                    self._has_thread_failed = thread.has_raised
        if inspect.isawaitable(result):  # also from an async def behind a synchronous decorator
            runner = asyncio.current_task(self._loop)
            self._interrupt = runner.cancel if runner else None
            return await result
        return result

    def _process_in_thread(self, task: BaseTask) -> Any:
        self._thread_id = threading.get_ident()
        try:
            return call_process(task)
        finally:
            self._thread_id = None

    async def process_in_child(
        self, children: Children, thread: Lease, attempt_input: AttemptInput, trace: str
    ) -> bytes:
        """Return the encoded result of a task that runs in a child process. Raises `EndedInChild`."""
        child = children.take()
        status = "done"
        outcome = b""
        self._interrupt = child.kill
        try:
            if not child.is_ready:
                status, outcome = await thread.call(child.prepare)
            if status == "done":
                self._start_timer()  # only now, or a slow import would use up the time of every attempt
                status, outcome = await thread.call(child.run, attempt_input, trace, self._set_progress, self._on_item)
            if child.is_exiting:
                self._stop_timer()
                # A failure is reported only after the exit, so that its leftovers cannot overlap with the retry.
                if status == "done":
                    self.end(status, outcome)
                await thread.call(child.let_exit)
        except BaseException:
            child.kill()
            raise
        finally:
            self._interrupt = None
            children.give_back(child)
        if status != "done":
            raise EndedInChild(status, outcome, child.retry_advice)
        return outcome

    def _record_error(self, status: str, outcome: bytes) -> None:
        """Record in the tracing span why the attempt did not succeed, and log it if it is a failure."""
        error_type, text, traceback_text = read_error(outcome) if outcome else ("CancelledError", "", "")
        tracing.fail(self._span, error_type)  # now, since a synchronous task may never return
        if status == "failed":
            self._log.write(self, error_type, text, traceback_text)

    def _stop_timer(self) -> None:
        if self._timeout_timer:
            self._timeout_timer.cancel()

    def _start_timer(self) -> None:
        if self._timeout is not None:
            self._timeout_timer = self._loop.call_later(self._timeout, self._time_out, self._timeout)

    def _time_out(self, timeout: float) -> None:
        self.abort("failed", encode_error("TimeoutError", f"the attempt took more than {timeout:g} s"))
        self._timeout_timer = self._loop.call_later(_HUNG_AFTER_S, self._check_for_hang)

    def _check_for_hang(self) -> None:
        if (thread_id := self._thread_id) is not None:
            self.is_hung = True
            self._log.write_hang(self, thread_id)

    def _on_item(self, item: bytes) -> None:
        """Receive an item from `Task.emit`. This may be called from any thread."""
        if self.status != "running":
            return
        self._new_items.append(item)
        if asyncio._get_running_loop() is self._loop:
            self._append_items()
        elif not self._is_append_scheduled:
            self._is_append_scheduled = True
            with suppress(RuntimeError):  # a thread may outlive the loop
                self._loop.call_soon_threadsafe(self._append_items)

    def _append_items(self) -> None:
        """Move the new items to the buffer. The first one is reported, so that readers learn where to look."""
        self._is_append_scheduled = False
        items = self._new_items[:]
        del self._new_items[: len(items)]  # a thread may have added more
        if items and self.status == "running":
            if self._buffer is None:
                self._buffer = self._output.open(self.scope, self.key, self.demand.route)
                self.report(*self.watchers.values())
            for item in items:
                self._output.buffers.append(self._buffer, item)

    def _end_output(self) -> None:
        if self._new_items:
            self._append_items()
        if self._buffer:
            self._output.buffers.end(self._buffer, self._loop.time())

    def _set_progress(self, fraction: float) -> None:
        """Receive a value from `Task.progress`. This may be called from any thread."""
        self._progress = fraction
        if not self._is_progress_scheduled:
            self._is_progress_scheduled = True
            with suppress(RuntimeError):  # a thread may outlive the loop
                self._loop.call_soon_threadsafe(self._report_progress, None)

    def _report_progress(self, reported: float | None) -> None:
        """Report the progress if it differs from `reported`, and check again later. This limits the report rate."""
        self._is_progress_scheduled = False
        if self.status == "running" and (fraction := self._progress) != reported:
            self._is_progress_scheduled = True
            self.report(*self.watchers.values())
            self._loop.call_later(_PROGRESS_INTERVAL_S, self._report_progress, fraction)
