"""The outboxes that are built from a queue and a pool: peercore's, and the one that a v1.2 application needs."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import sqlite3
from collections.abc import Awaitable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Protocol

from peercore.bench import baseline
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker, PersistentOfflineQueue, QueuedMessage

_SECRET = b"the key that a customer has chosen"
_BASELINE_BATCH = 100  # the most messages that `mark_peer_online` returns


class Outbox(Protocol):
    """What the benchmark does with each side."""

    def enqueue(self, recipient: str, payload: Any) -> Awaitable[object]:
        """Store a message durably."""

    async def start(self) -> None:
        """Start to deliver."""

    async def drain(self) -> None:
        """Wait until every delivery is stored."""

    async def count_delivered(self) -> int:
        """Return how many deliveries are stored."""

    async def close(self) -> None:
        """Stop delivering, and close everything."""


class PeercoreOutbox:
    """An `HttpDeliveryWorker` with its defaults."""

    def __init__(
        self, queue: PersistentOfflineQueue, urls: Mapping[str, str], *, signs: bool, proxy: str | None
    ) -> None:
        self._queue = queue
        self._pool = PooledConnectionManager()
        for recipient, url in urls.items():
            if proxy is None:
                self._pool.register_peer(recipient, url)
            else:
                self._pool.register_peer(recipient, url, proxy=proxy)
        self._worker = HttpDeliveryWorker(queue, self._pool, headers=_signature if signs else None)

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
        await self._pool.stop()
        await self._queue.close()


def _signature(_message: QueuedMessage, body: bytes) -> dict[str, str]:
    return {"X-Signature": hmac.new(_SECRET, body, hashlib.sha256).hexdigest()}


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
