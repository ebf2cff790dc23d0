"""The benchmark of the persistent offline queue: durable enqueue, marking messages delivered, peers coming online."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import zip_longest
from pathlib import Path
from time import perf_counter_ns
from typing import Any

from peercore.bench.harness import PEERCORE, Parts
from peercore.bench.queue_disk import execute, rows_of
from peercore.bench.queue_sides import DELETE, WAITING, WAL, QueueBench, enqueue_each, together
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, own_code

JOURNALS = {DELETE: "rollback journal", WAL: "WAL"}
UNIT = "µs"
_CONTENT = (
    "SELECT sender_id, recipient_id, message_type, payload, priority, status, retry_count, max_retries, next_retry_at,"
    " delivered_at, error_message, LENGTH(created_at), LENGTH(expires_at), LENGTH(message_id),"
    " ROUND((JULIANDAY(expires_at) - JULIANDAY(created_at)) * 24) FROM messages ORDER BY json_extract(payload, '$.n')"
)

ONLINE_LIMIT = 100
_CALLS = 10
_INSERT = (
    "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority, created_at,"
    " expires_at, max_retries) VALUES (?, ?, ?, ?, ?, ?, ?, ?, 5)"
)
_PAYLOAD = '{"type": "text", "n": %d, "text": "The figures are in the shared folder.", "tags": ["report"]}'


def enqueue_name(journal: str, waiting: int) -> str:
    """Return the name of a row of `enqueue_rows`."""
    return f"durable enqueue, {f'{waiting} waiting' if waiting > 1 else 'one at a time'}, {JOURNALS[journal]}"


def enqueue_rows(bench: QueueBench, journal: str, waiting: int) -> list[Row]:
    """`enqueue`, which returns when the message is on disk, by `waiting` callers at once."""
    same_files(bench, journal)
    samples = bench.measured(bench.pair(journal, waiting))
    return [compared(enqueue_name(journal, waiting), bench.services.name, samples, unit=UNIT)]


def same_files(bench: QueueBench, journal: str) -> None:
    """Let both sides enqueue the same messages; raises ResultsDiffer unless the files hold the same rows.

    Ids and times differ; their lengths and the time to live do not."""
    run = bench.loop.run_until_complete
    contents = []
    for module in bench.modules.values():
        path = bench.disk.copy(bench.templates[journal])
        queue = run(bench.open(module, path, journal))
        run(together(enqueue_each, queue, range(WAITING), WAITING))
        contents.append(rows_of(path, _CONTENT))
        run(queue.close())
    for here, there in zip_longest(*contents):
        if here != there:
            raise ResultsDiffer(f"peercore stored {here}, {bench.services.name} stored {there}")


def message_id(number: int) -> str:
    """Return a deterministic id that looks like a UUID4, and is scattered over the index like a random one."""
    mixed = number * 0x9E3779B97F4A7C15F39CC0605CEDC835 & (1 << 128) - 1
    text = f"{mixed:032x}"
    return f"{text[:8]}-{text[8:12]}-4{text[13:16]}-a{text[17:20]}-{text[20:]}"


def fill(path: Path, count: int, recipients: int) -> None:
    """Store `count` pending messages for `recipients` peers in a queue file, as v1.2 would have over a day."""
    start = datetime.now(UTC).replace(microsecond=0) - timedelta(days=1)

    def row(number: int) -> tuple[Any, ...]:
        at = start + timedelta(seconds=number * 80_000 // count)
        expires_at = (at + timedelta(days=30, microseconds=1 + number % 999_999)).isoformat(" ")
        recipient = f"agent-{number % recipients}"
        created_at = f"{at:%Y-%m-%d %H:%M:%S}"
        payload = _PAYLOAD % (-1 - number)  # what a benchmark enqueues counts from 0 upwards
        return message_id(number), "agent-0", recipient, "chat", payload, 1 + number % 9, created_at, expires_at

    execute(path, _INSERT, (row(number) for number in range(count)))


async def mark_each(queue: Any, numbers: Sequence[int]) -> None:
    """One caller that marks its messages delivered one after the other."""
    for number in numbers:
        await queue.mark_delivered(message_id(number))


def delivered_rows(bench: QueueBench) -> list[Row]:
    """`mark_delivered` with 100 callers waiting."""
    template = bench.disk.copy(bench.templates[DELETE])
    fill(template, WAITING + bench.messages(batched=True), 50)
    sides = [_marking_side(bench, name, template, bench.messages(batched=name == PEERCORE)) for name in bench.modules]
    samples = divided(interleave(sides, bench.rounds), 1000)
    return [compared(f"mark_delivered, {WAITING} waiting, rollback journal", bench.services.name, samples, unit=UNIT)]


def _marking_side(bench: QueueBench, name: str, template: Path, count: int) -> Side:
    run = bench.loop.run_until_complete
    work = own_code(mark_each)
    opened: list[tuple[Path, Any]] = []

    async def prepare() -> None:
        path = bench.disk.copy(template)
        queue = await bench.open(bench.modules[name], path, DELETE)
        opened.append((path, queue))
        await together(work, queue, range(WAITING), WAITING)

    async def sample() -> float:
        return await together(work, opened[-1][1], range(WAITING, WAITING + count), WAITING) / count

    async def verify() -> None:
        path, queue = opened.pop()
        await queue.close()
        query = "SELECT COUNT(*), MAX(id) FROM messages WHERE status = 'delivered' AND LENGTH(delivered_at) IN (25, 32)"
        found = rows_of(path, query)[0]
        shutil.rmtree(path.parent)
        if found != (WAITING + count, WAITING + count):
            raise ResultsDiffer(
                f"mark_delivered: {found} (count, last id) are delivered, not the first {WAITING + count}"
            )

    return Side(name, lambda: run(sample()), lambda: run(prepare()), lambda: run(verify()))


def online_rows(bench: QueueBench) -> list[Row]:
    """`mark_peer_online` with many messages pending: spread over many peers, and all for one."""
    count = bench.scale.pick(100_000, 2_000)
    peers = max(1, count // ONLINE_LIMIT)
    return [
        _online_row(bench, count, peers, f"mark_peer_online, {ONLINE_LIMIT} for each of {peers:,} peers"),
        _online_row(bench, count, 1, f"mark_peer_online, {ONLINE_LIMIT} of {count:,} for one peer"),
    ]


def _online_row(bench: QueueBench, count: int, peers: int, name: str) -> Row:
    run = bench.loop.run_until_complete
    template = bench.disk.copy(bench.templates[DELETE])
    fill(template, count, peers)
    names = [f"agent-{(number * 7) % peers}" for number in range(_CALLS)]
    queues = {
        side: run(bench.open(module, bench.disk.copy(template), DELETE)) for side, module in bench.modules.items()
    }
    run(_same_messages(queues[PEERCORE], queues[bench.services.name], names))
    sides = [_online_side(bench, side, queue, names) for side, queue in queues.items()]
    samples = divided(interleave(sides, bench.rounds), 1e6)
    for queue in queues.values():
        run(queue.close())
    note = f"one call after the other, {ONLINE_LIMIT} messages each; the peer's state is committed on both sides"
    return compared(name, bench.services.name, samples, unit="ms", note=note)


def _online_side(bench: QueueBench, label: str, queue: Any, names: Sequence[str]) -> Side:
    drive = own_code(online_each)
    return Side(label, lambda: bench.loop.run_until_complete(drive(queue, names)))


async def online_each(queue: Any, names: Sequence[str]) -> float:
    """Return nanoseconds per `mark_peer_online`."""
    start = perf_counter_ns()
    for name in names:
        await queue.mark_peer_online(name)
    return (perf_counter_ns() - start) / len(names)


async def _same_messages(ours: Any, theirs: Any, names: Sequence[str]) -> None:
    """Raises ResultsDiffer unless both sides return equal messages, in the same order; times are compared as times."""
    for name in names:
        here = [_plain(one) for one in await ours.mark_peer_online(name)]
        there = [_plain(one) for one in await theirs.mark_peer_online(name)]
        if here != there or len(here) != ONLINE_LIMIT:
            first = next(
                (pair for pair in zip(here, there, strict=False) if pair[0] != pair[1]), (len(here), len(there))
            )
            raise ResultsDiffer(f"mark_peer_online({name!r}): {first[0]} here, {first[1]} there")


def _plain(one: Any) -> dict[str, Any]:
    fields = dict(vars(one))
    fields["status"] = one.status.value
    for name in ("created_at", "expires_at", "next_retry_at"):
        if isinstance(fields[name], str):
            at = datetime.fromisoformat(fields[name])
            fields[name] = at if at.tzinfo else at.replace(tzinfo=UTC)
    return fields


BENCH = QueueBench
PARTS: Parts = {
    enqueue_name(journal, waiting): partial(enqueue_rows, journal=journal, waiting=waiting)
    for waiting in (WAITING, 1)
    for journal in JOURNALS
}
PARTS |= {"mark_delivered": delivered_rows, "mark_peer_online": online_rows}
