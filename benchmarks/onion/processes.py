"""Messages over circuits between processes, beside those over a direct link.

``python -m benchmarks.onion.processes`` is one of the nodes: a relay that also echoes requests.
"""

from __future__ import annotations

import asyncio
import json
import math
import statistics
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from time import perf_counter_ns
from typing import Any

from benchmarks.memory import processor_s
from peercore import Identity, Node
from peercore.bench.child_environment import without_leak_check
from peercore.bench.node import BYTES
from peercore.bench.node_server import ASK, COUNT, NOTE, Counter
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, order_of
from peercore.bench.scale import Scale
from peercore.bench.serving import stdin_closed

_LEARN, _CELLS = "learn", "cells"
_WINDOW = 20
"""Messages under way at a time, where they are to fill cells,"""
_MESSAGE_BYTES = 50 << 10
"""each with so many bytes."""


async def circuit_rows(relays: int, scale: Scale) -> list[Row]:
    """Ask over a circuit and over a link, in turns; then send many messages over one relay."""
    with _processes(relays + 1) as others:
        async with Node(Identity.create(), None) as own:
            cards = [other["card"] for other in others]
            for other in others:
                own.add_peer(other["peer_id"], other["address"])
                await own.request(other["peer_id"], _LEARN, cards)
                own.onion.learn(other["card"])
            ids = [other["peer_id"] for other in others]
            async with own.onion.open_circuit(ids[-1], path=ids[:-1]) as circuit:
                asked = await _ask_in_turns(
                    scale,
                    [lambda: circuit.request(ASK, b"q" * BYTES), lambda: own.request(ids[-1], ASK, b"q" * BYTES)],
                )
            async with own.onion.open_circuit(ids[1], path=ids[:1]) as circuit:
                relay = await _relay_time(
                    scale,
                    lambda: circuit.send(NOTE, b"n" * _MESSAGE_BYTES),
                    lambda: own.request(ids[0], _CELLS),
                    others[0]["pid"],
                )
                arrived = await circuit.request(COUNT)
            if arrived != math.prod(_bursts(scale)):
                raise ResultsDiffer(f"{arrived} messages came over the circuit")
    samples = {"peercore": [circuit for circuit, _ in asked], "a direct link": [link for _, link in asked]}
    name = f"request and reply over a circuit of {relays} relays, shared memory, p50, {relays + 2} processes"
    return [
        compared(name, "a direct link", samples, unit="µs"),
        Row("a cell over a relay, shared memory, its processor time", "ns", ours=relay),
    ]


def _bursts(scale: Scale) -> tuple[int, int]:
    """Return the bursts, of which the first warms up, and the messages in each: a multiple of `_WINDOW`."""
    return scale.pick((10, 2_000), (2, 100))


async def _ask_in_turns(scale: Scale, asks: list[Callable[[], Awaitable[Any]]]) -> list[list[float]]:
    """Return microseconds of each in each round."""
    rounds = []
    for number in range(-1, scale.rounds):
        taken = [0.0] * len(asks)
        for place in order_of(len(asks), number):
            times = []
            for _ in range(scale.pick(500, 20)):
                start = perf_counter_ns()
                if await asks[place]() != b"q" * BYTES:
                    raise ResultsDiffer("a response differs from its request")
                times.append(perf_counter_ns() - start)
            taken[place] = statistics.median(times) / 1000
        rounds.append(taken)
    return rounds[1:]


async def _relay_time(
    scale: Scale, send: Callable[[], Awaitable[bool]], cells: Callable[[], Awaitable[int]], pid: int
) -> float:
    """Return the nanoseconds that the relay takes for a cell."""

    async def some(count: int) -> None:
        for _ in range(count):
            await send()

    taken = []
    bursts, messages = _bursts(scale)
    for _ in range(bursts):
        busy, before = processor_s(pid), await cells()
        await asyncio.gather(*(some(messages // _WINDOW) for _ in range(_WINDOW)))
        taken.append((processor_s(pid) - busy) * 1e9 / (await cells() - before))
    return statistics.median(taken[1:])


@contextmanager
def _processes(count: int) -> Iterator[list[dict[str, Any]]]:
    """Run nodes while the context lasts; gives where they are."""
    with ExitStack() as stack:
        found = []
        for _ in range(count):
            command = [sys.executable, "-m", __name__]
            process = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=without_leak_check())
            )
            assert process.stdout is not None
            found.append({**json.loads(process.stdout.readline()), "pid": process.pid})
        yield found


async def main() -> None:
    """Be a node until standard input ends."""
    counter = Counter()
    async with Node(Identity.create(), onion_relay=True) as node:
        node.on(ASK, lambda message: message.payload)
        node.on(NOTE, counter.note)
        node.on(COUNT, lambda message: counter.take())
        node.on(_CELLS, lambda message: node.get_stats()["cells_carried"])

        @node.on(_LEARN)
        def learn(message: Any) -> None:
            for card in message.payload:
                node.onion.learn(card)

        print(json.dumps({"peer_id": node.peer_id, "address": node.addresses[0], "card": node.onion.card}), flush=True)
        await stdin_closed()


if __name__ == "__main__":
    asyncio.run(main())
