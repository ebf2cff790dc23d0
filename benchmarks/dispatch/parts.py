"""The rows of a whole dispatch, which `benchmarks.message_router.dispatch` measures."""

from __future__ import annotations

from benchmarks.message_router import dispatch
from peercore.bench.harness import Bench, Parts


class DispatchBench(Bench):
    """Its samples wait for sockets, so it takes fewer rounds."""

    @property
    def rounds(self) -> int:
        """Interleaved rounds of a comparison."""
        return self.scale.wall_rounds


BENCH = DispatchBench
PARTS: Parts = {"a whole dispatch": lambda bench: dispatch.measure(bench.scale, bench.loop)}
