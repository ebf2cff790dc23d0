"""Other packages' queues as contenders, where they are installed, with their defaults unless noted."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from peercore.bench.harness import installed
from peercore.bench.queue_sides import DELETE, WAL, Contender, QueueBench, Work, message

PERSIST_QUEUE = "persist-queue"
PERSIST_QUEUE_ASYNC = "persist-queue, asyncio"
LITEQUEUE = "litequeue"
LOCALQUEUE = "localqueue, asyncio.to_thread"
LOCALQUEUE_BLOCKING = "localqueue, blocking"

_FILE = "rival.db"


async def put_each(queue: Any, numbers: Sequence[int]) -> None:
    """One caller that puts its messages one after the other, waiting for each."""
    for number in numbers:
        await queue.put(message(number))


async def put_each_now(queue: Any, numbers: Sequence[int]) -> None:
    """The same with a synchronous queue: no other task runs, which is the best case for it."""
    for number in numbers:
        queue.put(message(number))


async def put_each_in_thread(queue: Any, numbers: Sequence[int]) -> None:
    """The same with a synchronous queue that must not block the event loop."""
    for number in numbers:
        await asyncio.to_thread(queue.put, message(number))


async def put_each_text(queue: Any, numbers: Sequence[int]) -> None:
    """The same with a synchronous queue of text."""
    for number in numbers:
        queue.put(json.dumps(message(number)))


async def _close(queue: Any) -> None:
    queue.close()


async def _close_async(queue: Any) -> None:
    await queue.close()


def persist_queue(bench: QueueBench) -> Contender | None:
    """`SQLiteQueue`: WAL, synchronous=FULL, one commit per put, under a lock of its own."""
    package = installed("persistqueue")
    if package is None or not hasattr(package, "SQLiteQueue"):
        return None

    async def open_(path: Path) -> Any:
        return package.SQLiteQueue(str(path.parent), db_file_name=_FILE)

    count = "SELECT COUNT(*), COUNT(DISTINCT data) FROM queue_default"
    return Contender(
        PERSIST_QUEUE, WAL, open_, put_each_now, _close, bench.messages(batched=False), file=_FILE, count=count
    )


def persist_queue_async(bench: QueueBench) -> Contender | None:
    """`AsyncSQLiteQueue`: rollback journal, synchronous=FULL, one commit per put, on aiosqlite's thread."""
    package = installed("persistqueue")
    if package is None or not hasattr(package, "AsyncSQLiteQueue"):
        return None

    async def open_(path: Path) -> Any:
        return package.AsyncSQLiteQueue(str(path.with_name(_FILE)))

    count = "SELECT COUNT(*), COUNT(DISTINCT data) FROM queue"
    messages = bench.messages(batched=False)
    return Contender(PERSIST_QUEUE_ASYNC, DELETE, open_, put_each, _close_async, messages, file=_FILE, count=count)


def localqueue(name: str, work: Work, messages: int) -> Contender | None:
    """`SimpleQueue` with one caller, in its durable mode, which is not the default: WAL with synchronous=FULL."""
    package = installed("localqueue")
    if package is None:
        return None

    async def open_(path: Path) -> Any:
        return package.SimpleQueue(str(path.parent), durability=package.DurabilityMode.DURABLE)

    count = "SELECT COUNT(*), COUNT(DISTINCT payload) FROM messages"
    return Contender(name, WAL, open_, work, _close, messages, waiting=1, file="localqueue.db", count=count)


def litequeue(bench: QueueBench) -> Contender | None:
    """`LiteQueue`: WAL with synchronous=NORMAL, so that a put is not on disk when it returns."""
    package = installed("litequeue")
    if package is None:
        return None

    async def open_(path: Path) -> Any:
        return package.LiteQueue(str(path.with_name(_FILE)))

    count = "SELECT COUNT(*), COUNT(DISTINCT data) FROM Queue"
    messages = bench.messages(batched=True)
    return Contender(LITEQUEUE, WAL, open_, put_each_text, _close, messages, file=_FILE, count=count)
