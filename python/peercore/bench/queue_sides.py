"""Builds the sides of the queue benchmark, which open a queue, enqueue messages and verify the file.

Every side gets the same messages from the same number of waiting callers. A side's sample starts on a fresh copy of an
empty file in the folder all share, is timed by the wall clock because waiting for the disk is what it does, and has to
leave every message in the file exactly once.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from time import perf_counter_ns
from types import ModuleType
from typing import Any

from peercore.bench.harness import Bench
from peercore.bench.queue_disk import Disk, execute, rows_of
from peercore.bench.rounds import ResultsDiffer, Samples, Side, divided, interleave, own_code

WAITING = 100
"""Callers that wait for the disk at the same time."""
RECIPIENTS = 50
DELETE = "delete"
WAL = "wal"
_TEXT = "The figures are in the shared folder; the second table has the quartiles of every round. " * 2
Work = Callable[[Any, Sequence[int]], Awaitable[Any]]


def message(number: int) -> tuple[str, str, str, dict[str, Any]]:
    """Return sender, recipient, type and payload (about 280 bytes of JSON) of message `number`."""
    payload = {"type": "text", "n": number, "text": _TEXT, "tags": ["report", "weekly"], "urgent": False, "cost": 0.25}
    return "agent-0", f"agent-{number % RECIPIENTS}", "chat", payload


async def enqueue_each(queue: Any, numbers: Sequence[int]) -> None:
    """One caller that enqueues its messages one after the other."""
    for number in numbers:
        await queue.enqueue(*message(number))


async def enqueue_timed(queue: Any, numbers: Sequence[int]) -> list[int]:
    """Enqueue messages sequentially, and return the nanoseconds of each call."""
    times = []
    for number in numbers:
        content = message(number)
        start = perf_counter_ns()
        await queue.enqueue(*content)
        times.append(perf_counter_ns() - start)
    return times


async def together(work: Work, queue: Any, numbers: Sequence[int], waiting: int) -> int:
    """Return the nanoseconds that `waiting` callers at once need for all `numbers`."""
    shares = [numbers[first::waiting] for first in range(waiting)]
    start = perf_counter_ns()
    await asyncio.gather(*(work(queue, share) for share in shares))
    return perf_counter_ns() - start


@dataclass(frozen=True)
class Contender:
    """How to benchmark one queue implementation.

    `open` takes the path of an empty v1.2 file in the mode `journal`. A rival with its own format creates `file` in the
    same directory. `waiting` concurrent callers run `work`, for a total of `messages` per sample. The query `count`
    returns the numbers of stored messages and of distinct ones.
    """

    name: str
    journal: str
    open: Callable[[Path], Awaitable[Any]]
    work: Work
    close: Callable[[Any], Awaitable[None]]
    messages: int
    waiting: int = WAITING
    file: str = "queue.db"
    count: str = (
        "SELECT COUNT(*), COUNT(DISTINCT json_extract(payload, '$.n')) FROM messages"
        " WHERE status = 'pending' AND json_extract(payload, '$.n') >= 0"
    )


class QueueBench(Bench):
    """Makes queue files, queues and the sides that fill them."""

    SERVICE = "persistent_offline_queue"
    disk: Disk

    @property
    def rounds(self) -> int:
        return self.scale.wall_rounds

    def messages(self, batched: bool) -> int:
        """Messages per sample of a side that batches them into few commits, or else commits each."""
        if batched:
            return self.scale.pick(5_000, 300)
        return 100 if self.scale.quick or self.scale.short else 300

    def measured(self, contenders: Iterable[Contender]) -> Samples:
        """Interleave the contenders; return microseconds per message."""
        return divided(interleave([self.side(contender) for contender in contenders], self.rounds), 1000)

    def pair(self, journal: str, waiting: int = WAITING) -> list[Contender]:
        """Our queue and the other side's."""
        return [
            self.service(self.native, journal, self.messages(batched=waiting > 1), waiting),
            self.service(self.opponent, journal, self.messages(batched=False), waiting),
        ]

    @cached_property
    def templates(self) -> dict[str, Path]:
        """Closed, empty queue files by journal mode, made by the other side. To be copied."""
        return {journal: self._template(journal) for journal in (DELETE, WAL)}

    def _template(self, journal: str) -> Path:
        path = self.disk.new_folder() / "queue.db"
        self.loop.run_until_complete(self.opponent.PersistentOfflineQueue(str(path)).initialize())
        execute(path, f"PRAGMA journal_mode={journal}")
        return path

    async def open(self, module: ModuleType, path: Path, journal: str) -> Any:
        """Open the queue of `module` on `path`; the other side takes the journal as it finds it."""
        options = {"journal_mode": journal} if module is self.native else {}
        queue = module.PersistentOfflineQueue(str(path), **options)
        await queue.initialize()
        return queue

    def service(self, module: ModuleType, journal: str, messages: int, waiting: int = WAITING) -> Contender:
        """The contender that is the queue of `module`."""
        name = "peercore" if module is self.native else self.services.name

        async def close(queue: Any) -> None:
            await queue.close()

        return Contender(
            name, journal, lambda path: self.open(module, path, journal), enqueue_each, close, messages, waiting
        )

    def side(self, contender: Contender, template: Path | None = None) -> Side:
        """Return the side for a contender.

        Each sample enqueues into a new copy of `template`, or of an empty file, after one warm-up message per caller.
        """
        run = self.loop.run_until_complete
        work = own_code(contender.work)
        source = template or self.templates[contender.journal]
        opened: list[tuple[Path, Any]] = []
        calls: list[list[int]] = []

        async def prepare() -> None:
            path = self.disk.copy(source)
            queue = await contender.open(path)
            opened.append((path, queue))
            await together(work, queue, range(contender.waiting), contender.waiting)

        async def sample() -> float:
            numbers = range(contender.waiting, contender.waiting + contender.messages)
            if contender.work is enqueue_timed:
                calls.append(await work(opened[-1][1], numbers))
                return sum(calls[-1]) / contender.messages
            return await together(work, opened[-1][1], numbers, contender.waiting) / contender.messages

        async def verify() -> None:
            path, queue = opened.pop()
            expected = contender.waiting + contender.messages
            found = rows_of(path.with_name(contender.file), contender.count)[0]
            await contender.close(queue)
            shutil.rmtree(path.parent)
            if found != (expected, expected):
                raise ResultsDiffer(f"{contender.name} holds {found} messages and distinct ones, not {expected}")

        return Side(contender.name, lambda: run(sample()), lambda: run(prepare()), lambda: run(verify()), calls)
