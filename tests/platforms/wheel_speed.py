"""``python -m tests.platforms.wheel_speed DIRECTORY [--quick]`` fails if the imported peercore is too slow.

It measures the rows of `benchmarks.guard`, and compares them with the ordinary build in DIRECTORY. The floor is so
close to 1 that the median of some row would often miss it by chance. It therefore applies to the geometric mean of all
rows, and to the upper quartile of each.
"""

import sys
from pathlib import Path
from statistics import geometric_mean

from benchmarks import guard
from peercore.bench.report_page import rows_table
from peercore.bench.scale import FULL, QUICK

FLOOR = 0.95


def main() -> None:
    scale = QUICK if "--quick" in sys.argv else FULL
    rows = guard.measure(Path(sys.argv[1]), scale)
    ratios = {row.name: row.ratio for row in rows if row.ratio}
    mean = geometric_mean(ratio.median for ratio in ratios.values())
    print(rows_table(rows))
    print(f"Geometric mean: {mean:.3f}")

    too_slow = [f"{name} ({ratio.median:.2f})" for name, ratio in ratios.items() if ratio.high < FLOOR]
    if mean < FLOOR:
        too_slow.append("the geometric mean")
    if too_slow:
        sys.exit(f"below {FLOOR} of the ordinary build's speed: {'; '.join(too_slow)}")


if __name__ == "__main__":
    main()
