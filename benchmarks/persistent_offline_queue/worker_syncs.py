"""The disk syncs of a `DeliveryWorker`, compared with a loop on v1.2 that enqueues, sends and marks each message.

Commits are counted in the file, and multiplied by each side's syncs per commit.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import NamedTuple

from benchmarks.persistent_offline_queue.commits import FSYNCS_PER_COMMIT, FSYNCS_V1_2, commits_in
from peercore.bench.harness import PEERCORE
from peercore.bench.queue_disk import rows_of
from peercore.bench.queue_sides import DELETE, QueueBench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer


class Syncs(NamedTuple):
    """The syncs of one run."""

    before_send: int  # counted only for a single message
    total: int


def sync_rows(bench: QueueBench) -> list[Row]:
    """One message through an idle worker, and one message each for many recipients."""
    many = bench.scale.pick(1000, 50)
    template = bench.templates[DELETE]
    run = bench.loop.run_until_complete
    ours = {count: [run(_with_worker(bench, template, count)) for _ in range(bench.rounds)] for count in (1, many)}
    theirs = {count: [run(_with_loop(bench, template, count))] * bench.rounds for count in (1, many)}  # never varies

    def row(name: str, count: int, field: str) -> Row:
        sides = {PEERCORE: ours[count], bench.services.name: theirs[count]}
        samples = {side: [getattr(syncs, field) for syncs in runs] for side, runs in sides.items()}
        note = "ours: concurrent enqueues and a send that returns at once; theirs: an enqueue, send and mark loop"
        return compared(name, bench.services.name, samples, unit="", note=note)

    return [
        row("one message through an idle DeliveryWorker: syncs before its send", 1, "before_send"),
        row("one message through an idle DeliveryWorker: syncs in total", 1, "total"),
        row(f"one message each for {many:,} recipients: syncs", many, "total"),
    ]


async def _with_worker(bench: QueueBench, template: Path, recipients: int) -> Syncs:
    path = bench.disk.copy(template)
    before_send = 0

    async def send(_message: object) -> bool:
        nonlocal before_send
        if recipients == 1:  # with more, a commit may be in progress
            before_send = commits_in(path) - start
        return True

    queue = await bench.open(bench.native, path, DELETE)
    async with queue, bench.native.DeliveryWorker(queue, send) as worker:
        await worker.idle()
        start = commits_in(path)
        await asyncio.gather(*(queue.enqueue("agent", f"agent-{number}", "chat", {}) for number in range(recipients)))
        await worker.idle()
    _check_delivered(path, recipients)
    per_commit = FSYNCS_PER_COMMIT[DELETE]
    return Syncs(per_commit * before_send, per_commit * (commits_in(path) - start))


async def _with_loop(bench: QueueBench, template: Path, recipients: int) -> Syncs:
    path = bench.disk.copy(template)
    before_send = 0
    queue = await bench.open(bench.opponent, path, DELETE)
    start = commits_in(path)
    for number in range(recipients):
        message_id = await queue.enqueue("agent", f"agent-{number}", "chat", {})
        if recipients == 1:
            before_send = commits_in(path) - start
        await queue.mark_delivered(message_id)
    await queue.close()
    _check_delivered(path, recipients)
    per_commit = FSYNCS_V1_2[DELETE]
    return Syncs(per_commit * before_send, per_commit * (commits_in(path) - start))


def _check_delivered(path: Path, count: int) -> None:
    statuses = rows_of(path, "SELECT status, COUNT(*) FROM messages GROUP BY status")
    if statuses != [("delivered", count)]:
        raise ResultsDiffer(f"expected {count} delivered messages, but the file has {statuses}")
