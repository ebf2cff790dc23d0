"""The offline queue beside other libraries, under load, and its curves."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from benchmarks.curves import caller_counts, curve_rounds, latency, latency_calls, scaling
from benchmarks.google_benchmark import core_rows
from benchmarks.persistent_offline_queue.backlog import cleanup_rows, drain_rows
from benchmarks.persistent_offline_queue.commits import commit_rows
from benchmarks.persistent_offline_queue.group_commit import GROUP_COMMIT, group_commit
from benchmarks.persistent_offline_queue.load import lag_row, large_rows
from benchmarks.persistent_offline_queue.postgres import postgres_rows
from benchmarks.persistent_offline_queue.rivals import (
    LITEQUEUE,
    LOCALQUEUE,
    LOCALQUEUE_BLOCKING,
    PERSIST_QUEUE,
    PERSIST_QUEUE_ASYNC,
    litequeue,
    localqueue,
    persist_queue,
    persist_queue_async,
    put_each_in_thread,
    put_each_now,
)
from benchmarks.persistent_offline_queue.worker_syncs import sync_rows
from peercore.bench import persistent_offline_queue as shipped
from peercore.bench.harness import Parts
from peercore.bench.persistent_offline_queue import JOURNALS, UNIT, enqueue_name
from peercore.bench.queue_sides import DELETE, WAITING, WAL, QueueBench, enqueue_timed
from peercore.bench.report import Curve, Row, compared
from peercore.bench.rounds import divided, interleave, middle

CORE = {
    "enqueue/waiting_rollback/real_time": "C++ core, durable enqueue, 100 waiting, rollback journal",
    "enqueue/waiting_wal/real_time": "C++ core, durable enqueue, 100 waiting, WAL",
    "payload_check": "C++ core, looking whether 280 bytes are JSON",
}


def rival_rows(bench: QueueBench, journal: str) -> list[Row]:
    """100 callers waiting, beside persist-queue and group commit by hand; with a WAL also beside v1.2's own journal."""
    rivals = {GROUP_COMMIT: group_commit(bench, journal), PERSIST_QUEUE: persist_queue(bench)}
    if journal == DELETE:
        rivals[PERSIST_QUEUE_ASYNC] = persist_queue_async(bench)
    else:
        name = f"{bench.services.name}, {JOURNALS[DELETE]}"
        rivals[name] = replace(bench.pair(DELETE)[1], name=name)
    samples = bench.measured([bench.pair(journal)[0], *filter(None, rivals.values())])
    notes = {name: f"theirs: {JOURNALS[rival.journal]}" for name, rival in rivals.items() if rival}
    return [
        compared(enqueue_name(journal, WAITING), name, samples, unit=UNIT, note=notes.get(name, "")) for name in rivals
    ]


def localqueue_rows(bench: QueueBench) -> list[Row]:
    """One caller in WAL mode, compared with localqueue in a thread and on the event loop."""
    # Enough for several checkpoints on each side. Until the first one the WAL grows, which makes its syncs slower.
    messages = bench.scale.pick(2_000, 20)
    works = {LOCALQUEUE: put_each_in_thread, LOCALQUEUE_BLOCKING: put_each_now}
    rivals = [localqueue(name, work, messages) for name, work in works.items()]
    samples = bench.measured([bench.service(bench.native, WAL, messages, waiting=1), *filter(None, rivals)])
    return [compared(enqueue_name(WAL, 1), name, samples, unit=UNIT) for name in works]


def not_durable_rows(bench: QueueBench) -> list[Row]:
    """litequeue's time, without a ratio: it acknowledges before the disk has the message."""
    name = "put, not durable"
    contender = litequeue(bench)
    if contender is None:
        return [Row(name, UNIT, LITEQUEUE, absent="not installed")]
    note = "WAL with synchronous=NORMAL: a power cut loses acknowledged puts"
    return [Row(name, UNIT, LITEQUEUE, theirs=middle(bench.measured([contender])[LITEQUEUE]), note=note)]


def curves(bench: QueueBench) -> list[Curve]:
    """More and more callers waiting, and the latency of a single one."""
    samples, rounds = {}, curve_rounds(bench)
    few = bench.messages(batched=False) // 3  # there are several points to measure
    for callers in caller_counts(bench):
        batched = min(bench.messages(batched=True), few * callers)
        contenders = [
            bench.service(bench.native, DELETE, batched, callers),
            bench.service(bench.opponent, DELETE, max(few, callers), callers),
            replace(group_commit(bench, DELETE), messages=batched, waiting=callers),
        ]
        samples[callers] = divided(interleave([bench.side(each) for each in contenders], rounds), 1000)
    timed = [replace(each, work=enqueue_timed, messages=latency_calls(bench)) for each in bench.pair(DELETE, 1)]
    return [
        scaling("durable enqueue", "callers waiting", UNIT, samples),
        latency("durable enqueue, one at a time", [bench.side(each) for each in timed], rounds),
    ]


BENCH = shipped.BENCH
PARTS: Parts = {
    **shipped.PARTS,
    **{f"other libraries, {name}": partial(rival_rows, journal=journal) for journal, name in JOURNALS.items()},
    "localqueue": localqueue_rows,
    "litequeue": not_durable_rows,
    "commits": commit_rows,
    "curves": curves,
    "the loop under full load": lambda bench: [lag_row(bench)],
    "a large file": large_rows,
    "a daily cleanup": cleanup_rows,
    "a worker's backlog": drain_rows,
    "a worker's syncs": sync_rows,
    "PostgreSQL": postgres_rows,
    "C++ core": lambda bench: core_rows("queue_bench", CORE, bench.disk.folder),
}
