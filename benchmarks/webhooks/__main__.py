"""``python -m benchmarks.webhooks`` measures the CPU time of a webhook's whole path, and fails below a floor."""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing

from benchmarks.run_scale import run_scale
from benchmarks.webhooks.parts import AS_JSON, BYTES, HANDWRITTEN, PARTS, PLAIN, WebhookBench
from benchmarks.webhooks.workloads import BACKLOG, FEW, LIVE, SIGNED
from peercore.bench import baseline
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import nothing_logged
from peercore.bench.scale import Scale

FLOORS = {
    (LIVE, HANDWRITTEN): 1.4,
    (FEW, HANDWRITTEN): 1.3,
    (BACKLOG, HANDWRITTEN): 1.4,
    (SIGNED, PLAIN): 0.8,
    (BYTES, AS_JSON): 0.8,
}


def measure(scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    with closing(asyncio.new_event_loop()) as loop, nothing_logged():
        bench = WebhookBench(baseline.find(), scale, loop)
        with bench.running():
            return [row for part in PARTS.values() for row in part(bench) if isinstance(row, Row)]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.webhooks [--quick]"
    print(rows_table(rows := measure(run_scale(is_quick=bool(words)))))
    slow = [row.name for row in rows if row.ratio and row.ratio.median < FLOORS.get((row.name, row.opponent), 0.0)]
    return f"below the floor: {', '.join(slow)}" if slow and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
