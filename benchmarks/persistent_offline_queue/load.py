"""The loop's lag while the queue is fully loaded, and the effect of a million rows in the file."""

from __future__ import annotations

import asyncio
import importlib
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from time import perf_counter
from types import ModuleType
from typing import Any

from benchmarks.memory import resident_bytes
from peercore.bench import fresh_process
from peercore.bench.harness import PEERCORE
from peercore.bench.persistent_offline_queue import UNIT, fill
from peercore.bench.queue_disk import rows_of
from peercore.bench.queue_sides import DELETE, WAITING, QueueBench, enqueue_each, message, together
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, own_code

TICK_S = 0.001
_ROUNDS = 3


def lag_row(bench: QueueBench) -> Row:
    """99th percentile of how late a 1 ms ticker is while 100 callers enqueue without a pause."""
    run = bench.loop.run_until_complete
    idle = run(_ticks(_load_s(bench) / 10))
    p99s: dict[ModuleType, list[float]] = {bench.native: [], bench.opponent: []}
    rates = []
    for _ in range(_ROUNDS):
        for module, taken in p99s.items():
            lags, stored = run(_lags_under_load(bench, module, bench.disk.copy(bench.templates[DELETE])))
            taken.append(_p99_ms(lags))
            if module is bench.native:
                rates.append(stored / _load_s(bench))
    ours, theirs = (sorted(values)[_ROUNDS // 2] for values in p99s.values())
    note = (
        f"{max(rates):,.0f} messages/s meanwhile; median of {_ROUNDS} runs of {_load_s(bench):g} s; "
        f"an idle loop's ticker: {_p99_ms(idle):.2f} ms"
    )
    name = f"{WAITING} callers enqueueing without a pause, lag of a 1 ms ticker, p99"
    return Row(name, "ms", bench.services.name, ours, theirs, note=note)


def _load_s(bench: QueueBench) -> float:
    return bench.scale.pick(5.0, 0.3)


def _p99_ms(lags: list[float]) -> float:
    return sorted(lags)[int(len(lags) * 0.99)] * 1000


async def _lags_under_load(bench: QueueBench, module: ModuleType, path: Path) -> tuple[list[float], int]:
    """Return by how much each tick was late, in seconds, and how many messages were stored meanwhile."""
    queue = await bench.open(module, path, DELETE)
    numbers = count()

    async def keep_on() -> None:
        for number in numbers:
            await queue.enqueue(*message(number))

    tasks = [asyncio.create_task(keep_on()) for _ in range(WAITING)]
    await asyncio.sleep(0.05)
    before = next(numbers)
    lags = await _ticks(_load_s(bench))
    stored = next(numbers) - before
    for task in tasks:
        task.cancel()
    ended = await asyncio.gather(*tasks, return_exceptions=True)
    await queue.close()
    if failures := [end for end in ended if not isinstance(end, asyncio.CancelledError)]:
        raise ResultsDiffer(f"enqueueing failed under load: {failures[0]!r}")
    return lags, stored


async def _ticks(seconds: float) -> list[float]:
    """Tick for `seconds`; return by how much each tick was late, in seconds."""
    lags = []
    end = perf_counter() + seconds
    while (start := perf_counter()) < end:
        await asyncio.sleep(TICK_S)
        lags.append(perf_counter() - start - TICK_S)
    return lags


def _large_side(bench: QueueBench, name: str, queue: Any, path: Path, stored: int) -> Side:
    """Keeps to one file: what a run adds to it is a few per cent, and copying it would keep the disk busy."""
    run = bench.loop.run_until_complete
    work = own_code(enqueue_each)
    messages = bench.messages(batched=True)

    def sample() -> float:
        nonlocal stored
        first, stored = stored, stored + messages
        taken: int = run(together(work, queue, range(first, stored), WAITING))
        return taken / messages

    def verify() -> None:
        ((last_id,),) = rows_of(path, "SELECT MAX(id) FROM messages")
        if last_id != stored:
            raise ResultsDiffer(f"the large file's last row is {last_id}, not {stored}")

    return Side(name, sample, None, verify)


def large_rows(bench: QueueBench) -> list[Row]:
    """The rate of `enqueue` on a large file against a small one, and the memory that a large one takes."""
    few, many = bench.scale.pick((10_000, 1_000_000), (2_000, 20_000))
    small, large = (bench.disk.copy(bench.templates[DELETE]) for _ in range(2))
    fill(small, few, 1000)
    fill(large, many, 1000)
    queue = bench.loop.run_until_complete(bench.open(bench.native, large, DELETE))
    on_small = replace(bench.pair(DELETE)[0], name=f"peercore, {few:,} rows")
    sides = [bench.side(on_small, small), _large_side(bench, PEERCORE, queue, large, many)]
    samples = divided(interleave(sides, bench.rounds), 1000)
    bench.loop.run_until_complete(queue.close())
    added = fresh_process.call(partial(_added_mb, large, on_small.messages))
    note = f"the file has {large.stat().st_size / 1e6:,.0f} MB"
    return [
        compared(f"durable enqueue, {WAITING} waiting, {many:,} rows in the file", on_small.name, samples, unit=UNIT),
        Row(f"resident memory added by a queue on {many:,} rows", "MB", ours=added, note=note),
    ]


def _added_mb(path: Path, messages: int) -> float:
    """Return the megabytes that opening a file, enqueueing and the most common queries add."""
    module = importlib.import_module("peercore.services.persistent_offline_queue")

    async def work() -> float:
        before = resident_bytes()
        queue = module.PersistentOfflineQueue(str(path))
        await together(enqueue_each, queue, range(messages), WAITING)
        await queue.get_stats()
        for number in range(WAITING):
            await queue.mark_peer_online(f"agent-{number}")
        added = resident_bytes() - before
        await queue.close()
        return added / 1e6

    return asyncio.run(work())
