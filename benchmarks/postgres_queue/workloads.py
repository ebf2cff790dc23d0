"""The work that is measured, on peercore and on pgqueuer. It uses only what the last release has too.

A workload is an async generator. It prepares, yields, does the measured work for `count` messages, and yields again.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

import asyncpg

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

_CHUNK = 1000
_PRODUCERS = 16
_SMALL = {"task": "summarize", "text": "x" * 200}
_dice = random.Random(1)
_WORDS = ["".join(_dice.choices("etaoinshrdlucmfw", k=_dice.randint(2, 9))) for _ in range(500)]
_LARGE = {"task": "summarize", "text": " ".join(_dice.choices(_WORDS, k=4000))[:20_000]}


class Queue(Protocol):
    """What a workload does with either library."""

    async def enqueue(self, recipient: str, payload: Any) -> None:
        """Store one message."""

    async def fill(self, recipients: list[str], payload: Any) -> None:
        """Store a message for each entry, in the library's cheapest way."""

    def worker(
        self, handle: Callable[[Any], None], in_order: bool, batch: int | None
    ) -> AbstractAsyncContextManager[Any]:
        """Pass parsed payloads to `handle`. All deliveries are recorded when the context ends."""


class Peercore:
    """A `PersistentOfflineQueue` and its `DeliveryWorker`."""

    def __init__(self, queue: PersistentOfflineQueue) -> None:
        self._queue = queue

    @classmethod
    @asynccontextmanager
    async def open(cls, url: str) -> AsyncIterator[Queue]:
        async with PersistentOfflineQueue(url) as queue:
            yield cls(queue)

    async def enqueue(self, recipient: str, payload: Any) -> None:
        await self._queue.enqueue("alice", recipient, "task", payload)

    async def fill(self, recipients: list[str], payload: Any) -> None:
        for start in range(0, len(recipients), _CHUNK):
            await asyncio.gather(*(self.enqueue(each, payload) for each in recipients[start : start + _CHUNK]))

    def worker(self, handle: Callable[[Any], None], in_order: bool, batch: int | None) -> DeliveryWorker:
        async def send(message: Any) -> bool:
            handle(message.payload)
            return True

        sizes: dict[str, Any] = {"per_recipient": batch, "concurrency": batch} if batch else {}
        return DeliveryWorker(self._queue, send, order="recipient" if in_order else "none", **sizes)


class Pgqueuer:
    """pgqueuer with durable tables, a pool for enqueues and a connection for its worker. It has one entrypoint."""

    def __init__(self, producer: Any, manager: Any) -> None:
        self._producer = producer
        self._manager = manager

    @classmethod
    @asynccontextmanager
    async def open(cls, url: str) -> AsyncIterator[Queue]:
        from pgqueuer import AsyncpgDriver, AsyncpgPoolDriver, Queries, QueueManager

        connection = await asyncpg.connect(url)
        async with asyncpg.create_pool(url) as pool:
            producer = Queries(AsyncpgPoolDriver(pool))
            await producer.install()
            yield cls(producer, QueueManager(Queries(AsyncpgDriver(connection))))
        await connection.close()

    async def enqueue(self, recipient: str, payload: Any) -> None:
        await self._producer.enqueue("task", json.dumps(payload).encode())

    async def fill(self, recipients: list[str], payload: Any) -> None:
        count = len(recipients)
        await self._producer.enqueue(["task"] * count, [json.dumps(payload).encode()] * count, [0] * count)

    @asynccontextmanager
    async def worker(self, handle: Callable[[Any], None], in_order: bool, batch: int | None) -> AsyncIterator[None]:
        async def work(job: Any) -> None:
            handle(json.loads(job.payload))

        self._manager.entrypoint("task")(work)
        running = asyncio.ensure_future(self._manager.run(**({"batch_size": batch} if batch else {})))
        yield
        self._manager.shutdown.set()
        await running


class _Receiver:
    """Counts the payloads that arrive, and checks each."""

    def __init__(self, payload: Any) -> None:
        self._payload = payload
        self._count = self._goal = 0
        self._reached = asyncio.Event()

    def __call__(self, payload: Any) -> None:
        self._count += payload == self._payload
        if self._count >= self._goal:
            self._reached.set()

    async def wait_for(self, count: int) -> None:
        self._goal = count
        while self._count < count:
            self._reached.clear()
            await asyncio.wait_for(self._reached.wait(), 120)


type Steps = AsyncGenerator[None]


@dataclass(frozen=True)
class Drain:
    """A worker delivers a backlog."""

    recipients: int = 1
    in_order: bool = True
    batch: int | None = None
    is_analyzed: bool = False

    async def __call__(self, queue: Queue, url: str, count: int) -> Steps:
        await queue.fill([f"agent-{number % self.recipients}" for number in range(count)], _SMALL)
        if self.is_analyzed:
            connection = await asyncpg.connect(url)
            await connection.execute("ANALYZE peercore_messages")
            await connection.close()
        yield
        async with queue.worker(receiver := _Receiver(_SMALL), self.in_order, self.batch):
            await receiver.wait_for(count)
        yield


async def live_stream(queue: Queue, url: str, count: int) -> Steps:
    """Several tasks enqueue, each for a recipient of its own, while a worker delivers."""
    each = count // _PRODUCERS

    async def produce(recipient: str) -> None:
        for _ in range(each):
            await queue.enqueue(recipient, _SMALL)

    yield
    async with queue.worker(receiver := _Receiver(_SMALL), True, None):
        await asyncio.gather(*(produce(f"agent-{number}") for number in range(_PRODUCERS)))
        await receiver.wait_for(each * _PRODUCERS)
    yield


async def lone_enqueue(queue: Queue, url: str, count: int) -> Steps:
    """One task enqueues, so that no commit is shared."""
    await queue.enqueue("agent", _SMALL)
    yield
    for _ in range(count):
        await queue.enqueue("agent", _SMALL)
    yield


async def lone_message(queue: Queue, url: str, count: int) -> Steps:
    """Each message is enqueued, delivered and recorded before the next."""
    async with queue.worker(receiver := _Receiver(_SMALL), True, None):
        yield
        for number in range(count):
            await queue.enqueue("agent", _SMALL)
            await receiver.wait_for(number + 1)
            await asyncio.sleep(0.02)
        yield


async def large_payloads(queue: Queue, url: str, count: int) -> Steps:
    """Texts of 20 kB are enqueued, and then delivered."""
    yield
    await queue.fill(["agent"] * count, _LARGE)
    async with queue.worker(receiver := _Receiver(_LARGE), True, None):
        await receiver.wait_for(count)
    yield


class Workload(NamedTuple):
    """A row's name, its work, and the number of messages in a sample."""

    name: str
    steps: Callable[[Queue, str, int], Steps]
    messages: int
    counts_round_trips: bool = False


WORKLOADS = {
    "drain": Workload("draining one recipient", Drain(), 3000),
    "unordered": Workload("the same without order", Drain(in_order=False), 3000),
    "batches": Workload("without order, in batches of 100", Drain(in_order=False, batch=100), 5000),
    "recipients": Workload("draining 100 recipients", Drain(recipients=100), 5000),
    "live": Workload("a live stream", live_stream, 1600),
    "enqueue": Workload("a lone enqueue", lone_enqueue, 1000),
    "analyzed": Workload("one recipient with 30,000 waiting, analyzed", Drain(is_analyzed=True), 30_000),
    "large": Workload("payloads of 20 kB, enqueued and drained", large_payloads, 1000),
    "drain-trips": Workload("round trips, draining one recipient", Drain(), 1600, counts_round_trips=True),
    "lone-trips": Workload("round trips, a lone message", lone_message, 50, counts_round_trips=True),
}
