"""The multi-hop router's public types, and conversions to and from the core's form of a message.

`MessageStatus`, `RoutingEntry` and `QueuedMessage` match v1.2's classes. The real state is in the C++ core, so the
router returns copies. `file.py` and `backlog.py` use `restore` to load stored messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Generator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

from peercore import _core

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

CONFIRMATION = "multi_hop_confirmation"
"""`payload["type"]` of a confirmation. The destination sends it or, for a v1.2 destination, the last native node."""

UNHANDLED = "unhandled"
"""The result for which the last hop fails a message. Even 0.14.0 takes "no_handler" and "handler_error" as accepted."""


class MessageStatus(Enum):
    """Where a message is on its way."""

    PENDING = "pending"
    FORWARDING = "forwarding"
    DELIVERED = "delivered"
    FAILED = "failed"
    EXPIRED = "expired"


@dataclass
class RoutingEntry:
    """A route to one destination. A smaller ``metric`` means a better route. ``last_updated`` is in UTC."""

    destination: str
    next_hop: str
    metric: int
    hop_count: int
    path: List[str]  # noqa: UP006
    last_updated: datetime
    is_direct: bool = False


@dataclass
class QueuedMessage:
    """A message that a node sends or forwards. Times are UTC, `ttl` is in seconds."""

    message_id: str
    original_sender: str
    final_destination: str
    payload: Dict  # type: ignore[type-arg]  # noqa: UP006
    path: List[str]  # noqa: UP006
    hop_count: int
    max_hops: int
    ttl: int
    created_at: datetime
    expires_at: datetime
    last_attempt: Optional[datetime] = None  # noqa: UP045
    status: MessageStatus = MessageStatus.PENDING
    retry_count: int = 0
    max_retries: int = 3
    delivery_confirmed: bool = False
    confirmation_received_at: Optional[datetime] = None  # noqa: UP045

    def is_expired(self) -> bool:
        """Return whether ``expires_at`` has passed. A time without a time zone is taken as UTC."""
        expires = self.expires_at
        return datetime.now(UTC) > (expires if expires.tzinfo else expires.replace(tzinfo=UTC))

    def should_retry(self) -> bool:
        """Return whether the message is undelivered, has not expired, and has attempts left."""
        return self.status != MessageStatus.DELIVERED and self.retry_count < self.max_retries and not self.is_expired()


class DeliveryConfirmation:
    """An awaitable that tells whether a message has reached its destination.

    Awaiting it gives True once the destination has the message. It gives False when the message will not be confirmed,
    and the attribute ``reason`` then says why. Any number of tasks may await it, also after the result is known. You do
    not have to await it.
    """

    def __init__(self) -> None:
        self.delivered: bool | None = None
        self.reason: str | None = None
        self._waiting: list[asyncio.Future[bool]] = []

    def settle(self, delivered: bool, reason: str | None) -> None:
        """Set the result, and wake the tasks that wait for it. Only the first call has an effect."""
        if self.delivered is None:
            self.delivered = delivered
            self.reason = reason
            waiting = self._waiting
            self._waiting = []
            for future in waiting:
                with contextlib.suppress(RuntimeError):  # the waiter's loop has closed
                    future.get_loop().call_soon_threadsafe(_resolve, future, delivered)

    def __await__(self) -> Generator[Any, None, bool]:
        if self.delivered is None:
            future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            self._waiting.append(future)
            try:
                if self.delivered is None:  # not settled by another thread meanwhile
                    yield from future
            finally:
                if future in self._waiting:  # the waiter was cancelled
                    self._waiting.remove(future)
        return bool(self.delivered)

    def __repr__(self) -> str:
        return f"<DeliveryConfirmation delivered={self.delivered} reason={self.reason!r}>"


@dataclass(frozen=True)
class SendOutcome:
    """The result of `MultiHopRouter.send_message_ex`.

    If the message was queued, ``message_id`` is its id and ``reason`` is None. If it was refused, ``message_id`` is
    None, and ``reason`` is ``"no_route"``, ``"queue_full"``, ``"ttl"``, ``"too_large"`` or ``"malformed"``. The last
    reason means that the payload is not a dict.
    """

    message_id: Optional[str]  # noqa: UP045
    reason: Optional[str]  # noqa: UP045
    confirmation: DeliveryConfirmation


def _resolve(future: asyncio.Future[bool], delivered: bool) -> None:
    if not future.done():
        future.set_result(delivered)


def time_of(microseconds: int) -> datetime:
    """Return the UTC time that many microseconds after the Unix epoch."""
    return _EPOCH + timedelta(0, 0, microseconds)


def message_of(fields: tuple[Any, ...]) -> QueuedMessage:
    """Convert one tuple from `HopForwarding.messages` to v1.2's `QueuedMessage`."""
    (message_id, sender, destination, payload, path, hop_count, max_hops, ttl, *times, status, tries, max_tries) = (
        fields
    )
    created, expires, attempt = times
    return QueuedMessage(
        message_id,
        sender,
        destination,
        json.loads(payload),
        path,
        hop_count,
        max_hops,
        ttl,
        created_at=time_of(created),
        expires_at=time_of(expires),
        last_attempt=time_of(attempt) if attempt else None,
        status=MessageStatus(status),
        retry_count=tries,
        max_retries=max_tries,
        delivery_confirmed=status == MessageStatus.DELIVERED.value,
    )


def restore(forwarding: _core.HopForwarding, stored: Any, max_retries: int) -> bool:
    """Load a stored message, given as a dict or as JSON text; False if it is invalid."""
    try:
        return _restore(forwarding, json.loads(stored) if isinstance(stored, str) else stored, max_retries)
    except KeyError, TypeError, AttributeError, ValueError, OverflowError, RecursionError:
        return False


def _restore(forwarding: _core.HopForwarding, stored: Any, max_retries: int) -> bool:
    """Rebuild a stored message's wire form, and pass it to the core. Missing optional fields get defaults."""
    forward = {
        "original_sender": stored["original_sender"],
        "final_destination": stored["final_destination"],
        "path": stored.get("path", []),
        "hop_count": stored.get("hop_count", 0),
        "max_hops": stored.get("max_hops", 10),
        "ttl": stored.get("ttl", 3600),
        "expires_at": stored["expires_at"],
    }
    if "signature" in stored:
        forward["signature"] = stored["signature"]
    wire = {"message_id": stored["message_id"], "forward": forward, "payload": stored["payload"]}
    created = datetime.fromisoformat(stored["created_at"].replace("Z", "+00:00"))
    created = created if created.tzinfo else created.replace(tzinfo=UTC)
    created_us = int(created.timestamp() * 1_000_000)
    status = stored.get("status", "pending")
    retries = stored.get("retry_count", 0)
    return bool(forwarding.restore(wire, status, created_us, retries, max_retries))
