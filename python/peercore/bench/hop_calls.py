"""What a call of the multi-hop router costs: a message of one's own, a duplicate, one to forward."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import ModuleType
from typing import Any

from peercore.bench.report import Goal, Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.bench.scale import Scale

MANY = 10**9
TEXT = "x" * 147
PAYLOAD = {"type": "note", "from": "alice", "text": TEXT, "n": 1}
"""200 bytes as JSON."""
_MORE_DUPLICATES = 10
"""They take a tenth of the time. In a sample of one millisecond a third is the processor getting used to the loop."""


@dataclass(frozen=True)
class HopBench:
    """Both sides' modules, and how much to do."""

    native: ModuleType
    opponent: ModuleType
    opponent_name: str
    scale: Scale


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
    """Send each payload; nanoseconds for one."""
    start = time.thread_time_ns()
    for item in items:
        await router.send_message("d", item)
    return (time.thread_time_ns() - start) / len(items)


async def drive_incoming(router: Any, items: list[Any]) -> float:
    """Hand over each message; nanoseconds for one. What v1.2 leaves to tasks of its own is not in it."""
    start = time.thread_time_ns()
    for item in items:
        await router.handle_incoming_message("a", item)
    return (time.thread_time_ns() - start) / len(items)


class _Sampler:
    """One side of a comparison: a new router for each sample, on an event loop of its own."""

    def __init__(self, module: ModuleType, driver: Callable[..., Any], items: Callable[[], list[Any]], known: int):
        self._module, self._driver, self._items = module, own_code(driver), items
        self._known = known  # of the items, how many the router has had before
        self._kept = 0

    def sample(self) -> float:
        return asyncio.run(self._run())

    async def _run(self) -> float:
        router = self._module.MultiHopRouter("b", None, MANY)
        router.add_route("d", "c", 1, ["c"])
        items = self._items()
        if self._known:
            await router.handle_incoming_message("a", items[0])
        taken: float = await self._driver(router, items)
        self._kept = router.get_stats()["queue_size"]
        return taken

    def verify(self) -> None:
        expected = 1 if self._known else len(self._items())
        if self._kept != expected:
            raise ResultsDiffer(f"{self._kept} messages are in the queue, not {expected}")


def _compare(
    bench: HopBench, name: str, goal: float, driver: Callable[..., Any], items: Callable[[], list[Any]], known: int = 0
) -> Row:
    sides = []
    for side, module in (("peercore", bench.native), (bench.opponent_name, bench.opponent)):
        sampler = _Sampler(module, driver, items, known)
        sides.append(Side(side, sampler.sample, None, sampler.verify))
    return compared(name, Goal("ratio", goal), bench.opponent_name, interleave(sides, bench.scale.rounds))


def send_row(bench: HopBench) -> Row:
    """`send_message` of 200 B: queued, its id returned."""
    count = bench.scale.hop_calls
    return _compare(bench, "send_message, 200 B, queued", 10, drive_send, lambda: [PAYLOAD] * count)


def incoming_rows(bench: HopBench) -> list[Row]:
    """`handle_incoming_message`: one that has passed before, and one that is queued for its next hop."""
    count = bench.scale.hop_calls
    again = [incoming(1)] * (count * _MORE_DUPLICATES)
    return [
        _compare(bench, "handle_incoming_message, duplicate", 2.5, drive_incoming, lambda: again, known=len(again)),
        _compare(
            bench,
            "handle_incoming_message, 200 B, forwarded",
            8,
            drive_incoming,
            lambda: [incoming(number) for number in range(count)],
        ),
    ]
