"""``python -m benchmarks.postgres_queue`` measures the queue on PostgreSQL, and fails below a floor.

A message's cost is the CPU time of the client and the server together. The server has its default settings, so commits
are synchronous. Both clients run on uvloop.

Both libraries deliver at least once, and take messages back from a worker that has died. peercore also keeps each
recipient's order unless a row says otherwise, bounds the duplicates after a crash, and keeps a delivered message until
a cleanup. pgqueuer runs a batch's jobs in any order, deletes a finished job, and logs its changes of state in a table.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import asyncpg

import peercore
from benchmarks import last_release, servers
from benchmarks.beside_release import member_process
from benchmarks.postgres_queue import files
from benchmarks.postgres_queue.workloads import WORKLOADS
from peercore.bench.report import Row, compared
from peercore.bench.report_page import markdown_table
from peercore.bench.rounds import Side, interleave
from peercore.bench.table import figure, ratio

PGQUEUER = "pgqueuer"
RELEASE = last_release.VERSION
_PGQUEUER_FLOORS = {
    "drain": {PGQUEUER: 1.5},
    "batches": {PGQUEUER: 1.15},
    "recipients": {PGQUEUER: 1.0},
    "live": {PGQUEUER: 1.0},
    "enqueue": {PGQUEUER: 0.0},
}
FLOORS = {key: _PGQUEUER_FLOORS.get(key, {}) | {RELEASE: 0.9} for key in WORKLOADS} | {"files": {files.PLAIN: 0.45}}
"""For each workload, the lowest ratio of another side's cost to ours. A row with 0 is only shown."""
_QUICK_SHARE = 20


async def _new_database(url: str) -> str:
    """Replace the last sample's database, so that autovacuum does not work on it during this one."""
    connection = await asyncpg.connect(url)
    await connection.execute("DROP DATABASE IF EXISTS sample WITH (FORCE)")
    await connection.execute("CREATE DATABASE sample")
    await connection.close()
    return url.removesuffix("postgres") + "sample"


def _sample(server: servers.Server, ask: Callable[..., float], library: str, key: str, count: int) -> float:
    ask(library, key, asyncio.run(_new_database(server.url)), count)
    before = server.cpu_time_ns()
    cost = ask()
    if not WORKLOADS[key].counts_round_trips:
        cost += server.cpu_time_ns() - before
    ask()
    return cost / count


def measure(keys: list[str], rounds: int, is_quick: bool) -> list[tuple[Row, float]]:
    """Return each row with its floor. A side that is not installed has no figures."""
    here = Path(peercore.__file__).parents[1]
    packages = {"peercore": here}
    if importlib.util.find_spec(PGQUEUER):
        packages[PGQUEUER] = here
    if last_release.FOLDER.exists():
        packages[RELEASE] = last_release.FOLDER.resolve()
    share = _QUICK_SHARE if is_quick else 1
    rows = []
    with ExitStack() as stack:
        server = stack.enter_context(servers.postgres())
        asks = {}
        for name, package in packages.items():
            variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(package), *sys.path])}
            _, asks[name] = stack.enter_context(member_process("benchmarks.postgres_queue.side", package, variables))
        for key in filter(WORKLOADS.__contains__, keys):
            workload = WORKLOADS[key]
            names = [name for name in ("peercore", *FLOORS[key]) if name in asks]
            count = workload.messages // share
            sides = [Side(name, partial(_sample, server, asks[name], name, key, count)) for name in names]
            samples = interleave(sides, rounds)
            unit = "trips" if workload.counts_round_trips else "ns"
            rows += [(compared(workload.name, name, samples, unit=unit), floor) for name, floor in FLOORS[key].items()]
    if "files" in keys:
        rows += [(row, FLOORS["files"][files.PLAIN]) for row in files.file_rows(20_000 // share, rounds)]
    return rows


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.postgres_queue")
    parser.add_argument("rows", nargs="*", metavar="ROW", choices=FLOORS, help=f"only these: {', '.join(FLOORS)}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="take small samples, only to show that everything runs")
    arguments = parser.parse_args(words)

    def cells(row: Row, floor: float) -> tuple[str, ...]:
        return (
            row.name,
            row.opponent,
            figure(row.theirs, row.unit),
            figure(row.ours, row.unit),
            ratio(row),
            f"{floor:g}",
        )

    rows = measure(arguments.rows or list(FLOORS), 1 if arguments.quick else arguments.rounds, arguments.quick)
    headings = ("Work", "Compared with", "Theirs", "peercore", "Ratio (quartiles)", "Floor")
    print(markdown_table(headings, [cells(*each) for each in rows]))
    slow = [f"{row.name} ({row.opponent})" for row, floor in rows if row.ratio and row.ratio.median < floor]
    return f"below the floor: {'; '.join(slow)}" if slow and not arguments.quick else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
