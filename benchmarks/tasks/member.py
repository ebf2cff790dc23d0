"""``python -m benchmarks.tasks.member FOLDER TICKET``: a worker, which ends with its input."""

from __future__ import annotations

import asyncio
import os
import signal
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from peercore import Mesh
from peercore.bench.rounds import ResultsDiffer
from peercore.tasks import Job, Task

IN_FLIGHT = 100
STREAMS = 300
OVER_TCP: dict[str, Any] = {"listen": "tcp://127.0.0.1:0", "shared_memory": False}


class Echo(Task):
    """The empty task."""

    number: int

    async def process(self) -> int:
        """Return what tells this task from the others."""
        return self.number


class Stream(Task):
    """Emits tokens, as a model does."""

    tokens: int
    interval_s: float

    async def process(self) -> None:
        """Emit the numbers from 0 as strings."""
        for number in range(self.tokens):
            await asyncio.sleep(self.interval_s)
            await self.emit(str(number))


class CpuTime(Task):
    """Reads its worker's CPU clock."""

    async def process(self) -> float:
        """Return the seconds of all threads."""
        return time.process_time()


class Crash(Task):
    """Kills its first worker, and notes the time in the file `path`."""

    path: str

    def process(self) -> float:
        """Return the seconds since the kill."""
        if self.attempt == 1:
            Path(self.path).write_text(str(time.monotonic()))
            os.kill(os.getpid(), signal.SIGKILL)
        return time.monotonic() - float(Path(self.path).read_text())


def check(results: Iterable[object], count: int) -> None:
    """Raise ResultsDiffer unless each task has returned its number."""
    if list(results) != list(range(count)):
        raise ResultsDiffer("a task has returned another number than its own")


async def submit_all(mesh: Mesh, count: int, keys: Sequence[str] = ()) -> list[Job]:
    """Submit empty tasks, with `IN_FLIGHT` calls at a time. `keys` has the key of each, if they have any."""
    numbers, jobs = iter(range(count)), {}

    async def submit() -> None:
        for number in numbers:
            if keys:
                jobs[number] = await mesh.tasks.submit(Echo(number), key=keys[number])
            else:  # this also runs on releases without keys
                jobs[number] = await mesh.tasks.submit(Echo(number))

    await asyncio.gather(*(submit() for _ in range(IN_FLIGHT)))
    return [jobs[number] for number in range(count)]


async def many(mesh: Mesh, count: int, keys: Sequence[str] = ()) -> float:
    """Return the µs for each of many tasks."""
    begun = time.perf_counter()
    check([await job.result() for job in await submit_all(mesh, count, keys)], count)
    return (time.perf_counter() - begun) / count * 1e6


async def single(mesh: Mesh, count: int) -> float:
    """Return the median µs of tasks that run one after another."""
    times, results = [], []
    for number in range(count):
        begun = time.perf_counter()
        results.append(await (await mesh.tasks.submit(Echo(number))).result())
        times.append(time.perf_counter() - begun)
    check(results, count)
    return statistics.median(times) * 1e6


async def _work(folder: str, ticket: str) -> None:
    async with Mesh(folder, join=ticket, **OVER_TCP) as mesh:
        mesh.tasks.serve(Echo, concurrency=IN_FLIGHT)
        mesh.tasks.serve(Stream, concurrency=STREAMS)
        mesh.tasks.serve(CpuTime)
        mesh.tasks.serve(Crash)
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(_work(*sys.argv[1:]))
