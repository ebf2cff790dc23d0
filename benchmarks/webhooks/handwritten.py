"""The webhook outbox that a careful engineer would write with `sqlite3`. A subclass supplies JSON and HTTP.

One thread owns the connection. It commits all the messages and acknowledgements that have arrived together, with
``synchronous=FULL``, and then reads the new messages in one query. Each recipient has a task that sends one request at
a time.

It does less than `HttpDeliveryWorker`. It has no leases, so only one process may use the file. It does not retry. It
sends on without waiting for acknowledgements to be stored, so nothing bounds the duplicates after a crash.
"""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from uuid import uuid4

_SCHEMA = """
PRAGMA synchronous=FULL;
CREATE TABLE outbox (id INTEGER PRIMARY KEY, message_id TEXT, recipient TEXT, body BLOB, delivered INTEGER DEFAULT 0);
"""
_UNREAD = "SELECT id, message_id, recipient, body FROM outbox WHERE id > ? AND NOT delivered ORDER BY id"

Row = tuple[int, str, str, bytes]


@dataclass
class _Batch:
    """The writes of one iteration of the event loop."""

    messages: list[tuple[str, str, bytes]] = field(default_factory=list)
    waiters: list[asyncio.Future[None]] = field(default_factory=list)
    delivered: list[tuple[int]] = field(default_factory=list)


class HandwrittenOutbox(ABC):
    """Stores messages in a new file, and from `start` on POSTs each to its recipient's URL."""

    def __init__(self, path: Path, urls: Mapping[str, str]) -> None:
        self._path = path
        self._urls = urls
        self._loop = asyncio.get_running_loop()
        self._batch: _Batch | None = None
        self._inbox: SimpleQueue[_Batch | None] = SimpleQueue()
        self._is_started = False
        self._lanes: dict[str, asyncio.Queue[Row]] = {}
        self._senders: list[asyncio.Task[None]] = []
        self._undelivered = 0
        self._drained = asyncio.Event()
        self._writer = threading.Thread(target=self._write, daemon=True)
        self._writer.start()

    @abstractmethod
    def _encode(self, payload: Any) -> bytes:
        """Return the payload as JSON."""

    @abstractmethod
    async def _post(self, recipient: str, url: str, body: bytes, headers: dict[str, str]) -> None:
        """Send a request, and raise unless it succeeds."""

    @abstractmethod
    async def _close_client(self) -> None:
        """Close the connections."""

    async def enqueue(self, recipient: str, payload: Any) -> None:
        """Return when the message is on disk."""
        stored = self._loop.create_future()
        batch = self._open_batch()
        batch.messages.append((str(uuid4()), recipient, self._encode(payload)))
        batch.waiters.append(stored)
        self._undelivered += 1
        await stored

    async def start(self) -> None:
        """Start to deliver."""
        self._is_started = True
        self._open_batch()  # has the writer read the backlog

    async def drain(self) -> None:
        """Wait until every delivery is on disk."""
        while self._undelivered:
            self._drained.clear()
            await self._drained.wait()

    async def count_delivered(self) -> int:
        """Return how many deliveries the file has."""
        with closing(sqlite3.connect(self._path)) as connection:
            return int(connection.execute("SELECT count(*) FROM outbox WHERE delivered").fetchone()[0])

    async def close(self) -> None:
        """Stop delivering, and close the file."""
        for sender in self._senders:
            sender.cancel()
        await asyncio.gather(*self._senders, return_exceptions=True)
        await self._close_client()
        self._inbox.put(None)
        await asyncio.to_thread(self._writer.join)

    def _open_batch(self) -> _Batch:
        if self._batch is None:
            self._batch = _Batch()
            self._loop.call_soon(self._hand_over)
        return self._batch

    def _hand_over(self) -> None:
        self._inbox.put(self._batch)
        self._batch = None

    def _write(self) -> None:
        last_read = 0
        with closing(sqlite3.connect(self._path)) as connection:
            connection.executescript(_SCHEMA)
            while (batch := self._inbox.get()) is not None:
                while not self._inbox.empty() and (more := self._inbox.get()) is not None:
                    batch.messages += more.messages
                    batch.waiters += more.waiters
                    batch.delivered += more.delivered
                with connection:
                    connection.executemany("INSERT INTO outbox VALUES (NULL, ?, ?, ?, 0)", batch.messages)
                    connection.executemany("UPDATE outbox SET delivered = 1 WHERE id = ?", batch.delivered)
                rows = connection.execute(_UNREAD, (last_read,)).fetchall() if self._is_started else []
                last_read = rows[-1][0] if rows else last_read
                self._loop.call_soon_threadsafe(self._committed, batch, rows)

    def _committed(self, batch: _Batch, rows: list[Row]) -> None:
        for waiter in batch.waiters:
            waiter.set_result(None)
        self._undelivered -= len(batch.delivered)
        if not self._undelivered:
            self._drained.set()
        for row in rows:
            recipient = row[2]
            if (lane := self._lanes.get(recipient)) is None:
                lane = self._lanes[recipient] = asyncio.Queue()
                self._senders.append(asyncio.create_task(self._send(self._urls[recipient], lane)))
            lane.put_nowait(row)

    async def _send(self, url: str, lane: asyncio.Queue[Row]) -> None:
        while True:
            row_id, message_id, recipient, body = await lane.get()
            headers = {"Content-Type": "application/json", "Idempotency-Key": message_id}
            await self._post(recipient, url, body, headers)
            self._open_batch().delivered.append((row_id,))
