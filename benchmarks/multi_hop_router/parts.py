"""Messages over three hops of real processes, and the memory of queued ones."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import ExitStack
from itertools import count, pairwise
from types import ModuleType

from benchmarks.memory import memory_row, probed, resident_bytes
from peercore.bench import multi_hop_router as shipped
from peercore.bench.harness import Parts, require
from peercore.bench.hop_line import HopNode, connect, running
from peercore.bench.multi_hop_router import MANY, PAYLOAD, TEXT, HopBench
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, interleave, middle

NAMES = "abcd"
ALONE = 3
"""Messages of a sample of latencies, one after the other: v1.2 looks at its queue once a second."""
_US = 1e6
_WARM = 1000


def travel_rows(bench: HopBench) -> list[Row]:
    """Time per message of a burst, and the median time of single messages, from the first node to the last.

    Both sides' nodes run under uvicorn; the other side's one fixed URL is resolved to the next hop."""
    require("uvicorn")
    bursts, alone = [], []
    opponent_name, opponent_file = bench.services.name, bench.services.file(bench.SERVICE)
    with ExitStack() as stack:
        for name, file in (("peercore", ""), (opponent_name, str(opponent_file))):
            line = _Line(stack.enter_context(running(dict.fromkeys(NAMES, file))), bench.scale.pick(500, 20))
            bursts.append(Side(name, line.burst))
            alone.append(Side(name, line.one_by_one))
        samples = interleave(bursts, bench.scale.pick(7, 1))
        latencies = interleave(alone, bench.scale.pick(3, 1))
    return [
        compared("3 hops over HTTP, 200 B, a burst", opponent_name, samples, unit="µs"),
        compared("3 hops over HTTP, 200 B, one alone, p50", opponent_name, latencies, unit="µs"),
    ]


class _Line:
    """Four nodes in a row, and the messages from its one end to the other."""

    def __init__(self, nodes: dict[str, HopNode], messages: int) -> None:
        connect(nodes, pairwise(NAMES))
        self._first, self._last = nodes[NAMES[0]], nodes[NAMES[-1]]
        self._messages = messages
        self._numbers = count()

    def burst(self) -> float:
        """Microseconds per message, from the first that is sent to the last that arrives."""
        numbers = [next(self._numbers) for _ in range(self._messages)]
        start = time.perf_counter()
        self._first.ask(send=numbers, to=NAMES[-1], text=TEXT)
        self._last.wait_for(numbers)
        taken = time.perf_counter() - start
        self._last.ask(clear=True)
        return taken / self._messages * _US

    def one_by_one(self) -> float:
        """Microseconds that the median message takes when nothing else is on its way."""
        for _ in range(ALONE):
            number = next(self._numbers)
            self._first.ask(send=[number], to=NAMES[-1], text=TEXT)
            status = self._last.wait_for([number])
        self._last.ask(clear=True)
        return middle(status["latencies"]) * _US


def memory_rows(bench: HopBench) -> list[Row]:
    """Bytes that each queued message of 200 B adds, its payload a dict of its own as from any request."""
    samples = probed(bench, _bytes_per_message, bench.scale.pick([20_000, 30_000, 40_000], [2_000]))
    return [memory_row("memory per queued message of 200 B", bench.services.name, samples)]


def _bytes_per_message(module: ModuleType, count: int) -> float:
    return asyncio.run(_queue_messages(module, count))


async def _queue_messages(module: ModuleType, count: int) -> float:
    """Return the resident bytes that each of `count` messages adds."""
    router = module.MultiHopRouter("b", None, MANY)
    router.add_route("d", "c", 1, ["c"])
    text = json.dumps(PAYLOAD)
    for _ in range(_WARM):  # whatever a first use sets up
        await router.send_message("d", json.loads(text))
    before = resident_bytes()
    for _ in range(count):
        await router.send_message("d", json.loads(text))
    grown = resident_bytes() - before
    if router.get_stats()["queue_size"] != _WARM + count:
        raise RuntimeError(f"{router.get_stats()} are held, not {_WARM + count}")
    return grown / count


BENCH = shipped.BENCH
PARTS: Parts = {**shipped.PARTS, "three hops": travel_rows, "memory per message": memory_rows}
