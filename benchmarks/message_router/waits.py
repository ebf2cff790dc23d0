"""How long a job waits for one of eight busy agents, compared with HAProxy's ``leastconn`` and ``maxconn 1``.

Each agent runs one job at a time, and is busy for 80 % of the time. Arrivals are Poisson, and durations are log-normal.
In each round, all sides get the same jobs. A wait lasts from the call until an agent starts the job.

HAProxy is always told the agents' limit. The router is either told it too, or has the default options and learns it
from the agents' refusals.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from statistics import fmean, quantiles
from typing import Any, NamedTuple, Unpack

import aiohttp
from aiohttp import web

from benchmarks.floors import run_with_floors
from benchmarks.servers import Server, free_port, program, temporary_folder
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import WARM_UP_ROUNDS, ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale
from peercore.pool.options import PeerKeywords
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter

MEAN, P95 = (f"wait for an agent, max_connections=1: {statistic}" for statistic in ("mean", "p95"))
REFUSED = "wait for an agent, default options, agents that refuse: mean"
FLOORS = {MEAN: 0.8, P95: 0.8, REFUSED: 0.6}
HAPROXY = "HAProxy"
_UNTOLD = "peercore with default options"

_AGENTS = 8
_UTILIZATION = 0.8
_MEAN_DURATION_S = 0.1
_SIGMA = 1.0  # of a duration's logarithm
_ROUNDS, _JOBS, _FEW_JOBS = 5, 400, 16

_CONFIG = """
global
  nbthread 1
  maxconn 400
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout queue 60s
listen agents
  bind 127.0.0.1:{port}
  balance leastconn
  http-reuse always
"""

type Call = Callable[[dict[str, Any]], Awaitable[Any]]
type Balancer = Callable[[list[int]], AbstractAsyncContextManager[Call]]


class _Job(NamedTuple):
    arrival_s: float
    duration_s: float


def _draw_jobs(seed: int, count: int) -> list[_Job]:
    """Return random jobs, scaled so that even a short sample has exactly the stated mean duration and utilization."""
    generator = random.Random(seed)
    arrivals = list(itertools.accumulate(generator.expovariate() for _ in range(count)))
    durations = [generator.lognormvariate(0, _SIGMA) for _ in range(count)]
    arrival_scale = count * _MEAN_DURATION_S / (_AGENTS * _UTILIZATION) / arrivals[-1]
    duration_scale = _MEAN_DURATION_S / fmean(durations)
    return [_Job(at * arrival_scale, each * duration_scale) for at, each in zip(arrivals, durations, strict=True)]


@asynccontextmanager
async def _agents(*, refuse: bool) -> AsyncIterator[tuple[list[int], list[tuple[int, float]]]]:
    """Run the agents. Yield their ports, and the list to which they add each job's id and starting time."""
    ports: list[int] = []
    starts: list[tuple[int, float]] = []

    async def run(slot: asyncio.Lock, request: web.BaseRequest) -> web.Response:
        job = await request.json()
        if refuse and slot.locked():
            return web.Response(status=429, headers={"Retry-After": "1"})
        async with slot:
            starts.append((job["id"], time.perf_counter()))
            await asyncio.sleep(job["seconds"])
        return web.json_response({"id": job["id"]})

    async with AsyncExitStack() as stack:
        for _ in range(_AGENTS):
            runner = web.ServerRunner(web.Server(partial(run, asyncio.Lock()), access_log=None))
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            ports.append(runner.addresses[0][1])
        yield ports, starts


@asynccontextmanager
async def _peercore(ports: list[int], **options: Unpack[PeerKeywords]) -> AsyncIterator[Call]:
    async with PooledConnectionManager() as pool:
        router = MessageRouter(HttpPeerService(pool, path="/run", **options))
        router.registry = DistributedRegistry("gateway")
        for port in ports:
            await router.registry.register_local(f"agent-{port}", "Agent", f"http://127.0.0.1:{port}", ["work"])
        yield partial(router.call, capability="work")


@contextmanager
def _running_haproxy(path: str, ports: list[int]) -> Iterator[Server]:
    port = free_port()
    servers = "".join(f"  server agent-{each} 127.0.0.1:{each} maxconn 1\n" for each in ports)
    with temporary_folder() as folder:
        (folder / "haproxy.cfg").write_text(_CONFIG.format(port=port) + servers)
        with Server([path, "-db", "-f", "haproxy.cfg"], folder, port, f"http://127.0.0.1:{port}") as server:
            yield server


@asynccontextmanager
async def _haproxy(path: str, ports: list[int]) -> AsyncIterator[Call]:
    with _running_haproxy(path, ports) as server:
        connector = aiohttp.TCPConnector(limit=0)  # jobs wait only in HAProxy
        async with aiohttp.ClientSession(server.url, connector=connector, raise_for_status=True) as session:

            async def call(job: dict[str, Any]) -> Any:
                async with session.post("/run", json=job) as response:
                    return await response.json()

            yield call


async def _waits(balancer: Balancer, jobs: list[_Job], *, refuse: bool) -> list[float]:
    """Return each job's wait in milliseconds. Raises ResultsDiffer unless each ran once and got its own reply."""
    called_at: dict[int, float] = {}
    async with _agents(refuse=refuse) as (ports, starts), balancer(ports) as call:

        async def submit(number: int, job: _Job) -> Any:
            await asyncio.sleep(job.arrival_s)
            called_at[number] = time.perf_counter()
            return await call({"id": number, "seconds": job.duration_s})

        replies = await asyncio.gather(*itertools.starmap(submit, enumerate(jobs)))
    numbers = list(range(len(jobs)))
    if sorted(number for number, _ in starts) != numbers:
        raise ResultsDiffer(f"not every job ran exactly once: {len(starts)} runs of {len(jobs)} jobs")
    if replies != [{"id": number} for number in numbers]:
        raise ResultsDiffer(f"unexpected replies {replies!r:.200}")
    return [1000 * (started_at - called_at[number]) for number, started_at in starts]


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long a job waited with HAProxy."""
    try:
        path = program("haproxy")
    except FileNotFoundError:
        print("HAProxy is not installed: run `make deps-bench`", file=sys.stderr)
        return [compared(name, HAPROXY, {}) for name in FLOORS]
    rounds = scale.pick(_ROUNDS, 1)
    counts = [_FEW_JOBS] * WARM_UP_ROUNDS + [scale.pick(_JOBS, _FEW_JOBS)] * rounds
    p95s: dict[str, list[float]] = {}

    def side(name: str, balancer: Balancer, *, refuse: bool = False) -> Side:
        workloads = itertools.starmap(_draw_jobs, enumerate(counts))

        def sample() -> float:
            waits = loop.run_until_complete(_waits(balancer, next(workloads), refuse=refuse))
            p95s.setdefault(name, []).append(quantiles(waits, n=20, method="inclusive")[-1])
            return fmean(waits)

        return Side(name, sample)

    sides = [
        side(PEERCORE, partial(_peercore, max_connections=1)),
        side(_UNTOLD, _peercore, refuse=True),
        side(HAPROXY, partial(_haproxy, path)),
    ]
    means = interleave(sides, rounds)
    return [
        compared(MEAN, HAPROXY, means, unit="ms"),
        compared(P95, HAPROXY, {name: each[WARM_UP_ROUNDS:] for name, each in p95s.items()}, unit="ms"),
        compared(REFUSED, HAPROXY, means, ours=_UNTOLD, unit="ms"),
    ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.message_router.waits", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
