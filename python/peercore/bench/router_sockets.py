"""A message that stays in this process, beside one that goes to another: what the socket in between costs."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from time import perf_counter_ns
from typing import Any

from peercore.bench.node_asking import Talker, time_one_way
from peercore.bench.node_kinds import BYTES, NATS, ZENOH
from peercore.bench.node_rivals import asking, rivals, row_beside
from peercore.bench.report import Goal, Row
from peercore.bench.rounds import Side, interleave, own_code
from peercore.bench.router_sides import PEER, Message, RouterBench, drive_direct_bound

OURS = "peercore"
_drive = own_code(drive_direct_bound)


async def drive_by_the_clock(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Like `drive_direct_bound`, but not this thread's processor time: the other sides' work is not all in it."""
    start = perf_counter_ns()
    await _drive(router, module, messages)
    return perf_counter_ns() - start


def socket_rows(bench: RouterBench) -> list[Row]:
    """One way, to a peer service of this process that counts, or to another process that does."""
    missing = rivals()

    def side(kind: str, talker: Any) -> Side:
        assert isinstance(talker, Talker), kind
        return Side(kind, lambda: bench.loop.run_until_complete(time_one_way(talker, bench.messages // 5)))

    with asking(bench.loop, [kind for kind in (NATS, ZENOH) if not missing[kind]]) as talkers:
        make = partial(bench.router, bench.native, [PEER])
        ours = bench.side(OURS, drive_by_the_clock, make, bench.native, bench.messages)
        samples = interleave([ours, *(side(*each) for each in talkers.items())], bench.scale.rounds)
    name = f"one message of {BYTES} B, in process against"
    return [
        row_beside(missing, f"{name} brokered", Goal("ratio", 15), NATS, samples, unit="ns"),
        row_beside(missing, f"{name} TCP", Goal("ratio", 4), ZENOH, samples, unit="ns"),
    ]
