"""The queue on PostgreSQL: enqueue beside plain asyncpg, and delivery from a long backlog beside a short one."""

from __future__ import annotations

import asyncio
import json
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from benchmarks.servers import postgres
from peercore.bench.queue_sides import WAITING, QueueBench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.offline_queue import PersistentOfflineQueue

_PLAIN = "one INSERT each, asyncpg pool of 16"
_RECIPIENTS = 1000
_PAYLOAD = {"task": "summarize", "text": "x" * 200}
_PLAIN_TABLE = """CREATE TABLE plain (id bigserial PRIMARY KEY, message_id text UNIQUE, sender_id text,
    recipient_id text, message_type text, payload text, priority int DEFAULT 5, status text DEFAULT 'pending',
    created_at timestamptz DEFAULT now(), expires_at timestamptz DEFAULT now() + interval '72 h');
    CREATE INDEX ON plain (recipient_id, priority, id) WHERE status = 'pending'"""
_PLAIN_INSERT = "INSERT INTO plain (message_id, sender_id, recipient_id, message_type, payload) VALUES ($1,$2,$3,$4,$5)"
_FILL = f"""INSERT INTO {{}}.peercore_messages (message_id, sender_id, recipient_id, message_type, payload, priority,
    priority_tie, max_retries, created_at, expires_at)
    SELECT gen_random_uuid(), 'alice', 'agent-' || n % {_RECIPIENTS}, 'task', $2, 5, '', 5, now(), now() + '72 h'
    FROM generate_series(1, $1) n"""


def postgres_rows(bench: QueueBench) -> list[Row]:
    """Both rows, on one server with its default settings."""
    try:
        import asyncpg
    except ImportError:
        return [Row("PostgreSQL", "µs", _PLAIN, absent="not installed")]
    run, stack = bench.loop.run_until_complete, AsyncExitStack()

    async def connect(url: str) -> Any:
        return await stack.enter_async_context(asyncpg.create_pool(url, min_size=16, max_size=16))

    def new_queue(name: str) -> PersistentOfflineQueue:
        run(pool.execute(f"CREATE SCHEMA {name}"))
        return run(stack.enter_async_context(PersistentOfflineQueue(f"{server.url}?search_path={name}")))

    with postgres() as server:
        try:
            pool = run(connect(server.url))
            return [_enqueue_row(bench, pool, new_queue("enqueue")), _backlog_row(bench, pool, new_queue)]
        finally:
            run(stack.aclose())


def _enqueue_row(bench: QueueBench, pool: Any, queue: PersistentOfflineQueue) -> Row:
    run, each = bench.loop.run_until_complete, bench.messages(batched=True) // WAITING

    async def insert(sender: str, recipient: str, kind: str, payload: dict[str, str]) -> None:
        await pool.execute(_PLAIN_INSERT, str(uuid.uuid4()), sender, recipient, kind, json.dumps(payload))

    async def sample(enqueue: Callable[..., Awaitable[object]]) -> float:
        async def caller(number: int) -> None:
            for _ in range(each):
                await enqueue("alice", f"agent-{number}", "task", _PAYLOAD)

        began = time.perf_counter()
        await asyncio.gather(*map(caller, range(WAITING)))
        return (time.perf_counter() - began) * 1e6 / (each * WAITING)

    run(pool.execute(_PLAIN_TABLE))
    sides = [Side("peercore", lambda: run(sample(queue.enqueue))), Side(_PLAIN, lambda: run(sample(insert)))]
    samples = interleave(sides, bench.rounds)
    if run(queue.get_stats()).pending != run(pool.fetchval("SELECT count(*) FROM plain")):
        raise ResultsDiffer("the queue and the plain table hold different numbers of messages")
    return compared(f"enqueue on PostgreSQL, {WAITING} in flight", _PLAIN, samples, unit="µs")


def _backlog_row(bench: QueueBench, pool: Any, new_queue: Callable[[str], PersistentOfflineQueue]) -> Row:
    run, count = bench.loop.run_until_complete, bench.scale.pick(3000, 200)
    long, short = bench.scale.pick(1_000_000, 20_000), 10_000

    async def deliver(queue: PersistentOfflineQueue, schema: str, waiting: int) -> float:
        await pool.execute(_FILL.format(schema), waiting - (await queue.get_stats()).pending, json.dumps(_PAYLOAD))
        enough, sent = asyncio.Event(), set()

        async def send(message: Any) -> bool:
            sent.add(message.message_id)
            if len(sent) == count:
                enough.set()
            return True

        began = time.perf_counter()
        async with DeliveryWorker(queue, send):
            await enough.wait()
            return (time.perf_counter() - began) * 1e6 / count

    def side(name: str, schema: str, waiting: int) -> Side:
        sample = partial(deliver, new_queue(schema), schema, waiting)
        return Side(name, lambda: run(sample()))

    other = f"the same with {short:,}"
    samples = interleave([side("peercore", "long", long), side(other, "short", short)], bench.rounds)
    return compared(f"delivery from PostgreSQL, {long:,} waiting", other, samples, unit="µs")
