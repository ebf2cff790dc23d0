"""Messages that wait until their peer connects: in order, bounded for each peer, with an expiry.

When the peer connects, the pool *flushes* the queue: it sends `oldest` and calls `remove_sent` until nothing is left.
New messages must not overtake the queued ones, so their senders first call `wait_for_flush`. The flush and these
senders take turns in a `WaitQueue`, in which the lowest priority number goes first.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Callable, Coroutine, MutableSequence
from typing import Any

from peercore.base.wait_queue import WaitQueue
from peercore.pool.failure_log import logger
from peercore.pool.websocket.link import running_loop

Message = dict[str, Any]

QUEUED, FAILED, LIVE = range(3)
"""The order of sending: queued messages, then live messages whose connection failed, then other live messages."""
_LOG_INTERVAL_S = 60.0


class OfflineMessages(MutableSequence[Message]):
    """The messages that wait for one peer, oldest first; for callers a list of dicts, as in v1.2.

    `limit` is the maximum length, and `ttl` the seconds until a message expires. None sets no limit. The first
    message that is lost to either is logged at once, and later ones are summed up in one line a minute.
    """

    def __init__(self, peer_id: str, limit: int | None, ttl: float | None, clock: Callable[[], float]) -> None:
        self._peer_id = peer_id
        self._items: deque[tuple[float, Message]] = deque()  # each message with the time at which it was queued
        self._limit = limit
        self._ttl = ttl
        self._clock = clock
        self.dropped = 0
        self.expired = 0
        self._unlogged: Counter[str] = Counter()  # lost messages by their cause
        self._next_log_at = -math.inf
        self._waiters: WaitQueue | None = None  # the flush, and the live messages that wait for its end
        self._loop: asyncio.AbstractEventLoop | None = None  # the loop of the waiters

    def start_flush(self, flush: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start the task that sends the queued messages. Live messages wait for its end."""
        if self._waiters is None or self._loop is not running_loop():  # the waiters of a closed loop never leave
            self._waiters = WaitQueue()
            self._loop = running_loop()
        waiters = self._waiters
        waiter = self._waiters.add(QUEUED)
        task = asyncio.create_task(flush)
        task.add_done_callback(lambda _: waiters.remove(waiter))
        return task

    async def wait_for_flush(self, priority: int) -> None:
        """Wait for a flush in progress, and for the live messages that go first."""
        if (waiters := self._waiters) and self._loop is running_loop():
            waiter = waiters.add(priority)
            try:
                await waiter.wait()
            finally:
                waiters.remove(waiter)

    def put(self, message: Message) -> None:
        """Append a message. Beyond the limit the oldest is dropped."""
        self._items.append((self._clock(), message))
        self._trim()

    def oldest(self) -> tuple[float, Message] | None:
        """Return the oldest message that has not expired, and when it was queued."""
        self._expire()
        return self._items[0] if self._items else None

    def remove_sent(self, item: tuple[float, Message]) -> None:
        """Remove what `oldest` returned, unless it was dropped or has expired since."""
        if self._items and self._items[0] is item:
            self._items.popleft()

    def log_losses(self) -> None:
        """Log the lost messages that have not been logged yet, including those that have just expired."""
        self._expire()
        self._log()

    def _trim(self) -> None:
        while self._limit is not None and len(self._items) > self._limit:
            self._items.popleft()
            self.dropped += 1
            self._note_loss(f"more than {self._limit} were waiting (max_queued_per_peer)")

    def _expire(self) -> None:
        oldest = self._clock() - self._ttl if self._ttl is not None else None
        count = 0
        while oldest is not None and self._items and self._items[0][0] <= oldest:
            self._items.popleft()
            count += 1
        if count:
            self.expired += count
            self._note_loss(f"they expired after {self._ttl} s (queue_ttl)", count)

    def _note_loss(self, cause: str, count: int = 1) -> None:
        self._unlogged[cause] += count
        if self._clock() >= self._next_log_at:
            self._log()

    def _log(self) -> None:
        for cause, count in self._unlogged.items():
            log_dropped(self._peer_id, count, cause)
            self._next_log_at = self._clock() + _LOG_INTERVAL_S
        self._unlogged.clear()

    @property
    def lost(self) -> int:
        """The number of messages that were dropped or have expired. Removes none, so that any thread may ask."""
        removed = (
            self.dropped + self.expired
        )  # read first, so that a message that expires meanwhile is not counted twice
        oldest = -math.inf if self._ttl is None else self._clock() - self._ttl
        return removed + sum(put_at <= oldest for put_at, _ in list(self._items))

    @property
    def waiting(self) -> int:
        """The number of messages that have not expired. Removes none, so that any thread may ask."""
        oldest = -math.inf if self._ttl is None else self._clock() - self._ttl
        return sum(put_at > oldest for put_at, _ in list(self._items))

    def insert(self, index: int, value: Message) -> None:
        """As list.insert; the message's time to live begins now."""
        self._items.insert(index, (self._clock(), value))
        self._trim()

    def __len__(self) -> int:
        self._expire()
        return len(self._items)

    def __getitem__(self, index: int | slice) -> Any:
        self._expire()
        if isinstance(index, slice):
            return [message for _, message in self._items][index]
        return self._items[index][1]

    def __setitem__(self, index: int | slice, value: Any) -> None:
        if isinstance(index, slice):
            messages = list(self)
            messages[index] = value
            self._items = deque((self._clock(), message) for message in messages)
            self._trim()
        else:
            self._items[index] = (self._items[index][0], value)

    def __delitem__(self, index: int | slice) -> None:
        if isinstance(index, slice):
            items = list(self._items)
            del items[index]
            self._items = deque(items)
        else:
            del self._items[index]

    def __eq__(self, other: object) -> bool:
        return list(self) == list(other) if isinstance(other, (list, OfflineMessages)) else NotImplemented

    def __repr__(self) -> str:
        return repr(list(self))


def log_dropped(peer_id: str, count: int, cause: str) -> None:
    """Warn that queued messages will never be sent."""
    text = "Dropped %d of the messages queued for the WebSocket of %s, because %s"
    logger.warning(text, count, peer_id, cause, extra={"peer_id": peer_id})
