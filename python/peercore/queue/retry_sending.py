"""Calling a MessageQueue's `send_func`, async or plain, and the tasks that do so in the background."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import os
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from peercore.base.logs import get_logger

if TYPE_CHECKING:
    from peercore.queue.retry_messages import QueuedMessage
    from peercore.queue.retry_queue import MessageQueue
    from peercore.queue.retry_schedule import Entry, Lane

logger = get_logger("services.peer_service")

SendFunc = Callable[[str, str, dict[str, Any]], Any]

THREAD_GRACE_S = 5.0
"""How long a cancelled call waits for a plain function in a thread, which nothing can stop: its answer saves a second
delivery."""

_PAUSE_S = 1.0
"""Least pause between two rounds of an overridden `_process_queue`, as in v1.2."""
_PAUSE_AFTER_ERROR_S = 5.0
_ATTEMPTS_A_TURN = 64
"""Attempts after which a sender lets the loop run other work, should `send_func` never wait."""
_ASYNCIO_FOLDER = os.path.dirname(asyncio.__file__) + os.sep


class Outcome(NamedTuple):
    """What an attempt came to."""

    delivered: bool
    error: BaseException | None


class _CancelledWithOutcome(asyncio.CancelledError):
    """The caller was cancelled during a call in a thread, and the thread has answered since."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__()
        self.outcome = outcome


class Sender:
    """Calls one `send_func`; see `MessageQueue` for how async and plain ones are called."""

    def __init__(self, send_func: SendFunc, in_thread: bool) -> None:
        self._send = send_func
        self._in_thread = in_thread and not _is_async(send_func)

    async def call(self, message: QueuedMessage) -> Outcome:
        """Make one attempt. Raises CancelledError only when the calling task is being cancelled."""
        arguments = (message.target_id, message.message_type, message.payload)
        try:
            result = await self._called_in_thread(arguments) if self._in_thread else self._send(*arguments)
            if inspect.isawaitable(result):
                self._in_thread = False  # a plain function that makes awaitables: the work is in them
                result = await result
            return Outcome(bool(result), None)
        except asyncio.CancelledError as error:
            if _being_cancelled():
                raise
            return Outcome(False, error)
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise
        except BaseException as error:  # a panic in a Rust extension is no Exception
            return Outcome(False, error)

    async def _called_in_thread(self, arguments: tuple[Any, ...]) -> Any:
        unbegun = [True]
        call = functools.partial(contextvars.copy_context().run, _call, unbegun, self._send, arguments)
        answer = asyncio.get_running_loop().run_in_executor(None, call)
        try:
            result, error = await asyncio.shield(answer)
        except asyncio.CancelledError:
            if _taken(unbegun):
                raise
            await asyncio.wait([answer], timeout=THREAD_GRACE_S)
            if not answer.done() or answer.cancelled():
                raise
            result, error = answer.result()
            if inspect.isawaitable(result):  # the work is in it, and has not begun
                if inspect.iscoroutine(result):
                    result.close()
                raise
            raise _CancelledWithOutcome(_outcome(result, error)) from None
        if error is None:
            return result
        if isinstance(error, RuntimeError) and _raised_by_asyncio(error):
            self._in_thread = False  # it makes a Task or Future, which can only be done on the loop
            return self._send(*arguments)
        raise error


def _call(unbegun: list[bool], function: SendFunc, arguments: tuple[Any, ...]) -> tuple[Any, BaseException | None]:
    if not _taken(unbegun):
        return None, None  # cancelled while it waited for a thread
    # Returned, not raised: a future cannot hold every exception (StopIteration).
    try:
        return function(*arguments), None
    except BaseException as error:
        return None, error


def _outcome(result: Any, error: BaseException | None) -> Outcome:
    try:
        return Outcome(error is None and bool(result), error)
    except Exception as untruthful:  # a result whose __bool__ raises
        return Outcome(False, untruthful)


def _taken(mark: list[bool]) -> bool:
    """Whether this caller is the one that gets the only item: one step for the interpreter, so exactly one does."""
    try:
        return mark.pop()
    except IndexError:
        return False


def _is_async(function: Any) -> bool:
    while isinstance(function, functools.partial):
        function = function.func
    call = getattr(type(function), "__call__", None)  # noqa: B004  # not whether there is one, but which
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def _raised_by_asyncio(error: BaseException) -> bool:
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is not None and trace.tb_frame.f_code.co_filename.startswith(_ASYNCIO_FOLDER)


def _being_cancelled() -> bool:
    """Whether a CancelledError is meant for the current task, and not the send_func's own failure.

    Python 3.10 does not tell: there each one counts as meant for the task.
    """
    task: Any = asyncio.current_task()
    cancelling = getattr(task, "cancelling", None)
    return cancelling is None or cancelling() > 0


async def attempt(
    queue: MessageQueue, sender: Sender, lane: Lane, entry: Entry, owner: object, *, counted: bool = True
) -> bool:
    """Send `entry` and settle it: delivered, to be retried or discarded; put back when the attempt was cut short.

    Returns whether it was delivered. counted: a failure counts towards `max_retries`.
    """
    outcome: Outcome | None = None
    cancelled: _CancelledWithOutcome | None = None
    letter = None
    try:
        outcome = await sender.call(entry.message)
    except _CancelledWithOutcome as error:
        outcome, cancelled = error.outcome, error
    finally:
        letter = queue._settle(lane, entry, owner, outcome, counted)
    if letter is not None:
        await queue._tell_discarded(letter)
    if cancelled is not None:
        raise cancelled
    return outcome.delivered


class RetryRun:
    """What `start_retry_processor` starts: sends what is due until it is cancelled.

    One task waits for messages and times; up to `concurrency` others, made when there is work, send. They run in the
    context of `start_retry_processor`. Belongs to one loop; `wake` may be called from anywhere.
    """

    def __init__(self, queue: MessageQueue, send_func: SendFunc) -> None:
        self.loop = asyncio.get_running_loop()
        self.ending = False
        self.senders: set[asyncio.Task[None]] = set()
        self._queue = queue
        self._send_func = send_func
        self._sender = Sender(send_func, queue.send_in_thread)
        self._woken: asyncio.Future[None] | None = None
        self._wake_pending = False

    async def run(self) -> None:
        """Send until cancelled. What is being sent then goes back to the queue."""
        queue = self._queue
        await asyncio.sleep(0)  # an eager task begins before the queue has it, and could not be stopped
        try:
            while True:
                if queue._overrides_processing():
                    await self._sleep(await self._round())
                    continue
                self._start_senders()
                await self._sleep(queue._next_timer_s() if len(self.senders) < queue.concurrency else None)
        except GeneratorExit:  # the loop is no more
            raise
        except BaseException:
            self.ending = True
            await _end(self.senders)
            raise

    def wake(self) -> None:
        """There may be something to do. Thread-safe."""
        self._wake_pending = True
        if self._woken is None:
            return
        if asyncio._get_running_loop() is self.loop:
            self._end_sleep()
        elif not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._end_sleep)

    def _end_sleep(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def _sleep(self, seconds: float | None) -> None:
        """Wait until woken, or for `seconds`."""
        woken = self._woken = self.loop.create_future()
        timer = None if seconds is None else self.loop.call_later(seconds, self._end_sleep)
        try:
            if not self._wake_pending:
                await woken
        finally:
            self._woken = None
            self._wake_pending = False
            if timer is not None:
                timer.cancel()

    def _start_senders(self) -> None:
        for _ in range(min(self._queue.concurrency - len(self.senders), self._queue._ready_lanes())):
            task = self.loop.create_task(self._send_due())
            self.senders.add(task)
            task.add_done_callback(self._sender_ended)

    def _sender_ended(self, task: asyncio.Task[None]) -> None:
        self.senders.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("Sending of queued messages was interrupted", exc_info=error)
        self.wake()

    async def _send_due(self) -> None:
        queue, attempts = self._queue, 0
        if (task := asyncio.current_task()) is not None:
            self.senders.add(task)  # an eager one is not there yet
        while not self.ending and (lane := queue._claim(self)) is not None:
            try:
                entry = queue._take(lane, self)
                if entry is not None and not await attempt(queue, self._sender, lane, entry, self):
                    self.wake()  # the main task has to set a timer for the retry
            finally:
                queue._release(lane, self)
            attempts += 1
            if attempts % _ATTEMPTS_A_TURN == 0:
                await asyncio.sleep(0)

    async def _round(self) -> float:
        """One round of v1.2's loop, for a subclass or a test that has put its own `_process_queue` in place."""
        try:
            epoch = await self._queue._process_queue(self._send_func)
            return _PAUSE_S if epoch is None else max(_PAUSE_S, epoch - self._queue._wall())
        except Exception:
            logger.exception("Processing the message queue failed")
            return _PAUSE_AFTER_ERROR_S


async def process_due(queue: MessageQueue, send_func: SendFunc) -> float | None:
    """Send everything that is due now, once; epoch of the first message that is not.

    The calling task sends as well, so with one target `send_func` sees that task as the current one.
    """
    owner, sender = object(), Sender(send_func, queue.send_in_thread)
    lanes, now, last, next_epoch = queue._claim_all(owner)
    in_processor = asyncio.current_task() is queue._retry_task  # which decides by itself when to look again

    async def send() -> None:
        attempts = 0
        while lanes:
            lane = lanes.popleft()
            try:
                while (entry := queue._take(lane, owner, now, last)) is not None:
                    await attempt(queue, sender, lane, entry, owner)
                    attempts += 1
                    if attempts % _ATTEMPTS_A_TURN == 0:
                        await asyncio.sleep(0)
            finally:
                queue._release(lane, owner)
                if not in_processor:
                    queue._wake()

    helpers = [asyncio.ensure_future(send()) for _ in range(min(len(lanes), queue.concurrency) - 1)]
    try:
        await send()
        if helpers:
            await asyncio.wait(helpers)
    except GeneratorExit:  # the loop is no more
        raise
    except BaseException:
        await _end(helpers)
        raise
    finally:
        queue._reclaim(owner)
        if not in_processor:
            queue._wake()
    for helper in helpers:
        if not helper.cancelled():
            helper.result()
    return next_epoch


async def _end(tasks: Iterable[asyncio.Task[None]]) -> None:
    pending = set(tasks)
    for task in pending:
        task.cancel()
    if pending:
        await asyncio.wait(pending)
