"""``python -m benchmarks.persistent_offline_queue.recovery RELEASE [--quick]``: delivering a backlog after a kill.

RELEASE is a directory with the package, such as build/released/0.14.0. In each sample, a worker is killed halfway
through a backlog. A second worker of the same release then delivers the rest, with a clock by which the leases have
expired. Its wall time is the result. The run fails if a row's median is below the floor.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import peercore
from benchmarks.beside_release import ROOT, compare, member_process, verdict
from benchmarks.run_scale import run_scale
from peercore.bench.child_environment import without_leak_check
from peercore.bench.queue_disk import on_disk
from peercore.bench.report_page import rows_table
from peercore.bench.scale import Scale
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


class Backlog(NamedTuple):
    """The messages before the kill, and how long each send takes."""

    messages: int
    recipients: int
    send_s: float


BACKLOGS = {
    "400 messages for 400 recipients, instant sends": Backlog(400, 400, 0.0),
    "400 messages for 400 recipients, sends of 2 ms": Backlog(400, 400, 0.002),
    "2,000 messages for 1,000 recipients, sends of 2 ms": Backlog(2000, 1000, 0.002),
    "1,000 messages for 10 recipients, sends of 2 ms": Backlog(1000, 10, 0.002),
}
_MODULE = "benchmarks.persistent_offline_queue.recovery"
_QUICK_BACKLOG = Backlog(4, 2, 0.0)
_AFTER_LEASES_S = 60


async def _die_halfway(path: str, backlog: Backlog) -> None:
    sends = itertools.count()

    async def send(_message: object) -> bool:
        if next(sends) == backlog.messages // 2:
            os.kill(os.getpid(), signal.SIGKILL)
        await asyncio.sleep(backlog.send_s)
        return True

    async with PersistentOfflineQueue(path) as queue:
        recipients = (f"agent-{number % backlog.recipients}" for number in range(backlog.messages))
        await asyncio.gather(*(queue.enqueue("agent", recipient, "chat", {}) for recipient in recipients))
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()


async def _recover(path: str, backlog: Backlog) -> int:
    async def send(_message: object) -> bool:
        await asyncio.sleep(backlog.send_s)
        return True

    async with PersistentOfflineQueue(path, clock=lambda: time.time() + _AFTER_LEASES_S) as queue:
        start = time.perf_counter_ns()
        async with DeliveryWorker(queue, send) as worker:
            await worker.idle()
        taken = time.perf_counter_ns() - start
        if (delivered := (await queue.get_stats()).delivered) != backlog.messages:
            raise SystemExit(f"expected {backlog.messages} delivered messages, but the file has {delivered}")
    return taken


def _sample(path: str, backlog: Backlog) -> int:
    """Return the nanoseconds of one recovery."""
    first = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(_die_halfway(path, backlog)))
    first.start()
    first.join()
    if first.exitcode != -signal.SIGKILL:
        raise SystemExit(f"the first worker was not killed, but exited with code {first.exitcode}")
    return asyncio.run(_recover(path, backlog))


def _be_side() -> None:
    """Respond to each line, which is JSON of a path and a backlog, with a sample."""
    print(json.dumps([peercore.__file__, ""]), flush=True)
    for line in sys.stdin:
        path, backlog = json.loads(line)
        print(_sample(path, Backlog(*backlog)), flush=True)


@contextmanager
def _side(package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
    with on_disk(memory_allowed=scale.quick) as disk, member_process(_MODULE, package, variables) as (_, ask):
        yield lambda row: ask(str(disk.new_folder() / "queue.db"), scale.pick(BACKLOGS[row], _QUICK_BACKLOG))


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    folders = [word for word in words if word != "--quick"]
    if len(folders) != 1:
        return f"usage: python -m {_MODULE} RELEASE [--quick]"
    scale = run_scale(is_quick="--quick" in words)
    try:
        rows = compare(BACKLOGS, _side, Path(folders[0]), scale)
    except ValueError as error:
        return f"{_MODULE}: {error}"
    print(rows_table(rows))
    return None if scale.quick else verdict(rows)


if __name__ == "__main__":
    if sys.argv[1:] == ["--member"]:
        _be_side()
    else:
        sys.exit(main(sys.argv[1:]))
