"""``python -m benchmarks.webhooks`` measures the CPU time of a webhook's whole path, and fails below a floor."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Collection
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from benchmarks import beside_release
from benchmarks.run_scale import run_scale
from benchmarks.webhooks import release, workloads
from benchmarks.webhooks.parts import AS_JSON, BYTES, FASTEST, HANDWRITTEN, MAX_ROUNDS, ONCE, PARTS, PLAIN, WebhookBench
from benchmarks.webhooks.workloads import WORKLOADS
from peercore.bench import baseline
from peercore.bench.report import Row
from peercore.bench.report_page import markdown_table
from peercore.bench.rounds import nothing_logged
from peercore.bench.scale import Scale
from peercore.bench.table import figure, ratio


class Target(NamedTuple):
    """A ratio below `floor` fails the run. `aim` is only shown."""

    floor: float
    aim: float | None = None


TARGETS = {
    (workloads.LIVE, HANDWRITTEN): Target(2.4, 3.2),
    (workloads.FEW, HANDWRITTEN): Target(2.5, 3.4),
    (workloads.BACKLOG, HANDWRITTEN): Target(3.7, 5),
    (workloads.SIGNED, PLAIN): Target(0.8),
    (workloads.REGISTERING, ONCE): Target(0.8, 1),
    (workloads.SMALL, FASTEST): Target(1.9, 3),
    (workloads.TRACED, FASTEST): Target(1.2, 2),
    (workloads.ENGLISH, FASTEST): Target(0.85, 2),
    (workloads.RUSSIAN, FASTEST): Target(0.7, 2),
    (workloads.RECORDS, FASTEST): Target(0.55, 2),
    (BYTES, AS_JSON): Target(0.8),
}
_NAMES = {workload.key: name for name, workload in WORKLOADS.items()} | {"bytes": BYTES}


def measure(names: Collection[str], scale: Scale, *, includes_baseline: bool = True) -> list[Row]:
    """Return the rows of these parts; a ratio is how many times as long the other side took."""
    with closing(asyncio.new_event_loop()) as loop, nothing_logged():
        bench = WebhookBench(baseline.find(), scale, loop)
        bench.includes_baseline = includes_baseline
        with bench.running():
            return [row for name in names for row in PARTS[name](bench) if isinstance(row, Row)]


def verdict(rows: list[Row]) -> str | None:
    """Return the complaint about the rows whose median is below their floor, or None."""
    slow = [
        f"{row.name} ({row.opponent})"
        for row in rows
        if (target := TARGETS.get((row.name, row.opponent))) and row.ratio and row.ratio.median < target.floor
    ]
    return f"below the floor: {'; '.join(slow)}" if slow else None


def _table(rows: list[Row]) -> str:
    def cells(row: Row) -> tuple[str, ...]:
        target = " / ".join(f"{bound:g}" for bound in TARGETS.get((row.name, row.opponent), ()) if bound)
        return row.name, row.opponent, figure(row.theirs, row.unit), figure(row.ours, row.unit), ratio(row), target

    headings = ("Work", "Compared with", "Theirs", "peercore", "Ratio (quartiles)", "Floor / aim")
    return markdown_table(headings, map(cells, rows))


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.webhooks")
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"only these, and not beside v1.2: {', '.join(_NAMES)}")
    parser.add_argument("--release", type=Path, help="compare with this folder, such as build/released/VERSION")
    parser.add_argument("--rounds", type=int, choices=range(1, MAX_ROUNDS + 1), default=MAX_ROUNDS)
    parser.add_argument("--quick", action="store_true", help="take small samples, only to show that everything runs")
    arguments = parser.parse_args(words)

    available = WORKLOADS if arguments.release else PARTS
    names = {key: name for key, name in _NAMES.items() if name in available}
    if unknown := [key for key in arguments.rows if key not in names]:
        mode = "with" if arguments.release else "without"
        parser.error(f"there is no row {unknown[0]!r} {mode} --release; choose from {', '.join(names)}")
    chosen = [names[key] for key in arguments.rows or names]
    scale = run_scale(is_quick=arguments.quick)
    scale = replace(scale, wall_rounds=min(scale.wall_rounds, arguments.rounds))
    try:
        if arguments.release:
            rows = release.measure(chosen, arguments.release, scale)
        else:
            rows = measure(chosen, scale, includes_baseline=not arguments.rows)
    except ValueError as error:
        return f"benchmarks.webhooks: {error}"
    print(_table(rows))
    if scale.quick:
        return None
    return beside_release.verdict(rows) if arguments.release else verdict(rows)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
