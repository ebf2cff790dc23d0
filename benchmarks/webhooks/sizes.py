"""``python -m benchmarks.webhooks.sizes`` compares webhooks of 1 kB to 5 MB with the fastest Python.

It has no floors. It shows whether a size between the other benchmark's rows is slow.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from contextlib import closing
from dataclasses import replace

from benchmarks.real_payloads.payloads import KINDS
from benchmarks.run_scale import run_scale
from benchmarks.webhooks.parts import FASTEST, MAX_ROUNDS, WebhookBench, beside_fastest
from benchmarks.webhooks.workloads import Workload
from peercore.bench import baseline
from peercore.bench.report_page import markdown_table
from peercore.bench.rounds import nothing_logged
from peercore.bench.table import figure, ratio

_SIZES = (1000, 5000, 20_000, 200_000, 1_000_000, 5_000_000)
_BYTES_PER_SAMPLE = 60_000_000
_MAX_MESSAGES = 5000


def main(words: list[str]) -> None:
    """Print a row for each kind and size."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.webhooks.sizes")
    parser.add_argument("kinds", nargs="*", choices=KINDS, help="only these kinds of payload")
    parser.add_argument("--sizes", nargs="+", type=int, default=_SIZES, metavar="BYTES")
    parser.add_argument("--rounds", type=int, choices=range(1, MAX_ROUNDS + 1), default=3)
    arguments = parser.parse_args(words)

    lines = []
    with closing(asyncio.new_event_loop()) as loop, nothing_logged():
        bench = WebhookBench(baseline.find(), replace(run_scale(is_quick=False), wall_rounds=arguments.rounds), loop)
        with bench.running():
            for kind in arguments.kinds or KINDS:
                for size in arguments.sizes:
                    messages = max(1, min(_MAX_MESSAGES, _BYTES_PER_SAMPLE // size))
                    (row,) = beside_fastest(kind, Workload(kind, messages=messages, kind=kind, size=size), bench)
                    lines.append(
                        (kind, f"{size:,}", figure(row.theirs, row.unit), figure(row.ours, row.unit), ratio(row))
                    )
    print(markdown_table(("Payload", "Bytes", FASTEST, "peercore", "Ratio (quartiles)"), lines))


if __name__ == "__main__":
    main(sys.argv[1:])
