"""What the offline queue needs from its engine. `FileEngine` and `PostgresEngine` implement it."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol, TypedDict

from peercore._core import Lease
from peercore.outbox.store import ClaimRequest, Generation, LeaseMark, Verdict
from peercore.queue.messages import QueuedMessage, QueueStats
from peercore.queue.records import Record

type Call[T] = tuple[Awaitable[T], Any]
"""The future of a started operation, on the running loop, and an opaque ticket for `Engine.withdraw`."""
Messages = list[QueuedMessage]
SliceResult = tuple[int, int, int | None]
"""How many rows a slice has deleted, how many of them were pending, and the next slice's `after_row`, or None at the
end. A slice that has read too many other rows ends before its `limit`, perhaps without a change."""
ClaimFields = tuple[
    Sequence[QueuedMessage], str, float | None, Sequence[str], Sequence[tuple[str, bool]], Sequence[str]
]
Attempts = dict[str, list[tuple[str, str]]]
"""The time and the error of each failed attempt, by message id."""


class NewMessage(NamedTuple):
    """The arguments of an enqueue, which `codec` has checked."""

    ttl_us: int
    message_id: str | None  # None: the engine makes one
    sender: str
    recipient: str
    message_type: str
    payload: str
    priority: int | float | str | None
    max_retries: int | float | None
    delay_us: int = 0


class Filter(TypedDict):
    """Selects rows. None and the empty list match every row."""

    status: str | None
    recipient_id: str | None
    created_before: int | None  # microseconds since the epoch
    message_ids: list[str]


class BlockingCall[T](Protocol):
    """A started operation, for a caller without an event loop."""

    def result(self, timeout: float) -> T:
        """Return the result or raise its error. Raises TimeoutError after `timeout` seconds, and may be retried."""

    def cancel(self) -> bool:
        """Withdraw the operation, as `Engine.withdraw` does."""


class Engine(Protocol):
    """Stores one queue's messages, on threads of its own. Thread-safe. Writes run in the order of their calls.

    `at` is the time in microseconds since the epoch, and None lets the engine read its own clock. `owner` holds the
    leases, and an empty one leases nothing. The queue's methods and `outbox.store.Store` document the rules.

    `claim` and `fetch_any` return the unparsed messages of `stored_payload`.

    A write with a `generation` treats a message of any other generation as unknown. The check and the write are atomic.
    """

    # -- writes

    def open(self) -> Call[None]:
        """Change nothing. The call ends once the queue is open and all earlier writes are committed."""

    def mark_failed(
        self,
        message_id: str,
        error: str,
        at: int | None,
        *,
        owner: str = "",
        jitter: float = 0.0,
        final: bool = False,
        generation: Generation | None = None,
        is_refusal: bool = False,
    ) -> Call[Verdict]:
        """`jitter` is a random number from 0 to 1. A `final` failure is not retried.

        If `postpone` has stored an error, a retry replaces it, unless the new one `is_refusal`. A dead letter's error
        ends with the stored one, if that is another.
        """

    def complete(self, leases: list[Lease], at: int | None, /) -> Call[list[str]]:
        """Mark each lease's message delivered if it still has that owner's lease, expired or not.

        Returns the ids of the messages that lacked the lease. `leases` must not be empty.
        """

    def postpone(
        self,
        message_id: str,
        owner: str,
        delay_s: float,
        at: int | None,
        generation: Generation | None = None,
        error: str = "",
        is_refusal: bool = False,
        /,
    ) -> Call[bool]:
        """Set the retry time and end the lease, without counting an attempt. False if the lease was lost.

        Stores `error` unless it is empty. One that `is_refusal` comes from a send that never reached the recipient, and
        does not replace a stored error, which is likely to be the refusal's cause. A delivery clears the error.
        """

    def expire(self, limit: int, at: int | None, /) -> Call[bool]:
        """Make dead letters of the expired, unleased messages, if the options' `expiry_watch` is active.

        Looks at up to `limit` messages, reports the ids to the watch, and returns whether more may be left. While the
        watch is active, `cleanup` spares pending messages, and an `enqueue` that needs room does as this method does.
        """

    def promote(self, at: int | None, /) -> Call[object]:
        """Move up to 1,000 scheduled messages that are due into the queue, as if they were enqueued now.

        `peer_online`, `take_due` and `claim` begin with this. After that, a claim's `next_due` is in the past.
        """

    def sweep_orphans(self, limit: int, /) -> Call[bool]:
        """Delete the attempts and leases of deleted messages, and return whether more may be left."""

    def enqueue(self, message: NewMessage, at: int | None, /) -> Call[str]: ...
    def mark_delivered(
        self, message_id: str, at: int | None, generation: Generation | None = None, /
    ) -> Call[object]: ...
    def set_peer(self, peer: str, online: bool, at: int | None, /) -> Call[None]: ...
    def cleanup(self, max_age_us: int, at: int | None, after_row: int, limit: int, /) -> Call[SliceResult]: ...
    def purge(self, filter_: Filter, after_row: int, limit: int, /) -> Call[SliceResult]: ...
    def replay(self, filter_: Filter, expires_us: int, at: int | None, /) -> Call[int]: ...
    def import_records(
        self, columns: list[str], rows: list[list[Any]], attempts: Attempts, /
    ) -> Call[tuple[int, int]]: ...
    def compact(self) -> Call[None]: ...

    # -- writes of leases

    def peer_online(
        self, peer: str, limit: int, owner: str, lease_s: float, at: int | None, promotes: bool, /
    ) -> Call[Messages]: ...
    def take_due(
        self, limit: int | None, include_offline: bool, owner: str, lease_s: float, at: int | None, promotes: bool, /
    ) -> Call[Messages]: ...
    def claim(self, owner: str, request: ClaimRequest, at: int | None, /) -> Call[ClaimFields]: ...
    def renew(
        self, owner: str, ids: list[str], lease_s: float, at: int | None, mark: LeaseMark, /
    ) -> Call[list[str]]: ...
    def release(self, owner: str, ids: list[str], /) -> Call[int]: ...

    # -- reads; `all_pending_rows` and `fetch_any` include the leased messages that `pending_rows` and `fetch` omit

    def due(self, limit: int | None, include_offline: bool, at: int | None, /) -> Call[tuple[Messages, bool]]:
        """Return the messages whose retry is due, and whether `promote` has anything to do."""

    def count(self, filter_: Filter, after_row: int, /) -> Call[tuple[dict[str, int], int | None]]:
        """Return the numbers of a slice's messages by status, and the next slice's `after_row`, or None at the end."""

    def totals(self) -> Call[dict[str, int]]:
        """Return the numbers of pending, delivered, failed and scheduled messages."""

    def pending(self, recipient: str, limit: int, at: int | None, /) -> Call[Messages]: ...
    def pending_rows(self, recipient: str, at: int | None, /) -> Call[list[int]]: ...
    def all_pending_rows(self, recipient: str, at: int | None, /) -> Call[list[int]]: ...
    def fetch(self, rows: list[int], at: int | None, /) -> Call[Messages]: ...
    def fetch_any(self, row: int, at: int | None, /) -> Call[Messages]: ...
    def find(self, message_id: str, /) -> Call[QueuedMessage | None]: ...
    def dead(self, recipient: str | None, limit: int, /) -> Call[Messages]: ...
    def attempts(self, message_id: str, /) -> Call[list[Record]]: ...
    def records(self, filter_: Filter, after_row: int, limit: int, /) -> Call[list[Record]]: ...
    def attempt_records(self, after_row: int, limit: int, /) -> Call[list[Record]]: ...
    def peer_records(self) -> Call[list[Record]]: ...
    def stats(self) -> Call[QueueStats]: ...

    # -- for the metrics

    def blocking_open(self) -> BlockingCall[None]: ...
    def blocking_totals(self) -> BlockingCall[dict[str, int]]: ...
    def counters(self) -> dict[str, int]: ...

    # -- the engine itself

    def withdraw(self, ticket: Any, /) -> bool:
        """Return True if the call had not begun. Then it never will."""

    def now(self) -> float:
        """Return the time of the engine's own clock, in seconds since the epoch."""

    def listen(self) -> None:
        """Report the messages that other queues store from now on, if the engine can learn of them."""

    def take_unreadable(self) -> Iterable[str]:
        """Return the ids of the unreadable messages that were found, each only once."""

    def take_displaced(self) -> int:
        """Return how many scheduled messages have become dead letters since the last call, as their ids were taken."""

    def close(self) -> Call[None]:
        """Finish the calls that were made, and disconnect."""

    def finish(self) -> None:
        """Close, and block until the threads have ended."""
