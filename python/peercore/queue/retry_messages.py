"""The messages of the in-memory `MessageQueue`, and a view that imitates v1.2's private `_queue`.

v1.2 keeps its messages in a deque, which applications read and change. We keep each `QueuedMessage` in a `MessageEntry`
of a `MemoryStore`, and `WaitingView` presents that store as such a deque.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, NamedTuple, Optional

from peercore.outbox.memory import Entry, MemoryStore

_now_utc = functools.partial(datetime.now, UTC)


@dataclass
class QueuedMessage:
    """A message of a `MessageQueue`.

    Attributes
    ----------
    retry_count
        The number of failed attempts so far.
    created_at
        When the message was created, in UTC.
    next_retry_at
        When the next attempt is due, in UTC. None means that the message is due at once.
    """

    target_id: str
    message_type: str
    payload: dict  # type: ignore[type-arg]  # the annotations are v1.2's
    retry_count: int = 0
    created_at: datetime = field(default_factory=_now_utc)
    next_retry_at: Optional[datetime] = None  # noqa: UP045


class DeadLetter(NamedTuple):
    """A message that a `MessageQueue` has given up.

    ``reason`` is ``"max_retries"`` if the message used up its attempts, ``"do_not_retry"`` if the send function raised
    ``DoNotRetry``, or ``"dropped_oldest"`` if a full queue dropped it.

    ``error`` is the text of the exception that ended the last attempt, or None if there was no exception.
    ``discarded_at`` is a datetime in UTC.
    """

    message: QueuedMessage
    reason: str
    error: str | None
    discarded_at: datetime


class MessageEntry(Entry):
    """A message in the queue's store. The base class has the store's fields, such as `due` on the store's clock."""

    __slots__ = ("known_date", "letter", "message", "stored_id")

    def __init__(self, message: QueuedMessage) -> None:
        self.message = message
        self.known_date = message.next_retry_at  # the value from which `due` was computed
        self.letter: DeadLetter | None = None  # set when the message is discarded
        self.stored_id: str | None = None  # the id under which the message is handed over to the persistent queue

    def follow_date(self, due_at: Callable[[datetime | None], float | None]) -> float | None:
        """Return the due time. If the application has changed `next_retry_at`, convert the new date with `due_at`."""
        if self.message.next_retry_at is self.known_date:
            return self.due
        self.known_date = self.message.next_retry_at
        return due_at(self.known_date)


class WaitingView(Sequence[QueuedMessage]):
    """The waiting messages in order, live, with the methods of a deque that callers use.

    A message that is added here is not copied, counted or refused. Reading walks over the whole queue.
    """

    def __init__(self, store: MemoryStore[MessageEntry], due_at: Callable[[datetime | None], float | None]) -> None:
        self._store = store
        self._due_at = due_at

    def __len__(self) -> int:
        return len(self._store.waiting)

    def __iter__(self) -> Iterator[QueuedMessage]:
        return (entry.message for entry in self._store.entries() if not entry.removed)

    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]

    def __eq__(self, other: object) -> bool:
        return list(self) == list(other) if isinstance(other, Iterable) else NotImplemented

    def __repr__(self) -> str:
        return repr(list(self))

    def append(self, message: QueuedMessage) -> None:
        """Add a message that is due at its `next_retry_at`."""
        self._store.put(MessageEntry(message), message.target_id, self._due_at(message.next_retry_at))
        self._store.notify()

    def extend(self, messages: Iterable[QueuedMessage]) -> None:
        """Append each message."""
        for message in messages:
            self.append(message)

    def popleft(self) -> QueuedMessage:
        """Remove and return the first message."""
        with self._store.lock:
            return self._take(self._store.oldest())

    def pop(self) -> QueuedMessage:
        """Remove and return the last message."""
        with self._store.lock:
            return self._take(next(reversed(self._store.entries()), None))

    def remove(self, message: QueuedMessage) -> None:
        """Remove the first message that equals `message`."""
        with self._store.lock:
            entry = next((entry for entry in self._store.entries() if entry.message == message), None)
            if entry is None:
                raise ValueError("no such message is waiting")
            self._take(entry)

    def clear(self) -> None:
        """Remove all messages."""
        with self._store.lock:
            for entry in self._store.entries():
                self._take(entry)

    def _take(self, entry: MessageEntry | None) -> QueuedMessage:
        if entry is None:
            raise IndexError("no message is waiting")
        self._store.remove(entry)
        self._store.notify()  # the next one to its target may be due
        return entry.message
