"""The dataclasses and enums that the offline queue returns. Their fields and values are v1.2's.

Both engines create these objects, the SQLite engine in C++, so a change to the fields affects both. The class
`QueuedMessage` in `retry_messages` is unrelated, and belongs to the in-memory queue.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import Any


class MessageStatus(Enum):
    """State of a stored message."""

    PENDING = "pending"
    DELIVERED = "delivered"
    FAILED = "failed"


class PeerStatus(Enum):
    """The state of a peer. The values are the texts that the table ``peers`` holds."""

    ONLINE = "online"
    OFFLINE = "offline"
    UNKNOWN = "unknown"


@dataclass
class QueuedMessage:
    """A message of the offline queue.

    Its times are datetimes in UTC. They are strings if the queue has the option ``text_timestamps``.

    Attributes
    ----------
    payload
        Any JSON value.
    priority
        A lower number is delivered first. It is None if the row has no priority.
    expires_at
        When the message expires. None means that it never expires.
    retry_count
        The number of failed attempts so far.
    max_retries
        The number of failed attempts after which the message is given up.
    next_retry_at
        When the next attempt is due. None means that no retry is scheduled. For a delayed message that has not joined
        the queue yet, it is the end of the delay.
    """

    message_id: str
    sender_id: str
    recipient_id: str
    message_type: str
    payload: dict[Any, Any]
    priority: int
    created_at: datetime
    expires_at: datetime
    status: MessageStatus
    retry_count: int
    max_retries: int
    next_retry_at: datetime | None = None


@dataclass
class QueueStats:
    """The numbers of messages by status. ``by_recipient`` has the number of pending messages for each recipient."""

    total_messages: int
    pending: int
    delivered: int
    failed: int
    by_recipient: dict[str, int]
