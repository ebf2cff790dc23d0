"""``python -m benchmarks.tasks.agent_jobs tokens|keys [--quick]``: the cost of a job's output, and of jobs with keys.

"tokens" compares the CPU time per token of many jobs that stream at once with that of one job. It counts the worker and
the reader, and includes submitting the jobs. "keys" compares empty jobs under many keys with DBOS. The run fails if a
row is below its floor.
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import ExitStack
from functools import partial

from benchmarks.run_scale import run_scale
from benchmarks.tasks import dbos_queue, member
from benchmarks.tasks.cluster import open_cluster
from peercore import Mesh
from peercore.bench.harness import PEERCORE, installed
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale

FLOORS = {"tokens": 0.5, "keys": 5.0}
_ROUNDS = 3  # DBOS takes many seconds for each
_TOKEN_INTERVAL_S = 0.02
_ONE_JOB = "ours with one job"


async def _cpu_seconds(mesh: Mesh) -> float:
    """Return the CPU time so far of the worker and of this process."""
    job = await mesh.tasks.submit(member.CpuTime())
    return await job.result() + time.process_time()


async def _token_us(mesh: Mesh, jobs: int, tokens: int, interval_s: float) -> float:
    """Return the µs of CPU per token, for concurrent jobs that each emit so many to a reader."""

    async def read() -> None:
        job = await mesh.tasks.submit(member.Stream(tokens, interval_s))
        if [event.item async for event in job.events()] != expected:
            raise ResultsDiffer("a reader has received other tokens than its job has emitted")

    expected = [str(number) for number in range(tokens)]
    begun = await _cpu_seconds(mesh)
    await asyncio.gather(*(read() for _ in range(jobs)))
    return (await _cpu_seconds(mesh) - begun) / (jobs * tokens) * 1e6


async def token_rows(scale: Scale) -> list[Row]:
    """Measure at a model's pace, where a single job pays a wake-up for each token, and also at full speed."""
    jobs, tokens = scale.pick((member.STREAMS, 200), (5, 3))
    paces = {f"{1 / _TOKEN_INTERVAL_S:g} tokens/s each": (_TOKEN_INTERVAL_S, tokens), "full speed": (0, jobs * tokens)}
    rows = []
    async with open_cluster(scale) as cluster:
        await cluster.add_worker()
        for pace, (interval_s, tokens_alone) in paces.items():
            sides = [
                cluster.side(PEERCORE, partial(_token_us, jobs=jobs, tokens=tokens, interval_s=interval_s)),
                cluster.side(_ONE_JOB, partial(_token_us, jobs=1, tokens=tokens_alone, interval_s=interval_s)),
            ]
            samples = await asyncio.to_thread(interleave, sides, scale.pick(_ROUNDS, 1))
            rows.append(compared(f"CPU per token, {jobs} jobs streaming at {pace}", _ONE_JOB, samples, unit="µs"))
    return rows


async def key_rows(scale: Scale) -> list[Row]:
    """Measure the time from the first submission to the last result."""

    def measure() -> Row:
        with ExitStack() as stack:
            sides = [cluster.side(PEERCORE, partial(member.many, count=count, keys=keys))]
            if installed("dbos"):
                sides.append(Side("DBOS", partial(stack.enter_context(dbos_queue.launch(cluster.folder)), keys)))
            samples = interleave(sides, scale.pick(_ROUNDS, 1))
        return compared(f"{count:,} empty tasks under {distinct:,} keys, per task", "DBOS", samples, unit="µs")

    count, distinct = scale.pick((5000, 1000), (50, 10))
    keys = [f"conversation-{number % distinct}" for number in range(count)]
    async with open_cluster(scale) as cluster:
        await cluster.add_worker()
        return [await asyncio.to_thread(measure)]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    parts = [word for word in words if word != "--quick"]
    if len(parts) != 1 or (part := parts[0]) not in FLOORS:
        return "usage: python -m benchmarks.tasks.agent_jobs tokens|keys [--quick]"
    scale = run_scale(is_quick="--quick" in words)
    rows = asyncio.run(token_rows(scale) if part == "tokens" else key_rows(scale))
    print(rows_table(rows))
    missed = [row.name for row in rows if not row.ratio or row.ratio.median < FLOORS[part]]
    return f"not measured, or below the floor: {'; '.join(missed)}" if missed and not scale.quick else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
