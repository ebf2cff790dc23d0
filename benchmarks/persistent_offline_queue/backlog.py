"""Work on what has piled up: the daily cleanup of a week's history, and the backlog of one recipient."""

from __future__ import annotations

import shutil
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import ModuleType
from typing import Any

from peercore.bench.harness import PEERCORE
from peercore.bench.persistent_offline_queue import fill
from peercore.bench.queue_disk import execute, rows_of
from peercore.bench.queue_sides import DELETE, QueueBench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.services.persistent_offline_queue import DeliveryWorker

Work = Callable[[Any], Awaitable[object]]


def _row(
    bench: QueueBench, name: str, template: Path, ours: Work, theirs: Work, clock: Callable[[], int], left: int
) -> Row:
    """Each sample works on a copy of `template`, and must leave `left` messages, all of them delivered."""

    async def sample(module: ModuleType, work: Work) -> float:
        path = bench.disk.copy(template)
        queue = await bench.open(module, path, DELETE)
        start = clock()
        await work(queue)
        taken = clock() - start
        await queue.close()
        found = rows_of(path, "SELECT status, COUNT(*) FROM messages GROUP BY status")
        shutil.rmtree(path.parent)
        if found != [("delivered", left)]:
            raise ResultsDiffer(f"{module.__name__} has left {found}, not {left} delivered messages")
        return taken

    run, opponent = bench.loop.run_until_complete, bench.services.name
    sides = [
        Side(PEERCORE, lambda: run(sample(bench.native, ours))),
        Side(opponent, lambda: run(sample(bench.opponent, theirs))),
    ]
    return compared(name, opponent, divided(interleave(sides, bench.scale.pick(5, 1)), 1e6), unit="ms")


def cleanup_rows(bench: QueueBench) -> list[Row]:
    """The CPU time of deleting the oldest of eight days of delivered messages with the default lifetime."""
    count, path = bench.scale.pick(400_000, 4_000), bench.disk.copy(bench.templates[DELETE])
    fill(path, count, 50)
    noon = f"julianday('now') - 7.5 + (id - 1) / {count // 8}"  # no row comes of age during the run
    execute(
        path,
        f"UPDATE messages SET status = 'delivered', created_at = datetime({noon}),"
        f" delivered_at = datetime({noon}) || '+00:00', expires_at = datetime({noon} + 3) || '+00:00'",
    )

    async def clean(queue: Any) -> None:
        await queue.cleanup_expired()

    name = f"cleanup_expired of the oldest of eight days, {count:,} rows"
    return [_row(bench, name, path, clean, clean, time.process_time_ns, count - count // 8)]


def drain_rows(bench: QueueBench) -> list[Row]:
    """The wall time of a `DeliveryWorker` for one recipient, beside fetching and marking each message."""
    count, path = bench.scale.pick(1_000, 40), bench.disk.copy(bench.templates[DELETE])
    fill(path, count, 1)

    async def send(message: object) -> bool:
        return True

    async def by_worker(queue: Any) -> None:
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()

    async def by_hand(queue: Any) -> None:
        while messages := await queue.mark_peer_online("agent-0"):
            for message in messages:
                await send(message)
                await queue.mark_delivered(message.message_id)

    name = f"a DeliveryWorker drains {count:,} messages for one recipient"
    return [_row(bench, name, path, by_worker, by_hand, time.perf_counter_ns, count)]
