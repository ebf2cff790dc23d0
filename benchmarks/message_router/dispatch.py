"""The CPU time of a whole dispatch: limit a tenant, choose an agent with a capability, and call it over HTTP.

nginx plays 1,000 agents, of which ten have each capability. The other side is careful Python: a dict of token buckets,
a dict from capability to agents, ``min`` over their running calls, and aiohttp. It does less than peercore, since it
has no expiry, no failover and no circuit breaker. No job is queued, because every agent is up.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from benchmarks.floors import run_with_floors
from benchmarks.message_router.readme_dispatcher import BURST, PER_MINUTE, Agent, limiter_and_router
from peercore.bench import nginx
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale

CONCURRENT, SINGLE = (f"a whole dispatch, 1,000 agents, {how}" for how in ("50 in flight", "one at a time"))
FLOORS = {CONCURRENT: 4.5, SINGLE: 3.5}
_IN_FLIGHT = {CONCURRENT: 50, SINGLE: 1}
CAREFUL = "careful Python"

_AGENTS, _CAPABILITIES, _TENANTS = 1000, 100, 100
_REPLY = {"done": True}
_LOCATION = """location /agents/ { default_type application/json; return 200 '{"done": true}'; }"""

Job = dict[str, Any]
Handle = Callable[[str, Job], Awaitable[Any]]
Dispatcher = Callable[[list[Agent]], AbstractAsyncContextManager[Handle]]


@asynccontextmanager
async def _peercore(agents: list[Agent]) -> AsyncIterator[Handle]:
    async with limiter_and_router(agents) as (limiter, router):

        async def handle(tenant: str, job: Job) -> Any:
            await limiter.acquire(tenant)
            return await router.call(job, capability=job["kind"])

        yield handle


@asynccontextmanager
async def _careful_python(agents: list[Agent]) -> AsyncIterator[Handle]:
    buckets: dict[str, tuple[float, float]] = {}  # tenant -> its tokens, and when they were counted
    urls: dict[str, list[str]] = {}
    for _, endpoint, capability in agents:
        urls.setdefault(capability, []).append(f"{endpoint}/run")
    running = {url: 0 for each in urls.values() for url in each}
    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def handle(tenant: str, job: Job) -> Any:
            now = time.monotonic()
            tokens, counted_at = buckets.get(tenant, (BURST, now))
            tokens = min(BURST, tokens + (now - counted_at) * PER_MINUTE / 60) - 1
            buckets[tenant] = tokens, now
            if tokens < 0:
                await asyncio.sleep(-tokens * 60 / PER_MINUTE)
            url = min(urls[job["kind"]], key=running.__getitem__)
            running[url] += 1
            try:
                async with session.post(url, json=job, allow_redirects=False) as response:
                    return await response.json()
            finally:
                running[url] -= 1

        yield handle


async def _dispatch(handle: Handle, count: int, in_flight: int) -> float:
    """Return the nanoseconds of CPU time for each of `count` jobs."""
    jobs = [
        (f"tenant-{number % _TENANTS}", {"kind": f"skill-{number % _CAPABILITIES}", "id": number, "text": "Hello"})
        for number in range(count)
    ]
    pending = iter(jobs)

    async def client() -> None:
        for tenant, job in pending:
            if (reply := await handle(tenant, job)) != _REPLY:
                raise ResultsDiffer(f"unexpected reply {reply!r:.200}")

    start = time.process_time_ns()
    await asyncio.gather(*(client() for _ in range(in_flight)))
    return (time.process_time_ns() - start) / count


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long careful Python took."""
    with (
        TemporaryDirectory(prefix="peercore-nginx-") as folder,
        nginx.running(Path(folder), locations=_LOCATION) as server,
    ):
        agents = [(f"agent-{n}", f"{server.url}/agents/{n}", f"skill-{n % _CAPABILITIES}") for n in range(_AGENTS)]

        async def sample(dispatcher: Dispatcher, in_flight: int) -> float:
            async with dispatcher(agents) as handle:
                await _dispatch(handle, scale.pick(2 * _AGENTS, 50), in_flight)  # opens the connections
                return await _dispatch(handle, scale.pick(5000, 50), in_flight)

        def side(name: str, dispatcher: Dispatcher, in_flight: int) -> Side:
            return Side(name, lambda: loop.run_until_complete(sample(dispatcher, in_flight)))

        rows = []
        for name, in_flight in _IN_FLIGHT.items():
            sides = [side(PEERCORE, _peercore, in_flight), side(CAREFUL, _careful_python, in_flight)]
            samples = divided(interleave(sides, scale.wall_rounds), 1000)
            rows.append(compared(name, CAREFUL, samples, unit="µs CPU"))
        return rows


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.message_router.dispatch", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
