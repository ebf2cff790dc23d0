"""``python -m benchmarks.mesh [--quick] [PART...]`` measures some rows of ``python -m peercore bench mesh``."""

from __future__ import annotations

import sys

from benchmarks.mesh.parts import PARTS
from benchmarks.run_scale import run_scale
from peercore.bench import components
from peercore.bench.report_page import rows_table

if __name__ == "__main__":
    parts = [word for word in sys.argv[1:] if word != "--quick"]
    scale = run_scale(is_quick="--quick" in sys.argv)
    if not set(parts) <= set(PARTS):
        sys.exit(f"usage: python -m benchmarks.mesh [--quick] [{' | '.join(PARTS)}]...")
    print(
        rows_table(components.run({"mesh": parts}, None, None, scale, lambda part: print(part, file=sys.stderr)).rows)
    )
