"""The v1.2 persistent offline queue in plain Python: what the native one is measured and compared with.

It keeps v1.2's bugs where they are behaviour: one asyncio lock for everything, a worker thread and a new SQLite
connection per operation, times given back as text, failed rows that nothing removes, a peer's row replaced as a whole.
It does v1.2's work the straightforward way, neither slowed down nor doing less.

Three things differ, and none of them can be seen in a result or a file. ``logging.basicConfig`` at import is left out:
it would reconfigure the process that imports this. Times are turned into text here, exactly as sqlite3's default
adapter does it, which is deprecated. Connections are closed at the end of an operation, where reference
counting closed v1.2's: CPython warns about unclosed ones.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

logger = logging.getLogger(__name__)

_SCHEMA = (
    """
    CREATE TABLE IF NOT EXISTS messages (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        message_id TEXT UNIQUE NOT NULL,
        sender_id TEXT NOT NULL,
        recipient_id TEXT NOT NULL,
        message_type TEXT NOT NULL,
        payload TEXT NOT NULL,
        priority INTEGER DEFAULT 5,
        created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP,
        expires_at TIMESTAMP,
        status TEXT DEFAULT 'pending',
        retry_count INTEGER DEFAULT 0,
        max_retries INTEGER DEFAULT 5,
        next_retry_at TIMESTAMP,
        delivered_at TIMESTAMP,
        error_message TEXT
    )
    """,
    "CREATE INDEX IF NOT EXISTS idx_recipient_status ON messages(recipient_id, status)",
    "CREATE INDEX IF NOT EXISTS idx_next_retry ON messages(next_retry_at, status)",
    "CREATE INDEX IF NOT EXISTS idx_expires ON messages(expires_at)",
    """
    CREATE TABLE IF NOT EXISTS peers (
        peer_id TEXT PRIMARY KEY,
        status TEXT DEFAULT 'offline',
        last_seen TIMESTAMP,
        last_heartbeat TIMESTAMP,
        endpoint TEXT,
        metadata TEXT
    )
    """,
    """
    CREATE TABLE IF NOT EXISTS delivery_attempts (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        message_id TEXT NOT NULL,
        attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP,
        success BOOLEAN,
        error_message TEXT,
        FOREIGN KEY (message_id) REFERENCES messages(message_id)
    )
    """,
)


class MessageStatus(Enum):
    """State of a message."""

    PENDING = "pending"
    DELIVERED = "delivered"
    FAILED = "failed"


class PeerStatus(Enum):
    """State of a peer; v1.2 stores the texts and never uses the enum."""

    ONLINE = "online"
    OFFLINE = "offline"
    UNKNOWN = "unknown"


@dataclass
class QueuedMessage:
    """A stored message. Read from the database the three times are text."""

    message_id: str
    sender_id: str
    recipient_id: str
    message_type: str
    payload: Dict  # noqa: UP006
    priority: int
    created_at: datetime
    expires_at: datetime
    status: MessageStatus
    retry_count: int
    max_retries: int
    next_retry_at: Optional[datetime] = None  # noqa: UP045


@dataclass
class QueueStats:
    """Numbers of messages by state, and of pending ones by recipient."""

    total_messages: int
    pending: int
    delivered: int
    failed: int
    by_recipient: Dict[str, int]  # noqa: UP006


class PersistentOfflineQueue:
    """Messages for peers that are away, in an SQLite file."""

    def __init__(self, db_path: str = "data/offline_queue.db") -> None:
        self.db_path = Path(db_path)
        self.db_path.parent.mkdir(parents=True, exist_ok=True)
        self._lock = asyncio.Lock()
        self._initialized = False

    async def initialize(self) -> None:
        """Create tables and indices that are missing; once per instance."""
        if self._initialized:
            return
        async with self._lock:
            if self._initialized:
                return
            await asyncio.to_thread(self._create_schema)
            self._initialized = True

    async def enqueue(
        self,
        sender_id: str,
        recipient_id: str,
        message_type: str,
        payload: Dict,  # noqa: UP006
        priority: int = 5,
        ttl_hours: int = 72,
        max_retries: int = 5,
    ) -> str:
        """Store a message; return its id. Raises TypeError when `payload` is no JSON, OverflowError for a huge ttl."""
        await self.initialize()
        message_id = str(uuid.uuid4())
        expires_at = datetime.now(UTC) + timedelta(hours=ttl_hours)
        row = (
            message_id,
            sender_id,
            recipient_id,
            message_type,
            json.dumps(payload),
            priority,
            _text(expires_at),
            max_retries,
        )
        async with self._lock:
            await asyncio.to_thread(self._insert, row)
        return message_id

    async def mark_peer_online(self, peer_id: str) -> List[QueuedMessage]:  # noqa: UP006
        """Note that a peer is there; return up to 100 pending messages for it, which stay pending."""
        await self.initialize()
        async with self._lock:
            await asyncio.to_thread(self._set_peer, peer_id, PeerStatus.ONLINE.value)
            return await asyncio.to_thread(self._pending, peer_id, 100)

    async def mark_peer_offline(self, peer_id: str) -> None:
        """Note that a peer is away."""
        await self.initialize()
        async with self._lock:
            await asyncio.to_thread(self._set_peer, peer_id, PeerStatus.OFFLINE.value)

    async def mark_delivered(self, message_id: str) -> None:
        """Make a message delivered, whatever it was before."""
        await self.initialize()
        async with self._lock:
            await asyncio.to_thread(self._deliver, message_id)

    async def mark_failed(self, message_id: str, error: str) -> bool:
        """Count a failed attempt; return True when there will be another one."""
        await self.initialize()
        async with self._lock:
            attempts = await asyncio.to_thread(self._attempts, message_id)
            if attempts is None:
                return False
            retry_count, max_retries = attempts
            if retry_count >= max_retries - 1:
                await asyncio.to_thread(self._fail, message_id, error)
                logger.warning("Message %s failed for good after %d attempts: %s", message_id, retry_count + 1, error)
                return False
            delay_s = min(300, 2**retry_count)
            next_retry_at = datetime.now(UTC) + timedelta(seconds=delay_s)
            await asyncio.to_thread(self._retry_later, message_id, retry_count + 1, next_retry_at)
            return True

    async def get_messages_for_retry(self) -> List[QueuedMessage]:  # noqa: UP006
        """Return every pending message whose next attempt is due, for any recipient."""
        await self.initialize()
        async with self._lock:
            return await asyncio.to_thread(self._due)

    async def cleanup_expired(self, max_age_days: int = 7) -> int:
        """Delete expired pending messages and old delivered ones; return how many."""
        await self.initialize()
        async with self._lock:
            deleted = await asyncio.to_thread(self._delete_old, max_age_days)
        if deleted:
            logger.info("Deleted %d old messages", deleted)
        return deleted

    async def get_stats(self) -> QueueStats:
        """Return the numbers of messages; five queries, not one snapshot."""
        await self.initialize()
        async with self._lock:
            return await asyncio.to_thread(self._count)

    async def close(self) -> None:
        """Do nothing: every operation has a connection of its own."""

    async def _get_pending_messages_for_test(self, recipient_id: str, limit: int) -> List[QueuedMessage]:  # noqa: UP006
        """Return pending messages for a recipient. Does not create the tables."""
        async with self._lock:
            return await asyncio.to_thread(self._pending, recipient_id, limit)

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        """Open the file anew; commit at the end, roll back on an error."""
        connection = sqlite3.connect(self.db_path)
        try:
            connection.row_factory = sqlite3.Row
            with connection:
                yield connection
        finally:
            connection.close()

    def _create_schema(self) -> None:
        with self._connection() as connection:
            for statement in _SCHEMA:
                connection.execute(statement)

    def _insert(self, row: tuple[Any, ...]) -> None:
        with self._connection() as connection:
            connection.execute(
                "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority,"
                " expires_at, max_retries) VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
                row,
            )

    def _set_peer(self, peer_id: str, status: str) -> None:
        with self._connection() as connection:
            connection.execute(
                "INSERT OR REPLACE INTO peers (peer_id, status, last_seen) VALUES (?, ?, ?)",
                (peer_id, status, _now()),
            )

    def _pending(self, recipient_id: str, limit: int) -> list[QueuedMessage]:
        with self._connection() as connection:
            rows = connection.execute(
                "SELECT * FROM messages WHERE recipient_id = ? AND status = 'pending'"
                " ORDER BY priority ASC, created_at ASC LIMIT ?",
                (recipient_id, limit),
            ).fetchall()
        return [_message(row) for row in rows]

    def _deliver(self, message_id: str) -> None:
        with self._connection() as connection:
            connection.execute(
                "UPDATE messages SET status = 'delivered', delivered_at = ? WHERE message_id = ?",
                (_now(), message_id),
            )

    def _attempts(self, message_id: str) -> tuple[int, int] | None:
        with self._connection() as connection:
            row = connection.execute(
                "SELECT retry_count, max_retries FROM messages WHERE message_id = ?", (message_id,)
            ).fetchone()
        return None if row is None else (row["retry_count"], row["max_retries"])

    def _fail(self, message_id: str, error: str) -> None:
        with self._connection() as connection:
            connection.execute(
                "UPDATE messages SET status = 'failed', error_message = ? WHERE message_id = ?", (error, message_id)
            )

    def _retry_later(self, message_id: str, retry_count: int, next_retry_at: datetime) -> None:
        with self._connection() as connection:
            connection.execute(
                "UPDATE messages SET retry_count = ?, next_retry_at = ? WHERE message_id = ?",
                (retry_count, _text(next_retry_at), message_id),
            )

    def _due(self) -> list[QueuedMessage]:
        with self._connection() as connection:
            rows = connection.execute(
                "SELECT * FROM messages WHERE status = 'pending' AND next_retry_at IS NOT NULL AND next_retry_at <= ?"
                " ORDER BY priority ASC",
                (_now(),),
            ).fetchall()
        return [_message(row) for row in rows]

    def _delete_old(self, max_age_days: int) -> int:
        now = datetime.now(UTC)
        with self._connection() as connection:
            expired = connection.execute(
                "DELETE FROM messages WHERE status = 'pending' AND expires_at < ?", (_text(now),)
            )
            old = connection.execute(
                "DELETE FROM messages WHERE status IN ('delivered', 'failed') AND delivered_at < ?",
                (_text(now - timedelta(days=max_age_days)),),
            )
            return expired.rowcount + old.rowcount

    def _count(self) -> QueueStats:
        with self._connection() as connection:
            total = connection.execute("SELECT COUNT(*) FROM messages").fetchone()[0]
            by_status = [
                connection.execute("SELECT COUNT(*) FROM messages WHERE status = ?", (status.value,)).fetchone()[0]
                for status in (MessageStatus.PENDING, MessageStatus.DELIVERED, MessageStatus.FAILED)
            ]
            recipients = connection.execute(
                "SELECT recipient_id, COUNT(*) FROM messages WHERE status = 'pending' GROUP BY recipient_id"
            ).fetchall()
        return QueueStats(total, *by_status, by_recipient={row[0]: row[1] for row in recipients})


async def create_offline_queue(db_path: str = "data/offline_queue.db") -> PersistentOfflineQueue:
    """Make a queue and create its tables."""
    queue = PersistentOfflineQueue(db_path)
    await queue.initialize()
    return queue


def _text(moment: datetime) -> str:
    """Return the text of sqlite3's default adapter for datetimes."""
    return moment.isoformat(" ")


def _now() -> str:
    return _text(datetime.now(UTC))


def _message(row: sqlite3.Row) -> QueuedMessage:
    return QueuedMessage(
        message_id=row["message_id"],
        sender_id=row["sender_id"],
        recipient_id=row["recipient_id"],
        message_type=row["message_type"],
        payload=json.loads(row["payload"]),
        priority=row["priority"],
        created_at=row["created_at"],
        expires_at=row["expires_at"],
        status=MessageStatus(row["status"]),
        retry_count=row["retry_count"],
        max_retries=row["max_retries"],
        next_retry_at=row["next_retry_at"],
    )
