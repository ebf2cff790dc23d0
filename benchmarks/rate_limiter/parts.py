"""The rate limiter beside other libraries, in a whole server, under waiters, and its memory."""

from __future__ import annotations

from collections.abc import Sequence
from time import thread_time_ns
from typing import Any

from benchmarks.curves import curve_rounds, scaling
from benchmarks.google_benchmark import core_rows
from benchmarks.rate_limiter.key_memory import RUST, flood_rows, memory_rows
from benchmarks.rate_limiter.server import server_rows
from benchmarks.rate_limiter.stores import redis_rows, shm_rows
from benchmarks.rate_limiter.waiters import cancellation_row, lag_row
from peercore.bench import rate_limiter as shipped
from peercore.bench.harness import Parts, installed
from peercore.bench.rate_limiter import (
    ADMITTED,
    AMPLE,
    Case,
    LimiterBench,
    case_sides,
    drive_allow,
    known_before,
    shuffled_keys,
)
from peercore.bench.report import Curve, Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

AIOLIMITER = "aiolimiter"


async def drive_allow_sync(limiter: Any, keys: Sequence[str]) -> int:
    """Return nanoseconds for one synchronous `allow` per key."""
    start = thread_time_ns()
    for key in keys:
        _ok = limiter.allow(key)
    return thread_time_ns() - start


async def drive_dict_of_limiters(limiters: Any, keys: Sequence[str]) -> int:
    """Return nanoseconds for one `acquire` per key on a dict of limiters."""
    start = thread_time_ns()
    for key in keys:
        await limiters[key].acquire()
    return thread_time_ns() - start


def _rivals(bench: LimiterBench, keys: Sequence[str], work: Sequence[str]) -> list[Side]:
    """Other packages' limiters, where installed, set up to admit everything and to know every key."""
    sides = []
    if rust := installed("rust_py_rate_limit"):
        limiter = rust.RateLimiter(limit=AMPLE, window_seconds=3600)
        if not all(limiter.allow(key) for key in known_before(keys)):
            raise ResultsDiffer(f"{RUST} refused a request")
        sides.append(bench.side(RUST, drive_allow_sync, limiter, work, len(work)))
    if aio := installed("aiolimiter"):
        limiters = {key: aio.AsyncLimiter(AMPLE, 60) for key in known_before(keys)}
        sides.append(bench.side(AIOLIMITER, drive_dict_of_limiters, limiters, work, len(work)))
    return sides


def rival_rows(bench: LimiterBench) -> list[Row]:
    """`allow` with warm caches, beside other packages' limiters."""
    keys, passes = bench.workload()
    ours, _ = case_sides(bench, Case("allow", drive_allow), keys, passes)
    samples = interleave([ours, *_rivals(bench, keys, keys * passes)], bench.rounds)
    notes = {RUST: "theirs: synchronous, a fixed window", AIOLIMITER: "theirs: acquire() on a limiter per key"}
    return [compared("allow, warm cache", rival, samples, note=note) for rival, note in notes.items()]


def keys_curve(bench: LimiterBench) -> Curve:
    """`check_rate_limit`, all admitted, with more and more keys in the limiter."""
    samples = {}
    for count in bench.scale.pick([10, 100, 1_000, 10_000, 100_000], [10, 1_000]):
        passes = max(1, bench.scale.pick(10_000, 500) // count)
        samples[count] = interleave(case_sides(bench, ADMITTED, shuffled_keys(count), passes), curve_rounds(bench))
    return scaling("check_rate_limit", "keys", "ns", samples)


BENCH = shipped.BENCH
PARTS: Parts = {
    **shipped.PARTS,
    "other libraries": rival_rows,
    "shared memory": shm_rows,
    "Redis": redis_rows,
    "whole server": server_rows,
    "memory per idle key": memory_rows,
    "a flood of keys": flood_rows,
    "waiters": lambda bench: [lag_row(bench), cancellation_row(bench)],
    "more and more keys": lambda bench: [keys_curve(bench)],
    "C++ core": lambda _: core_rows("rate_limiter_bench", {"keyed_check": "C++ core, keyed check, 10k keys"}),
}
