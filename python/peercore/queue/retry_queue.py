"""The in-memory MessageQueue that v1.2 keeps inside peer_service (contract, persistent_offline_queue, part B)."""

from __future__ import annotations

import asyncio
import copy
import inspect
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Optional

from peercore import _core
from peercore.base.waiting import end_task
from peercore.compat import check_compat
from peercore.queue import handover
from peercore.queue.backoff import ExponentialBackoff
from peercore.queue.retry_messages import DeadLetter, QueuedMessage
from peercore.queue.retry_sending import RetryRun, Sender, SendFunc, attempt, logger, process_due
from peercore.queue.retry_state import RetryState
from peercore.queue.retry_view import WaitingView

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue

DEFAULT_MAX_QUEUE_SIZE = 100_000
DEFAULT_CONCURRENCY = 16
DEFAULT_DEAD_LETTERS = 1000


class MessageQueue(RetryState):
    """Messages kept in memory and sent again until they arrive or are given up. At least once, never exactly once.

    max_retries: failed attempts after which a message is discarded; 0 is the same as 1. backoff: object with
    `get_delay(retry_count) -> seconds`; default `ExponentialBackoff()`.
    max_queue_size: most waiting messages (int >= 1; None: no bound). on_full: "error" (`enqueue` raises
    `asyncio.QueueFull`) or "drop_oldest" (the oldest waiting one is discarded).
    per_target_order: messages to one target go one at a time, in order; one that failed holds back the later ones until
    it has arrived or is given up. False: a failed message goes to the back, as in v1.2. Targets never wait for each
    other, up to `concurrency` (int >= 1) sends at once.
    send_in_thread: run plain (not async) send functions in the default executor, with the sender's context variables;
    they must not block the loop. Those that turn out to make awaitables are called on the loop. False: call every one
    on the loop.
    on_discard: called with a `DeadLetter` for each message given up, plain or async; its errors are logged.
    dead_letter_size: how many of those `dead_letters()` keeps, the newest (int >= 0).
    persistent, sender_id: a `PersistentOfflineQueue` that takes what still waits when the processor is stopped, in this
    sender's name; see `hand_over`.
    clock: callable returning epoch seconds, by which back-off is measured and shown in place of both clocks.
    compat: "v1.2" for no bound, v1.2's back-off, one send at a time in v1.2's order, and calls on the loop.

    Source: contract part B, faults M1-M13, part E. Used from one event loop as in v1.2; other loops and threads may
    enqueue as well. Back-off is measured on the monotonic clock; `next_retry_at` shows it as a date, and changing that
    date in `_queue` counts from the next `_process_queue` on. Raises ValueError and TypeError for arguments out of
    range.
    """

    def __init__(
        self,
        max_retries: int = 3,
        backoff: Optional[ExponentialBackoff] = None,  # noqa: UP045
        *,
        max_queue_size: int | None = DEFAULT_MAX_QUEUE_SIZE,
        on_full: str = "error",
        per_target_order: bool = True,
        concurrency: int = DEFAULT_CONCURRENCY,
        send_in_thread: bool = True,
        on_discard: Callable[[DeadLetter], Any] | None = None,
        dead_letter_size: int = DEFAULT_DEAD_LETTERS,
        persistent: PersistentOfflineQueue | None = None,
        sender_id: str | None = None,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        v1_2 = check_compat(compat)
        if max_queue_size is not None:
            _check_least("max_queue_size", max_queue_size, 1)
        _check_least("concurrency", concurrency, 1)
        _check_least("dead_letter_size", dead_letter_size, 0)
        if on_full not in ("error", "drop_oldest"):
            raise ValueError(f"on_full must be 'error' or 'drop_oldest', got {on_full!r}")
        if (persistent is None) != (sender_id is None):
            raise ValueError("persistent and sender_id belong together: messages are handed over in a sender's name")
        super().__init__(in_order=per_target_order and not v1_2, dead_letter_size=dead_letter_size, clock=clock)
        self.max_retries = max_retries
        self.backoff = backoff or ExponentialBackoff(compat=compat)
        self.max_queue_size = None if v1_2 else max_queue_size
        self.on_full = on_full
        self.concurrency = 1 if v1_2 else concurrency
        self.send_in_thread = send_in_thread and not v1_2
        self.on_discard = on_discard
        self.persistent = persistent
        self.sender_id = sender_id
        self._lock = asyncio.Lock()  # v1.2's: kept for callers that take it, unused here
        self._retry_task: asyncio.Task[None] | None = None
        self._run: RetryRun | None = None
        self._ending: asyncio.Task[None] | None = None

    # -- putting in

    async def enqueue(self, target_id: str, message_type: str, payload: dict) -> None:  # type: ignore[type-arg]
        """Append a message, with a copy of its payload, and wake the processor. Does not wait.

        Raises asyncio.QueueFull under `on_full="error"`, ValueError for a payload that is nested too deep.
        """
        message = QueuedMessage(target_id, message_type, _copy(payload))
        with self._guard:
            _, letter = self._put(message)
        if self._run is not None:
            self._run.wake()
        if letter is not None:
            await self._tell_discarded(letter)

    async def send_or_queue(
        self,
        send_func: SendFunc,
        target_id: str,
        message_type: str,
        payload: dict,  # type: ignore[type-arg]
    ) -> bool:
        """Send now, and keep the message in the queue if that fails: what v1.2's PeerService leaves out (fault M11).

        Returns True when it was sent. False: it is in the queue, because the attempt failed (which does not count
        towards `max_retries`; the first retry follows after `get_delay(0)`), or because earlier messages to this target
        are waiting or under way and it must not overtake them. A cancelled call leaves it in the queue as well.

        v1.2's `PeerService.send_message` returns before the statement that enqueues, so nothing ever enters its queue,
        and no class put in its place can change that: the service itself has to call
        ``await self._queue.send_or_queue(send_once, target_id, message_type, payload)`` with its single-attempt sender,
        or `enqueue` where that one returns something falsy. Errors as `enqueue`; those of `send_func` are failures.
        """
        message = QueuedMessage(target_id, message_type, _copy(payload))
        owner = asyncio.current_task() or object()  # by which `stop_retry_processor` knows a call from `send_func`
        with self._guard:
            entry, letter = self._put(message)
            lane = entry.lane
            mine = lane.head is entry and self._schedule.claim_lane(lane, owner)
            mine = mine and self._schedule.take(lane, owner, self._now()) is entry
        try:
            if letter is not None:
                await self._tell_discarded(letter)
            sender = Sender(send_func, self.send_in_thread)
            return mine and await attempt(self, sender, lane, entry, owner, counted=False)
        finally:
            if mine:  # else the owner may be an outer call in this task, whose `send_func` has made this one
                self._release(lane, owner)
            self._wake()

    # -- looking

    def get_queue_size(self) -> int:
        """Number of waiting messages, without those being sent (`counters` has those)."""
        return len(self._schedule.waiting)

    def get_stats(self) -> dict[str, int]:
        """A copy of the counters: queued (messages), sent (messages), failed (attempts), discarded (messages)."""
        return dict(self._stats)

    @property
    def counters(self) -> dict[str, int]:
        """What v1.2 has no counter for: in_flight (being sent now), refused_full, dropped_oldest, handed_over."""
        return {"in_flight": self._schedule.in_flight, **self._counters}

    def dead_letters(self) -> list[DeadLetter]:
        """The messages given up last, oldest first."""
        return list(self._dead_letters)

    # -- sending

    async def start_retry_processor(self, send_func: SendFunc) -> None:
        """Send in the background, on this loop: at once what is there, then whatever comes or becomes due.

        send_func(target_id, message_type, payload): async or plain; truthy means delivered, falsy or an exception is a
        failed attempt. Nothing happens if the processor runs already; one whose loop has ended is replaced (fault M13).
        """
        task = self._retry_task
        if task is not None and not task.done() and not task.get_loop().is_closed():
            return
        self._abandon(self._run)
        self._run = RetryRun(self, send_func)
        self._retry_task = self._run.loop.create_task(self._run.run())

    async def stop_retry_processor(self) -> None:
        """Stop sending. What is being sent goes back to its place (fault M1); with `persistent`, all is handed over.

        A plain function that is under way in a thread is waited for, up to 5 s; with `persistent` so are calls of
        `send_or_queue`, and what they are still sending then is handed over as well. An error of the hand-over is
        logged, and the messages stay here. Does nothing else when the processor does not run. Can be cancelled.

        Called by the processor's own `send_func` or `on_discard` it returns at once and goes on in the background; they
        are cancelled where they wait next. With `persistent` it returns at once to those of `send_or_queue` as well,
        but does not cancel them; a call from elsewhere waits until all is handed over.
        """
        task, run, here = self._retry_task, self._run, asyncio.current_task()
        self._retry_task = self._run = None
        ending = self._end(run, task)
        if run is not None and here in (task, *run.senders):
            run.ending = True
            self._ending = asyncio.create_task(ending)
        elif self.persistent is not None and here in self._owners():  # the hand-over waits for its message
            self._ending = asyncio.create_task(ending)
        else:
            await ending

    async def _end(self, run: RetryRun | None, task: asyncio.Task[None] | None) -> None:
        try:
            if task is not None:
                await end_task(task)
        finally:
            self._abandon(run)
        if self.persistent is not None:
            await handover.finish(self)

    async def hand_over(self) -> int:
        """Move everything that waits into the persistent queue (fault M10); how many messages that were.

        They get a full number of attempts there, and ids that a repeated call uses again, so that an interrupted one
        leaves no doubles. A message leaves this queue once it is on disk. Raises ValueError without `persistent`;
        otherwise the first error after all have been tried, and what failed stays here.
        """
        if self.persistent is None or self.sender_id is None:
            raise ValueError("there is nothing to hand over to: give MessageQueue persistent= and sender_id=")
        return await handover.move(self, self.persistent, self.sender_id)

    async def _process_queue(self, send_func: SendFunc) -> Optional[float]:  # noqa: UP045
        """Send every message that is due now, once, and wait for the answers. What arrives meanwhile is left.

        Returns the epoch of the earliest of the messages that were not due yet, None if there were none. As in v1.2,
        those that fail in this round do not count.
        """
        return await process_due(self, send_func)

    def _overrides_processing(self) -> bool:
        return getattr(self._process_queue, "__func__", None) is not _OWN_PROCESSING

    async def _tell_discarded(self, letter: DeadLetter) -> None:
        message = letter.message
        logger.warning(
            "Message for %.200r given up after %d failed attempts: %s, %.200r",
            message.target_id,
            message.retry_count,
            letter.reason,
            letter.error,
            extra={
                "peer_id": str(message.target_id)[:200],
                "attempts": message.retry_count,
                "reason": letter.reason,
            },
        )
        if self.on_discard is None:
            return
        try:
            told = self.on_discard(letter)
            if inspect.isawaitable(told):
                await told
        except (KeyboardInterrupt, SystemExit, GeneratorExit, asyncio.CancelledError):
            raise
        except BaseException:  # a panic in a Rust extension is no Exception
            logger.exception("on_discard failed")

    def _forget_processor(self) -> None:
        self._lock = asyncio.Lock()
        self._retry_task = self._run = self._ending = None

    def _wake(self) -> None:
        run = self._run
        if run is not None:
            run.wake()

    def _abandon(self, run: RetryRun | None) -> None:
        """What a processor that is no more was sending goes back."""
        if run is not None:
            run.ending = True
            self._reclaim(run)
            self._wake()  # another may have been started since

    # -- state, under v1.2's private names

    @property
    def _max_retries(self) -> int:
        """`max_retries`, as some callers spell it."""
        return self.max_retries

    @property
    def _queue(self) -> WaitingView:
        """The waiting messages, live and in order."""
        return WaitingView(self)

    @_queue.setter
    def _queue(self, messages: Iterable[QueuedMessage]) -> None:
        WaitingView(self).replace(list(messages))

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} waiting={self.get_queue_size()} in_flight={self._schedule.in_flight} "
            f"sent={self._stats['sent']} discarded={self._stats['discarded']}"
            f"{' started' if self._retry_task is not None else ''}>"
        )


_OWN_PROCESSING = MessageQueue._process_queue


def _copy(payload: Any) -> Any:
    try:
        return _core.snapshot(payload)
    except (TypeError, copy.Error):  # it holds a lock, a socket or a generator: v1.2 takes that, and copies nothing
        return copy.copy(payload) if isinstance(payload, dict) else payload


def _check_least(name: str, value: Any, least: int) -> None:
    if not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if value < least:
        raise ValueError(f"{name} must be at least {least}, got {value}")
