"""`DeliveryWorker`, which sends the messages of a persistent queue in the background.

The delivery loop itself is `peercore.outbox.outbox.Outbox`. This class validates the options, creates a new outbox at
each `start`, and turns the outbox's results into log messages and calls of the application's hooks.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from peercore._core import Lease, Phase, Schedule
from peercore.base import life_cycle, tracing
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_choice, check_int, check_seconds, read_flag
from peercore.outbox.errors import RetryLater, drop_tracebacks
from peercore.outbox.outbox import Outbox
from peercore.outbox.sender import Sender, call_hook
from peercore.outbox.settings import Settings
from peercore.outbox.store import SendResult, Verdict
from peercore.queue.expiry import WorkerExpiry
from peercore.queue.full_disk import FullDiskStore
from peercore.queue.postponement import postponement
from peercore.queue.stored_payload import parsed, parsed_before_use

if TYPE_CHECKING:
    from peercore.queue.messages import QueuedMessage
    from peercore.queue.offline_queue import PersistentOfflineQueue

logger = get_logger("services.persistent_offline_queue")

_COUNTERS = (
    "claimed delivered retried postponed dead lost_leases released expired corrupt timed_out "
    "hook_errors cleaned queue_errors"
)
_numbers = itertools.count(1)


@monitored
class DeliveryWorker:
    """Takes messages out of a queue, calls `send` for each, and records the results.

    Delivery is at least once. A message is sent again if its worker died, or if its result could not be recorded. The
    repeat has the same ``message_id``, by which a recipient can recognize it.

    If `send` fails because of an open circuit breaker, a saturated connection pool, the WebSocket pool's rate limit, or
    a 429 with ``Retry-After``, the peer has not handled the message. The worker then postpones it for 1 to 300 s, and
    does not count the attempt. This applies only if the message's ``max_retries`` exceeds 1, and the delay ends in the
    first half of its lifetime or at least 36 hours before it expires.

    A message can crash the process that sends it. So after a worker has died, the next worker records each of its
    messages before it sends the recipient's next one, and treats a recipient's first such message as suspect. It sends
    up to ``max(concurrency, 16)`` suspects one at a time, and holds back all other messages for up to 10 s in total.
    After that, it isolates only the suspects that were in flight during a second crash, and only from each other. A
    death counts as a failed attempt only for the suspect that is isolated. The fifth such death makes the message a
    dead letter, even if its ``max_retries`` is higher. With ``order="none"``, a worker with a backlog keeps its
    concurrency after one crash.

    While the queue's file is locked or its server is unreachable, the worker keeps trying. It logs the beginning and
    the end of the outage. On a full disk the worker keeps delivering, and records the results when there is room again.

    The worker runs on the event loop that called `start`. After `stop`, you can start it again on any loop.
    docs/services/queue.md shows how to use it.

    Parameters
    ----------
    queue
        The `PersistentOfflineQueue` to deliver from. Any number of workers and processes may serve one file. Workers on
        any number of hosts may serve one PostgreSQL queue.
    send
        A sync or async function that takes one message. A true result means that the message is delivered. A false
        result or an exception is a failed attempt. A sync function runs in the loop's default executor. The worker
        cannot cancel a sync function, so a call that `send_timeout` or `stop` has abandoned may overlap with the next
        attempt.

        Raise `peercore.errors.RetryLater` to postpone the message for 0.1 to 300 s without using up an attempt, or
        `peercore.errors.DoNotRetry` to make it a dead letter at once.
    concurrency
        How many sends may run at once.
    per_recipient
        How many messages of one recipient the worker may claim at a time. The worker sends the next of them while it
        records a delivery, so a crash can repeat this many. With 1, or with `on_delivered`, each delivery is recorded
        before the next send, unless `order` is ``"none"``. The worker holds at most ``concurrency * per_recipient``
        leases in all. While sends are fast, it may spread them over more than `concurrency` recipients. Once their
        payloads have about 64 MiB, each recipient gets only the one message that it can send.
    lease_seconds
        How long other workers leave a claimed message alone after this worker has died.
    order
        With ``"recipient"``, each recipient gets one message at a time, by priority and then by age. A failed message
        holds back the later messages until it is delivered or becomes a dead letter. An urgent message does not
        overtake the messages that are claimed already.

        With ``"none"``, up to `per_recipient` sends to one recipient run at once, and a failed message holds nothing
        back. If retries alone would keep a recipient busy, its later messages get half of the claims. Several busy
        recipients leave a few slots free for those that have no send running.
    poll_interval
        The seconds between scans for messages that other queue objects and processes have stored. A change that is made
        through `queue` wakes the worker at once. On PostgreSQL, every new message does. A retry is sent when it is due,
        or up to a second later if thousands of recipients are waiting. If passing over so many takes more than a tenth
        of the interval, the worker scans less often, but still about every 10 s.
    send_timeout
        The seconds after which a send is cancelled and counts as a failed attempt. None sets no limit.
    drain_timeout
        The seconds for which `stop` waits for the sends in progress. A send that is cancelled after that time does not
        count as an attempt. None sets no limit.
    on_delivered, on_failed, on_dead
        Sync or async hooks. The worker calls ``on_delivered(message)`` after a delivery, ``on_failed(message, error)``
        after a failed attempt that will be repeated, and ``on_dead(message, error)`` after the last attempt. A plain
        hook runs on the event loop. A hook's exception is logged. A call of a hook may be missed if the process dies,
        or if `stop` runs out of time.

        `on_failed` is also called when the worker postpones a message after an error, but not for `RetryLater`.
    cleanup_interval
        The seconds between calls of ``queue.cleanup_expired()``. With None, the worker never cleans up.
    dead_letter_expired
        Make dead letters of expired messages, also of offline recipients, so that they reach `on_dead` and can be
        replayed. The worker does so at each poll. While it runs, `queue` does the same before a cleanup, and when it
        needs room. A cleanup through another queue object or process can come first, and delete them. The option has no
        effect on a queue with ``return_expired``, as ``compat`` sets it, which still delivers expired messages. With
        False, expired messages stay pending until a cleanup deletes them.
    name
        The name of this worker in leases and logs.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    """

    def __init__(
        self,
        queue: PersistentOfflineQueue,
        send: Callable[[QueuedMessage], Any],
        *,
        concurrency: int = 16,
        per_recipient: int = 16,
        lease_seconds: float = 30.0,
        order: str = "recipient",
        poll_interval: float = 1.0,
        send_timeout: float | None = None,
        drain_timeout: float | None = 10.0,
        on_delivered: Callable[..., Any] | None = None,
        on_failed: Callable[..., Any] | None = None,
        on_dead: Callable[..., Any] | None = None,
        cleanup_interval: float | None = None,
        dead_letter_expired: bool = True,
        name: str | None = None,
    ) -> None:
        if not hasattr(queue, "_outbox_store"):
            raise TypeError(f"queue must be a PersistentOfflineQueue, not {type(queue).__name__}")
        hooks = {"on_delivered": on_delivered, "on_failed": on_failed, "on_dead": on_dead}
        for argument, function in {"send": send, **hooks}.items():
            if not callable(function) and (function is not None or argument == "send"):
                raise TypeError(f"{argument} must be callable, not {type(function).__name__}")
        self._queue = queue
        self._sender = Sender(send, self._send_arguments)
        self._hooks = {"delivered": on_delivered, "retry": on_failed, "postponed": on_failed, "dead": on_dead}
        self._postponement_log = LogThrottle(1, 60.0)
        keeps_expired = read_flag("dead_letter_expired", dead_letter_expired) and not queue._options.return_expired
        self._settings = Settings(
            name=name if name is not None else f"DeliveryWorker-{next(_numbers)}",
            logger=logger,
            on_result=self._report,
            concurrency=check_int("concurrency", concurrency),
            per_recipient=check_int("per_recipient", per_recipient),
            in_order=check_choice("order", order, ("recipient", "none")) == "recipient",
            record_deliveries=self._record_deliveries if on_delivered is None else None,
            lease_s=check_seconds("lease_seconds", lease_seconds),
            poll_s=check_seconds("poll_interval", poll_interval),
            cleanup_s=_optional_seconds("cleanup_interval", cleanup_interval),
            send_timeout_s=_optional_seconds("send_timeout", send_timeout),
            drain_timeout_s=_optional_seconds("drain_timeout", drain_timeout, allow_zero=True),
            postponement=postponement,
            expiry=WorkerExpiry(queue) if keeps_expired else None,
        )
        self._counters = Counter(dict.fromkeys(_COUNTERS.split(), 0))
        self._outbox: Outbox | None = None

    @property
    def name(self) -> str:
        """The worker's name in leases and logs."""
        return self._settings.name

    @property
    def running(self) -> bool:
        """Whether the worker was started and has not been told to stop since."""
        outbox = self._live()
        return outbox is not None and not outbox.life.is_stopping

    async def start(self) -> None:
        """Start to deliver messages in the background.

        The call does nothing if the worker already runs on this event loop. If a `stop` is in progress, the call waits
        for it first.

        Raises
        ------
        sqlite3.Error
            The queue cannot be opened.
        RuntimeError
            The worker runs on another event loop.
        """
        await self._queue.initialize()
        while (outbox := self._live()) is not None:
            if outbox.life.is_stopping:
                await outbox.life.wait()
            elif outbox.loop is asyncio.get_running_loop():
                return
            else:
                raise RuntimeError(f"{self.name} runs on another event loop; stop it first")
        self._store = FullDiskStore(self._queue, self.name, self._counters, self._claimed)
        with tracing.outside_spans():  # the outbox keeps this context for every message
            self._outbox = Outbox(self._store, self._sender, self._settings, self._counters)

    async def stop(self) -> None:
        """Stop delivering, and release all leases. The call does nothing if the worker is not running.

        The sends in progress get `drain_timeout` seconds to finish. Cancelling this call cancels them at once. You may
        call this method from another event loop, as long as the worker's loop is running. If `send` or a hook calls it,
        it returns without waiting.
        """
        if (outbox := self._live()) is None:
            return
        store = self._store
        outbox.life.request_stop()
        if not outbox.life.is_caller():
            try:
                await outbox.life.wait()
            except asyncio.CancelledError:
                outbox.life.abort()
                raise
            if left := await store.flush():
                text = "%s: the results of %d messages could not be recorded: they will be sent again"
                logger.warning(text, self.name, left, extra={"worker": self.name})

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def run(self) -> None:
        """Start the worker, and wait until `stop` is called. Cancelling this call also stops the worker."""
        await self.start()
        try:
            if (outbox := self._live()) is not None:
                await outbox.life.wait()
        finally:
            await self.stop()

    async def idle(self) -> None:
        """Wait until no send is in progress, and a new scan of the queue finds no message that is due.

        The call does not wait for future retries, for recipients that are marked offline or paused by a
        ``Retry-After``, or for other workers. Retries that become due meanwhile prolong it, so give it a timeout if a
        large backlog may keep failing.

        Raises
        ------
        RuntimeError
            The worker does not run on this event loop, or it stops during the wait.
        """
        outbox = self._live()
        if outbox is None or outbox.loop is not asyncio.get_running_loop():
            raise RuntimeError(f"{self.name} does not run on this event loop")
        if not await outbox.idle():
            raise RuntimeError(f"{self.name} was stopped")

    async def join(self) -> None:
        """The same as `idle`, under the name that the standard library's queues use."""
        await self.idle()

    def stats(self) -> dict[str, int]:
        """Return the worker's counters.

        These keys count events since the worker was created:

        - ``claimed``, ``delivered`` and ``dead`` count the messages that were claimed, delivered and given up.
        - ``retried`` counts the failed attempts that will be repeated.
        - ``postponed`` counts the sends that will be repeated without having used up an attempt.
        - ``timed_out`` counts the sends that exceeded `send_timeout`.
        - ``released`` counts the claimed messages that were given back unsent.
        - ``expired`` counts the messages that expired while they were claimed.
        - ``lost_leases`` counts the leases that the worker has lost.
        - ``corrupt`` counts unreadable rows, and ``cleaned`` counts the rows that cleanups have deleted.
        - ``hook_errors`` and ``queue_errors`` count the exceptions of hooks and of the queue.

        These keys describe the present:

        - ``in_flight`` is the number of sends in progress.
        - ``waiting`` is the number of claimed messages that are not being sent yet.
        - ``recipients_active`` is the number of recipients that have claimed messages.
        """
        outbox = self._live()
        return {**self._counters, **_gauges(outbox.schedule if outbox else None)}

    def __repr__(self) -> str:
        state = "running" if self.running else "stopped" if self._live() is None else "stopping"
        counts = " ".join(f"{name}={self._counters[name]}" for name in ("delivered", "retried", "dead"))
        return f"<{type(self).__name__} {self.name} {state} {counts}>"

    def _live(self) -> Outbox | None:
        """Return the outbox if it is running or still stopping, or else None."""
        outbox = self._outbox
        return None if outbox is None or outbox.has_ended() else outbox

    @staticmethod
    def _send_arguments(message: QueuedMessage) -> tuple[QueuedMessage]:
        return (parsed_before_use(message),)

    def _claimed(self) -> list[QueuedMessage]:
        """Return the messages that this worker holds, so that `FullDiskStore` does not claim them a second time."""
        leases = self._outbox.schedule.leases() if self._outbox is not None else []
        return [lease.message for lease in leases if lease.phase is not Phase.REPORTING]

    async def _record_deliveries(self, leases: list[Lease]) -> None:
        await self._store.record_deliveries(leases)

    async def _report(self, message: QueuedMessage, verdict: Verdict, result: SendResult) -> None:
        """Log a result that the store has recorded, and call its hook."""
        name = self.name
        message_id = message.message_id
        peer_id = message.recipient_id
        if verdict == "dead":
            extra = {"worker": name, "message_id": message_id, "peer_id": peer_id}
            logger.warning(
                "%s: message %s for %.200r given up: %s", name, message_id, peer_id, result.error, extra=extra
            )
        elif verdict == "postponed":
            self._log_postponement(message, result)
            if isinstance(result.exception, RetryLater):  # the application's own decision is not a failure
                return
        if (hook := self._hooks[verdict]) is None or self._outbox is None or self._outbox.life.is_aborted:
            return
        arguments = (parsed(message),) if result.error is None else (parsed(message), result.error)
        if (error := await call_hook(hook, *arguments)) is not None:
            self._log_hook_error(message, error)

    def _log_hook_error(self, message: QueuedMessage, error: BaseException) -> None:
        self._counters["hook_errors"] += 1
        extra = {"worker": self.name, "message_id": message.message_id}
        logger.error("%s: a hook failed for message %s", self.name, message.message_id, exc_info=error, extra=extra)
        drop_tracebacks(error)

    def _log_postponement(self, message: QueuedMessage, result: SendResult) -> None:
        if (omitted := self._postponement_log.admit()) is None:
            return
        logger.warning(
            "%s: message %s for %.200r postponed by %.1f s: %s%s",
            self.name,
            message.message_id,
            message.recipient_id,
            result.postpone_s,
            result.error,
            f" ({omitted} more postponements since the last report)" if omitted else "",
            extra={"worker": self.name, "message_id": message.message_id, "peer_id": message.recipient_id},
        )


def _gauges(schedule: Schedule | None) -> dict[str, int]:
    names = ("in_flight", "waiting", "recipients_active")
    return {name: 0 if schedule is None else getattr(schedule, name) for name in names}


def _optional_seconds(name: str, value: float | None, *, allow_zero: bool = False) -> float | None:
    return None if value is None else check_seconds(name, value, allow_zero=allow_zero)
