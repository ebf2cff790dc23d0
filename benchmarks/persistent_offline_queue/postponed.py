"""The CPU time of a small job behind the postponed messages of its recipient, compared with one behind none.

A worker without order has postponed them, as during an outage of their model. Each job is enqueued when the previous
one has been sent. The PostgreSQL row adds the server's CPU time.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack

import asyncpg

from benchmarks import servers
from benchmarks.floors import run_with_floors
from peercore.bench.harness import PEERCORE
from peercore.bench.queue_disk import on_disk
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, nothing_logged
from peercore.bench.scale import Scale
from peercore.errors import RetryLater
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue, QueuedMessage

CHATS = "a job behind 1,000 postponed chats of 50 kB"
ON_POSTGRES = "a job behind 20,000 postponed jobs on PostgreSQL"
FLOORS = {CHATS: 0.5, ON_POSTGRES: 0.5}
_NONE = "behind none"
_POSTPONED_S = 300  # the longest that a worker allows


class _Tenant:
    """A queue and its worker, which postpones all but the jobs."""

    def __init__(self, location: str, server_cpu_ns: Callable[[], float]) -> None:
        self._queue = PersistentOfflineQueue(location, journal_mode=None if "://" in location else "wal")
        self._worker = DeliveryWorker(self._queue, self._send, order="none", concurrency=256)
        self._server_cpu_ns = server_cpu_ns
        self._sent: asyncio.Queue[str] = asyncio.Queue()

    async def start(self, stack: AsyncExitStack, postponed: int, size: int) -> None:
        """Start the worker, and let it postpone so many messages."""
        await stack.enter_async_context(self._queue)
        await stack.enter_async_context(self._worker)
        payload = {"history": "x" * size}
        await asyncio.gather(*(self._queue.enqueue("app", "tenant", "chat", payload) for _ in range(postponed)))
        await self._worker.idle()

    async def time_each(self, jobs: int) -> float:
        """Return the nanoseconds of CPU time for each of so many jobs."""
        began = time.process_time_ns() + self._server_cpu_ns()
        for _ in range(jobs):
            if await self._queue.enqueue("app", "tenant", "job", {}) != await self._sent.get():
                raise ResultsDiffer("the worker has sent another job than the one that was enqueued")
        await self._worker.idle()
        return (time.process_time_ns() + self._server_cpu_ns() - began) / jobs

    async def _send(self, message: QueuedMessage) -> bool:
        if message.message_type != "job":
            raise RetryLater(_POSTPONED_S)
        self._sent.put_nowait(message.message_id)
        return True


async def _new_schema(server: servers.Server, name: str) -> str:
    connection = await asyncpg.connect(server.url)
    await connection.execute(f"CREATE SCHEMA {name}")
    await connection.close()
    return f"{server.url}?search_path={name}"


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is the time behind none divided by the time behind many."""
    run = loop.run_until_complete
    jobs = scale.pick(200, 5)

    def row(name: str, behind_many: _Tenant, behind_none: _Tenant, postponed: int, size: int) -> Row:
        stack = AsyncExitStack()
        try:
            run(behind_many.start(stack, scale.pick(postponed, postponed // 20), size))
            run(behind_none.start(stack, 0, size))
            sides = [
                Side(PEERCORE, lambda: run(behind_many.time_each(jobs))),
                Side(_NONE, lambda: run(behind_none.time_each(jobs))),
            ]
            return compared(name, _NONE, divided(interleave(sides, scale.wall_rounds), 1000), unit="µs CPU")
        finally:
            run(stack.aclose())

    with nothing_logged(), on_disk(memory_allowed=scale.quick) as disk, servers.postgres() as server:
        files = [_Tenant(str(disk.new_folder() / "queue.db"), lambda: 0.0) for _ in range(2)]
        schemas = [_Tenant(run(_new_schema(server, name)), server.cpu_time_ns) for name in ("many", "few")]
        return [row(CHATS, files[0], files[1], 1000, 50_000), row(ON_POSTGRES, schemas[0], schemas[1], 20_000, 100)]


if __name__ == "__main__":
    sys.exit(run_with_floors("benchmarks.persistent_offline_queue.postponed", measure, FLOORS, sys.argv[1:]))
