"""The interface between an outbox and the storage of its messages.

One delivery loop serves both persistent and in-memory queues, so it knows only the `Store` protocol. It claims
messages, renews their leases while it holds them, and finally records or releases each one. In the other direction, a
store reports changes to a `Watcher`. `MemoryStore` and the persistent queue's `QueueStore` are implementations.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, NamedTuple, Protocol

Message = Any
"""Any object with a unique `message_id`, a `recipient_id`, and `expires_at`: a datetime, its ISO text, or None.

If a claim loads its payload into memory, it also has `stored_payload`, whose length counts as the message's bytes.
"""

Verdict = Literal["delivered", "retry", "postponed", "dead", "lost"]
"""What a store made of an attempt. "lost": nothing was recorded, because the lease is no longer the caller's."""

LeaseMark = Literal["", "/suspect", "/alone"]
"""A suffix of a lease's owner. If the worker crashes, it tells the next worker how the message was being sent."""
SUSPECT: Final = "/suspect"
"""The message is being sent again after a crash, along with others."""
ALONE: Final = "/alone"
"""The message is isolated from the other suspects, so an expiry of its lease counts as a failed attempt."""

Generation = tuple[datetime | str | None, datetime | str | None]
"""A message's `created_at` and `expires_at`."""


def generation(message: Message) -> Generation:
    """Return what distinguishes a message from one that reuses its id after a purge."""
    return getattr(message, "created_at", None), message.expires_at


def to_epoch(when: datetime | str | None) -> float | None:
    """Return the epoch seconds of a datetime or its ISO text, in UTC if it has no zone; None for anything else."""
    if isinstance(when, str):
        try:
            when = datetime.fromisoformat(when)
        except ValueError:
            return None
    if not isinstance(when, datetime):
        return None
    return (when if when.tzinfo is not None else when.replace(tzinfo=UTC)).timestamp()


class Recall(NamedTuple):
    """Selects claimed messages whose sends must not start, because they were purged or their recipient is offline.

    It may select too many: the outbox releases them, and claims again whatever can still be sent.
    """

    recipient_id: str | None = None  # None: any
    message_ids: frozenset[str] | None = None  # None: any
    offline: bool = False


Watcher = Callable[[str | Recall | None, bool], None]
"""`watcher(recipient_id, online)`: messages were stored for a recipient (None: for any), or it came online.

`watcher(recall, False)`: claimed messages are recalled.
"""


class SendResult(NamedTuple):
    """How one attempt ended."""

    error: str | None = None  # None: delivered
    exception: BaseException | None = None  # whoever has dealt with it last calls `drop_tracebacks`
    final: bool = False  # do not retry, however many attempts are left
    cancelled: bool = False  # the caller was cancelled, but the send finished in its thread
    postpone_s: float | None = None  # retry after this delay, and do not count the attempt
    timed_out: bool = False  # the outbox cancelled the send for taking too long


DELIVERED: Final = SendResult()


class ClaimRequest(NamedTuple):
    """What `Store.claim` is to lease."""

    lease_s: float
    recipients: int  # the most recipients to claim for
    per_recipient: int  # the most messages to claim for each
    after: str  # the cursor of the previous claim
    # The recipients to claim for, or empty for a scan of all. True ignores a recipient's backoff and offline status.
    named: dict[str, bool]
    in_order: bool  # stop at a recipient's first message that is not due, and skip recipients with a leased message
    excluded: Sequence[str] = ()  # a scan may skip these recipients, whose messages the outbox cannot send now
    # Without order: leave out these recipients' retries that became due after the given time. See ``rounds.hpp``.
    due_by: Mapping[str, float] = {}
    # A recipient gets no further message once its messages have this many bytes. It always gets the first.
    bytes_per_recipient: int = 2**62


class Claim(NamedTuple):
    """What `Store.claim` found."""

    messages: Sequence[Message]  # leased to the caller, in sending order
    cursor: str  # where a scan goes on; "" after the last recipient
    next_due: float | None  # when the earliest future retry is due
    corrupt: Sequence[str] = ()  # ids of unreadable messages, now dead letters
    suspects: Sequence[tuple[str, bool]] = ()  # (id, give up) of messages that a worker died with
    repeat_suspects: Sequence[str] = ()  # ids of the suspects whose expired lease had a mark


class Store(Protocol):
    """Messages with their order, retry times and leases. Several outboxes may share one.

    A leased message is claimed by no other owner until the lease is released or expires. The store decides when a
    failed message is due again, and when it is dead. Any call may raise, and must be safe to repeat. Calls should take
    effect in the order in which they are made: a claim may directly follow the record that makes way for it.

    The tasks that call a store ignore `cancel()`, so that no lease is left behind. A store that enforces a timeout by
    cancellation has to run the operation in a task of its own.
    """

    def now(self) -> float:
        """Return the time, in seconds, by which leases, retries and expiry are judged."""

    def watch(self, watcher: Watcher, /) -> None:
        """Call `watcher`, on any thread, after the changes that the store learns of. Polling finds the others."""

    def unwatch(self, watcher: Watcher, /) -> None:
        """Undo `watch`."""

    async def claim(self, owner: str, request: ClaimRequest) -> Claim:
        """Lease the first due messages of recipients that are not marked offline."""

    async def renew(self, owner: str, messages: list[Message], lease_s: float, mark: LeaseMark = "") -> Collection[str]:
        """Extend the leases that `owner` still has, and return the ids of those messages.

        A `mark` replaces each lease's mark. Without one, the leases keep theirs.
        """

    async def release(self, owner: str, messages: list[Message]) -> int:
        """End the leases without counting an attempt, and return how many `owner` had."""

    async def record(self, owner: str, message: Message, result: SendResult) -> Verdict:
        """Record an attempt and end the lease. A delivery counts even if the lease has expired."""

    async def cleanup(self) -> int:
        """Delete what is no longer needed, and return the number of messages."""


class Expiry(Protocol):
    """Makes dead letters of a store's expired messages. Any call of its async methods may raise."""

    def open(self) -> None:
        """Keep the store from deleting the messages that are to become dead letters."""

    def close(self) -> None:
        """Undo `open`. It may be called on any thread."""

    async def scan(self) -> bool:
        """Make dead letters of some expired messages that are not leased, and return whether more may be left."""

    async def take(self) -> Message | None:
        """Return the next such dead letter that nobody has taken, or None. The store may make some without a scan."""
