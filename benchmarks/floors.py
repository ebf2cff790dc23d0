"""The command line of a benchmark whose rows have floors."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import closing

from benchmarks.run_scale import run_scale
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.scale import Scale

Measure = Callable[[Scale, asyncio.AbstractEventLoop], list[Row]]


def run_with_floors(module: str, measure: Measure, floors: Mapping[str, float], words: list[str]) -> str | None:
    """Print the rows of ``python -m MODULE WORDS``, and return what is wrong. A quick run is not judged.

    `floors` has the lowest acceptable ratio of each row, by name.
    """
    if words not in ([], ["--quick"]):
        return f"usage: python -m {module} [--quick]"
    with closing(asyncio.new_event_loop()) as loop:
        rows = measure(run_scale(is_quick=bool(words)), loop)
    print(rows_table(rows))
    failed = [row.name for row in rows if row.ratio is None or row.ratio.median < floors[row.name]]
    return f"not measured, or below the floor: {'; '.join(failed)}" if failed and not words else None
