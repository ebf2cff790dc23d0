"""DeliveryWorker: an outbox on the persistent queue."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from peercore.base import life_cycle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_choice, check_int, check_seconds
from peercore.outbox.outbox import Outbox, Settings
from peercore.outbox.schedule import Phase
from peercore.outbox.sender import Sender, call_hook
from peercore.outbox.store import SendResult, Verdict
from peercore.queue.full_disk import FullDiskStore

if TYPE_CHECKING:
    from peercore.queue.messages import QueuedMessage
    from peercore.queue.offline_queue import PersistentOfflineQueue

logger = get_logger("services.persistent_offline_queue")

_COUNTERS = (
    "claimed delivered retried dead lost_leases released expired corrupt timed_out hook_errors cleaned queue_errors"
)
_numbers = itertools.count(1)


@monitored
class DeliveryWorker:
    """Takes messages out of a queue, calls `send` for each, and records the results.

    Delivery is at least once: a message whose sender died, or whose result could not be recorded, is sent again with
    the same `message_id`, by which receivers recognise it. A plain `send` that is cut off by `send_timeout` or `stop`
    goes on in its thread and may overlap with the next attempt.

    A message that kills its worker ends as a dead letter. Those that a dead worker may have been sending are sent again
    one at a time, and nothing else meanwhile (for up to 10 s each). Only a death during such a send counts as a failed
    attempt; the fifth is the last, whatever `max_retries` says.

    While the queue fails (file locked, server away) the worker keeps trying, and logs the beginning and the end. On a
    full disk it goes on delivering, and records the results when there is room. It belongs to the event loop that
    called `start`, and may be started again after `stop`, also on another loop.

    Parameters
    ----------
    queue
        Several workers, in any number of processes, may serve one file; on any number of hosts, one server.
    send
        `send(message) -> bool`, async or plain. A truthy result means delivered; a falsy one or an exception is a
        failed attempt. A plain function runs in the loop's default executor.
    concurrency, per_recipient
        Max sends at once, and max messages claimed for one recipient at a time.
    lease_seconds
        How long a claimed message is kept from other workers after this one has died.
    order
        "recipient": one send at a time to a recipient, by priority and then by age. A failed message holds back the
        later ones until it is delivered or dead. An urgent message does not overtake those that are claimed already.
        "none": up to `per_recipient` sends at once to a recipient, and a failed message holds nothing back.
    poll_interval
        Seconds between scans for what other queue objects and processes have stored. Changes through `queue`, and on
        PostgreSQL all new messages, wake the worker at once. Retries are sent when due, or up to a second later where
        thousands of recipients wait.
    send_timeout, drain_timeout
        Seconds until a send is cancelled: as a failed attempt, or as untried during `stop`. None: no limit.
    on_delivered, on_failed, on_dead
        Hooks, plain (called on the loop) or async: `on_delivered(message)`, `on_failed(message, error)` for an attempt
        that will be repeated, `on_dead(message, error)` for the last one. What they raise is logged. A hook may be
        missed when the process dies or `stop` runs out of time.
    cleanup_interval
        Seconds between calls of `queue.cleanup_expired()`. None: never.
    name
        Of this worker, in leases and logs.

    Raises
    ------
    TypeError, ValueError
        For an argument of the wrong type or out of range.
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
        name: str | None = None,
    ) -> None:
        if not hasattr(queue, "_outbox_store"):
            raise TypeError(f"queue must be a PersistentOfflineQueue, not {type(queue).__name__}")
        hooks = {"on_delivered": on_delivered, "on_failed": on_failed, "on_dead": on_dead}
        for argument, function in {"send": send, **hooks}.items():
            if not callable(function) and (function is not None or argument == "send"):
                raise TypeError(f"{argument} must be callable, not {type(function).__name__}")
        self._queue = queue
        self._sender = Sender(send)
        self._hooks = {"delivered": on_delivered, "retry": on_failed, "dead": on_dead}
        self._settings = Settings(
            name=name if name is not None else f"DeliveryWorker-{next(_numbers)}",
            logger=logger,
            on_result=self._report,
            concurrency=check_int("concurrency", concurrency),
            per_recipient=check_int("per_recipient", per_recipient),
            in_order=check_choice("order", order, ("recipient", "none")) == "recipient",
            lease_s=check_seconds("lease_seconds", lease_seconds),
            poll_s=check_seconds("poll_interval", poll_interval),
            cleanup_s=_optional_seconds("cleanup_interval", cleanup_interval),
            send_timeout_s=_optional_seconds("send_timeout", send_timeout),
            drain_timeout_s=_optional_seconds("drain_timeout", drain_timeout, allow_zero=True),
        )
        self._counters = Counter(dict.fromkeys(_COUNTERS.split(), 0))
        self._outbox: Outbox | None = None

    @property
    def name(self) -> str:
        """The worker's name in leases and logs."""
        return self._settings.name

    @property
    def running(self) -> bool:
        """Whether it was started and not told to stop since."""
        outbox = self._live()
        return outbox is not None and not outbox.is_stopping

    async def start(self) -> None:
        """Begin to deliver in the background, after a `stop` in progress has ended. Does nothing if it runs already.

        Raises
        ------
        sqlite3.Error
            If the queue's file cannot be opened.
        RuntimeError
            If the worker runs on another event loop.
        """
        await self._queue.initialize()
        while (outbox := self._live()) is not None:
            if outbox.is_stopping:
                await outbox.wait()
            elif outbox.loop is asyncio.get_running_loop():
                return
            else:
                raise RuntimeError(f"{self.name} runs on another event loop; stop it first")
        self._store = FullDiskStore(self._queue, self.name, self._counters, self._claimed)
        self._outbox = Outbox(self._store, self._sender, self._settings, self._counters)

    async def stop(self) -> None:
        """End delivery and release every lease. Does nothing if it does not run.

        Sends in progress have `drain_timeout` seconds; cancelling `stop` ends that time early. May be called from
        another loop while the worker's runs. Called by `send` or a hook, it does not wait.
        """
        if (outbox := self._live()) is None:
            return
        store = self._store
        outbox.request_stop()
        if not outbox.is_caller():
            try:
                await outbox.wait()
            except asyncio.CancelledError:
                outbox.abort()
                raise
            if left := await store.flush():
                text = "%s: the results of %d messages could not be recorded: they will be sent again"
                logger.warning(text, self.name, left, extra={"worker": self.name})

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def run(self) -> None:
        """Deliver until `stop` is called or this call is cancelled, which stops the worker first."""
        await self.start()
        try:
            if (outbox := self._live()) is not None:
                await outbox.wait()
        finally:
            await self.stop()

    async def idle(self) -> None:
        """Wait until nothing is in progress, and a new scan of the file finds nothing due.

        It does not wait for future retries, for recipients that are marked offline, or for other workers.

        Raises
        ------
        RuntimeError
            If the worker does not run on this loop, or stops meanwhile.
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
        """Return what the worker has done since it was made, and what it is doing.

        Totals: claimed, delivered, retried (failed attempts that will be repeated), dead, lost_leases, released
        (unsent), expired (while claimed), corrupt (unreadable rows), timed_out, hook_errors, queue_errors, cleaned
        (rows deleted). Now: in_flight, waiting (claimed, not being sent), recipients_active.
        """
        outbox = self._live()
        gauges = ("in_flight", "waiting", "recipients_active")
        return {**self._counters, **{name: getattr(outbox.schedule, name) if outbox else 0 for name in gauges}}

    def __repr__(self) -> str:
        state = "running" if self.running else "stopped" if self._live() is None else "stopping"
        counts = " ".join(f"{name}={self._counters[name]}" for name in ("delivered", "retried", "dead"))
        return f"<{type(self).__name__} {self.name} {state} {counts}>"

    def _live(self) -> Outbox | None:
        outbox = self._outbox
        return None if outbox is None or outbox.has_ended() else outbox

    def _claimed(self) -> list[QueuedMessage]:
        leases = self._outbox.schedule.leases if self._outbox is not None else {}
        return [lease.message for lease in leases if lease.phase is not Phase.REPORTING]

    async def _report(self, message: QueuedMessage, verdict: Verdict, result: SendResult) -> None:
        name, message_id, peer_id = self.name, message.message_id, message.recipient_id
        if verdict == "dead":
            extra = {"worker": name, "message_id": message_id, "peer_id": peer_id}
            logger.warning(
                "%s: message %s for %.200r given up: %s", name, message_id, peer_id, result.error, extra=extra
            )
        if (hook := self._hooks[verdict]) is None or self._outbox is None or self._outbox.is_aborted:
            return
        arguments = (message,) if result.error is None else (message, result.error)
        if (error := await call_hook(hook, *arguments)) is not None:
            self._counters["hook_errors"] += 1
            extra = {"worker": name, "message_id": message_id}
            logger.error("%s: a hook failed for message %s", name, message_id, exc_info=error, extra=extra)


def _optional_seconds(name: str, value: float | None, *, allow_zero: bool = False) -> float | None:
    return None if value is None else check_seconds(name, value, allow_zero=allow_zero)
