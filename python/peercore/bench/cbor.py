"""The benchmark of the CBOR codec: a message as nodes send it, beside v1.2's JSON."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from itertools import repeat
from time import thread_time_ns
from typing import Any

from peercore import cbor
from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

Codec = tuple[Callable[[Any], Any], Callable[[Any], Any]]
"""Functions that encode and decode."""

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
"""160 bytes of CBOR."""


def codec_rows(bench: Bench, others: Mapping[str, Codec | None]) -> list[Row]:
    """Compare encoding and decoding with the codecs in `others`, where None means not installed.

    Raises ResultsDiffer when a codec does not decode what it encoded.
    """
    codecs = {name: codec for name, codec in {PEERCORE: (cbor.encode, cbor.decode), **others}.items() if codec}
    sides: dict[str, list[Side]] = {"encode": [], "decode": []}
    calls = bench.scale.pick(1_000, 500)
    for name, (encode, decode) in codecs.items():
        if decode(encode(MESSAGE)) != MESSAGE:
            raise ResultsDiffer(f"{name} does not decode the message that it encoded")
        sides["encode"].append(Side(name, partial(call_ns, encode, MESSAGE, calls)))
        sides["decode"].append(Side(name, partial(call_ns, decode, encode(MESSAGE), calls)))
    rows = []
    for direction, each in sides.items():
        samples = interleave(each, bench.rounds, bench.scale.pick(10, 1))
        rows += [compared(f"{direction} a message of {len(cbor.encode(MESSAGE))} B", name, samples) for name in others]
    return rows


def call_ns(function: Callable[[Any], Any], argument: object, calls: int) -> float:
    """Return the CPU time of one call."""
    start = thread_time_ns()
    deque(map(function, repeat(argument, calls)), maxlen=0)  # a loop with minimal overhead
    return (thread_time_ns() - start) / calls


JSON: dict[str, Codec | None] = {"json": (json.dumps, json.loads)}
BENCH = Bench
PARTS: Parts = {"codec": partial(codec_rows, others=JSON)}
