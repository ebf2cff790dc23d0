"""The CPU time of a Prometheus scrape of a pool with 2,000 peers, compared with one of 100.

nginx plays the peers. Each has had a request since the previous scrape, so none of the counters stands still.
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from prometheus_client import CollectorRegistry, generate_latest

from benchmarks.floors import run_with_floors
from peercore import metrics
from peercore.bench import nginx
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager

SCRAPE = "a scrape of a pool with 2,000 peers"
FLOORS = {SCRAPE: 0.25}
_FEW = "with 100 peers"


class _Service:
    """A pool whose metrics are exported."""

    def __init__(self, pool: PooledConnectionManager, url: str, peers: int) -> None:
        self._pool = pool
        self._peer_ids = [f"agent-{number}" for number in range(peers)]
        self._requests = 0
        self._registry = CollectorRegistry()
        metrics.register(self._registry, agents=pool)
        for peer_id in self._peer_ids:
            pool.register_peer(peer_id, url)

    async def scrape(self) -> float:
        """Send each peer a request, and return the nanoseconds of CPU time of the next scrape."""
        for peer_id in self._peer_ids:
            await self._pool.get(peer_id, "/small", headers={"Connection": "close"})  # nginx has 2,048 connections
        self._requests += len(self._peer_ids)
        start = time.process_time_ns()
        lines = generate_latest(self._registry).splitlines()
        elapsed = time.process_time_ns() - start
        counted = sum(float(line.split()[-1]) for line in lines if line.startswith(b"peercore_pool_requests_total"))
        if counted != self._requests:
            raise ResultsDiffer(f"the scrape counts {counted} of {self._requests} requests")
        return elapsed


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the row; its ratio is the time with few peers divided by the time with many."""
    pools = AsyncExitStack()
    with TemporaryDirectory(prefix="peercore-nginx-") as folder, nginx.running(Path(folder)) as server:

        def side(name: str, peers: int) -> Side:
            pool = loop.run_until_complete(pools.enter_async_context(PooledConnectionManager()))
            service = _Service(pool, server.url, peers)
            return Side(name, lambda: loop.run_until_complete(service.scrape()))

        try:
            samples = interleave([side(PEERCORE, scale.pick(2000, 110)), side(_FEW, 100)], scale.wall_rounds)
        finally:
            loop.run_until_complete(pools.aclose())
    return [compared(SCRAPE, _FEW, divided(samples, 1e6), unit="ms CPU")]


def main(words: list[str]) -> str | None:
    """Print the row, and return what is wrong."""
    return run_with_floors("benchmarks.real_payloads.scrape", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
