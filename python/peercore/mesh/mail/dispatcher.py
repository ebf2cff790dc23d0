"""Runs the handler of a message until it succeeds or the message becomes a dead letter.

Handlers can fail, hang, crash the process or stop the mesh, and none of that may lose or reorder messages. `Inbox`
passes new messages to the `Dispatcher`, and `Replayer` passes dead letters.

A new message is retried in place. It stays unacknowledged, and `Inbox` holds back the later ones, so that to its sender
and to hubs the retries look like one slow handler. Each attempt has a task of its own, and only those tasks count as
running handlers. The wait between two attempts therefore neither delays a shutdown nor counts towards the message's
crashes. Nor does it hold the sender's *turn*, so a failing replay and a failing new message never block each other.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.blocking import warning_if_blocking
from peercore.base.eager_task import start_eagerly
from peercore.base.log_throttle import LogThrottle
from peercore.base.loop_thread import user_errors
from peercore.base.waiting import is_set_within, poll_until
from peercore.mesh.mail.crashes import ALONE_AFTER, MAX_CRASHES, Crashes
from peercore.mesh.mail.dead_letters import DeadLetterStore, Failure
from peercore.mesh.mail.letter import Letter, Serial, sender_of
from peercore.mesh.mail.order import EPOCH_BYTES
from peercore.mesh.mail.overflow import Overflow
from peercore.mesh.mail.retries import RetryPolicy, RetryState
from peercore.mesh.mail.retry_file import Retrying
from peercore.mesh.member_list import logger
from peercore.node.handlers import DEFAULT_TYPE, Handler
from peercore.outbox.error_text import describe_error
from peercore.outbox.errors import DoNotRetry, RetryLater, ungrouped

if TYPE_CHECKING:
    from peercore.mailbox.envelope import MailMessage
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

_MISSING_HANDLER_S = 5.0  # the delay of the warning, since many programs set their handlers just after the start
_SLOW_HANDLER_S = 60.0  # the delay before a slow handler is logged, and the limit of the waits for isolation
_CHECK_INTERVAL_S = 0.5  # how soon a message that waits for a retry notices a removal or a discard
_REPLAY_CHECK_INTERVAL_S = 5.0  # the same for replays, which block no new message and can be many
_STUCK_AFTER_S = 60.0  # a message that has been retrying for longer counts as stuck
_MAX_ERROR_LENGTH = 1000
_HANDLER: ContextVar[asyncio.Task[Any] | None] = ContextVar("mail handler", default=None)


def is_in_handler() -> bool:
    """Return whether the caller is a running handler, or a task that one has started."""
    return (task := _HANDLER.get()) is not None and not task.done()


class Unfinished(Enum):
    """Why a message must not be acknowledged."""

    SKIPPED = auto()  # it has finally failed, but could not be stored as a dead letter
    INTERRUPTED = auto()  # by a shutdown or a removal


class Retry(NamedTuple):
    """The result of a failed attempt that is to be repeated after `delay` seconds."""

    delay: float
    failure: Failure


class Registration(NamedTuple):
    """A handler with its options."""

    handler: Handler
    policy: RetryPolicy


@dataclass(eq=False, slots=True)
class Delivery:
    """One message on its way through its handler. `attempt` is the task of the latest attempt."""

    sender_id: str
    letter: Letter
    message: MailMessage
    registration: Registration
    is_replay: bool = False
    attempt: asyncio.Task[Unfinished | Retry | None] | None = None
    retry_state: RetryState | None = None  # created at the first failure
    has_logged_postponement: bool = False
    is_discarded: bool = False  # it was marked as handled during its retries, so no further failure counts


class _RetryEntry(NamedTuple):
    """A message between its first failure and the end of its last attempt."""

    delivery: Delivery
    since: float
    failure: Failure  # the latest one


class Dispatcher:
    """Holds a member's handlers and runs them.

    Callers hold the sender's `turn` lock during `start`, `finish` and `attempt`, but not during `retry`.

    Attributes
    ----------
    epoch
        Changes whenever the holders of skipped messages should offer them again.
    running
        The task of each sender's running handler, by peer id.
    overflow
        The failed messages that could not be stored as dead letters.
    on_success
        Is called with the peer id at the other end of each message.
    """

    def __init__(
        self,
        protocol: Protocol,
        members: MemberList,
        store: Store,
        dead_letters: DeadLetterStore,
        crashes: Crashes,
        counts: Counter[str],
    ) -> None:
        self.epoch = randomness.token(EPOCH_BYTES)
        self.running: dict[str, asyncio.Task[Any]] = {}
        self.overflow = Overflow(dead_letters)
        self.on_success: Callable[[str], object] = lambda peer_id: None
        self._protocol = protocol
        self._members = members
        self._store = store
        self._dead_letters = dead_letters
        self._crashes = crashes
        self._counts = counts
        self._gate = protocol.node._gate
        self._registrations: dict[str, Registration] = {}
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._is_open = False
        self._closed = asyncio.Event()
        self._isolated: Delivery | None = None  # the suspected poison message that runs alone
        self._isolated_until = 0.0
        self._retries: dict[str, _RetryEntry] = {}  # by message id
        # With an epoch of their own, a sender's first replay is a suspect after a crash, like its first new message.
        self._replay_epoch = b"replay"
        self._throttle = LogThrottle(10, 60.0)
        self._retry_throttle = LogThrottle(10, 60.0)

    def open(self) -> None:
        """Accept messages. Both stores must be loaded."""

        def is_finished(message_id: str) -> bool:
            is_acknowledged = self._store.is_handled(sender_of(message_id), Serial.of(message_id))
            return is_acknowledged and message_id not in self._dead_letters.requested

        self._crashes.open(is_finished)
        self._is_open = True
        self._closed = asyncio.Event()
        self.overflow = Overflow(self._dead_letters)
        self._renew_epoch()

    def stop_accepting(self) -> None:
        """Start no more handlers, and end the waits for retries."""
        self._is_open = False
        if not self._protocol.has_outlived_its_loop:
            self._closed.set()

    def close(self) -> None:
        """Record that the shutdown was graceful."""
        if not self.running:  # a handler that stops the mesh may go on to end the process
            self._crashes.close()

    def assign(self, message_type: str, handler: Handler, policy: RetryPolicy) -> None:
        """Set the handler of a type."""
        handler = warning_if_blocking(handler, f"the handler of {message_type!r}", logger)
        self._registrations[message_type] = Registration(handler, policy)
        self._renew_epoch()

    def registration_for(self, message_type: str) -> Registration | None:
        """Return the handler that gets messages of a type."""
        return self._registrations.get(message_type) or self._registrations.get(DEFAULT_TYPE)

    def report_missing_handler(self, message_type: str) -> None:
        """Log a warning, unless the type gets a handler soon."""
        self._protocol.call_later(_MISSING_HANDLER_S, partial(self._warn_if_unhandled, message_type))

    async def recall_unstored(self) -> None:
        """Have the messages that found no room among the dead letters offered again, if there may be room now."""
        if await self.overflow.check_for_room():
            self._renew_epoch()

    def retrying(self) -> list[Retrying]:
        """Return the messages that are being retried, in the order of their first failures."""
        return [
            Retrying(each.message.id, each.message.sender, each.message.type, each.letter.payload, *failure)
            for each, _, failure in self._retries.values()
            if self._is_wanted(each)
        ]

    def count_stuck(self) -> int:
        """Return the number of messages that have been retrying for a long time."""
        threshold = clock.monotonic() - _STUCK_AFTER_S
        return sum(entry.since < threshold for entry in list(self._retries.values()))

    def discard(self, message_id: str) -> bool:
        """End a new message's retries, and return whether it had any. The caller then flushes the store.

        An attempt that is running goes on, and keeps its sender's turn.
        """
        entry = self._retries.get(message_id)
        if entry is None or entry.delivery.is_replay or entry.delivery.is_discarded:
            return False
        delivery = entry.delivery
        delivery.is_discarded = True
        self._store.note_received(delivery.sender_id, delivery.letter.serial)
        logger.warning("%.300r is discarded on request, after failing with %r", delivery.message, entry.failure.error)
        return True

    def accepts_from(self, sender_id: str) -> bool:
        """Return whether a handler may start for a message of this sender."""
        if not self._is_open or self._members.own.is_removed:
            return False
        return self._gate.accepts_work or (self._is_lost_at_stop(sender_id) and not self._gate.is_closed)

    def turn(self, sender_id: str) -> asyncio.Lock:
        """Return the lock that lets a sender's messages run one at a time. Await `until_ready` after acquiring it."""
        return self._turns.setdefault(sender_id, asyncio.Lock())

    async def until_ready(self, sender_id: str) -> None:
        """Wait until the member has started, and no handler of this sender is left from before."""
        if self._gate.is_starting:
            await self._gate.until_started()
        if earlier := self.running.get(sender_id):  # it has stopped the mesh, and started it again
            await asyncio.wait([earlier])

    def start(self, delivery: Delivery) -> bool:
        """Try to handle a message without waiting, and return whether that has worked. If not, await `finish`."""
        if (self._crashes.counts or self.overflow.failures) and self._needs_checks(delivery.message.id):
            return False
        task = delivery.attempt = start_eagerly(self._run_handler(delivery))
        return task.done() and not task.cancelled() and task.exception() is None and task.result() is None

    async def finish(self, delivery: Delivery, may_begin: Callable[[], bool]) -> Unfinished | Retry | None:
        """Complete the first attempt. Return None if the message is handled or stored as a dead letter.

        `may_begin` can call off an attempt that has had to wait.
        """
        if delivery.attempt is None:
            return await self.attempt(delivery, may_begin)
        return await self._result_of(delivery, delivery.attempt)

    async def retry(
        self, delivery: Delivery, first: Retry, turn: Callable[[], AbstractAsyncContextManager[None]]
    ) -> Unfinished | None:
        """Run the attempts that follow a first failure, and return as `finish` does.

        `turn` acquires the sender's turn for each attempt.
        """
        message_id = delivery.message.id
        since = clock.monotonic()
        if delivery.is_replay:  # the next replay can overtake this one, so it must be a suspect too
            self._replay_epoch = message_id.encode()
        result: Unfinished | Retry | None = first
        try:
            while isinstance(result, Retry):
                self._retries[message_id] = _RetryEntry(delivery, since, result.failure)
                await self._wait_for_retry(delivery, result.delay)
                if self._is_lost_at_stop(delivery.sender_id) and not self._gate.accepts_work:
                    return await self._give_up(delivery, result.failure)
                # The handler may have modified the payload.
                delivery.message = replace(delivery.message, payload=cbor.decode(delivery.letter.payload))
                async with turn():
                    result = await self.attempt(delivery)
        finally:
            self._retries.pop(message_id, None)
        if delivery.is_discarded:
            self._crashes.forget(message_id)
            return None
        return result

    def _renew_epoch(self) -> None:
        self.epoch = randomness.token(EPOCH_BYTES)

    def _is_lost_at_stop(self, sender_id: str) -> bool:
        """Return whether the sender is this member and is ephemeral, so that nobody could redeliver after a restart."""
        return sender_id == self._members.own.peer_id and not self._store.has_folder

    def _is_wanted(self, delivery: Delivery) -> bool:
        """Return whether a delivery should go on. A shutdown, a removal or a discard cancels it."""
        if delivery.is_discarded or not self.accepts_from(delivery.sender_id):
            return False
        if delivery.is_replay:
            return delivery.message.id in self._dead_letters.requested
        return not self._members.is_removed(delivery.sender_id)

    # -- before an attempt

    def _needs_checks(self, message_id: str) -> bool:
        """Return whether a message must go through `attempt` instead of the fast path in `start`."""
        is_suspect = self._crashes.counts.get(message_id, 0) >= ALONE_AFTER
        return is_suspect or self._isolated is not None or message_id in self.overflow.failures

    async def attempt(
        self, delivery: Delivery, may_begin: Callable[[], bool] = lambda: True
    ) -> Unfinished | Retry | None:
        """Make one attempt, unless the message has finally failed before, is a poison message, or is cancelled."""
        message = delivery.message
        if message.id in self.overflow.failures and not delivery.is_replay:
            return await self._give_up(delivery, self.overflow.failures[message.id])
        if self._crashes.counts.get(message.id, 0) >= MAX_CRASHES:
            error = f"the process has ended {MAX_CRASHES} times under its handler"
            logger.error("%.500r has failed, because %s", message, error)
            return await self._give_up(delivery, Failure(error, clock.wall()))
        try:
            await self._wait_for_isolation(delivery)
            if not (self._is_wanted(delivery) and may_begin()):
                return Unfinished.INTERRUPTED
            delivery.registration = self.registration_for(message.type) or delivery.registration
            delivery.attempt = start_eagerly(self._run_handler(delivery))
            return await self._result_of(delivery, delivery.attempt)
        finally:
            if self._isolated is delivery:
                self._isolated = None

    async def _wait_for_isolation(self, delivery: Delivery) -> None:
        """Let a message that has met several crashes run alone, so that the next one is blamed on no other message."""

        def is_other_isolated() -> bool:
            return self._isolated is not None and clock.monotonic() < self._isolated_until

        await poll_until(lambda: not (is_other_isolated() and self._is_open))
        if self._crashes.counts.get(delivery.message.id, 0) >= ALONE_AFTER:
            self._isolated = delivery
            self._isolated_until = math.inf
            await poll_until(lambda: not (self.running and self._is_open), _SLOW_HANDLER_S)
            # Handlers that are still running must not be blamed if the suspect crashes the process.
            self._crashes.take_back(self._crashes.running)
            self._isolated_until = clock.monotonic() + _SLOW_HANDLER_S

    async def _wait_for_retry(self, delivery: Delivery, delay: float) -> None:
        retry_at = clock.monotonic() + delay
        interval = _REPLAY_CHECK_INTERVAL_S if delivery.is_replay else _CHECK_INTERVAL_S
        await asyncio.sleep(0)  # even `retry_delay=0` must let other code run
        while self._gate.accepts_work and self._is_wanted(delivery) and (left := retry_at - clock.monotonic()) > 0:
            await is_set_within(self._closed, min(left, interval))
            self._warn_if_postponed(delivery)

    # -- an attempt

    async def _run_handler(self, delivery: Delivery) -> Unfinished | Retry | None:
        """Run the handler once, and record the result.

        Both happen in one task, because a handler that stops the mesh outlives the caller of `finish`.
        """
        sender_id = delivery.sender_id
        message = delivery.message
        task = asyncio.current_task()
        assert task is not None
        assert sender_id not in self.running, "the messages of one sender are handled one at a time"
        _HANDLER.set(task)
        self.running[sender_id] = task
        self._crashes.before_handler(sender_id, self._replay_epoch if delivery.is_replay else self.epoch, message.id)
        try:
            try:
                if (result := delivery.registration.handler(message)) is not None and inspect.isawaitable(result):
                    await self._with_warning(result, message)
            except asyncio.CancelledError:
                self._warn("The handler of %.300r was cancelled, so the message will be redelivered", message)
                raise
            except user_errors() as error:
                return await self._after_exception(delivery, ungrouped(error))
            if delivery.is_replay:
                await self._finish_replay(message, None)
            elif not self._mark_handled(delivery):
                await self._store.flush()
            if self._crashes.counts:
                self._crashes.after_handler(message.id, None)
        except asyncio.CancelledError:
            self._crashes.after_cancellation(message.id)
            raise
        except BaseException as error:
            self._crashes.after_handler(message.id, error)
            raise
        finally:
            del self.running[sender_id]
        return None

    async def _with_warning(self, handling: Any, message: MailMessage) -> None:
        """Await an async handler, and log a warning if it is slow."""
        text = "The handler of %.300r has not returned for %g s, and later mail waits for it"
        loop = self._protocol.node._runtime.loop or asyncio.get_running_loop()
        warning = loop.call_later(_SLOW_HANDLER_S, self._warn, text, message, _SLOW_HANDLER_S)
        try:
            await handling
        finally:
            warning.cancel()

    async def _result_of(
        self, delivery: Delivery, attempt: asyncio.Task[Unfinished | Retry | None]
    ) -> Unfinished | Retry | None:
        """Wait for an attempt. Cancelling this call cancels it too, unless its handler is stopping the mesh."""
        if not attempt.done():
            # Awaiting the task itself would not tell a leaked `CancelledError` from a cancellation of this task.
            ended = attempt.get_loop().create_future()
            attempt.add_done_callback(lambda _: None if ended.done() else ended.set_result(None))
            try:
                await ended
            except asyncio.CancelledError:
                if attempt not in self._gate.stoppers:
                    attempt.cancel()
                    await asyncio.wait([attempt])
                    if not attempt.cancelled():
                        attempt.exception()  # or asyncio would log a `SystemExit` as never retrieved
                raise
        try:
            return attempt.result()
        except Exception, SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:
            return await self._after_abort(delivery, error)

    def _mark_handled(self, delivery: Delivery) -> bool:
        """Record a message as handled. Return False if the store must be flushed before it is acknowledged."""
        self._counts["received"] += 1
        self.on_success(delivery.sender_id)
        return self._store.note_received(delivery.sender_id, delivery.letter.serial)

    # -- after a failure

    async def _after_exception(self, delivery: Delivery, error: BaseException) -> Unfinished | Retry | None:
        """Decide between a retry, a redelivery after the next start, and a dead letter."""
        message = delivery.message
        policy = delivery.registration.policy
        delivery.retry_state = delivery.retry_state or RetryState()
        delay = delivery.retry_state.after_exception(error, policy)
        self._log_failure(message, error, delay)
        is_ordinary = not isinstance(error, RetryLater | DoNotRetry)
        if is_ordinary and not self._is_lost_at_stop(delivery.sender_id):
            # Retries restart with the member, so a handler that always stops it would never use them up.
            is_retried_after_restart = delay is not None and self._gate.is_closed
            if is_retried_after_restart or await self._gate.postpones():
                self._warn("This member was stopping when its handler failed, so %.300r will be redelivered", message)
                self._crashes.after_failure_at_stop(message.id)
                return Unfinished.INTERRUPTED
        self._crashes.take_back({message.id})
        if delay is not None:
            return Retry(delay, _describe(error))
        return await self._give_up(delivery, _describe(error))

    async def _after_abort(self, delivery: Delivery, error: BaseException) -> Unfinished | Retry | None:
        """Deal with a `CancelledError`, or anything else that is no `Exception`, such as a Rust panic."""
        if not self.accepts_from(delivery.sender_id):
            return Unfinished.INTERRUPTED
        delivery.retry_state = delivery.retry_state or RetryState()
        delay = delivery.retry_state.after_abort()
        self._log_failure(delivery.message, error, delay)
        if delay is not None:
            return Retry(delay, _describe(error))
        return await self._give_up(delivery, _describe(error))

    async def _give_up(self, delivery: Delivery, failure: Failure) -> Unfinished | None:
        """Store a message as a dead letter, and only then mark it as handled."""
        message = delivery.message
        self._retries.pop(message.id, None)  # from here on, a discard must delete the dead letter
        if delivery.is_replay:
            await self._finish_replay(message, failure)
        elif not delivery.is_discarded:
            if not await self.overflow.store(message, delivery.letter.payload, failure):
                return Unfinished.SKIPPED
            if not self._mark_handled(delivery):
                await self._store.flush()
        self._crashes.forget(message.id)
        return None

    async def _finish_replay(self, message: MailMessage, failure: Failure | None) -> None:
        try:
            await self._dead_letters.finish_replay(message.id, failure)
        except OSError as cause:
            self._warn("The result of replaying %.300r is not saved yet: %s", message, cause)

    # -- logging

    def _log_failure(self, message: MailMessage, error: BaseException, delay: float | None) -> None:
        if isinstance(error, RetryLater) and delay is not None:
            return
        self._counts["handlers_failed"] += 1
        if delay is None:
            logger.error("The handler of %.300r failed", message, exc_info=error)
        elif self._retry_throttle.admit() is not None:
            logger.warning("The handler of %.300r failed, and is retried in %g s", message, delay, exc_info=error)

    def _warn_if_postponed(self, delivery: Delivery) -> None:
        state = delivery.retry_state
        if state is None or state.postponed_at is None or delivery.has_logged_postponement:
            return
        if clock.monotonic() >= state.postponed_at + _SLOW_HANDLER_S:
            delivery.has_logged_postponement = True
            consequence = "" if delivery.is_replay else ", and its sender's later messages wait for it"
            logger.warning("%.300r has been postponed for %g s%s", delivery.message, _SLOW_HANDLER_S, consequence)

    def _warn_if_unhandled(self, message_type: str) -> None:
        if self.registration_for(message_type) is None:
            self._warn("Mail of the type %.100r waits until mesh.on sets a handler for it", message_type)

    def _warn(self, text: str, *arguments: object) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, *arguments)


def _describe(error: BaseException) -> Failure:
    """Return what a dead letter records about an exception that has just been raised."""
    description = describe_error(error).encode(errors="backslashreplace").decode()  # SQLite rejects surrogates
    return Failure(description[:_MAX_ERROR_LENGTH], clock.wall())
