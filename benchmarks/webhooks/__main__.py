"""``python -m benchmarks.webhooks`` measures the CPU time of a webhook's whole path, and fails below a floor."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

from benchmarks.run_scale import run_scale
from benchmarks.webhooks import workloads
from benchmarks.webhooks.workloads import BACKLOG, FEW, LIVE, SIGNED, WORKLOADS, Open, Testbed, Workload
from peercore.bench import baseline
from peercore.bench.harness import PEERCORE
from peercore.bench.http_bodies import POSTED_JSON, SINK
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, nothing_logged
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager

HANDWRITTEN, PLAIN, AS_JSON = "hand-written outbox", "the plain live stream", "post(json=)"
BYTES = "post(data=bytes), 100 in flight"
FLOORS = {
    (LIVE, HANDWRITTEN): 1.4,
    (FEW, HANDWRITTEN): 1.3,
    (BACKLOG, HANDWRITTEN): 1.4,
    (SIGNED, PLAIN): 0.8,
    (BYTES, AS_JSON): 0.8,
}
_UNIT = "µs CPU"
_DOES_LESS = "the hand-written outbox has no leases, no retries, and no bound on duplicates"
_IS_SMALLER = "both sides send a tenth of the messages, because v1.2 commits each write by itself"
_IN_FLIGHT = 100


def _outbox_rows(loop: asyncio.AbstractEventLoop, testbed: Testbed, scale: Scale) -> Iterator[Row]:
    def side(name: str, open_outbox: Open, workload: Workload) -> Side:
        return Side(name, lambda: loop.run_until_complete(testbed.time_each(open_outbox, workload)))

    def row(name: str, workload: Workload, other: Side, note: str = "") -> Row:
        samples = interleave([side(PEERCORE, Testbed.open_peercore, workload), other], scale.pick(7, 1))
        return compared(name, other.name, divided(samples, 1000), unit=_UNIT, note=note)

    for name, workload in WORKLOADS.items():
        if name in (LIVE, FEW, BACKLOG):
            yield row(name, workload, side(HANDWRITTEN, Testbed.open_handwritten, workload), _DOES_LESS)
            smaller = workload._replace(messages=workload.messages // 10)
            yield row(name, smaller, side(baseline.OURS, Testbed.open_baseline, smaller), _IS_SMALLER)
        else:
            yield row(name, workload, side(PLAIN, Testbed.open_peercore, WORKLOADS[LIVE]))


def _post_row(loop: asyncio.AbstractEventLoop, url: str, scale: Scale) -> Row:
    pool = PooledConnectionManager()
    pool.register_peer("receiver", url, max_connections=_IN_FLIGHT)
    each = scale.pick(100, 2)

    async def post(body: dict[str, Any]) -> None:
        for _ in range(each):
            response = await pool.post("receiver", SINK, **body)
        if response != json.loads(POSTED_JSON):
            raise ResultsDiffer(f"{BYTES}: unexpected response {response!r:.200}")

    async def time_each(**body: Any) -> float:
        began = time.process_time_ns()
        await asyncio.gather(*(post(body) for _ in range(_IN_FLIGHT)))
        return (time.process_time_ns() - began) / (each * _IN_FLIGHT)

    def sample(**body: Any) -> float:
        return loop.run_until_complete(time_each(**body))

    sides = [
        Side(PEERCORE, partial(sample, data=json.dumps(workloads.PAYLOAD).encode())),
        Side(AS_JSON, partial(sample, json=workloads.PAYLOAD)),
    ]
    try:
        return compared(BYTES, AS_JSON, divided(interleave(sides, scale.wall_rounds), 1000), unit=_UNIT)
    finally:
        loop.run_until_complete(pool.stop())


def measure(scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    with closing(asyncio.new_event_loop()) as loop, nothing_logged(), workloads.testbed(scale) as testbed:
        return [*_outbox_rows(loop, testbed, scale), _post_row(loop, testbed.receiver.url, scale)]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.webhooks [--quick]"
    print(rows_table(rows := measure(run_scale(is_quick=bool(words)))))
    slow = [row.name for row in rows if row.ratio and row.ratio.median < FLOORS.get((row.name, row.opponent), 0.0)]
    return f"below the floor: {', '.join(slow)}" if slow and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
