"""One connection of the WebSocket pool: the socket, the loop it lives on, what is known of its traffic."""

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
class Reopen:
    """How this side opens a peer's connection, and how that has gone since one last proved stable.

    options: keywords for `open_websocket`. delays: waited so far, each twice the one before. attempts: those that count
    towards `max_reconnect_attempts`. turned_away: the last connection was accepted and then closed at once.
    """

    options: dict[str, Any] = field(default_factory=dict, repr=False)
    delays: int = 0
    attempts: int = 0
    turned_away: bool = False


class Link:
    """A socket that was accepted or opened, until it is closed or another takes its place.

    websocket: any object with async `send_json`, `receive_json`, `close`. loop: the event loop that it belongs to, the
    one that ran when it came; None if none did.
    last_traffic: monotonic seconds. flushing: the task that sends what was queued.
    received: what the metrics counted when last looked at; callers that read the socket themselves count only there.
    reopen: how this side opened it, and opens it again; None for one that was accepted.
    probation: the timer after which one that this side opened counts as stable; None from then on.
    pings: when each ping that has no pong yet went out, by its timestamp.
    dropped_by_pool: the pool disconnects a silent peer; a `connect` in progress continues.
    """

    __slots__ = (
        "pings",
        "closing",
        "flushing",
        "dropped_by_pool",
        "last_traffic",
        "loop",
        "probation",
        "received",
        "reopen",
        "websocket",
    )

    def __init__(self, websocket: Any, now: float, received: int, *, reopen: Reopen | None = None) -> None:
        self.websocket = websocket
        self.loop = running_loop()
        self.last_traffic = now
        self.received = received
        self.reopen = reopen
        self.dropped_by_pool = False
        self.probation: asyncio.TimerHandle | None = None
        self.flushing: asyncio.Task[None] | None = None
        self.closing: asyncio.Task[None] | None = None
        self.pings: dict[str, float] = {}

    @property
    def unread(self) -> bool:
        """Whether it has unread messages; known only for a connection that this side opened."""
        return self.reopen is not None and bool(self.websocket._has_message())

    def pinged(self, timestamp: str, now: float) -> None:
        """A ping with this timestamp went out."""
        self.pings[timestamp] = now
        while len(self.pings) > _MAX_PINGS:
            del self.pings[next(iter(self.pings))]

    def round_trip(self, message: Any, now: float) -> float | None:
        """Seconds since the ping for which `message` is ``{"type": "pong", "timestamp": <that of the ping>}``.

        None for any other message.
        """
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
        options = {} if self.reopen is None else {"receive_on": False}
        try:
            await self.websocket.close(**options)
        except Exception as error:
            logger.debug("Closing a websocket: %s: %s", type(error).__name__, error)
        finally:
            if timer is not None:
                timer.cancel()


def is_running(task: asyncio.Task[None] | None) -> bool:
    """Tell whether a task is running on this loop; one of a loop that was closed never ends."""
    return task is not None and not task.done() and task.get_loop() is running_loop()


def cancel(*tasks: asyncio.Task[Any] | None) -> list[asyncio.Task[Any]]:
    """Cancel tasks wherever they run, but not the one that asks; return those that can be waited for on this loop."""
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
