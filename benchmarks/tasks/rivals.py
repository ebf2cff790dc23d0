"""``python -m benchmarks.tasks.rivals NAME REDIS_URL``: a worker of Celery or dramatiq, which ends with its input."""

from __future__ import annotations

import os
import signal
import statistics
import sys
import threading
import time
import warnings
from collections.abc import Callable
from functools import partial
from importlib import import_module

from benchmarks.tasks.member import IN_FLIGHT, check

_TIMEOUT_S = 120

Result = Callable[[], object]
"""Waits for a task's result, and returns it."""


class Celery:
    """The empty task with Celery's default settings, and with its broker and its results on one Redis."""

    def __init__(self, url: str) -> None:
        self._app = import_module("celery").Celery("rival", broker=url, backend=url)
        self._task = self._app.task(name="echo")(_echo)

    def submit(self, number: int) -> Result:
        """Send one task."""
        return partial(self._task.delay(number).get, timeout=_TIMEOUT_S)

    def work(self) -> None:
        """Be a worker with the default pool, which has a process for each core."""

        def stop_with_input() -> None:
            _until_input_ends()
            os.kill(os.getpid(), signal.SIGTERM)

        warnings.filterwarnings("ignore", "You're running the worker with superuser")  # which other rows need
        ready = import_module("celery.signals").worker_ready
        ready.connect(lambda **_: threading.Thread(target=stop_with_input, daemon=True).start(), weak=False)
        self._app.worker_main(["--quiet", "worker", "--loglevel", "ERROR"])


class Dramatiq:
    """The empty task, with its broker and its results on one Redis."""

    def __init__(self, url: str) -> None:
        broker = import_module("dramatiq.brokers.redis").RedisBroker(url=url)
        backend = import_module("dramatiq.results.backends.redis").RedisBackend(url=url)
        broker.add_middleware(import_module("dramatiq.results").Results(backend=backend))
        dramatiq = import_module("dramatiq")
        dramatiq.set_broker(broker)
        self._actor = dramatiq.actor(_echo, actor_name="echo", store_results=True)

    def submit(self, number: int) -> Result:
        """Send one task."""
        return partial(self._actor.send(number).get_result, block=True, timeout=_TIMEOUT_S * 1000)

    def work(self) -> None:
        """Be a worker with as many threads as ours has slots."""
        import_module("dramatiq").Worker(self._actor.broker, worker_threads=IN_FLIGHT).start()
        _until_input_ends()


Rival = Celery | Dramatiq
RIVALS: dict[str, type[Rival]] = {"Celery": Celery, "dramatiq": Dramatiq}
"""By the name of their side, which in lower case is that of their package."""


def _echo(number: int) -> int:
    return number


def _until_input_ends() -> None:
    # Celery replaces `sys.stdout`, and its pool's children would inherit a lock that a read of `sys.stdin` holds.
    os.write(1, b"ready\n")
    os.read(0, 1)


def many(rival: Rival, count: int) -> float:
    """Return the µs for each of many tasks."""
    begun = time.perf_counter()
    results = [rival.submit(number) for number in range(count)]
    check([result() for result in results], count)
    return (time.perf_counter() - begun) / count * 1e6


def single(rival: Rival, count: int) -> float:
    """Return the median µs of tasks that run one after another."""
    times, results = [], []
    for number in range(count):
        begun = time.perf_counter()
        results.append(rival.submit(number)())
        times.append(time.perf_counter() - begun)
    check(results, count)
    return statistics.median(times) * 1e6


if __name__ == "__main__":
    RIVALS[sys.argv[1]](sys.argv[2]).work()
