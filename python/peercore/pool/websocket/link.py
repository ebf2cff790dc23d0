"""One connection of the WebSocket pool, and helpers for tasks that may belong to another event loop.

Many servers accept a WebSocket first, and close it at once if they reject the client. A successful handshake therefore
must not reset the backoff for reconnecting. `Redial` carries the backoff from one `Link` to the next, until the pool's
timer calls `mark_stable`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from peercore.pool.breaker import CircuitBreaker
from peercore.pool.failure_log import logger

_MAX_PINGS = 8  # how many unanswered pings a link remembers
# Close codes that are no failure of the peer: normal closure, going away.
_ORDERLY = {1000, 1001}
# Close codes that do not mean a rejection, provided that the server has sent messages. The additional ones are "no
# code" (1005), "connection broken" (1006) and "service restart" (1012).
_NO_REJECTION = {*_ORDERLY, 1005, 1006, 1012}

running_loop: Callable[[], asyncio.AbstractEventLoop | None] = asyncio._get_running_loop
"""Returns the loop that runs in this thread, or None."""


class Heartbeat(dict[str, Any]):
    """A ping of this pool: sent outside the rate limit, never queued."""


@dataclass
class Redial:
    """How the pool opens a peer's connection again, and the back-off since its last stable connection."""

    options: dict[str, Any] = field(default_factory=dict, repr=False)  # keywords for `open_websocket`
    delays: int = 0  # how often the pool has waited; each delay doubles the one before
    attempts: int = 0  # the attempts that count towards `max_reconnect_attempts`
    rejected: bool = False  # the server accepted the last connection, and closed it at once


@dataclass(slots=True, eq=False, repr=False)
class Link:
    """A socket that the pool accepted, or an outgoing one that it opened, until the socket is closed or replaced."""

    websocket: Any
    loop: asyncio.AbstractEventLoop | None  # the loop that ran when the pool got the socket
    last_traffic: float  # monotonic seconds
    received: int  # `Peer.received` at the last check for idleness
    redial: Redial | None  # None for an accepted socket
    dropped_by_pool: bool = False  # the pool itself calls `disconnect`, so a `connect` in progress continues
    discards_replies: bool = False
    is_abandoned: bool = False  # the pool has warned that the receiver stopped reading
    stable_timer: asyncio.TimerHandle | None = None  # set until an outgoing connection counts as stable
    flush_task: asyncio.Task[None] | None = None  # sends the queued messages
    pings: dict[str, float] = field(default_factory=dict)  # the send time of each unanswered ping, by its timestamp

    @property
    def has_unread(self) -> bool:
        """Whether the socket has unread messages. The pool knows that only of an outgoing connection."""
        return self.redial is not None and self.websocket.has_unread

    def record_ping(self, timestamp: str, now: float) -> None:
        """Record that a ping with this timestamp was sent."""
        self.pings[timestamp] = now
        while len(self.pings) > _MAX_PINGS:
            del self.pings[next(iter(self.pings))]

    def round_trip(self, message: Any, now: float) -> float | None:
        """Return the seconds since a ping if `message` is a pong with that ping's timestamp, and otherwise None."""
        if not isinstance(message, dict) or message.get("type") != "pong":
            return None
        timestamp = message.get("timestamp")
        sent = self.pings.pop(timestamp, None) if isinstance(timestamp, str) else None
        return None if sent is None else max(now - sent, 0.0)

    def mark_stable(self, breaker: CircuitBreaker) -> None:
        """Reset the back-off, because this outgoing connection has lasted."""
        assert self.redial is not None
        self.stable_timer = None
        if self.redial.rejected:
            breaker.record_success_now()
        self.redial.delays = 0
        self.redial.attempts = 0
        self.redial.rejected = False

    def record_loss(self, error: Exception, received: int) -> bool:
        """Record for the back-off how the connection ended. Return whether that counts as a failure of the peer.

        `received` is the current value of `Peer.received`, which shows whether messages have arrived.
        """
        code = getattr(error, "code", None)
        redial = self.redial
        if redial is None or self.stable_timer is None:  # an accepted connection, or one that had become stable
            return code not in _ORDERLY
        self.stable_timer.cancel()
        served = code in _NO_REJECTION and (self.has_unread or received != self.received)
        if served:  # the connection was short but useful: the delays keep growing, and the pool does not give up
            redial.attempts = 0
        rejected_again = redial.rejected and not served
        redial.rejected = not served
        return rejected_again or code not in _ORDERLY

    async def close(self, timeout: float | None) -> None:
        """Close the socket, and only log errors. It needs a task of its own, which ends after `timeout` seconds."""
        task = asyncio.current_task()
        assert task is not None
        timer = None if timeout is None else task.get_loop().call_later(timeout, task.cancel)
        # A peer's one reader must not wait on this connection while the next one has messages.
        options = {} if self.redial is None else {"receive_on": False}
        try:
            await self.websocket.close(**options)
        except Exception as error:
            logger.debug("Closing a websocket: %s: %s", type(error).__name__, error)
        finally:
            if timer is not None:
                timer.cancel()


def is_running(task: asyncio.Task[None] | None) -> bool:
    """Return whether a task is running on this loop. A task of a closed loop is never done."""
    return task is not None and not task.done() and task.get_loop() is running_loop()


def cancel(*tasks: asyncio.Task[Any] | None) -> list[asyncio.Task[Any]]:
    """Cancel tasks on any loop, except the calling task. Return the cancelled tasks of this loop."""
    awaited: list[asyncio.Task[Any]] = []
    for task in tasks:
        if task is None or task.done():
            continue
        if (loop := task.get_loop()) is not running_loop():
            with contextlib.suppress(RuntimeError):  # the task's loop is closed
                loop.call_soon_threadsafe(task.cancel)
        elif task is not asyncio.current_task(loop):
            task.cancel()
            awaited.append(task)
    return awaited


async def wait_for_tasks(tasks: list[asyncio.Task[None]], timeout: float | None = None) -> None:
    """Wait until the tasks of this loop have ended, or `timeout` seconds have passed."""
    if running := [task for task in tasks if task.get_loop() is running_loop()]:
        await asyncio.wait(running, timeout=timeout)
