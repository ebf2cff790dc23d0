"""``python -m benchmarks.tasks.rival REDIS_URL``: a worker of dramatiq, which ends with its input."""

from __future__ import annotations

import statistics
import sys
import time
from importlib import import_module
from typing import Any

from benchmarks.tasks.member import IN_FLIGHT, check

_TIMEOUT_MS = 120_000


def echo_actor(url: str) -> Any:
    """Return the empty task, with its broker and its results on one Redis."""
    broker = import_module("dramatiq.brokers.redis").RedisBroker(url=url)
    backend = import_module("dramatiq.results.backends.redis").RedisBackend(url=url)
    broker.add_middleware(import_module("dramatiq.results").Results(backend=backend))
    dramatiq = import_module("dramatiq")
    dramatiq.set_broker(broker)
    return dramatiq.actor(lambda number: number, actor_name="echo", store_results=True)


def many(actor: Any, count: int) -> float:
    """Return the µs for each of many tasks."""
    begun = time.perf_counter()
    messages = [actor.send(number) for number in range(count)]
    check([each.get_result(block=True, timeout=_TIMEOUT_MS) for each in messages], count)
    return (time.perf_counter() - begun) / count * 1e6


def single(actor: Any, count: int) -> float:
    """Return the median µs of tasks that run one after another."""
    times, results = [], []
    for number in range(count):
        begun = time.perf_counter()
        results.append(actor.send(number).get_result(block=True, timeout=_TIMEOUT_MS))
        times.append(time.perf_counter() - begun)
    check(results, count)
    return statistics.median(times) * 1e6


if __name__ == "__main__":
    worker = import_module("dramatiq").Worker(echo_actor(sys.argv[1]).broker, worker_threads=IN_FLIGHT)
    worker.start()
    print("ready", flush=True)
    sys.stdin.read()
