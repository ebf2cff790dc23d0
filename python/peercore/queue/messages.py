"""What the offline queue returns: v1.2's dataclasses and enums."""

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
    """State of a peer, as the table `peers` holds its text."""

    ONLINE = "online"
    OFFLINE = "offline"
    UNKNOWN = "unknown"


@dataclass
class QueuedMessage:
    """A message of the offline queue.

    payload: any JSON value. priority: 1 comes before 9; None where the file holds none. The times are aware, in UTC
    (str with `text_timestamps`); `expires_at` None: never; `next_retry_at` None: no retry is scheduled.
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
    """Numbers of messages by status, from one snapshot. `by_recipient` counts pending ones."""

    total_messages: int
    pending: int
    delivered: int
    failed: int
    by_recipient: dict[str, int]
