"""Measures what a small deployment feels: one message, transfer or broadcast at a time, and ten agents."""

from __future__ import annotations

import sys

from benchmarks.run_scale import run_scale
from peercore.bench import components
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table

PARTS = {
    "connection_pool": ("file upload", "streamed download", "memory of read()", "WebSocket broadcast"),
    "distributed_registry": ("ten agents",),
    "message_router": ("ten agents",),
    "persistent_offline_queue": ("a worker's syncs",),
}
FLOORS = {"upload": 0.75, "response.read()": 1.6, "broadcast": 2.5, "one message through": 1, "one message each": 15}
FLOORS |= {"MULTICAST: 10 agents, 2 match": 1, "ANYCAST: 10 agents, 2 match": 1}
"""The lowest acceptable ratios, by the beginning of a row's name."""


def _fails(row: Row) -> bool:
    floor = next((ratio for start, ratio in FLOORS.items() if row.name.startswith(start)), 0)
    return row.ratio is None or row.ratio.median < floor


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.small_deployment [--quick]"
    rows = components.run(PARTS, None, None, run_scale(is_quick=bool(words)), lambda part: None).rows
    print(rows_table(rows))
    failed = [row.name for row in rows if _fails(row)]
    return f"skipped or below the floor: {'; '.join(failed)}" if failed and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
