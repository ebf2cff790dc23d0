"""`MessageQueue`, the in-memory retry queue that v1.2 defines in its `peer_service` module.

The messages are in a `MemoryStore`. It groups them into *lanes*, normally one for each target. A sender first leases
the lane, which keeps the order between the three ways of sending: the background *processor*, `send_or_queue`, and
v1.2's `_process_queue`. All three report to `_on_result`, which decides between a retry and a dead letter.

The processor normally runs an `Outbox`. Applications may override `_process_queue`, and the processor then calls that
method in a loop, as v1.2 does.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import time
import weakref
from collections import Counter, deque
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Optional

from peercore import _core
from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_choice, check_int
from peercore.base.waiting import end_task
from peercore.compat import v1_2_defaults
from peercore.outbox.errors import RetryLater, drop_tracebacks
from peercore.outbox.memory import Lane, MemoryStore
from peercore.outbox.outbox import Outbox
from peercore.outbox.sender import Sender, Undeliverable, call_hook
from peercore.outbox.settings import Settings
from peercore.outbox.store import SendResult, to_epoch
from peercore.queue.backoff import MIN_DELAY_S, ExponentialBackoff
from peercore.queue.postponement import requested_delay
from peercore.queue.retry_messages import DeadLetter, MessageEntry, QueuedMessage, WaitingView

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue

logger = get_logger("services.peer_service")

SendFunc = Callable[[str, str, dict[str, Any]], Any]

_GRACE_S = 5.0  # for sends that a stop cannot cancel: those in threads, and those of other callers
_MAX_DELAY_S = 366 * 86400.0  # a datetime cannot hold any number of seconds
# v1.2's pauses after a call of `_process_queue`, and after one that raised an exception.
_ROUND_PAUSE_S = 1.0
_ROUND_ERROR_PAUSE_S = 5.0
_SENDS_PER_YIELD = 64  # in case `send_func` never waits
_HANDOVER_BATCH = 100  # messages that share a commit
_HANDOVER_POLL_S = 0.05  # a handover polls, because the sends that it waits for may be on other loops
_send_arguments = attrgetter("message.target_id", "message.message_type", "message.payload")


@monitored
class MessageQueue:
    """Keeps messages in memory, and sends them until they arrive or are given up. Delivery is at least once.

    Use the queue from one event loop. Other loops and threads may only enqueue. The queue measures retry delays on the
    monotonic clock, and shows the due time as a message's ``next_retry_at``. If you change that attribute, the change
    takes effect at the next call of v1.2's ``_process_queue``.

    Parameters
    ----------
    max_retries
        The number of failed attempts after which a message is discarded. The value 0 acts as 1.
    backoff
        An object whose method ``get_delay(retry_count)`` returns the seconds until a retry. The default is
        ``ExponentialBackoff()``.
    max_queue_size
        How many messages may wait. None sets no limit.
    on_full
        What happens to a new message when the queue is full. ``"error"`` raises `asyncio.QueueFull`, and
        ``"drop_oldest"`` discards the oldest message to make room.
    per_target_order
        With True, each target gets one message at a time, and a failed message holds back the later ones. With False, a
        failed message goes to the back of the queue.
    concurrency
        How many sends may run at once.
    send_in_thread
        Run a plain send function in the loop's default executor. A function that turns out to return awaitables runs on
        the event loop.
    on_discard
        A sync or async function that is called with a `DeadLetter` for each discarded message.
    dead_letter_size
        How many of the latest dead letters the queue keeps for `dead_letters`.
    persistent
        A `PersistentOfflineQueue` that takes over the waiting messages when the processor is stopped.
    sender_id
        The sender under which those messages are stored. Give it together with `persistent`.
    clock
        A function that returns the seconds since the epoch. It replaces both the monotonic clock and the wall clock.
    compat
        ``"v1.2"`` selects v1.2's behaviour. The queue then has no size limit and uses v1.2's backoff. It sends one
        message at a time, in v1.2's order, and calls sync functions on the event loop. Arguments that you pass win.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    """

    @v1_2_defaults(max_queue_size=None, concurrency=1, per_target_order=False, send_in_thread=False)
    def __init__(
        self,
        max_retries: int = 3,
        backoff: Optional[ExponentialBackoff] = None,  # noqa: UP045
        *,
        max_queue_size: int | None = 100_000,
        on_full: str = "error",
        per_target_order: bool = True,
        concurrency: int = 16,
        send_in_thread: bool = True,
        on_discard: Callable[[DeadLetter], Any] | None = None,
        dead_letter_size: int = 1000,
        persistent: PersistentOfflineQueue | None = None,
        sender_id: str | None = None,
        clock: Callable[[], float] | None = None,
        compat: str | None = None,
    ) -> None:
        if max_queue_size is not None:
            _check_count("max_queue_size", max_queue_size, 1)
        _check_count("concurrency", concurrency, 1)
        _check_count("dead_letter_size", dead_letter_size, 0)
        if (persistent is None) != (sender_id is None):
            raise ValueError("persistent and sender_id must be given together: stored messages need a sender")
        self.max_retries = max_retries
        self.backoff = backoff or ExponentialBackoff(compat=compat)
        self.max_queue_size = max_queue_size
        self.on_full = check_choice("on_full", on_full, ("error", "drop_oldest"))
        self.concurrency = concurrency
        self.send_in_thread = send_in_thread
        self.on_discard = on_discard
        self.persistent = persistent
        self.sender_id = sender_id
        self._wall = clock or time.time
        on_result = partial(MessageQueue._on_result, weakref.proxy(self))  # a cycle would keep a dropped queue alive
        self._store = MemoryStore(in_order=per_target_order, clock=clock or time.monotonic, on_result=on_result)
        # The store's lock guards the next three attributes.
        self._stats = {"queued": 0, "sent": 0, "failed": 0, "discarded": 0}
        self._counters = {"refused_full": 0, "dropped_oldest": 0, "handed_over": 0}
        self._dead_letters: deque[DeadLetter] = deque(maxlen=dead_letter_size)
        self._reset_processor()
        reset_after_fork(self, MessageQueue._reset_processor)

    def _reset_processor(self) -> None:
        self._lock = asyncio.Lock()  # v1.2's: unused here, kept for callers that take it
        self._retry_task: asyncio.Task[None] | None = None
        self._outbox: Outbox | None = None
        self._stopping: asyncio.Task[None] | None = None

    # -- enqueueing

    async def enqueue(self, target_id: str, message_type: str, payload: dict) -> None:  # type: ignore[type-arg]
        """Add a message to the end of the queue. The queue keeps a copy of the payload.

        Raises
        ------
        asyncio.QueueFull
            The queue is full, and `on_full` is ``"error"``.
        ValueError
            The payload is nested too deeply.
        """
        dropped = self._put(MessageEntry(QueuedMessage(target_id, message_type, _copy(payload))))
        self._store.notify()
        if dropped is not None:
            await self._report(dropped)

    async def send_or_queue(
        self,
        send_func: SendFunc,
        target_id: str,
        message_type: str,
        payload: dict,  # type: ignore[type-arg]
    ) -> bool:
        """Try to send a message now, and keep it in the queue if the attempt fails or is cancelled.

        This attempt does not count towards `max_retries`. No attempt is made if the message would overtake an earlier
        message to its target. The method raises the same errors as `enqueue`.

        v1.2's ``PeerService.send_message`` never puts a message into its queue. Your service has to call this method
        itself.

        Parameters
        ----------
        send_func
            A function that makes one attempt, as for `start_retry_processor`.

        Returns
        -------
        bool
            True if the message was sent, and False if it waits in the queue or `send_func` raised ``DoNotRetry``.
        """
        entry = MessageEntry(QueuedMessage(target_id, message_type, _copy(payload)))
        store = self._store
        owner = asyncio.current_task() or object()  # lets `stop_retry_processor` detect a call from `send_func`
        with store.lock:
            dropped = self._put(entry)
            leased = entry.lane.head is entry and store.lease(entry.lane, owner)
            if leased:
                store.begin_attempt(entry.lane, owner)
        try:
            if dropped is not None:
                await self._report(dropped)
            return leased and await self._attempt(self._sender(send_func), entry, owner, counted=False)
        finally:
            if leased:  # else the owner may be an outer call in this task
                store.end_lease(entry.lane, owner)
            store.notify()

    def _put(self, entry: MessageEntry) -> MessageEntry | None:
        """Append an entry, and return the one that was dropped for it."""
        store = self._store
        dropped = None
        with store.lock:
            if self.max_queue_size is not None and len(store.waiting) >= self.max_queue_size:
                if self.on_full == "error":
                    self._counters["refused_full"] += 1
                    raise asyncio.QueueFull(f"{len(store.waiting)} messages are waiting already (max_queue_size)")
                if (dropped := store.oldest()) is not None:
                    store.remove(dropped)
                    self._counters["dropped_oldest"] += 1
                    self._discard(dropped, "dropped_oldest", None)
            store.put_locked(entry, entry.message.target_id)
            self._stats["queued"] += 1
        return dropped

    # -- statistics

    def get_queue_size(self) -> int:
        """Return the number of waiting messages. Messages that are being sent are not counted."""
        return len(self._store.waiting)

    def get_stats(self) -> dict[str, int]:
        """Return the totals since the queue was created.

        The keys ``queued``, ``sent`` and ``discarded`` count messages. The key ``failed`` counts attempts.
        """
        return dict(self._stats)

    @property
    def counters(self) -> dict[str, int]:
        """The counters that v1.2's `get_stats` does not have.

        ``in_flight`` is the number of messages that are being sent. ``refused_full`` and ``dropped_oldest`` count the
        messages that a full queue has refused or dropped. ``handed_over`` counts the messages that were moved to the
        persistent queue.
        """
        return {"in_flight": self._store.in_flight, **self._counters}

    def dead_letters(self) -> list[DeadLetter]:
        """Return the latest messages that were given up, oldest first. The queue keeps `dead_letter_size` of them."""
        return list(self._dead_letters)

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} waiting={self.get_queue_size()} in_flight={self._store.in_flight} "
            f"sent={self._stats['sent']} discarded={self._stats['discarded']}"
            f"{' started' if self._retry_task is not None else ''}>"
        )

    # -- the processor

    async def start_retry_processor(self, send_func: SendFunc) -> None:
        """Start the processor, which sends the queued messages in the background on the current event loop.

        The call does nothing if the processor is already running on a loop that is still open.

        Parameters
        ----------
        send_func
            A sync or async function that is called as ``send_func(target_id, message_type, payload)``. A true result
            means that the message is delivered. A false result or an exception is a failed attempt.
            `peercore.errors.RetryLater` postpones the message for up to 300 s without using up an attempt, and
            `peercore.errors.DoNotRetry` discards it at once. Its subclass ``Undeliverable`` is only a failed attempt.
        """
        task = self._retry_task
        if task is None or task.done() or task.get_loop().is_closed():
            self._release_leases_of(self._outbox)
            self._retry_task = asyncio.create_task(self._process(send_func))

    async def stop_retry_processor(self) -> None:
        """Stop the processor. Messages that are being sent go back to their place in the queue.

        The call waits up to 5 s for a plain send function that runs in a thread.

        If the queue has `persistent`, the call then moves all messages there. It waits up to 5 s for the calls of
        `send_or_queue` that are in progress. If the move fails, the error is logged and the messages stay in memory.

        A `send_func` or an `on_discard` hook may call this method. Where the method would have to wait for its own
        caller, it returns at once and finishes in the background.
        """
        task = self._retry_task
        outbox = self._outbox
        caller = asyncio.current_task()
        self._retry_task = self._outbox = None
        if outbox is not None:
            outbox.life.request_stop()
        is_processor = caller is task or (outbox is not None and outbox.life.is_caller())
        if is_processor or (self.persistent is not None and caller in self._store.owners()):
            self._stopping = asyncio.create_task(self._stop(task, outbox))
        else:
            await self._stop(task, outbox)

    async def _stop(self, task: asyncio.Task[None] | None, outbox: Outbox | None) -> None:
        try:
            if task is not None:
                await end_task(task)
        finally:
            self._release_leases_of(outbox)
        if self.persistent is not None:
            await self._hand_over_all()

    def _release_leases_of(self, outbox: Outbox | None) -> None:
        """End an outbox's leases. It may not have done so itself, if it runs on another loop or its loop was closed."""
        if outbox is not None:
            outbox.unwatch()
            self._store.end_leases(outbox.owns)
            self._store.notify()

    async def _process(self, send_func: SendFunc) -> None:
        await asyncio.sleep(0)  # an eager task begins before it is `_retry_task`
        while self._retry_task is asyncio.current_task():
            await (self._run_round(send_func) if self._is_overridden() else self._run_outbox(send_func))

    def _is_overridden(self) -> bool:
        return getattr(self._process_queue, "__func__", None) is not _OWN_PROCESS_QUEUE

    async def _run_outbox(self, send_func: SendFunc) -> None:
        """Deliver until cancelled, or until a caller replaces `_process_queue`."""

        def follow_changes(*_: object) -> None:
            if (current := self._outbox) is not None:
                current.schedule.concurrency = self.concurrency
                if self._is_overridden():
                    current.life.request_stop()

        self._store.watch(follow_changes)
        settings = Settings(
            "MessageQueue",
            logger,
            lambda entry, *_: self._report(entry),
            self.concurrency,
            claim_next=self._store.claim_next,
        )
        outbox = self._outbox = Outbox(self._store, self._sender(send_func), settings, Counter())
        try:
            await outbox.life.wait()
        except asyncio.CancelledError:
            outbox.life.abort()
            await outbox.life.wait()
            raise
        finally:
            self._store.unwatch(follow_changes)
            self._release_leases_of(outbox)

    async def _run_round(self, send_func: SendFunc) -> None:
        """One iteration of v1.2's loop, for a caller that has replaced `_process_queue`."""
        loop = asyncio.get_running_loop()
        changed = asyncio.Event()

        def wake(*_: object) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(changed.set)

        self._store.watch(wake)
        try:
            try:
                epoch = await self._process_queue(send_func)
                pause_s = _ROUND_PAUSE_S if epoch is None else max(_ROUND_PAUSE_S, epoch - self._wall())
            except Exception:
                logger.exception("Processing the message queue failed")
                pause_s = _ROUND_ERROR_PAUSE_S
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), pause_s)
        finally:
            self._store.unwatch(wake)

    # -- sending in the caller's task

    async def _process_queue(self, send_func: SendFunc) -> Optional[float]:  # noqa: UP045
        """Send every message that is due now, once. What arrives meanwhile is left.

        Returns the epoch of the earliest message that was not due, or None. As in v1.2, new failures do not count.
        """
        store = self._store
        sender = self._sender(send_func)
        owner = object()
        with store.lock:
            store.reschedule(lambda entry: entry.follow_date(self._due_at))
            lanes = deque(sorted(store.lease_due(owner), key=lambda lane: lane.head.position))
            now = store.now()
            last = store.last_position
            retry = store.next_retry()
        next_epoch = None if retry is None else to_epoch(retry.message.next_retry_at)
        in_processor = asyncio.current_task() is self._retry_task  # the processor must not wake itself

        def begin_if_due(lane: Lane) -> MessageEntry | None:
            with store.lock:
                head = lane.head
                is_due = head is not None and head.position <= last and (head.due is None or head.due <= now)
                return store.begin_attempt(lane, owner) if is_due else None

        async def send() -> None:
            attempts = 0
            while lanes:
                lane = lanes.popleft()
                while (entry := begin_if_due(lane)) is not None:
                    await self._attempt(sender, entry, owner)
                    attempts += 1
                    if attempts % _SENDS_PER_YIELD == 0:
                        await asyncio.sleep(0)
                store.end_lease(lane, owner)
                if not in_processor:
                    store.notify()

        # The caller sends too, so that with one target `send_func` sees the same current task as in v1.2.
        helpers = [asyncio.ensure_future(send()) for _ in range(min(len(lanes), self.concurrency) - 1)]
        try:
            await send()
            if helpers:
                await asyncio.wait(helpers)
        except GeneratorExit:  # the loop is closed
            raise
        except BaseException:
            if running := [helper for helper in helpers if helper.cancel()]:
                await asyncio.wait(running)
            raise
        finally:
            store.end_leases(lambda each: each is owner)
            if not in_processor:
                store.notify()
        for helper in helpers:
            if not helper.cancelled():
                helper.result()
        return next_epoch

    def _sender(self, send_func: SendFunc) -> Sender:
        return Sender(
            send_func, _send_arguments, in_thread=self.send_in_thread, may_use_loop=True, thread_grace_s=_GRACE_S
        )

    async def _attempt(self, sender: Sender, entry: MessageEntry, owner: object, *, counted: bool = True) -> bool:
        result = await sender.attempt(entry)
        if self._store.end_attempt(owner, entry, result, counted=counted) == "dead":
            await self._report(entry)
        drop_tracebacks(result.exception)
        if result.cancelled:
            raise asyncio.CancelledError
        return result.error is None

    # -- results

    def _on_result(self, entry: MessageEntry, result: SendResult, counted: bool) -> float | None:
        """Count an attempt, and return the seconds until the retry; None if there is none."""
        if result.error is None:
            self._stats["sent"] += 1
            return None
        if isinstance(result.exception, RetryLater):
            delay_s = requested_delay(result.exception)
            self._set_retry_date(entry, delay_s)
            return delay_s
        self._stats["failed"] += 1
        message = entry.message
        message.retry_count += counted
        # Existing programs rely on this queue retrying Undeliverable, and then reporting it as "max_retries".
        if result.final and not isinstance(result.exception, Undeliverable):
            self._discard(entry, "do_not_retry", result.error)
            return None
        if message.retry_count >= max(1, self.max_retries):
            self._discard(entry, "max_retries", None if result.exception is None else result.error)
            return None
        try:
            delay_s = float(self.backoff.get_delay(message.retry_count))
        except Exception:
            delay_s = ExponentialBackoff().max_delay
            logger.exception("The back-off failed for retry %d; waiting %g s", message.retry_count, delay_s)
        delay_s = min(delay_s, _MAX_DELAY_S) if delay_s > 0 else MIN_DELAY_S
        self._set_retry_date(entry, delay_s)
        logger.debug("Sending to %.200r failed, attempt %d: %s", message.target_id, message.retry_count, result.error)
        return delay_s

    def _set_retry_date(self, entry: MessageEntry, delay_s: float) -> None:
        entry.known_date = entry.message.next_retry_at = self._date() + timedelta(seconds=delay_s)

    def _discard(self, entry: MessageEntry, reason: str, error: str | None) -> None:
        self._stats["discarded"] += 1
        entry.letter = DeadLetter(entry.message, reason, error, self._date())
        self._dead_letters.append(entry.letter)

    async def _report(self, entry: MessageEntry) -> None:
        """Log an entry and call the hook, if it was discarded."""
        if (letter := entry.letter) is None:
            return
        target_id = entry.message.target_id
        attempts = entry.message.retry_count
        text = "Message for %.200r given up after %d failed attempts: %s, %.200r"
        extra = {"peer_id": str(target_id)[:200], "attempts": attempts, "reason": letter.reason}
        logger.warning(text, target_id, attempts, letter.reason, letter.error, extra=extra)
        if (error := await call_hook(self.on_discard, letter)) is not None:
            logger.error("on_discard failed", exc_info=error)

    def _date(self) -> datetime:
        return datetime.fromtimestamp(self._wall(), UTC)

    def _due_at(self, date: datetime | None) -> float | None:
        """Convert a date to the store's clock."""
        epoch = to_epoch(date)
        return None if epoch is None else self._store.now() + epoch - self._wall()

    # -- the hand-over

    async def hand_over(self) -> int:
        """Move every waiting message into the persistent queue, and return their number.

        Each message starts there with no failed attempts. A message leaves this queue only when it is on disk. You can
        repeat an interrupted call without creating duplicates. A message that cannot be stored stays in this queue. The
        method tries all messages, and then raises the first such error.

        Raises
        ------
        ValueError
            The queue was created without `persistent`.
        """
        persistent = self.persistent
        sender_id = self.sender_id
        store = self._store
        owner = object()
        if persistent is None or sender_id is None:
            raise ValueError("there is no queue to hand over to: give MessageQueue persistent= and sender_id=")

        async def move(entry: MessageEntry) -> None:
            # Keep the id, so that repeating an interrupted handover stores no duplicate.
            entry.stored_id = entry.stored_id or _core.new_message_id()
            await persistent.enqueue(sender_id, *_send_arguments(entry), message_id=entry.stored_id)
            with store.lock:
                store.remove(entry)
                self._counters["handed_over"] += 1

        with store.lock:
            entries = [each for each in store.entries() if each.lane.owner is owner or store.lease(each.lane, owner)]
        errors: list[BaseException] = []
        try:
            for start in range(0, len(entries), _HANDOVER_BATCH):
                moves = map(move, entries[start : start + _HANDOVER_BATCH])
                errors += [each for each in await asyncio.gather(*moves, return_exceptions=True) if each is not None]
        finally:
            store.end_leases(lambda each: each is owner)
            store.notify()
        if errors:
            raise errors[0]
        return len(entries)

    async def _hand_over_all(self) -> None:
        """Hand over the waiting messages. After a grace period, also hand over those in flight, risking duplicates."""
        await self._hand_over_waiting()
        if not self._store.owners():
            return
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _GRACE_S
        while self._retry_task is None and self._store.owners() and loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_HANDOVER_POLL_S)
        if self._retry_task is None:  # else a new processor sends the rest
            self._store.end_leases(lambda _: True)
            await self._hand_over_waiting()

    async def _hand_over_waiting(self) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _GRACE_S  # new messages may keep coming
        try:
            while await self.hand_over() and self._retry_task is None and loop.time() < deadline:
                pass
        except Exception:
            logger.exception("%d messages could not be handed over and stay in memory", self.get_queue_size())

    # -- v1.2's private names

    @property
    def _max_retries(self) -> int:
        return self.max_retries

    @property
    def _queue(self) -> WaitingView:
        return WaitingView(self._store, self._due_at)

    @_queue.setter
    def _queue(self, messages: Iterable[QueuedMessage]) -> None:
        messages = list(messages)  # the argument may be a view of this queue
        with self._store.lock:
            self._queue.clear()
            self._queue.extend(messages)


_OWN_PROCESS_QUEUE = MessageQueue._process_queue


def _copy(payload: Any) -> Any:
    try:
        return _core.snapshot(payload)
    except TypeError, copy.Error:  # it holds a lock, a socket or a generator: v1.2 accepts that, and copies nothing
        return copy.copy(payload) if isinstance(payload, dict) else payload


def _check_count(name: str, value: Any, minimum: int) -> None:
    check_int(name, int(value) if isinstance(value, bool) else value, minimum=minimum)
