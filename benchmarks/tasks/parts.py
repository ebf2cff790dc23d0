"""Tasks beside Celery and dramatiq, after a worker's death, and with a long backlog. Each worker is a process."""

from __future__ import annotations

import asyncio
import shutil
import statistics
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from benchmarks import servers
from benchmarks.tasks import agent_jobs, member, processes, rivals
from benchmarks.tasks.cluster import open_cluster
from peercore import Mesh
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, interleave


class TasksBench(Bench):
    """The submitter runs in this process."""

    @property
    def rounds(self) -> int:
        """Few, because some take many seconds."""
        return self.scale.pick(5, 1)


async def _beside_rivals(
    bench: Bench, name: str, ours: Callable[[Mesh], Any], theirs: Callable[[rivals.Rival], float]
) -> list[Row]:
    """The rounds run on a thread, so that our member stays responsive while the rivals' calls block."""
    async with open_cluster(bench.scale) as cluster:
        await cluster.add_worker()
        sides = [cluster.side(PEERCORE, ours)]
        for side, kind in rivals.RIVALS.items():
            if installed(side.lower()) and shutil.which("redis-server"):
                url = cluster.stack.enter_context(servers.redis()).url
                await cluster.spawn(rivals.__name__, side, url)
                rival = kind(url)
                # An idle worker of dramatiq polls ever more rarely, so one task wakes it before the time is taken.
                sides.append(Side(side, partial(theirs, rival), prepare=partial(rivals.single, rival, 1)))
        samples = await asyncio.to_thread(interleave, sides, bench.rounds)
        return [compared(name, side, samples, unit="µs") for side in rivals.RIVALS]


async def _many_rows(bench: Bench) -> list[Row]:
    count = bench.scale.pick(5000, 50)
    name = f"{count:,} empty tasks with their results, per task"
    return await _beside_rivals(bench, name, partial(member.many, count=count), partial(rivals.many, count=count))


async def _single_rows(bench: Bench) -> list[Row]:
    name, count = "one task, from submit to its result, p50", bench.scale.pick(200, 3)
    return await _beside_rivals(bench, name, partial(member.single, count=count), partial(rivals.single, count=count))


async def _killed_rows(bench: Bench) -> list[Row]:
    seconds = []
    async with open_cluster(bench.scale) as cluster:
        await cluster.add_worker()
        for _ in range(bench.rounds):
            await cluster.add_worker()
            job = await cluster.mesh.tasks.submit(member.Crash(str(cluster.folder / "killed")))
            seconds.append(await job.result())
    return [Row("from kill -9 of a worker until its task runs elsewhere", "s", ours=statistics.median(seconds))]


async def _drain_us(bench: Bench, waiting: int, count: int) -> float:
    """Return the µs for each of the first tasks that a new worker takes from a backlog."""
    async with open_cluster(bench.scale) as cluster:
        jobs = (await member.submit_all(cluster.mesh, waiting))[:count]
        await cluster.add_worker()
        await jobs[0].result()
        begun, left = time.perf_counter(), sum(job.status != "done" for job in jobs)
        member.check([await job.result() for job in jobs], count)
        return (time.perf_counter() - begun) / max(left, 1) * 1e6


async def _backlog_rows(bench: Bench) -> list[Row]:
    short, long = bench.scale.pick((1000, 100_000), (20, 200))
    sizes = {PEERCORE: long, (other := f"ours with {short:,}"): short}
    samples: dict[str, list[float]] = {side: [] for side in sizes}
    for _ in range(bench.rounds):
        for side, waiting in sizes.items():
            samples[side].append(await _drain_us(bench, waiting, short))
    return [compared(f"a task with {long:,} waiting", other, samples, unit="µs")]


def _run(part: Callable[[Bench], Coroutine[Any, Any, list[Row]]], bench: Bench) -> list[Row]:
    return asyncio.run(part(bench))  # which also ends the workers after Ctrl-C


_PARTS = {"many": _many_rows, "single": _single_rows, "killed": _killed_rows, "backlog": _backlog_rows}
BENCH = TasksBench
PARTS: Parts = {name: partial(_run, part) for name, part in _PARTS.items()}
PARTS["processes"] = lambda bench: [processes.measure(bench.scale)]
PARTS["tokens"] = lambda bench: asyncio.run(agent_jobs.token_rows(bench.scale))
PARTS["keys"] = lambda bench: asyncio.run(agent_jobs.key_rows(bench.scale))
