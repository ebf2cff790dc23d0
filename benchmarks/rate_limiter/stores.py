"""The rate limiter on the stores that processes share."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from time import perf_counter_ns
from typing import Any

from benchmarks import servers
from peercore.bench.harness import PEERCORE, installed
from peercore.bench.rate_limiter import AMPLE, LimiterBench, drive_check, known_before, same_result
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, interleave

LIMITS = "limits"


def shm_rows(bench: LimiterBench) -> list[Row]:
    """`check_rate_limit` in shared memory, beside the plain-Python limiter in its own process."""
    keys, passes = bench.workload()
    name = f"bench-{os.getpid()}"
    ours = bench.native.TokenBucketRateLimiter(bench.native.RateLimitConfig(60, AMPLE), store=f"shm://{name}")
    for path in Path("/dev/shm").glob(f"peercore-{name}.*"):
        path.unlink()  # the mapping stays
    limiters = {PEERCORE: ours, bench.services.name: bench.limiter(bench.opponent)}

    async def warm_up() -> None:
        for key in known_before(keys):
            if not same_result(*[await limiter.check_rate_limit(key) for limiter in limiters.values()]):
                raise ResultsDiffer(f"check_rate_limit({key!r}) differs in shared memory")

    bench.loop.run_until_complete(warm_up())
    work = keys * passes
    sides = [bench.side(side, drive_check, limiter, work, len(work)) for side, limiter in limiters.items()]
    return [compared("check_rate_limit on shm://", bench.services.name, interleave(sides, bench.rounds))]


async def drive_callers(check: Callable[[str], Awaitable[Any]], shares: Sequence[Sequence[str]]) -> int:
    """Return wall nanoseconds for one caller per share, each of which checks its keys in turn."""

    async def caller(keys: Sequence[str]) -> None:
        for key in keys:
            if not await check(key):
                raise ResultsDiffer(f"{key!r} was refused")

    start = perf_counter_ns()
    await asyncio.gather(*map(caller, shares))
    return perf_counter_ns() - start


def redis_rows(bench: LimiterBench) -> list[Row]:
    """`check_rate_limit` on Redis, beside the fixed window of `limits` on the same server."""
    keys, _ = bench.workload()
    rows = []
    with servers.redis() as server:
        ours = bench.native.TokenBucketRateLimiter(bench.native.RateLimitConfig(60, AMPLE), store=server.url)

        async def check(key: str) -> Any:
            return (await ours.check_rate_limit(key))[0]

        checks: dict[str, Callable[[str], Awaitable[Any]]] = {PEERCORE: check}
        if limits := installed(LIMITS):
            storage = limits.aio.storage.RedisStorage(f"async+{server.url}", implementation="redispy")
            window, limit = limits.aio.strategies.FixedWindowRateLimiter(storage), limits.RateLimitItemPerMinute(AMPLE)
            checks[LIMITS] = lambda key: window.hit(limit, key)
        for callers, count in ((100, len(keys) // 5), (1, len(keys) // 20)):
            shares = [keys[first:count:callers] for first in range(callers)]
            sides = [bench.side(name, drive_callers, each, shares, count) for name, each in checks.items()]
            name = f"check_rate_limit on Redis, {callers} in flight"
            rows.append(compared(name, LIMITS, interleave(sides, bench.rounds), note="theirs: a fixed window"))
        if limits:
            bench.loop.run_until_complete(storage.bridge.get_connection().connection_pool.disconnect())
        if ours._remote.fallbacks:
            raise ResultsDiffer(f"Redis stalled, and {ours._remote.fallbacks} checks did without it")
    return rows
