"""Group commit written by hand in Python: the closest rival of the native queue's `enqueue`.

The same schema, journal and durability: a message is acknowledged after the fsync of the transaction that holds it. A
rollback journal's header is overwritten and synced, as in the native queue, because removing the journal is not. One
writer thread with one connection takes whatever has arrived while it committed. Written to be quick: a whole turn of
the event loop reaches the writer as one list, one `executemany` and one commit store it, and one `call_soon_threadsafe`
acknowledges it. One statement with many rows, or one over `json_each`, were tried and are not quicker.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any
from uuid import uuid4

from benchmarks.persistent_offline_queue.commits import uses_wal
from peercore.bench.queue_sides import Contender, QueueBench, enqueue_each

_INSERT = (
    "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority, expires_at,"
    " max_retries) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
)

Item = tuple["asyncio.Future[str]", tuple[Any, ...]]


class GroupCommitQueue:
    """`enqueue` with v1.2's arguments on an existing v1.2 file. One event loop; `close()` ends its thread."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._journal = "" if uses_wal(path) else "PRAGMA journal_mode=PERSIST"
        self._loop = asyncio.get_running_loop()
        self._turn: list[Item] = []
        self._inbox: SimpleQueue[list[Item]] = SimpleQueue()
        self._writer = threading.Thread(target=self._write, daemon=True)
        self._writer.start()

    def enqueue(
        self,
        sender_id: str,
        recipient_id: str,
        message_type: str,
        payload: Any,
        priority: int = 5,
        ttl_hours: int = 72,
        max_retries: int = 5,
    ) -> asyncio.Future[str]:
        """Store a message; the future holds its id once it is on disk."""
        future = self._loop.create_future()
        expires_at = (datetime.now(UTC) + timedelta(hours=ttl_hours)).isoformat(" ")
        row = (str(uuid4()), sender_id, recipient_id, message_type, json.dumps(payload), priority, expires_at)
        if not self._turn:
            self._loop.call_soon(self._hand_over)
        self._turn.append((future, (*row, max_retries)))
        return future

    async def close(self) -> None:
        """Store what has been handed over, then close the file and end the thread."""
        self._inbox.put([])
        await asyncio.to_thread(self._writer.join)

    def _hand_over(self) -> None:
        turn, self._turn = self._turn, []
        self._inbox.put(turn)

    def _write(self) -> None:
        with closing(sqlite3.connect(self._path, isolation_level=None)) as connection:
            connection.execute("PRAGMA synchronous=FULL")
            connection.execute(self._journal)
            while batch := self._gather():
                try:
                    connection.execute("BEGIN IMMEDIATE")
                    connection.executemany(_INSERT, [row for _, row in batch])
                    connection.execute("COMMIT")
                except sqlite3.Error as error:
                    if connection.in_transaction:
                        connection.execute("ROLLBACK")
                    self._loop.call_soon_threadsafe(_refuse, batch, error)
                else:
                    self._loop.call_soon_threadsafe(_acknowledge, batch)

    def _gather(self) -> list[Item]:
        batch = self._inbox.get()
        try:
            while batch and (more := self._inbox.get_nowait()):
                batch += more
        except Empty:
            return batch
        self._inbox.put([])  # the order to stop comes again after this batch
        return batch


def _acknowledge(batch: list[Item]) -> None:
    for future, row in batch:
        if not future.done():
            future.set_result(row[0])


def _refuse(batch: list[Item], error: sqlite3.Error) -> None:
    for future, _ in batch:
        if not future.done():
            future.set_exception(error)


GROUP_COMMIT = "group commit in Python"


def group_commit(bench: QueueBench, journal: str) -> Contender:
    """Return this queue as a contender."""

    async def open_(path: Path) -> GroupCommitQueue:
        return GroupCommitQueue(path)

    return Contender(GROUP_COMMIT, journal, open_, enqueue_each, GroupCommitQueue.close, bench.messages(batched=True))
