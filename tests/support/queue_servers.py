"""Queues on PostgreSQL, reached from plain functions, also while an event loop runs."""

import asyncio
import concurrent.futures
import uuid

import asyncpg

from peercore.queue.records import IMPORTED
from peercore.services.persistent_offline_queue import PersistentOfflineQueue


def _run(coroutine):
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, coroutine).result()


def sql(url, statement, *parameters):
    """Run one statement; its rows as tuples."""

    async def fetch():
        connection = await asyncpg.connect(url)
        try:
            return [tuple(row) for row in await connection.fetch(statement, *parameters)]
        finally:
            await connection.close()

    return _run(fetch())


def new_schema(server):
    """The URL of a new, empty schema."""
    name = f"queue_{uuid.uuid4().hex}"
    sql(server.url, f"CREATE SCHEMA {name}")
    return f"{server.url}?search_path={name}"


def _on_queue(url, call):
    async def opened():
        async with PersistentOfflineQueue(url) as queue:
            return await call(queue)

    return _run(opened())


def records_of(url):
    """All records of a queue."""
    return _on_queue(url, lambda queue: queue.records(limit=10**9))


def store_records(url, records):
    """Store records without a check, as other programs could in a file."""
    defaults = {**dict.fromkeys(IMPORTED), "priority": 5, "status": "pending", "retry_count": 0, "max_retries": 5}
    _on_queue(url, lambda queue: queue._insert([{**defaults, **record} for record in records]))
