"""The benchmark of the CBOR codec: a message as nodes send it, there and back, beside other codecs."""

from __future__ import annotations

import importlib
from collections import deque
from collections.abc import Callable
from itertools import repeat
from time import thread_time_ns
from types import ModuleType
from typing import Any

from peercore import cbor
from peercore.bench.report import Row, always, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale

COMPONENT = "cbor"
PARTS = ("encode", "decode")
OURS, CBOR2, MSGSPEC = "peercore", "cbor2", "msgspec's msgpack"
Announce = Callable[[str], object]
Codec = Callable[[Any], Any]

MESSAGE = {
    "id": "9f1c2d3e4b5a69788796a5b4c3d2e1f0",
    "sender": "agent-7",
    "type": "task_request",
    "timestamp": 1734500000.125,
    "payload": {
        "task": "summarise",
        "priority": 5,
        "tags": ["a", "b3"],
        "score": 0.75,
        "retry": False,
        "pages": [1, 2],
    },
}
"""162 bytes of CBOR."""


def measure(scale: Scale, announce: Announce, done: Callable[[], object]) -> list[Row]:
    """Measure both directions; `announce` hears the name of each, `done` is called after it.

    Raises ResultsDiffer when a codec does not give what the others give."""
    encoders, decoders = codecs(_package("cbor2"), _package("msgspec.msgpack"))
    same_results(encoders, decoders)
    rows: list[Row] = []
    calls = scale.keys // scale.node_turns
    for part, codec, goal in zip(PARTS, (encoders, decoders), (12, 2.5), strict=True):
        announce(part)
        sides = [
            Side(name, _sampler(function, MESSAGE if part == "encode" else encoders[name](MESSAGE), calls))
            for name, function in codec.items()
        ]
        samples = interleave(sides, scale.rounds, scale.node_turns)
        for rival, bound in ((CBOR2, goal), (MSGSPEC, 1)):
            name = f"{part} a message of {len(cbor.encode(MESSAGE))} B"
            known = rival in samples
            row = compared(name, always(bound), rival, samples) if known else _absent(name, bound, rival)
            rows.append(row)
        done()
    return rows


def codecs(cbor2: ModuleType | None, msgpack: ModuleType | None) -> tuple[dict[str, Codec], dict[str, Codec]]:
    """Return what encodes and what decodes, by name: ours and those of the packages that are there."""
    encoders: dict[str, Codec] = {OURS: cbor.encode}
    decoders: dict[str, Codec] = {OURS: cbor.decode}
    if cbor2 is not None:
        dumps = cbor2.dumps
        encoders[CBOR2] = lambda value: dumps(value, canonical=True)
        decoders[CBOR2] = cbor2.loads
    if msgpack is not None:
        encoders[MSGSPEC] = msgpack.Encoder().encode
        decoders[MSGSPEC] = msgpack.Decoder().decode
    return encoders, decoders


def same_results(encoders: dict[str, Codec], decoders: dict[str, Codec]) -> None:
    """Raise ResultsDiffer unless cbor2 gives our bytes, and every codec reads what it wrote."""
    if CBOR2 in encoders and encoders[CBOR2](MESSAGE) != encoders[OURS](MESSAGE):
        raise ResultsDiffer("cbor2 encodes the message as other bytes")
    for name, decode in decoders.items():
        if decode(encoders[name](MESSAGE)) != MESSAGE:
            raise ResultsDiffer(f"{name} does not read the message that it wrote")


def _sampler(function: Codec, argument: object, calls: int) -> Callable[[], float]:
    def sample() -> float:
        start = thread_time_ns()
        deque(map(function, repeat(argument, calls)), maxlen=0)  # a loop that takes next to nothing
        return (thread_time_ns() - start) / calls

    return sample


def _absent(name: str, bound: float, rival: str) -> Row:
    return Row(name, "ns", always(bound), rival, absent="not installed")


def _package(name: str) -> ModuleType | None:
    try:
        return importlib.import_module(name)
    except ImportError:
        return None
