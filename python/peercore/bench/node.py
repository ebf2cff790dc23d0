"""The benchmark of nodes: requests, messages one way, relays, large messages, handshakes, idle links.

A row's name says the medium of the link. Beside shared memory the rivals use loopback.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType

from peercore.bench.baseline import Opponent
from peercore.bench.curve import Curve, latency
from peercore.bench.google_benchmark import core_rows
from peercore.bench.node_asking import Asker, Talker, on_one_core, one_way_side, request_samples, request_side
from peercore.bench.node_kinds import BYTES, IROH, NATS, NODE, SLIM, SPINNING, STREAMS, V1_2, ZENOH
from peercore.bench.node_large import large_rows
from peercore.bench.node_memory import idle_row
from peercore.bench.node_relayed import relay_rows
from peercore.bench.node_rivals import asking, rivals, row_beside
from peercore.bench.node_tcp import tcp_rows
from peercore.bench.report import Goal, Result, Row, always
from peercore.bench.rounds import Side, interleave, nothing_logged
from peercore.bench.scale import Scale

COMPONENT = "node"
Announce = Callable[[str], object]
_BURST = 8
_HANDSHAKES_PER_S = 2800
"""Wanted of a core that does one side of each."""


@dataclass
class NodeBench:
    """What the parts share: the other processes, and a way to talk to each."""

    scale: Scale
    loop: asyncio.AbstractEventLoop
    module: ModuleType
    """v1.2's connection pool."""
    talkers: dict[str, Asker] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)

    def open(self, kinds: Sequence[str], cpu: str = "") -> AbstractContextManager[dict[str, Asker]]:
        """Run the other end of each kind; gives name -> talker."""
        return asking(self.loop, kinds, self.module, cpu)

    def teller(self, kind: str) -> Talker:
        """Return the talker of a kind that tells things."""
        each = self.talkers[kind]
        assert isinstance(each, Talker), kind
        return each


def measure(opponent: Opponent, scale: Scale, announce: Announce, done: Callable[[], object]) -> list[Result]:
    """Measure everything; `announce` hears the name of each part, `done` is called after it.

    Raises NoBaseline, and ResultsDiffer when a side does not do its work."""
    results: list[Result] = []
    with nothing_logged(), closing(asyncio.new_event_loop()) as loop:
        bench = NodeBench(scale, loop, opponent.load("connection_pool"), missing=rivals())
        there = [kind for kind in (NODE, STREAMS, V1_2, ZENOH, NATS, IROH, SLIM) if not bench.missing.get(kind)]
        with bench.open(there) as bench.talkers:
            for name, part in PARTS.items():
                announce(name)
                results += part(bench)
                done()
    return results


def request_rows(bench: NodeBench) -> list[Row]:
    """One question after the other, the median time of each turn."""
    name = f"request and reply, {BYTES} B, shared memory, one in flight, p50"
    goals = {STREAMS: 1.25, V1_2: 6, ZENOH: 3, NATS: 6, IROH: 6, SLIM: 6}
    samples = _requests(bench, bench.talkers)
    rows = [row_beside(bench.missing, name, always(goal), kind, samples) for kind, goal in goals.items()]
    with bench.open([SPINNING, STREAMS]) as awake:  # not beside the others: it keeps the whole loop from sleeping
        samples = _requests(bench, awake)
    rows.append(row_beside(bench.missing, f"{name}, spin_us=50", always(6), STREAMS, samples, ours=SPINNING))
    cpu = min(os.sched_getaffinity(0))
    with on_one_core(cpu), bench.open([NODE, STREAMS], str(cpu)) as alone:
        samples = _requests(bench, alone)
    return [*rows, row_beside(bench.missing, f"{name}, both processes on one core", always(3), STREAMS, samples)]


def latency_curve(bench: NodeBench) -> Curve:
    """The slowest of those requests."""
    kinds = (NODE, V1_2, STREAMS, ZENOH, NATS)
    sides = [
        request_side(bench.loop, kind, bench.talkers[kind], bench.scale.latency_calls)
        for kind in kinds
        if kind in bench.talkers
    ]
    absent = {kind: why for kind, why in bench.missing.items() if why and kind in kinds}
    return latency(
        f"request and reply, {BYTES} B, shared memory, one in flight", sides, bench.scale.curve_rounds, absent
    )


def one_way_rows(bench: NodeBench) -> list[Row]:
    """Messages that nobody answers, until the other end has counted them all."""
    rows = []
    for name, burst, goals in (
        (
            f"messages one way, {BYTES} B, shared memory, one batch",
            0,
            {ZENOH: always(3), NATS: always(12), V1_2: always(100)},
        ),
        (f"messages one way, {BYTES} B, shared memory, batches of {_BURST}", _BURST, {ZENOH: always(1), NATS: None}),
    ):
        sides = [_telling(bench, kind, burst) for kind in (NODE, *goals) if kind in bench.talkers]
        samples = interleave(sides, bench.scale.node_rounds)
        rows += [row_beside(bench.missing, name, goal, kind, samples, unit="ns") for kind, goal in goals.items()]
    return rows


def core(bench: NodeBench) -> list[Row]:
    """Both ends of a link in one thread, without sockets and Python."""
    names = {
        "handshake/strangers:0": "C++ core: a handshake, both sides",
        "handshake/strangers:1": "the same between strangers, whose signatures have to be verified",
    }
    handshakes = core_rows("link_handshake_bench", names)
    for row in handshakes:
        row.goal = Goal("value", round(2e9 / _HANDSHAKES_PER_S), every_round=True)
    return [*handshakes, *core_rows("link_bench", {"burst/1000": "C++ core: 1000 messages of 200 B, both sides"})]


Part = Callable[[NodeBench], Sequence[Result]]
PARTS: dict[str, Part] = {
    "request and reply": request_rows,
    "latency": lambda bench: [latency_curve(bench)],
    "messages one way": one_way_rows,
    "over TCP": lambda bench: tcp_rows(Path(str(bench.module.__file__)).parent, bench.scale),
    "over a relay": lambda bench: relay_rows(bench.loop, bench.scale, _telling(bench, V1_2, 0)),
    "64 MB": lambda bench: large_rows(bench.loop, bench.teller(NODE), bench.scale),
    "idle links": lambda bench: [idle_row(bench.scale)],
    "C++ core": core,
}


def _requests(bench: NodeBench, talkers: dict[str, Asker]) -> dict[str, list[float]]:
    return request_samples(bench.loop, bench.scale, talkers)


def _telling(bench: NodeBench, name: str, burst: int) -> Side:
    return one_way_side(bench.loop, bench.scale, name, bench.teller(name), burst)
