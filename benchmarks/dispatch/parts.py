"""The rows of a whole dispatch: small jobs beside aiohttp, and real payloads and streams beside the fastest Python."""

from __future__ import annotations

from functools import partial

from benchmarks.message_router import dispatch, streams
from benchmarks.real_payloads import dispatch as real_payloads
from benchmarks.real_payloads import served
from peercore.bench.harness import Bench, Parts, require
from peercore.bench.report import Row


class DispatchBench(Bench):
    """Its samples wait for sockets, so it takes fewer rounds."""

    @property
    def rounds(self) -> int:
        """Interleaved rounds of a comparison."""
        return self.scale.wall_rounds


def _beside_fastest(workload: real_payloads.Workload, bench: DispatchBench) -> list[Row]:
    return [real_payloads.measure(workload, bench.scale)]


def _streams(bench: DispatchBench) -> list[Row]:
    require("uvloop", "orjson", "pyreqwest")
    return streams.measure(bench.scale, bench.loop)


BENCH = DispatchBench
PARTS: Parts = {
    "a whole dispatch": lambda bench: dispatch.measure(bench.scale, bench.loop),
    **{workload.name: partial(_beside_fastest, workload) for workload in real_payloads.WORKLOADS},
    "streams": _streams,
    "gateways on uvicorn": lambda bench: served.measure(bench.scale, bench.loop),
}
