"""Runs a workload on one side's outbox, with the servers that it needs.

A sample is the CPU time of the whole sending process for each message, from its `enqueue` until its delivery is stored.
PostgreSQL's CPU time is added to it. Each sample starts with an empty queue and without connections, except that a
sparse workload first sends one untimed message to each recipient.

The receiver is nginx. For plain HTTP it also plays the proxy: it accepts a proxy's form of a request, and responds
itself. Tunnels for https go through Squid.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
import sqlite3
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

from benchmarks import servers
from benchmarks.traces import traced
from benchmarks.webhooks import outboxes
from benchmarks.webhooks.outboxes import BaselineOutbox, MemoryOutbox, Outbox, PeercoreOutbox
from benchmarks.webhooks.python_stacks import AiohttpOutbox, FastestOutbox, FunctionOutbox, TracedFastestOutbox
from benchmarks.webhooks.workloads import PRODUCERS, Workload
from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.bench.queue_disk import Disk, on_disk
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import DeliveryWorker, HttpDeliveryWorker, PersistentOfflineQueue

_RESPONSE = "default_type application/json; return 200 '{\"ok\": true}';"
# With a Keep-Alive header, a stall of the machine causes no new connections. Most real servers send none, and the
# sparse workload measures what that costs.
_LOCATIONS = f"""
location /hooks/ {{ keepalive_timeout 600 600; {_RESPONSE} }}
location /sparse/ {{ {_RESPONSE} }}
"""
_DRAIN_TIMEOUT_S = 120.0

Open = Callable[["Testbed", Workload], Awaitable[Outbox]]


class Testbed:
    """The receiver and the stores. `running` makes one."""

    def __init__(self, stack: ExitStack, scale: Scale, disk: Disk | None) -> None:
        self._stack = stack
        self._scale = scale
        self._schemas = (f"webhooks_{number}" for number in itertools.count())
        self._disk: Disk = disk or stack.enter_context(on_disk(memory_allowed=scale.quick))
        self._sample_folder = self._disk.new_folder()
        folder = stack.enter_context(servers.temporary_folder())
        authority = Authority(folder)
        issued = authority.issue("receiver")
        self._ca_file = str(authority.ca_file)
        tls = nginx.Tls(issued.certificate_file, issued.key_file)
        self.receiver = stack.enter_context(nginx.running(folder, tls, locations=_LOCATIONS))

    async def time_each(self, open_outbox: Open, workload: Workload) -> float:
        """Run a workload on a new outbox, and return the nanoseconds of CPU time for each message."""
        try:
            with traced(workload.sampled):
                return await self._time_each(open_outbox, workload)
        finally:
            shutil.rmtree(self._sample_folder)  # large payloads would fill the disk
            self._sample_folder.mkdir()

    async def _time_each(self, open_outbox: Open, workload: Workload) -> float:
        count = self._scale.pick(workload.messages, min(workload.messages, 2 * PRODUCERS))
        expected = count
        payloads = workload.payloads(count)
        messages = zip(itertools.cycle(self._urls(workload)), payloads)
        interval_s = self._scale.pick(workload.gap_s, workload.gap_s / 50) / workload.recipients
        outbox = await open_outbox(self, workload)
        try:
            if workload.is_backlog:
                await _enqueue(outbox, messages, interval_s)
            elif workload.gap_s:
                await outbox.start()
                await _enqueue(outbox, zip(self._urls(workload), itertools.cycle(payloads)), interval_s)
                expected += workload.recipients
            server_began = self._server_cpu_ns(workload)
            began = time.process_time_ns()
            await outbox.start()
            await _enqueue(outbox, messages, interval_s)
            await asyncio.wait_for(outbox.drain(), _DRAIN_TIMEOUT_S)
            took = time.process_time_ns() - began
            server_took = self._server_cpu_ns(workload) - server_began
            if (delivered := await outbox.count_delivered()) != expected:
                raise ResultsDiffer(f"{type(outbox).__name__} has stored {delivered} deliveries instead of {expected}")
        finally:
            await outbox.close()
        return (took + server_took) / count

    async def open_peercore(self, workload: Workload) -> Outbox:
        """Return peercore's worker on an empty queue. Whatever the workload does not name has its default."""
        if workload.store == "memory":
            return MemoryOutbox()
        if workload.store == "postgres":
            queue = PersistentOfflineQueue(await self._new_schema())
        else:
            journal_mode = "wal" if workload.store == "wal" else None
            queue = PersistentOfflineQueue(str(self._new_file()), journal_mode=journal_mode)
        await queue.initialize()
        if not workload.uses_http:
            return PeercoreOutbox(queue, DeliveryWorker(queue, outboxes.send_nothing))
        pool = self._new_pool(workload)
        options: dict[str, Any] = {"headers": outboxes.sign} if workload.signs else {}
        if workload.follows_recipe or workload.registers:
            urls, peer_options = self._urls(workload), self._peer_options(workload)
            options["headers"] = outboxes.standard_webhooks(pool, urls, peer_options, workload.registers != "once")
        if workload.follows_recipe:
            options |= {"on_response": outboxes.stop_if_gone, "order": "none", "pause_after_429": True}
        return PeercoreOutbox(queue, HttpDeliveryWorker(queue, pool, **options), pool)

    async def open_handwritten(self, workload: Workload) -> Outbox:
        """Return the hand-written outbox on an empty file."""
        if not workload.uses_http:
            return FunctionOutbox(self._new_tuned_file(workload), self._urls(workload))
        tls = ssl.create_default_context(cafile=self._ca_file) if workload.uses_tls else None
        return AiohttpOutbox(self._new_tuned_file(workload), self._urls(workload), tls)

    async def open_fastest(self, workload: Workload) -> Outbox:
        """Return the hand-written outbox with the fastest libraries, on an empty file."""
        kind = FastestOutbox if workload.sampled is None else TracedFastestOutbox
        return kind(
            self._new_tuned_file(workload), self._urls(workload), outboxes.signature if workload.signs else None
        )

    async def open_baseline(self, workload: Workload) -> Outbox:
        """Return v1.2's outbox on an empty file."""
        return BaselineOutbox(self._new_file(), self._urls(workload))

    def _peer_options(self, workload: Workload) -> dict[str, Any]:
        options: dict[str, Any] = {"ca_file": self._ca_file} if workload.uses_tls else {}
        if workload.uses_proxy:
            options["proxy"] = self._squid.url if workload.uses_tls else self.receiver.url
        return options

    def _new_pool(self, workload: Workload) -> PooledConnectionManager:
        pool = PooledConnectionManager()
        for recipient, url in self._urls(workload).items():
            pool.register_peer(recipient, url, **self._peer_options(workload))
        return pool

    def _urls(self, workload: Workload) -> dict[str, str]:
        origin = self.receiver.tls_url if workload.uses_tls else self.receiver.url
        folder = "sparse" if workload.gap_s else "hooks"
        query = "?token=0123456789abcdef" if workload.signs else ""
        return {f"customer-{n}": f"{origin}/{folder}/{n}{query}" for n in range(workload.recipients)}

    def _new_file(self) -> Path:
        return self._sample_folder / "outbox.db"

    def _new_tuned_file(self, workload: Workload) -> Path:
        """Return a file in the journal mode that suits a hand-written outbox. WAL writes a large payload twice."""
        path = self._new_file()
        if not workload.kind:
            with closing(sqlite3.connect(path)) as connection:
                connection.execute("PRAGMA journal_mode=WAL")
        return path

    def _server_cpu_ns(self, workload: Workload) -> float:
        return self._postgres.cpu_time_ns() if workload.store == "postgres" else 0.0

    @cached_property
    def _squid(self) -> servers.Server:
        # Without order, each recipient has up to 8 tunnels, and each tunnel takes two descriptors.
        return self._stack.enter_context(servers.squid("max_filedescriptors 4096"))

    @cached_property
    def _postgres(self) -> servers.Server:
        return self._stack.enter_context(servers.postgres())

    async def _new_schema(self) -> str:
        """Return the URL of an empty schema."""
        import asyncpg

        schema = next(self._schemas)
        connection = await asyncpg.connect(self._postgres.url)
        await connection.execute(f"CREATE SCHEMA {schema}")
        await connection.close()
        return f"{self._postgres.url}?search_path={schema}"


async def _enqueue(outbox: Outbox, messages: Iterable[tuple[str, Any]], interval_s: float) -> None:
    """Enqueue each recipient's payload: one every `interval_s`, or else as fast as `PRODUCERS` tasks can."""
    remaining = iter(messages)

    async def produce() -> None:
        for recipient, payload in remaining:
            await outbox.enqueue(recipient, payload)

    if not interval_s:
        await asyncio.gather(*(produce() for _ in range(PRODUCERS)))
        return
    for recipient, payload in remaining:
        await outbox.enqueue(recipient, payload)
        await asyncio.sleep(interval_s)


@contextmanager
def running(scale: Scale, disk: Disk | None) -> Iterator[Testbed]:
    """Run the servers while the context lasts. The queue files go to `disk`, or else to a temporary directory."""
    with ExitStack() as stack:
        yield Testbed(stack, scale, disk)
