"""The outboxes that are built from the services: peercore's, and the one that a v1.2 application needs."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import sqlite3
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from contextvars import ContextVar
from http import HTTPStatus
from pathlib import Path
from typing import Any, Protocol

from peercore.bench import baseline
from peercore.errors import DoNotRetry
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.message_queue import MessageQueue
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue, QueuedMessage

_SECRET = b"the key that a customer has chosen"
_BASELINE_BATCH = 100  # the most messages that `mark_peer_online` returns


class Outbox(Protocol):
    """What the benchmark does with each side."""

    def enqueue(self, recipient: str, payload: Any) -> Awaitable[object]:
        """Store a message durably."""

    async def start(self) -> None:
        """Start to deliver, unless that has begun."""

    async def drain(self) -> None:
        """Wait until every delivery is stored."""

    async def count_delivered(self) -> int:
        """Return how many deliveries are stored."""

    async def close(self) -> None:
        """Stop delivering, and close everything."""


class PeercoreOutbox:
    """A queue and its worker, and the pool if the worker has one."""

    def __init__(
        self, queue: PersistentOfflineQueue, worker: DeliveryWorker, pool: PooledConnectionManager | None = None
    ) -> None:
        self._queue = queue
        self._worker = worker
        self._pool = pool

    def enqueue(self, recipient: str, payload: Any) -> Awaitable[object]:
        """Store a message durably."""
        return self._queue.enqueue("shop", recipient, "order.paid", payload)

    async def start(self) -> None:
        """Start to deliver."""
        await self._worker.start()

    async def drain(self) -> None:
        """Wait until every delivery is stored."""
        await self._worker.idle()

    async def count_delivered(self) -> int:
        """Return how many deliveries are stored."""
        return (await self._queue.get_stats()).delivered

    async def close(self) -> None:
        """Stop delivering, and close everything."""
        await self._worker.stop()
        if self._pool is not None:
            await self._pool.stop()
        await self._queue.close()


def signature(body: bytes) -> dict[str, str]:
    """Return the header with the body's HMAC."""
    return {"X-Signature": hmac.new(_SECRET, body, hashlib.sha256).hexdigest()}


def sign(_message: QueuedMessage, body: bytes) -> dict[str, str]:
    """The same as a worker's `headers` function."""
    return signature(body)


def standard_webhooks(
    pool: PooledConnectionManager, urls: Mapping[str, str], peer_options: Mapping[str, Any], registers: bool
) -> Callable[[QueuedMessage, bytes], dict[str, str]]:
    """Return a `headers` function that does what the example service's does for a customer in its cache.

    Unless it `registers` the peer, it leaves out only that step.
    """
    attempt_url: ContextVar[str] = ContextVar("attempt_url")

    def prepare(message: QueuedMessage, body: bytes) -> dict[str, str]:
        attempt_url.set(url := urls[message.recipient_id])
        now = str(int(time.time()))
        signed = b64encode(hmac.digest(_SECRET, f"{message.message_id}.{now}.".encode() + body, "sha256")).decode()
        if registers:
            pool.register_peer(message.recipient_id, url, total_timeout=15, failure_threshold=10**9, **peer_options)
        return {"webhook-id": message.message_id, "webhook-timestamp": now, "webhook-signature": f"v1,{signed}"}

    return prepare


def stop_if_gone(_message: QueuedMessage, response: Any) -> None:
    """Give a message up after a 410."""
    if response.status == HTTPStatus.GONE:
        raise DoNotRetry("the endpoint is gone")


async def send_nothing(_message: QueuedMessage) -> bool:
    """Report a delivery, so that only the worker's own work is measured."""
    return True


class MemoryOutbox:
    """A `MessageQueue` with its defaults, whose send function only counts. Nothing is durable."""

    def __init__(self) -> None:
        self._queue = MessageQueue()
        self._enqueued = 0
        self._sent = 0
        self._all_sent = asyncio.Event()

    def enqueue(self, recipient: str, payload: Any) -> Awaitable[object]:
        """Store a message in memory."""
        self._enqueued += 1
        self._all_sent.clear()
        return self._queue.enqueue(recipient, "order.paid", payload)

    async def start(self) -> None:
        """Start to deliver."""
        await self._queue.start_retry_processor(self._send)

    async def drain(self) -> None:
        """Wait until the queue has counted every delivery."""
        await self._all_sent.wait()
        while await self.count_delivered() < self._sent:  # noqa: ASYNC110 - the queue has no event for this
            await asyncio.sleep(0)

    async def count_delivered(self) -> int:
        """Return how many deliveries the queue has counted."""
        return int(self._queue.get_stats()["sent"])

    async def close(self) -> None:
        """Stop delivering."""
        await self._queue.stop_retry_processor()

    async def _send(self, _recipient: str, _message_type: str, _payload: Any) -> bool:
        self._sent += 1
        if self._sent == self._enqueued:
            self._all_sent.set()
        return True


class BaselineOutbox:
    """v1.2's queue and pool. v1.2 has no worker, so each recipient gets a task that fetches, posts and marks."""

    def __init__(self, path: Path, urls: Mapping[str, str]) -> None:
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("PRAGMA journal_mode=WAL")
        services = baseline.find()
        self._queue = services.load("persistent_offline_queue").PersistentOfflineQueue(str(path))
        self._pool = services.load("connection_pool").PooledConnectionManager()
        for recipient, url in urls.items():
            self._pool.register_peer(recipient, url)
        self._is_started = False
        self._changed: set[str] = set()  # the recipients that have messages which their task has not fetched
        self._senders: dict[str, asyncio.Task[None]] = {}

    async def enqueue(self, recipient: str, payload: Any) -> None:
        """Store a message durably."""
        await self._queue.enqueue("shop", recipient, "order.paid", payload)
        self._changed.add(recipient)
        if self._is_started:
            self._wake(recipient)

    async def start(self) -> None:
        """Start to deliver."""
        self._is_started = True
        for recipient in self._changed:
            self._wake(recipient)

    async def drain(self) -> None:
        """Wait until every delivery is stored."""
        await asyncio.gather(*self._senders.values())

    async def count_delivered(self) -> int:
        """Return how many deliveries are stored."""
        return int((await self._queue.get_stats()).delivered)

    async def close(self) -> None:
        """Close everything."""
        await self._pool.stop()
        await self._queue.close()

    def _wake(self, recipient: str) -> None:
        if recipient not in self._senders or self._senders[recipient].done():
            self._senders[recipient] = asyncio.create_task(self._send(recipient))

    async def _send(self, recipient: str) -> None:
        while recipient in self._changed:
            self._changed.remove(recipient)
            messages = await self._queue.mark_peer_online(recipient)
            if len(messages) == _BASELINE_BATCH:
                self._changed.add(recipient)
            for message in messages:
                headers = {"Idempotency-Key": message.message_id}
                await self._pool.post(recipient, "", json=message.payload, headers=headers)
                await self._queue.mark_delivered(message.message_id)
