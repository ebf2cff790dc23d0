"""Messages that wait until their peer connects: in order, bounded for each peer, with an expiry."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, MutableSequence
from typing import Any

from peercore.base.wait_queue import WaitQueue

Message = dict[str, Any]


class OfflineMessages(MutableSequence[Message]):
    """The messages that wait for one peer, oldest first; for callers a list of dicts, as in v1.2.

    limit: max messages (None: no limit). ttl: seconds until a message expires (None: never). clock: returns monotonic
    seconds. waiters: the live messages that wait for a flush to end.
    """

    __slots__ = ("_clock", "_items", "_limit", "_ttl", "dropped", "expired", "loop", "waiters")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, limit: int | None, ttl: float | None, clock: Callable[[], float]) -> None:
        self._items: deque[tuple[float, Message]] = deque()
        self._limit = limit
        self._ttl = ttl
        self._clock = clock
        self.dropped = 0
        self.expired = 0
        self.waiters: WaitQueue | None = None
        self.loop: asyncio.AbstractEventLoop | None = None  # of `waiters`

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

    def _trim(self) -> None:
        while self._limit is not None and len(self._items) > self._limit:
            self._items.popleft()
            self.dropped += 1

    def _expire(self) -> None:
        oldest = self._clock() - self._ttl if self._ttl is not None else None
        while oldest is not None and self._items and self._items[0][0] <= oldest:
            self._items.popleft()
            self.expired += 1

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


class OfflineMap(dict[str, OfflineMessages]):
    """Peer id -> OfflineMessages, created on first access like v1.2's defaultdict."""

    def __init__(self, make: Callable[[], OfflineMessages]) -> None:
        super().__init__()
        self._make = make
        self._forgotten_dropped = 0
        self._forgotten_expired = 0

    def __missing__(self, peer_id: str) -> OfflineMessages:
        messages = self[peer_id] = self._make()
        return messages

    def forget(self, peer_id: str) -> None:
        """Drop a peer's messages, which count as dropped; no error for an unknown id."""
        messages = self.pop(peer_id, None)
        if messages is not None:
            self._forgotten_dropped += messages.dropped + len(messages)
            self._forgotten_expired += messages.expired

    @property
    def waiting(self) -> int:
        """Messages that wait now."""
        return sum(len(messages) for messages in self.values())

    @property
    def dropped(self) -> int:
        """Messages dropped to make room, or with their peer."""
        return self._forgotten_dropped + sum(messages.dropped for messages in self.values())

    @property
    def expired(self) -> int:
        """Messages whose time to live has ended."""
        return self._forgotten_expired + sum(messages.expired for messages in self.values())
