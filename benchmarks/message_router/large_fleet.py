"""The CPU time of a dispatch among 5,000 agents of one capability, compared with the same among ten.

nginx plays the agents, and the jobs come one at a time. Each router lasts for all rounds, as a gateway's does. So the
samples include its periodic listings of the registry, and any connections that it fails to reuse.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.floors import run_with_floors
from benchmarks.message_router.dispatch import _LOCATION, Job, _dispatch
from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, divided, interleave
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter
from peercore.services.registry import ServiceRegistry

_MANY, _FEW = 5000, 10
HTTPS = f"a dispatch among {_MANY:,} agents, https, DistributedRegistry"
HTTP = f"a dispatch among {_MANY:,} agents, http, ServiceRegistry"
FLOORS = {HTTPS: 0.5, HTTP: 0.4}
_AMONG_TEN = "among ten"
_CAPABILITY = "work"

type Fill = Callable[[list[str]], Awaitable[tuple[Any, Callable[[str], object]]]]
"""Registers agents by id, and returns the registry and its method for a heartbeat."""


async def _distributed_registry(url: str, agents: list[str]) -> tuple[Any, Callable[[str], object]]:
    registry = DistributedRegistry("gateway")
    for agent in agents:
        await registry.register_local(agent, agent, f"{url}/agents/{agent}", [_CAPABILITY])
    return registry, registry.update_heartbeat


async def _service_registry(url: str, folder: Path, agents: list[str]) -> tuple[Any, Callable[[str], object]]:
    registry = ServiceRegistry(str(folder / f"registry-{len(agents)}"), auto_save=False)
    for agent in agents:
        registry.register(agent, agent, f"{url}/agents/{agent}", [_CAPABILITY])
    return registry, registry.heartbeat


def _row(name: str, fill: Fill, ca_file: Path | None, scale: Scale, loop: asyncio.AbstractEventLoop) -> Row:
    pools = {PEERCORE: PooledConnectionManager(), _AMONG_TEN: PooledConnectionManager()}

    def side(side_name: str, size: int) -> Side:
        agents = [f"agent-{number}" for number in range(size)]
        router = MessageRouter(HttpPeerService(pools[side_name], path="/run", ca_file=ca_file))
        router.registry, heartbeat = loop.run_until_complete(fill(agents))

        def keep_alive() -> None:
            for agent in agents:
                heartbeat(agent)

        def handle(_tenant: str, job: Job) -> Awaitable[Any]:
            return router.call(job, capability=_CAPABILITY)

        return Side(side_name, lambda: loop.run_until_complete(_dispatch(handle, scale.pick(5000, 50), 1)), keep_alive)

    try:
        for pool in pools.values():
            loop.run_until_complete(pool.start())
        samples = interleave([side(PEERCORE, scale.pick(_MANY, 100)), side(_AMONG_TEN, _FEW)], scale.wall_rounds)
    finally:
        for pool in pools.values():
            loop.run_until_complete(pool.stop())
    return compared(name, _AMONG_TEN, divided(samples, 1000), unit="µs CPU")


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long a dispatch among ten agents took."""
    with TemporaryDirectory(prefix="peercore-nginx-") as name:
        folder = Path(name)
        authority = Authority(folder)
        issued = authority.issue("server")
        with nginx.running(folder, nginx.Tls(issued.certificate_file, issued.key_file), locations=_LOCATION) as server:
            return [
                _row(HTTPS, partial(_distributed_registry, server.tls_url), authority.ca_file, scale, loop),
                _row(HTTP, partial(_service_registry, server.url, folder), None, scale, loop),
            ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.message_router.large_fleet", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
