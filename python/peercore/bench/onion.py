"""The benchmark of onion routing: packets, the cells of circuits, and both between processes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import replace
from time import thread_time_ns
from types import ModuleType
from typing import Any

from peercore import _core
from peercore.bench.baseline import find, load_file
from peercore.bench.google_benchmark import core_rows
from peercore.bench.onion_processes import circuit_rows
from peercore.bench.report import Goal, Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, Spread, interleave
from peercore.bench.scale import Scale

COMPONENT = "onion"
PARTS = ("packets", "circuits", "between processes", "C++ core")
OURS, PYTHON, PACKET = "peercore", "Python with cryptography", "its first packet"
OPERATIONS, CURVE = "its key agreement, hashes and ciphers alone", "its key agreement alone"
_SECOND_IMPLEMENTATION = "tests/data/onion/make_vectors.py"
_RELAYS = 3
_TEXT = b"x" * 200
Announce = Callable[[str], object]


def measure(scale: Scale, announce: Announce, done: Callable[[], object]) -> list[Row]:
    """Measure everything; `announce` hears the name of each part, `done` is called after it.

    The other side is the implementation in Python that made the test vectors. Raises NoBaseline outside a checkout, and
    ResultsDiffer when one side does not read what the other writes.
    """
    python = load_file(find().folder.parents[1] / _SECOND_IMPLEMENTATION)
    rows: list[Row] = []
    parts: Iterable[Callable[[], list[Row]]] = (
        lambda: [*sender_rows(python, scale), *relay_rows(python, scale)],
        lambda: [cell_row(scale)],
        lambda: _between_processes(scale),
        relay_core_rows,
    )
    for name, part in zip(PARTS, parts, strict=True):
        announce(name)
        rows += part()
        done()
    return rows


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

    writers: dict[str, Callable[[], bytes]] = {OURS: lambda: codec.write(hops, _TEXT), PYTHON: by_hand}
    for name, write in writers.items():
        packet = write()
        for node in path:
            packet = node.open(packet)[3]
        if packet[python.HEADER :] != python.make_payload(_TEXT, 2048):
            raise ResultsDiffer(f"the packet of {name} does not arrive")
    sides = [Side(name, _timed(write, scale.onion_packets)) for name, write in writers.items()]
    samples = interleave(sides, scale.rounds)
    return [compared(f"write a packet over {_RELAYS} relays", Goal("ratio", 2), PYTHON, samples, unit="µs")]


def relay_rows(python: ModuleType, scale: Scale) -> list[Row]:
    """Take the layer off packets of 2 KB."""
    codec, own = _core.OnionCodec(), python.X25519PrivateKey.generate()
    relay = python.Node(os.urandom(32), 0, own)
    other = python.public(python.X25519PrivateKey.generate())
    last = (os.urandom(32), 0, other, 0)
    hops = {OURS: (os.urandom(32), *codec.key, 0), PYTHON: (relay.peer_id, 0, python.public(own), 0)}
    opened: dict[str, Callable[[bytes], Any]] = {OURS: codec.open, PYTHON: relay.open}
    packets: list[bytes] = []

    def side(name: str) -> Side:
        def prepare() -> None:  # a packet is taken once
            packets[:] = [codec.write([hops[name], last], _TEXT) for _ in range(scale.onion_packets)]

        def sample() -> float:
            start = thread_time_ns()
            kinds = {opened[name](packet)[0] for packet in packets}
            taken = thread_time_ns() - start
            if kinds != {python.PASS_ON}:
                raise ResultsDiffer(f"{name} does not pass on what it should")
            return taken / len(packets) / 1000

        return Side(name, sample, prepare)

    samples = interleave([side(OURS), side(PYTHON)], scale.rounds)
    return [compared("take a packet of 2 KB at a relay", None, PYTHON, samples, unit="µs")]


def relay_core_rows() -> list[Row]:
    """What the C++ core alone takes at a relay; for a packet beside the cryptography in it, which nobody can spare."""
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
    beside = [(OPERATIONS, 0.9, operations), (CURVE, 0.84, curve)]
    return [*(_beside(packet, opponent, goal, alone) for opponent, goal, alone in beside), cell]


def _beside(packet: Row, opponent: str, goal: float, alone: Row) -> Row:
    """The row of a packet, compared with a part of it alone."""
    if packet.ours is None or alone.ours is None:
        return packet
    spread = Spread.of([alone.ours / packet.ours])
    return replace(packet, goal=Goal("ratio", goal), opponent=opponent, theirs=alone.ours, ratio=spread)


def cell_row(scale: Scale) -> Row:
    """Write cells over an open circuit, beside the packets that open one."""
    codec = _core.OnionCodec()
    path = [(os.urandom(32), *_core.OnionCodec().key, 0) for _ in range(_RELAYS + 1)]
    _, stream = codec.open_circuit(path, b"", len(_TEXT))

    def write() -> None:
        stream.write(1, _TEXT)
        stream.cut(1)

    sides = [
        Side(OURS, _timed(write, 100 * scale.onion_packets)),
        Side(PACKET, _timed(lambda: codec.write(path, _TEXT), scale.onion_packets)),
    ]
    samples = interleave(sides, scale.rounds)
    return compared(f"write a cell over {_RELAYS} relays", Goal("ratio", 50), PACKET, samples, unit="µs")


def _between_processes(scale: Scale) -> list[Row]:
    with closing(asyncio.new_event_loop()) as loop:
        return loop.run_until_complete(circuit_rows(_RELAYS, scale))


def _timed(work: Callable[[], object], times: int) -> Callable[[], float]:
    """Return what measures microseconds of processor time per call."""

    def sample() -> float:
        start = thread_time_ns()
        for _ in range(times):
            work()
        return (thread_time_ns() - start) / times / 1000

    return sample
