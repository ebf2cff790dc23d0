"""Nodes beside other libraries, over TCP and relays; large messages, idle links, and the C++ core."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.curves import curve_rounds, latency, latency_calls
from benchmarks.google_benchmark import core_rows
from benchmarks.node.brokers import broker_rows
from benchmarks.node.idle_links import idle_row
from benchmarks.node.large import large_rows
from benchmarks.node.nat import nat_rows
from benchmarks.node.quic import quic_rows
from benchmarks.node.relayed import relay_rows
from benchmarks.node.rival_clients import NATS, RIVALS, SENDERS, STREAMS, ZENOH, StreamRequester, missing_rivals
from benchmarks.node.rival_servers import serve_spinning
from benchmarks.node.tcp import tcp_rows
from benchmarks.node.websocket import websocket_rows
from peercore.bench import node as shipped
from peercore.bench.baseline import V1_2
from peercore.bench.harness import PEERCORE, Parts
from peercore.bench.node import BYTES, REQUEST, NodeBench, NodeSender, Requester, connected, request_side
from peercore.bench.report import Curve, Row

_BURST = 8


class FullNodeBench(NodeBench):
    """Connects the rivals too."""

    def contenders(self) -> tuple[dict[str, Requester], dict[str, str]]:
        missing = missing_rivals()
        return super().contenders()[0] | {name: make() for name, make in RIVALS.items() if name not in missing}, missing


def spinning_rows(bench: NodeBench) -> list[Row]:
    """Requests with `spin_us`: apart from the others, since it keeps the whole loop from sleeping."""
    clients = {PEERCORE: NodeSender(spin_us=50), STREAMS: StreamRequester()}
    clients[PEERCORE].server = serve_spinning
    with connected(bench.loop, clients):
        return bench.rows(f"{REQUEST}, spin_us=50", "µs", bench.requests(clients))


@contextmanager
def on_one_core(cpu: int) -> Iterator[None]:
    """Keep this thread on one processor while the context lasts."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {cpu})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def one_core_rows(bench: NodeBench) -> list[Row]:
    """Requests with both processes on one core."""
    cpu = min(os.sched_getaffinity(0))
    with on_one_core(cpu):
        clients = {PEERCORE: NodeSender(), STREAMS: StreamRequester()}
        with connected(bench.loop, clients, cpu=str(cpu)):
            return bench.rows(f"{REQUEST}, both processes on one core", "µs", bench.requests(clients))


def burst_rows(bench: NodeBench) -> list[Row]:
    """One-way messages in small batches."""
    sides = [
        bench.one_way_side(name, bench.clients[name], _BURST) for name in (PEERCORE, *SENDERS) if name in bench.clients
    ]
    name = f"one-way messages, {BYTES} B, shared memory, batches of {_BURST}"
    return bench.rows(name, "ns", bench.one_way(sides), SENDERS)


def latency_curve(bench: NodeBench) -> Curve:
    """The slowest requests."""
    names = (PEERCORE, V1_2, STREAMS, ZENOH, NATS)
    sides = [
        request_side(bench.loop, name, bench.clients[name], latency_calls(bench))
        for name in names
        if name in bench.clients
    ]
    absent = {name: why for name, why in bench.missing.items() if name in names}
    return latency(REQUEST.removesuffix(", p50"), sides, curve_rounds(bench), absent)


_HANDSHAKES = {
    "handshake/strangers:0": "C++ core: a handshake, both sides",
    "handshake/strangers:1": "C++ core: a first handshake, with signatures to verify",
}
BENCH = FullNodeBench
PARTS: Parts = {
    **shipped.PARTS,
    "over TCP": tcp_rows,
    "over QUIC": lambda bench: quic_rows(bench.scale),
    "over WebSocket": websocket_rows,
    "through brokers": broker_rows,
    "spinning": spinning_rows,
    "one core": one_core_rows,
    "small batches": burst_rows,
    "latency": lambda bench: [latency_curve(bench)],
    "over a relay": relay_rows,
    "through NATs": nat_rows,
    "64 MB": large_rows,
    "idle links": lambda bench: [idle_row(bench.scale)],
    "C++ handshakes": lambda _: core_rows("link_handshake_bench", _HANDSHAKES),
    "C++ link": lambda _: core_rows("link_bench", {"burst/1000": "C++ core: 1000 messages of 200 B, both sides"}),
}
