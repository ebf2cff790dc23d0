"""``python -m benchmarks.persistent_offline_queue [--quick] [PART...]`` measures some of the queue's rows."""

from __future__ import annotations

import sys

from benchmarks.persistent_offline_queue.parts import PARTS
from benchmarks.run_scale import run_scale
from peercore.bench import components
from peercore.bench.report_page import rows_table

if __name__ == "__main__":
    parts = [word for word in sys.argv[1:] if word != "--quick"]
    scale = run_scale(is_quick="--quick" in sys.argv)
    if not set(parts) <= set(PARTS):
        sys.exit(f"usage: python -m benchmarks.persistent_offline_queue [--quick] [{' | '.join(PARTS)}]...")
    print(rows_table(components.run({"persistent_offline_queue": parts}, None, None, scale, lambda part: None).rows))
