"""The CPU time of `route_message` with ``compat="v1.2"``, compared with the same call without it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory

from benchmarks.floors import run_with_floors
from peercore.bench import baseline
from peercore.bench.harness import PEERCORE
from peercore.bench.message_router import MATCHES, SKILL, PeerStub, RouterBench, by_capability, drive_direct
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, interleave
from peercore.bench.scale import Scale
from peercore.services.message_router import MessageRouter
from peercore.services.registry import ServiceRegistry

DIRECT, ANYCAST = (f"route_message with compat, {how}" for how in ("DIRECT", f"ANYCAST among {MATCHES} agents"))
FLOORS = {DIRECT: 0.8, ANYCAST: 0.8}
GUARDED = (DIRECT, ANYCAST)
_PLAIN = "without compat"


@contextmanager
def _sides(scale: Scale, loop: asyncio.AbstractEventLoop, name: str, compat: str | None) -> Iterator[dict[str, Side]]:
    """Yield one side of each row. Its router and its registry both have `compat`."""
    bench = RouterBench(baseline.find(), scale, loop)
    peers = [f"agent-{number}" for number in range(MATCHES)]
    with TemporaryDirectory(prefix="peercore-bench-") as folder:
        registry = ServiceRegistry(folder, auto_save=False, compat=compat)

        def make() -> MessageRouter:
            router = MessageRouter(PeerStub(peers), compat=compat)
            router.registry = registry
            for peer in peers:  # for each sample, since a long run outlasts a heartbeat
                registry.register(peer, peer, router.peer_service.peers[peer], [SKILL])
            return router

        yield {
            DIRECT: bench.side(name, drive_direct, make, bench.native, bench.messages),
            ANYCAST: bench.side(name, by_capability("ANYCAST", 1), make, bench.native, bench.messages // 5),
        }


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield the side of each row that has `compat`."""
    with _sides(scale, loop, PEERCORE, "v1.2") as sides:
        yield sides


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the call took without `compat`."""
    with guarded_sides(scale, loop) as ours, _sides(scale, loop, _PLAIN, None) as plain:
        return [compared(name, _PLAIN, interleave([ours[name], plain[name]], scale.rounds)) for name in FLOORS]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.message_router.compat", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
