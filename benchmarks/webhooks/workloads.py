"""The workloads of the webhook benchmark, and the servers on which they run.

A sample is the CPU time of the whole sending process for each message, from its `enqueue` until its delivery is stored.
Each sample starts with an empty queue and without connections. The receiver is nginx, which also plays the proxy: it
accepts a proxy's form of a request, and responds itself.
"""

from __future__ import annotations

import asyncio
import itertools
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from benchmarks.servers import postgres
from benchmarks.webhooks.handwritten import HandwrittenOutbox
from benchmarks.webhooks.outboxes import BaselineOutbox, Outbox, PeercoreOutbox
from peercore.bench import nginx
from peercore.bench.queue_disk import Disk, on_disk
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import Scale
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

PRODUCERS = 100
PAYLOAD = {"event": "order.paid", "order": 1234567, "amount": 1999, "note": "x" * 131}  # 200 bytes of JSON
_LOCATIONS = "location /hooks/ { default_type application/json; return 200 '{\"ok\": true}'; }"
_DRAIN_TIMEOUT_S = 120.0


class Workload(NamedTuple):
    """What is sent. The fields after `is_backlog` apply only to peercore."""

    recipients: int = 100
    messages: int = 10_000
    is_backlog: bool = False  # all messages are stored before the clock and the delivery start
    signs: bool = False  # with an HMAC in a header, and a token in the URL's query
    store: str = "wal"  # or "default", for the default journal, or "postgres"
    uses_proxy: bool = False


LIVE = "Webhooks: a live stream to 100 recipients"
FEW = "Webhooks: a live stream to 10 recipients"
BACKLOG = "Webhooks: a backlog for 1,000 recipients"
SIGNED = "Webhooks: the live stream with an HMAC and a query"
DEFAULT_JOURNAL = "Webhooks: the live stream with the default journal"
POSTGRES = "Webhooks: the live stream on PostgreSQL"
PROXIED = "Webhooks: the live stream through a proxy"
WORKLOADS = {
    LIVE: Workload(),
    FEW: Workload(recipients=10),
    BACKLOG: Workload(recipients=1000, messages=20_000, is_backlog=True),
    SIGNED: Workload(signs=True),
    DEFAULT_JOURNAL: Workload(store="default"),
    POSTGRES: Workload(store="postgres", messages=4000),
    PROXIED: Workload(uses_proxy=True, messages=4000),
}

Open = Callable[["Testbed", Workload], Awaitable[Outbox]]


class Testbed:
    """The receiver and the stores. `testbed` makes one."""

    def __init__(self, stack: ExitStack, scale: Scale, disk: Disk | None) -> None:
        self._stack = stack
        self._scale = scale
        self._schemas = (f"webhooks_{number}" for number in itertools.count())
        self._disk: Disk = disk or stack.enter_context(on_disk(memory_allowed=scale.quick))
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="peercore-nginx-"))
        self.receiver = stack.enter_context(nginx.running(Path(folder), locations=_LOCATIONS))

    async def time_each(self, open_outbox: Open, workload: Workload) -> float:
        """Run a workload on a new outbox, and return the nanoseconds of CPU time for each message."""
        count = self._scale.pick(workload.messages, 2 * PRODUCERS)
        recipients = itertools.islice(itertools.cycle(self._urls(workload)), count)
        outbox = await open_outbox(self, workload)

        async def produce() -> None:
            for recipient in recipients:
                await outbox.enqueue(recipient, PAYLOAD)

        try:
            if workload.is_backlog:
                await asyncio.gather(*(produce() for _ in range(PRODUCERS)))
            began = time.process_time_ns()
            await outbox.start()
            await asyncio.gather(*(produce() for _ in range(PRODUCERS)))
            await asyncio.wait_for(outbox.drain(), _DRAIN_TIMEOUT_S)
            took = time.process_time_ns() - began
            if (delivered := await outbox.count_delivered()) != count:
                raise ResultsDiffer(f"{type(outbox).__name__} has stored {delivered} deliveries instead of {count}")
        finally:
            await outbox.close()
        return took / count

    async def open_peercore(self, workload: Workload) -> Outbox:
        """Return an `HttpDeliveryWorker` on an empty queue."""
        if workload.store == "postgres":
            queue = PersistentOfflineQueue(await self._new_schema())
        else:
            journal_mode = "wal" if workload.store == "wal" else None
            queue = PersistentOfflineQueue(str(self._new_file()), journal_mode=journal_mode)
        await queue.initialize()
        proxy = self.receiver.url if workload.uses_proxy else None
        return PeercoreOutbox(queue, self._urls(workload), signs=workload.signs, proxy=proxy)

    async def open_handwritten(self, workload: Workload) -> Outbox:
        """Return the hand-written outbox on an empty file."""
        return HandwrittenOutbox(self._new_file(), self._urls(workload))

    async def open_baseline(self, workload: Workload) -> Outbox:
        """Return v1.2's outbox on an empty file."""
        return BaselineOutbox(self._new_file(), self._urls(workload))

    def _urls(self, workload: Workload) -> dict[str, str]:
        query = "?token=0123456789abcdef" if workload.signs else ""
        return {f"customer-{n}": f"{self.receiver.url}/hooks/{n}{query}" for n in range(workload.recipients)}

    def _new_file(self) -> Path:
        return self._disk.new_folder() / "outbox.db"

    @cached_property
    def _postgres_url(self) -> str:
        return self._stack.enter_context(postgres()).url

    async def _new_schema(self) -> str:
        """Return the URL of an empty schema."""
        import asyncpg

        schema = next(self._schemas)
        connection = await asyncpg.connect(self._postgres_url)
        await connection.execute(f"CREATE SCHEMA {schema}")
        await connection.close()
        return f"{self._postgres_url}?search_path={schema}"


@contextmanager
def testbed(scale: Scale, disk: Disk | None) -> Iterator[Testbed]:
    """Run the servers while the context lasts. The queue files go to `disk`, or else to a temporary directory."""
    with ExitStack() as stack:
        yield Testbed(stack, scale, disk)
