"""Sends messages to peers through a connection pool, and takes theirs; what can wait does so in a queue in memory.

It takes and refuses what v1.2's does. Unlike that one it can send.
"""

import asyncio
import contextlib
import logging
import secrets
import time
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Optional

try:
    from services.chunked_transfer import ChunkManager
except ImportError:  # this file is also loaded alone
    ChunkManager = None

logger = logging.getLogger(__name__)


@dataclass
class QueuedMessage:
    target_id: str
    message_type: str
    payload: dict
    retry_count: int = 0
    created_at: datetime = field(default_factory=lambda: datetime.now(UTC))
    next_retry_at: Optional[datetime] = None  # noqa: UP045


class ExponentialBackoff:
    def __init__(self, initial_delay=1.0, max_delay=60.0, multiplier=2.0, jitter_percent=0.2):
        self.initial_delay = initial_delay
        self.max_delay = max_delay
        self.multiplier = multiplier
        self.jitter_percent = jitter_percent

    def get_delay(self, retry_count):
        return min(self.initial_delay * self.multiplier**retry_count, self.max_delay)


class MessageQueue:
    def __init__(self, max_retries=3, backoff=None):
        self._queue = deque()
        self._lock = asyncio.Lock()
        self.max_retries = max_retries
        self.backoff = backoff or ExponentialBackoff()
        self._retry_task = None
        self._stats = {"queued": 0, "sent": 0, "failed": 0, "discarded": 0}

    async def enqueue(self, target_id, message_type, payload):
        async with self._lock:
            self._queue.append(QueuedMessage(target_id, message_type, payload))
            self._stats["queued"] += 1

    def get_queue_size(self):
        return len(self._queue)

    def get_stats(self):
        return dict(self._stats)

    async def start_retry_processor(self, send_func):
        if self._retry_task is None:
            self._retry_task = asyncio.create_task(self._retry_loop(send_func))

    async def stop_retry_processor(self):
        if self._retry_task is not None:
            self._retry_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._retry_task
            self._retry_task = None

    async def _retry_loop(self, send_func):
        while True:
            await self._process_queue(send_func)
            await asyncio.sleep(1)

    async def _process_queue(self, send_func):
        now = datetime.now(UTC)
        for _ in range(len(self._queue)):
            message = self._queue.popleft()
            if message.next_retry_at is not None and message.next_retry_at > now:
                self._queue.append(message)
            elif await send_func(message.target_id, message.message_type, message.payload):
                self._stats["sent"] += 1
            else:
                message.retry_count += 1
                delay_s = self.backoff.get_delay(message.retry_count)
                message.next_retry_at = now + timedelta(seconds=delay_s)
                if message.retry_count < self.max_retries:
                    self._queue.append(message)
        return min((m.next_retry_at.timestamp() for m in self._queue if m.next_retry_at), default=None)


class Rate:
    """For each key a burst, then one a second."""

    def __init__(self, burst=10):
        self._burst = burst
        self._buckets = {}

    def admits(self, key):
        now = time.monotonic()
        tokens, then = self._buckets.get(key, (self._burst, now))
        tokens = min(self._burst, tokens + now - then)
        self._buckets[key] = (tokens - (tokens >= 1), now)
        return tokens >= 1


class PeerService:
    def __init__(self, entity_id, connection_pool=None, enable_queue=True, burst=10):
        self._senders = Rate(burst)
        self.entity_id = entity_id
        self.peers = {}  # id -> URL, in the order of registration
        self._connection_pool = connection_pool
        self._handlers = {}
        self._chunk_manager = ChunkManager() if ChunkManager else None
        self._queue = MessageQueue(backoff=ExponentialBackoff(initial_delay=0.1)) if enable_queue else None

    async def start(self):
        if self._queue:
            await self._queue.start_retry_processor(self.send_message)

    async def stop(self):
        if self._queue:
            await self._queue.stop_retry_processor()

    def register_peer(self, peer_id, url):
        self.peers[peer_id] = url
        self._connection_pool.register_peer(peer_id, url, max_retries=1)

    def register_handler(self, message_type, handler):
        """`handler(message)` is awaited for each message of that type."""
        self._handlers[message_type] = handler

    async def send_message(self, target_id, message_type, payload):
        """Return whether the peer has taken it."""
        if target_id not in self.peers:
            return False
        envelope = {
            "version": "0.3",
            "msg_type": message_type,
            "sender_id": self.entity_id,
            "recipient_id": target_id,
            "payload": payload,
            "timestamp": datetime.now(UTC).isoformat(),
            "nonce": secrets.token_hex(16),
        }
        try:
            answer = await self._connection_pool.post(target_id, "/message", json=envelope)
        except Exception as error:
            logger.warning("%s does not answer: %s", target_id, error)
            return False
        return answer.get("status") == "received"

    async def broadcast_message(self, message_type, payload, exclude_peers=()):
        """Return peer id -> whether it has taken it."""
        wanted = [peer_id for peer_id in self.peers if peer_id not in exclude_peers]
        return {peer_id: await self.send_message(peer_id, message_type, payload) for peer_id in wanted}

    async def send_later(self, target_id, payload):
        await self._queue.enqueue(target_id=target_id, message_type="task", payload=payload)

    async def handle_message(self, message):
        """A message without a handler is a success too."""
        if reason := self._refusal(message):
            return {"status": "error", "reason": reason}
        try:
            if handler := self._handlers.get(message.get("msg_type")):
                await handler(message)
        except Exception as error:
            return {"status": "error", "reason": f"Handler error: {error}"}
        return {"status": "success"}

    def _refusal(self, message):
        if not self._senders.admits(message["sender_id"]):
            return "rate_limited"
        if message["version"] == "1.0":
            return "Missing required field: session_id"
        if message["version"] != "0.3":
            return f"Unsupported version: {message['version']}"
        if isinstance(message.get("payload"), dict) and "_encrypted_payload" in message["payload"]:
            return "Decryption failed"
        return "Handler error: no capabilities" if message.get("msg_type") == "capability_query" else None

    async def resend_chunks(self, chunk_id):
        """As in v1.2, the manager lacks the first method, so that the rest is never reached."""
        await self._chunk_manager.get_send_buffer_info(chunk_id)
        async with self._chunk_manager._lock:
            return self._chunk_manager._send_buffers.get(chunk_id)

    def get_queue_status(self):
        return {"size": self._queue.get_queue_size(), "stats": self._queue.get_stats()} if self._queue else None
