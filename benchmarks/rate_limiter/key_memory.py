"""Memory of idle keys, and under a flood of new ones."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable
from functools import partial
from types import ModuleType

from benchmarks.memory import memory_row, probed, resident_bytes
from peercore.bench import fresh_process
from peercore.bench.harness import installed
from peercore.bench.rate_limiter import LimiterBench
from peercore.bench.report import Row
from peercore.bench.rounds import ResultsDiffer

RUST = "rust-py-rate-limit"
_WARM_UP, _BATCH = 1000, 10_000


def key(number: int) -> str:
    """Return distinct keys of 31 characters, pure ASCII, so that characters are bytes."""
    return f"10.{number % 256:03}.{number // 256 % 256:03}.{number // 65536:03}:/api/v1/messages"


def memory_rows(bench: LimiterBench) -> list[Row]:
    """Bytes per idle key, beside its text."""
    counts = bench.scale.pick(range(200_000, 400_001, 50_000), range(20_000, 20_001))
    samples = probed(bench, _service_bytes, counts)
    if installed("rust_py_rate_limit"):
        samples[RUST] = [fresh_process.call(partial(_rust_bytes, count)) for count in counts]
    return [memory_row("memory per idle key beside its text", side, samples) for side in (bench.services.name, RUST)]


def _service_bytes(module: ModuleType, count: int) -> float:
    options = {"max_buckets": None} if module.__name__.startswith("peercore.") else {}
    limiter, run = module.TokenBucketRateLimiter(**options), asyncio.new_event_loop().run_until_complete

    async def check(numbers: range) -> None:
        for number in numbers:
            await limiter.check_rate_limit(key(number))

    return _bytes_per_key(
        lambda numbers: run(check(numbers)), lambda: run(limiter.get_stats())["active_buckets"], count
    )


def _rust_bytes(count: int) -> float:
    limiter = importlib.import_module("rust_py_rate_limit").RateLimiter(limit=10, window_seconds=3600)

    def check(numbers: range) -> None:
        for number in numbers:
            limiter.allow(key(number))

    return _bytes_per_key(check, lambda: limiter.stats()["active_keys"], count)


def _bytes_per_key(check: Callable[[range], object], held: Callable[[], int], count: int) -> float:
    check(range(_WARM_UP))
    before = resident_bytes()
    check(range(_WARM_UP, _WARM_UP + count))
    grown = resident_bytes() - before
    if held() != _WARM_UP + count:
        raise ResultsDiffer(f"{held()} keys are held, not {_WARM_UP + count}")
    return grown / count - len(key(0))


def flood_rows(bench: LimiterBench) -> list[Row]:
    """Growth of resident memory between the first tenth of a flood of distinct keys and its end, default cap."""
    keys = bench.scale.pick(10_000_000, 200_000)
    taken = fresh_process.call(partial(_flood, keys // 10))
    name = f"{keys:,} distinct keys, default cap: growth after the first tenth"
    note = "MB at each tenth: " + " ".join(f"{value:.1f}" for value in taken)
    return [Row(name, "MB", ours=max(taken) - taken[0], note=note)]


def _flood(tenth: int) -> list[float]:
    limiter = importlib.import_module("peercore.services.rate_limiter").TokenBucketRateLimiter()
    taken = []
    for part in range(10):
        for start in range(part * tenth, (part + 1) * tenth, _BATCH):
            limiter.check_many_now([key(number) for number in range(start, start + _BATCH)])
        taken.append(resident_bytes() / 1e6)
    return taken
