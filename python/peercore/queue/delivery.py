"""DeliveryWorker: sends what the persistent queue holds, until it is delivered or given up (faults P6, P8, P24)."""

from __future__ import annotations

import asyncio
import itertools
import math
import os
import time
from collections.abc import Callable
from types import TracebackType
from typing import Any

from peercore.queue.delivery_send import Send, Sender
from peercore.queue.delivery_session import DeliverySession
from peercore.queue.delivery_settings import Counters, LeasingQueue, Settings

_ORDERS = ("recipient", "none")
_numbers = itertools.count(1)


class DeliveryWorker:
    """Takes messages out of a queue, calls `send` for each, and records what became of them.

    queue: PersistentOfflineQueue. Several workers, in any number of processes, may serve one file.
    send: `send(message: QueuedMessage) -> bool`, async or plain. A truthy result means delivered; a falsy one or an
        exception is a failed attempt, whose text is recorded. Plain functions run in the loop's default executor, which
        has min(32, processors + 4) threads unless the program sets another.
    concurrency: most sends at once (int >= 1).
    per_recipient: most messages claimed for one recipient at a time (int >= 1); then others have their turn.
    lease_seconds: how long a claimed message is kept from other workers (> 0). Renewed three times in that time while
        the worker lives; after its death the message is sent again once the lease has run out.
    order: "recipient": one send at a time to a recipient, by priority, creation time and row; the next one begins when
        the last one's outcome is on disk. A message that failed holds back the later ones until its retry is due or it
        is dead. A message of a higher priority that arrives while others of its recipient are claimed comes after
        those. "none": up to `per_recipient` sends at once to a recipient, and failed ones hold nothing back.
    poll_interval: seconds between looks for what was stored through other queue objects and by other processes (> 0).
        What `queue` itself stores, and peers it marks online, wake the worker at once; retries are sent when due, or up
        to a second later where thousands of recipients wait.
    send_timeout: seconds from the call of `send` until it is cancelled and counts as failed (> 0; None: no limit).
    drain_timeout: seconds `stop` waits for sends in progress before it cancels them (>= 0; None: no limit).
    on_delivered(message), on_failed(message, error), on_dead(message, error): hooks, plain (called on the loop: keep
        them short) or async. `on_failed` is for attempts that will be repeated, `on_dead` for the last one; `error` is
        the recorded text. A hook that raises is logged, and delivery goes on. A hook may be missed when the process
        dies or `stop` runs out of time.
    cleanup_interval: seconds between calls of `queue.cleanup_expired()` (> 0; None: never).
    name: of this worker in leases and logs.

    Delivery is at least once. A message whose sender died, or whose outcome could not be recorded, is sent again:
    `message.message_id` is the same every time, and receivers use it to recognise what they have had already. A plain
    `send` that is cut off, by `send_timeout` or by `stop`, goes on in its thread and may overlap with the next attempt.

    A message that kills its worker ends as a dead letter. Those that a dead worker may have been sending are sent again
    one at a time, and nothing else meanwhile (for up to 10 s each). Only a death during such a send counts as a failed
    attempt; the fifth is the last, whatever `max_retries` says.

    Errors of the queue (file locked, disk full) are logged once as they begin and once as they end; the worker tries
    again meanwhile. Corrupt rows are dead-lettered by the queue and counted here.

    Belongs to the event loop that called `start`, but for `stop`; may be started again after `stop`, on another loop as
    well. Raises ValueError and TypeError for arguments out of range.
    Source: contract persistent_offline_queue, part D (P6, P8, P9, P24, P26) and part E (leasing).
    """

    def __init__(
        self,
        queue: LeasingQueue,
        send: Send,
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
        if not hasattr(queue, "_claim"):
            raise TypeError(f"queue must be a PersistentOfflineQueue, not {type(queue).__name__}")
        if order not in _ORDERS:
            raise ValueError(f"order must be one of {_ORDERS}, got {order!r}")
        for hook_name, hook in (("on_delivered", on_delivered), ("on_failed", on_failed), ("on_dead", on_dead)):
            if hook is not None and not callable(hook):
                raise TypeError(f"{hook_name} must be callable, not {type(hook).__name__}")
        self._queue = queue
        self._sender = Sender(send)
        self._settings = Settings(
            name=name if name is not None else f"DeliveryWorker-{next(_numbers)}",
            concurrency=_count("concurrency", concurrency),
            per_recipient=_count("per_recipient", per_recipient),
            lease_seconds=_seconds("lease_seconds", lease_seconds),
            in_order=order == "recipient",
            poll_interval=_seconds("poll_interval", poll_interval),
            send_timeout=None if send_timeout is None else _seconds("send_timeout", send_timeout),
            drain_timeout=None if drain_timeout is None else _seconds("drain_timeout", drain_timeout, zero=True),
            cleanup_interval=None if cleanup_interval is None else _seconds("cleanup_interval", cleanup_interval),
            on_delivered=on_delivered,
            on_failed=on_failed,
            on_dead=on_dead,
            clock=self._now,
        )
        self._counters = Counters()
        self._session: DeliverySession | None = None

    @property
    def name(self) -> str:
        """The worker's name in leases and logs."""
        return self._settings.name

    @property
    def running(self) -> bool:
        """Whether it was started and not told to stop since."""
        session = self._live()
        return session is not None and not session.is_stopping

    async def start(self) -> None:
        """Begin to deliver, in the background of the running loop; nothing when it does already.

        Opens the queue's file, and raises what that raises (sqlite3.Error). Waits for the end of a run that is being
        stopped. Raises RuntimeError while the worker runs on another event loop.
        """
        await self._queue.initialize()
        while (session := self._live()) is not None:
            if session.is_stopping:
                await _over(session)
            elif session.loop is asyncio.get_running_loop():
                return
            else:
                raise RuntimeError(f"{self.name} runs on another event loop")
        owner = f"{self.name}:{os.getpid()}:{os.urandom(16).hex()}"
        self._session = DeliverySession(self._queue, self._sender, self._settings, self._counters, owner)
        self._session.start()

    async def stop(self) -> None:
        """End delivery, leaving no lease behind; nothing when not started.

        Messages that were claimed and not sent go back at once. Sends in progress have `drain_timeout` seconds, then
        they are cancelled and their messages go back as well, as untried. Cancelling `stop` ends that time early; the
        rest is done in the background. May be called from another loop than the worker's, as long as that one runs.
        Called by `send` or a hook it does not wait: the end has to wait for them.
        """
        session = self._live()
        if session is None:
            return
        session.request_stop_from_anywhere()
        if session.is_delivering(asyncio.current_task()):
            return
        try:
            await _over(session)
        except asyncio.CancelledError:
            session.hurry_from_anywhere()
            raise

    async def run(self) -> None:
        """Deliver until `stop` is called or this call is cancelled, which stops the worker first."""
        await self.start()
        session = self._live()
        try:
            if session is not None:
                await _over(session)
        finally:
            await self.stop()

    async def idle(self) -> None:
        """Wait until nothing is left to do now: nothing in progress, and nothing due by a fresh look into the file.

        Messages that wait for their retry, or for a recipient that is marked offline, or that another worker has,
        are not waited for. Raises RuntimeError when the worker does not run on this loop, or stops meanwhile.
        """
        session = self._live()
        if session is None or session.loop is not asyncio.get_running_loop():
            raise RuntimeError(f"{self.name} does not run on this event loop")
        if not await session.idle():
            raise RuntimeError(f"{self.name} was stopped")

    async def join(self) -> None:
        """Same as `idle`, by the name it has for the standard library's queues."""
        await self.idle()

    def stats(self) -> dict[str, int]:
        """What the worker has done since it was made, and what it is doing.

        claimed, delivered, retried (failed attempts that will be repeated), dead (given up), lost_leases, released
        (given back unsent), expired (past their time before their turn came), corrupt (rows given up by the queue),
        timed_out, hook_errors, queue_errors, cleaned (rows deleted); now: in_flight, waiting (claimed, not being sent),
        recipients_active.
        """
        session = self._live()
        schedule = None if session is None else session.schedule
        return {
            **vars(self._counters),
            "in_flight": 0 if schedule is None else schedule.in_flight,
            "waiting": 0 if schedule is None else schedule.waiting,
            "recipients_active": 0 if schedule is None else schedule.recipients_active,
        }

    async def __aenter__(self) -> DeliveryWorker:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.stop()

    def __repr__(self) -> str:
        state = "running" if self.running else "stopped" if self._live() is None else "stopping"
        counters = self._counters
        return (
            f"<{type(self).__name__} {self.name} {state} delivered={counters.delivered} retried={counters.retried} "
            f"dead={counters.dead}>"
        )

    def _now(self) -> float:
        """Epoch seconds of the queue's clock, by which leases and expiry are judged."""
        now_us = self._queue._now()
        return time.time() if now_us is None else now_us / 1e6

    def _live(self) -> DeliverySession | None:
        """The run that is not over yet. One whose loop was closed under it is."""
        session = self._session
        if session is None:
            return None
        if not session.ended.done():
            if not session.loop.is_closed():
                return session
            session.abandon()
        self._session = None
        return None


async def _over(session: DeliverySession) -> None:
    await asyncio.shield(asyncio.wrap_future(session.ended))


def _count(name: str, value: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if value < 1:
        raise ValueError(f"{name} must be at least 1, got {value}")
    return value


def _seconds(name: str, value: float, *, zero: bool = False) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise TypeError(f"{name} must be a number of seconds, not {type(value).__name__}")
    if not math.isfinite(value) or value < 0 or (value == 0 and not zero):
        raise ValueError(f"{name} must be a finite number of seconds {'>= 0' if zero else '> 0'}, got {value!r}")
    return float(value)
