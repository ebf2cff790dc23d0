"""Measures what a small deployment feels: one large transfer or broadcast at a time, and lookups among ten agents."""

from __future__ import annotations

import sys

from peercore.bench import components
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.scale import FULL, QUICK

PARTS = {
    "connection_pool": ("file upload", "streamed download", "memory of read()", "WebSocket broadcast"),
    "distributed_registry": ("ten agents",),
    "message_router": ("ten agents",),
}
FLOORS = {"upload": 0.75, "response.read()": 1.6, "broadcast": 2.5}
"""The lowest acceptable ratios, by the first word of a row's name."""


def _fails(row: Row) -> bool:
    return row.ratio is None or row.ratio.median < FLOORS.get(row.name.split()[0], 0)


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.small_deployment [--quick]"
    rows = components.run(PARTS, None, None, QUICK if words else FULL, lambda part: None).rows
    print(rows_table(rows))
    failed = [row.name for row in rows if _fails(row)]
    return f"skipped or below the floor: {'; '.join(failed)}" if failed and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
