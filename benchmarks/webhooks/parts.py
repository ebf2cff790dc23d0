"""The rows of the webhook benchmark. Each workload is a part."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

lazy import uvloop

from benchmarks.webhooks import testbed
from benchmarks.webhooks.testbed import Open, Testbed
from benchmarks.webhooks.workloads import (
    BACKLOG,
    FEW,
    LIVE,
    ON_UVLOOP,
    ONE,
    PAYLOAD,
    PYTHON_SEND,
    REGISTERING,
    SPARSE,
    WEBHOOKS,
    WORKLOADS,
    Workload,
)
from peercore.bench import baseline
from peercore.bench.harness import PEERCORE, Bench, Parts, require
from peercore.bench.http_bodies import POSTED_JSON, SINK
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.services.connection_pool import PooledConnectionManager

HANDWRITTEN = "hand-written outbox"
FASTEST = "outbox with orjson and pyreqwest"
PLAIN = "the plain live stream"
ONCE = "registering once"
DEFAULT_JOURNAL = "the default journal"
AS_JSON = "post(json=)"
BYTES = "post(data=bytes), 100 in flight"
_UNIT = "µs CPU"
_DOES_LESS = "the hand-written outbox has no leases, no retries, and no bound on duplicates"
_IS_SMALLER = "both sides send a tenth of the messages, because v1.2 commits each write by itself"
_IN_FLIGHT = 100
MAX_ROUNDS = 7
"""Few, because a sample takes seconds."""


class WebhookBench(Bench):
    """Runs the receiver and the stores."""

    testbed: Testbed
    includes_baseline = True  # its samples take ten times as long as the others

    @property
    def rounds(self) -> int:
        """Interleaved rounds of a comparison."""
        return min(self.scale.wall_rounds, MAX_ROUNDS)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the servers while the context lasts."""
        with testbed.running(self.scale, self.disk) as self.testbed:
            yield


def _outbox_rows(name: str, bench: WebhookBench) -> list[Row]:
    def side(side_name: str, open_outbox: Open, workload: Workload) -> Side:
        return Side(side_name, lambda: bench.loop.run_until_complete(bench.testbed.time_each(open_outbox, workload)))

    def row(workload: Workload, other: Side, note: str = "") -> Row:
        samples = interleave([side(PEERCORE, Testbed.open_peercore, workload), other], bench.rounds)
        return compared(name, other.name, divided(samples, 1000), unit=_UNIT, note=note)

    whole = WORKLOADS[name]
    if name == REGISTERING:
        return [row(whole, side(ONCE, Testbed.open_peercore, whole._replace(registers="once")))]
    if whole.store == "wal":
        return [row(whole, side(DEFAULT_JOURNAL, Testbed.open_peercore, whole._replace(store="file")))]
    if name not in (LIVE, FEW, BACKLOG, ONE, SPARSE, PYTHON_SEND):
        return [row(whole, side(PLAIN, Testbed.open_peercore, WEBHOOKS[LIVE]))]
    handwritten = row(whole, side(HANDWRITTEN, Testbed.open_handwritten, whole), _DOES_LESS)
    if name in (ONE, SPARSE, PYTHON_SEND) or not bench.includes_baseline:
        return [handwritten]
    smaller = whole._replace(messages=whole.messages // 10)
    return [row(smaller, side(baseline.OURS, Testbed.open_baseline, smaller), _IS_SMALLER), handwritten]


def beside_fastest(name: str, workload: Workload, bench: WebhookBench) -> list[Row]:
    """Compare a workload with the hand-written outbox on the fastest libraries. Both sides run on uvloop."""
    require("uvloop", "orjson", "pyreqwest", *(() if workload.sampled is None else ("opentelemetry.sdk",)))

    def sample(open_outbox: Open) -> float:
        return uvloop.run(bench.testbed.time_each(open_outbox, workload))

    sides = [
        Side(PEERCORE, partial(sample, Testbed.open_peercore)),
        Side(FASTEST, partial(sample, Testbed.open_fastest)),
    ]
    return [compared(name, FASTEST, divided(interleave(sides, bench.rounds), 1000), unit=_UNIT, note=_DOES_LESS)]


def _post_rows(bench: WebhookBench) -> list[Row]:
    pool = PooledConnectionManager()
    pool.register_peer("receiver", bench.testbed.receiver.url, max_connections=_IN_FLIGHT)
    each = bench.scale.pick(100, 2)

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
        return bench.loop.run_until_complete(time_each(**body))

    sides = [
        Side(PEERCORE, partial(sample, data=json.dumps(PAYLOAD).encode())),
        Side(AS_JSON, partial(sample, json=PAYLOAD)),
    ]
    try:
        return [compared(BYTES, AS_JSON, divided(interleave(sides, bench.scale.wall_rounds), 1000), unit=_UNIT)]
    finally:
        bench.loop.run_until_complete(pool.stop())


BENCH = WebhookBench
PARTS: Parts = {
    **{name: partial(_outbox_rows, name) for name in WEBHOOKS if name not in ON_UVLOOP},
    **{name: partial(beside_fastest, name, workload) for name, workload in ON_UVLOOP.items()},
    **{name: partial(_outbox_rows, name) for name in (REGISTERING, PYTHON_SEND)},
    BYTES: _post_rows,
}
