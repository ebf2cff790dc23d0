"""Onion routing: packets, the cells of circuits, and both between processes.

The other side is the implementation in Python that made the test vectors.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from time import thread_time_ns
from types import ModuleType
from typing import Any

from benchmarks.google_benchmark import core_rows
from benchmarks.onion.processes import circuit_rows
from peercore import _core
from peercore.bench.baseline import load_file
from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, Spread, interleave
from peercore.bench.scale import Scale

PYTHON, PACKET = "Python with cryptography", "its first packet"
OPERATIONS, CURVE = "its key agreement, hashes and ciphers alone", "its key agreement alone"
REFERENCE = Path(__file__).parents[2] / "tests/data/onion/make_vectors.py"
_RELAYS = 3
_TEXT = b"x" * 200


def _packets(scale: Scale) -> int:
    return scale.pick(200, 10)


def sender_rows(python: ModuleType, scale: Scale) -> list[Row]:
    """Write packets over three relays."""
    path = [python.Node(os.urandom(32), 0, python.X25519PrivateKey.generate()) for _ in range(_RELAYS + 1)]
    hops = [(node.peer_id, node.number, python.public(node.key), node.delay) for node in path]
    codec = _core.OnionCodec()

    def by_hand() -> bytes:
        keys = [python.X25519PrivateKey.generate() for _ in path]
        header, layers = python.make_header(path, python.DELIVER, bytes(32), keys, os.urandom(python.ROUTING))
        packet: bytes = python.make_packet(header, layers, _TEXT, 2048)
        return packet

    writers: dict[str, Callable[[], bytes]] = {PEERCORE: lambda: codec.write(hops, _TEXT), PYTHON: by_hand}
    for name, write in writers.items():
        packet = write()
        for node in path:
            packet = node.open(packet)[3]
        if packet[python.HEADER :] != python.make_payload(_TEXT, 2048):
            raise ResultsDiffer(f"the packet of {name} does not arrive")
    sides = [Side(name, _timed(write, _packets(scale))) for name, write in writers.items()]
    samples = interleave(sides, scale.rounds)
    return [compared(f"write a packet over {_RELAYS} relays", PYTHON, samples, unit="µs")]


def relay_rows(python: ModuleType, scale: Scale) -> list[Row]:
    """Take the layer off packets of 2 KB."""
    codec, own = _core.OnionCodec(), python.X25519PrivateKey.generate()
    relay = python.Node(os.urandom(32), 0, own)
    other = python.public(python.X25519PrivateKey.generate())
    last = (os.urandom(32), 0, other, 0)
    hops = {PEERCORE: (os.urandom(32), *codec.key, 0), PYTHON: (relay.peer_id, 0, python.public(own), 0)}
    opened: dict[str, Callable[[bytes], Any]] = {PEERCORE: codec.open, PYTHON: relay.open}
    packets: list[bytes] = []

    def side(name: str) -> Side:
        def prepare() -> None:  # a packet is taken once
            packets[:] = [codec.write([hops[name], last], _TEXT) for _ in range(_packets(scale))]

        def sample() -> float:
            start = thread_time_ns()
            kinds = {opened[name](packet)[0] for packet in packets}
            taken = thread_time_ns() - start
            if kinds != {python.PASS_ON}:
                raise ResultsDiffer(f"{name} does not pass on what it should")
            return taken / len(packets) / 1000

        return Side(name, sample, prepare)

    samples = interleave([side(PEERCORE), side(PYTHON)], scale.rounds)
    return [compared("take a packet of 2 KB at a relay", PYTHON, samples, unit="µs")]


def relay_core_rows() -> list[Row]:
    """What the C++ core alone takes at a relay; for a packet beside its cryptography, the lower bound."""
    packet, operations, curve, cell = core_rows(
        "onion_bench",
        {
            "open_packet": "C++ core: take a packet of 2 KB at a relay",
            "open_packet_operations": "",
            "agree": "",
            "relay_cell": "C++ core: a relay passes a cell on",
        },
        repetitions=25,  # as many as other comparisons have rounds: of five, one slow moment decides the ratio
    )
    beside = [(OPERATIONS, operations), (CURVE, curve)]
    return [*(_beside(packet, opponent, alone) for opponent, alone in beside), cell]


def _beside(packet: Row, opponent: str, alone: Row) -> Row:
    """The row of a packet, compared with a part of it alone."""
    if packet.ours is None or alone.ours is None:
        return packet
    spread = Spread.of([alone.ours / packet.ours])
    return replace(packet, opponent=opponent, theirs=alone.ours, ratio=spread)


def cell_row(scale: Scale) -> Row:
    """Write cells over an open circuit, beside the packets that open one."""
    codec = _core.OnionCodec()
    path = [(os.urandom(32), *_core.OnionCodec().key, 0) for _ in range(_RELAYS + 1)]
    _, stream = codec.open_circuit(path, b"", len(_TEXT))

    def write() -> None:
        stream.write(1, _TEXT)
        stream.cut(1)

    sides = [
        Side(PEERCORE, _timed(write, 100 * _packets(scale))),
        Side(PACKET, _timed(lambda: codec.write(path, _TEXT), _packets(scale))),
    ]
    samples = interleave(sides, scale.rounds)
    return compared(f"write a cell over {_RELAYS} relays", PACKET, samples, unit="µs")


def _timed(work: Callable[[], object], times: int) -> Callable[[], float]:
    """Return what measures microseconds of processor time per call."""

    def sample() -> float:
        start = thread_time_ns()
        for _ in range(times):
            work()
        return (thread_time_ns() - start) / times / 1000

    return sample


BENCH = Bench
PARTS: Parts = {
    "writing packets": lambda bench: sender_rows(load_file(REFERENCE), bench.scale),
    "relaying packets": lambda bench: relay_rows(load_file(REFERENCE), bench.scale),
    "circuits": lambda bench: [cell_row(bench.scale)],
    "between processes": lambda bench: bench.loop.run_until_complete(circuit_rows(_RELAYS, bench.scale)),
    "C++ core": lambda _: relay_core_rows(),
}
