"""The benchmark of the multi-hop router: sending a message, receiving a duplicate, receiving one to forward."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

from peercore.bench.harness import Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code

MANY = 10**9  # a queue size that is never reached
TEXT = "x" * 147
PAYLOAD = {"type": "note", "from": "alice", "text": TEXT, "n": 1}
"""200 bytes as JSON."""


class HopBench(Bench):
    """Names the service."""

    SERVICE = "multi_hop_router"


def incoming(number: int) -> dict[str, Any]:
    """Return a message that another node forwards, made of new objects."""
    return {
        "message_id": f"{number:016x}",
        "forward": {
            "original_sender": "a",
            "final_destination": "d",
            "path": ["a"],
            "hop_count": 0,
            "max_hops": 10,
            "ttl": 3600,
        },
        "payload": dict(PAYLOAD),
    }


async def drive_send(router: Any, items: list[Any]) -> float:
    """Send each payload, and return the CPU nanoseconds per call."""
    start = time.thread_time_ns()
    for item in items:
        await router.send_message("d", item)
    return (time.thread_time_ns() - start) / len(items)


async def drive_incoming(router: Any, items: list[Any]) -> float:
    """Handle each message, and return the CPU nanoseconds per call. v1.2's background tasks are not included."""
    start = time.thread_time_ns()
    for item in items:
        await router.handle_incoming_message("a", item)
    return (time.thread_time_ns() - start) / len(items)


class Case(NamedTuple):
    """One measurement. `items` builds a sample's messages. With `duplicates`, the router has seen them before."""

    name: str
    driver: Callable[[Any, list[Any]], Coroutine[Any, Any, float]]
    items: Callable[[int], list[Any]]
    duplicates: bool = False


CASES = (
    Case("send_message, 200 B, queued", drive_send, lambda count: [PAYLOAD] * count),
    # Ten times as many: they take a tenth of the time, and a sample must take milliseconds.
    Case("handle_incoming_message, duplicate", drive_incoming, lambda count: [incoming(1)] * count * 10, True),
    Case("handle_incoming_message, 200 B, forwarded", drive_incoming, lambda count: list(map(incoming, range(count)))),
)


def case_rows(bench: HopBench, case: Case) -> list[Row]:
    """Measure one case, with a new router and event loop for each sample."""

    def side(name: str, module: ModuleType) -> Side:
        driver = own_code(case.driver)

        async def sample() -> float:
            router = module.MultiHopRouter("b", None, MANY)
            router.add_route("d", "c", 1, ["c"])
            items = case.items(bench.scale.pick(10_000, 100))
            if case.duplicates:
                await router.handle_incoming_message("a", items[0])
            taken = await driver(router, items)
            queued = router.get_stats()["queue_size"]
            expected = 1 if case.duplicates else len(items)
            if queued != expected:
                raise ResultsDiffer(f"{queued} messages are in the queue, not {expected}")
            return taken

        return Side(name, lambda: asyncio.run(sample()))

    samples = interleave([side(*each) for each in bench.modules.items()], bench.rounds)
    return [compared(case.name, bench.services.name, samples)]


BENCH = HopBench
PARTS: Parts = {case.name: partial(case_rows, case=case) for case in CASES}
