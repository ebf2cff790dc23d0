"""One connection of the WebSocket pool, and helpers for tasks that may belong to another event loop."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from peercore.base.logs import get_logger

logger = get_logger("services.connection_pool")

_MAX_PINGS = 8

running_loop: Callable[[], asyncio.AbstractEventLoop | None] = asyncio._get_running_loop
"""Returns the loop that runs in this thread, or None."""


class Heartbeat(dict[str, Any]):
    """A ping of this pool: sent outside the rate limit, never queued."""


QUEUED, FAILED, LIVE = range(3)
"""Send priorities: queued messages, a live one whose connection failed, the other live ones."""


@dataclass
class Redial:
    """How the pool opens a peer's connection again, and the back-off since its last stable connection."""

    options: dict[str, Any] = field(default_factory=dict, repr=False)  # keywords for `open_websocket`
    delays: int = 0  # how often the pool has waited; each delay doubles the one before
    attempts: int = 0  # the attempts that count towards `max_reconnect_attempts`
    rejected: bool = False  # the server accepted the last connection, and closed it at once


class Link:
    """A socket that was accepted or opened, until it is closed or another takes its place.

    websocket: any object with async `send_json`, `receive_json`, `close`. loop: the event loop that it belongs to, the
    one that ran when it came; None if none did.
    last_traffic: monotonic seconds. flushing: the task that sends what was queued.
    received: what the metrics counted when last looked at; callers that read the socket themselves count only there.
    redial: how this side opened it, and opens it again; None for one that was accepted.
    stable_timer: the timer after which one that this side opened counts as stable; None from then on.
    pings: when each ping that has no pong yet went out, by its timestamp.
    dropped_by_pool: the pool disconnects a silent peer; a `connect` in progress continues.
    """

    __slots__ = (
        "pings",
        "closing",
        "flush_task",
        "dropped_by_pool",
        "last_traffic",
        "loop",
        "stable_timer",
        "received",
        "redial",
        "websocket",
    )

    def __init__(self, websocket: Any, now: float, received: int, *, redial: Redial | None = None) -> None:
        self.websocket = websocket
        self.loop = running_loop()
        self.last_traffic = now
        self.received = received
        self.redial = redial
        self.dropped_by_pool = False
        self.stable_timer: asyncio.TimerHandle | None = None
        self.flush_task: asyncio.Task[None] | None = None
        self.closing: asyncio.Task[None] | None = None
        self.pings: dict[str, float] = {}

    @property
    def has_unread(self) -> bool:
        """Whether the socket has unread messages. The pool knows that only of an outgoing connection."""
        return self.redial is not None and bool(self.websocket._has_message())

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

    def close_soon(self, begin: Callable[[Link], object]) -> bool:
        """Call `begin(self)` on the socket's own loop: now, or as soon as that runs. False: there is none any more."""
        if self.loop is None:
            return False
        if running_loop() is self.loop:
            begin(self)
            return True
        try:
            self.loop.call_soon_threadsafe(begin, self)
        except RuntimeError:
            return False
        return True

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
    if not any(tasks):
        return awaited
    here = running_loop()
    current = asyncio.current_task(here) if here is not None else None
    for task in tasks:
        if task is None or task is current or task.done():
            continue
        loop = task.get_loop()
        if loop is here:
            task.cancel()
            awaited.append(task)
        else:
            with contextlib.suppress(RuntimeError):  # its loop is closed
                loop.call_soon_threadsafe(task.cancel)
    return awaited
