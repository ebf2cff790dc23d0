"""One side's process. It takes the steps of a workload when it is told to, so that the server can be measured too."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, aclosing, closing
from urllib.parse import urlsplit

import uvloop

import peercore
from benchmarks.postgres_queue.workloads import WORKLOADS, Peercore, Pgqueuer


class _Relay:
    """Forwards connections to the server, and counts the requests. asyncpg writes each in one piece."""

    def __init__(self, port: int | None) -> None:
        self.requests = 0
        self._port = port

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(self._forward(reader, to_server, True), self._forward(from_server, writer, False))

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, counts: bool) -> None:
        with closing(writer):
            while (data := await reader.read(2**20)) and not writer.is_closing():
                self.requests += counts
                writer.write(data)


async def _sample(library: str, key: str, url: str, count: int) -> AsyncGenerator[float]:
    """Yield 0 when the work is prepared, and then its round trips or this process's CPU time in nanoseconds."""
    workload = WORKLOADS[key]
    relay = _Relay(port := urlsplit(url).port)

    def read_meter() -> int:
        return relay.requests if workload.counts_round_trips else time.process_time_ns()

    async with AsyncExitStack() as stack:
        if workload.counts_round_trips:
            server = stack.enter_context(closing(await asyncio.start_server(relay.serve, "127.0.0.1", 0)))
            url = url.replace(f":{port}/", f":{server.sockets[0].getsockname()[1]}/")
        queue = await stack.enter_async_context((Pgqueuer if library == "pgqueuer" else Peercore).open(url))
        steps = await stack.enter_async_context(aclosing(workload.steps(queue, url, count)))
        await anext(steps)
        yield 0
        before = read_meter()
        await anext(steps)
        yield read_meter() - before


async def _respond() -> None:
    """A line with the arguments of `_sample` begins one. Each empty list takes its next step, or ends it."""
    print(json.dumps([peercore.__file__, ""]), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        if arguments := json.loads(line):
            sample = _sample(*arguments)
        print(await anext(sample, 0), flush=True)


if __name__ == "__main__":
    uvloop.run(_respond())
