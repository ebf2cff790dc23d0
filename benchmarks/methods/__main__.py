"""``python -m benchmarks.methods [--quick] [TEXT...]`` measures the rows whose names have one of the texts, or all.

It then names those that are more than 1 µs and more than 10 % slower than v1.2.
"""

from __future__ import annotations

import sys

from benchmarks.methods.parts import PARTS
from benchmarks.run_scale import run_scale
from peercore.bench import components
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table


def _is_too_slow(row: Row) -> bool:
    return bool(row.ours and row.theirs and row.ours > max(row.theirs + 1000, row.theirs * 1.1))


if __name__ == "__main__":
    texts = [word for word in sys.argv[1:] if word != "--quick"]
    scale = run_scale(is_quick="--quick" in sys.argv)
    parts = [name for name in PARTS if any(text in name for text in texts or [""])]
    if not parts:
        sys.exit(f"no row has {' or '.join(texts)} in its name")
    rows = components.run({"methods": parts}, None, None, scale, lambda part: None).rows
    print(rows_table(rows))
    print("\nToo slow:", "; ".join(row.name for row in rows if _is_too_slow(row)) or "none")
