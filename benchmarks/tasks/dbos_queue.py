"""The empty job on a partitioned queue of DBOS, with its state in SQLite.

One process enqueues and executes, as is usual for DBOS. Two settings differ from its defaults, both in its favour: it
polls more often than once a second, and its database has a write-ahead log. Every commit is synced, as peercore's are.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from importlib import import_module
from pathlib import Path

from benchmarks.tasks.member import check

_POLL_S = 0.25
"""Shorter intervals made DBOS no faster, and a limit on its concurrency made it use more CPU."""


def _echo(number: int) -> int:
    return number


@contextmanager
def launch(folder: Path) -> Iterator[Callable[[Sequence[str]], float]]:
    """Run DBOS, and yield a function that runs one job for each of the given keys and returns the µs per job."""

    def many(keys: Sequence[str]) -> float:
        begun = time.perf_counter()
        handles = []
        for number, key in enumerate(keys):
            with dbos.SetEnqueueOptions(queue_partition_key=key):
                handles.append(queue.enqueue(workflow, number))
        check([handle.get_result(polling_interval_sec=_POLL_S) for handle in handles], len(keys))
        return (time.perf_counter() - begun) / len(keys) * 1e6

    path = folder / "dbos.sqlite"
    with closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA journal_mode = WAL")
    dbos = import_module("dbos")
    dbos.DBOS(config={"name": "rival", "system_database_url": f"sqlite:///{path}", "log_level": "ERROR"})
    workflow = dbos.DBOS.workflow()(_echo)
    try:
        dbos.DBOS.launch()
        # With only this limit, DBOS dequeues from many partitions in one transaction.
        queue = dbos.DBOS.register_queue("echo", partition_concurrency=1, polling_interval_sec=_POLL_S)
        yield many
    finally:
        dbos.DBOS.destroy(destroy_registry=True)
