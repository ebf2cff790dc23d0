"""The message router's own share of a broadcast, requests within a process, and what a socket would cost."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from time import perf_counter_ns, thread_time_ns
from typing import Any

from benchmarks.message_router.agents import request_rows
from benchmarks.node.rival_clients import SENDERS, missing_rivals
from peercore.bench import message_router as shipped
from peercore.bench.harness import PEERCORE, Parts
from peercore.bench.message_router import (
    BROADCAST_PEERS,
    FEWER,
    PEER,
    Message,
    RouterBench,
    drive_broadcast,
    drive_direct_bound,
    expect_recipients,
)
from peercore.bench.node import BYTES, Sender, connected, time_one_way
from peercore.bench.report import Row, compared
from peercore.bench.rounds import Side, interleave, middle, own_code

_TURN = 50
"""Broadcasts in a row, where two ways to send them take turns."""
_drive = own_code(drive_direct_bound)


async def drive_by_the_clock(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Like `drive_direct_bound`, but not this thread's processor time: the other sides' work is not all in it."""
    start = perf_counter_ns()
    await _drive(router, module, messages)
    return perf_counter_ns() - start


async def drive_above_stub(router: Any, module: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds that messages to all peers take beyond the stub's own work.

    That is a twentieth of either time, and less than a machine drifts from one sample to the next: so the two take
    turns within a sample, and in being the one that finds the messages in no cache.
    """
    above = 0
    for turn, start in enumerate(range(0, len(messages), _TURN)):
        some = messages[start : start + _TURN]
        if turn % 2:
            above += await drive_broadcast(router, module, some) - await _drive_stub(router, some)
        else:
            above += -await _drive_stub(router, some) + await drive_broadcast(router, module, some)
    return above


async def _drive_stub(router: Any, messages: Sequence[Message]) -> int:
    """Return nanoseconds for what the stub itself takes for a broadcast."""
    reached, service = 0, router.peer_service
    start = thread_time_ns()
    for message in messages:
        reached += len(await service.broadcast_message(message["msg_type"], message))
    taken = thread_time_ns() - start
    expect_recipients(reached, len(messages) * BROADCAST_PEERS)
    return taken


def overhead_rows(bench: RouterBench) -> list[Row]:
    """What a broadcast takes above the peer service's own work."""
    make = partial(bench.router, bench.native, [f"agent-{number}" for number in range(BROADCAST_PEERS)])
    samples = interleave(
        [bench.side(PEERCORE, drive_above_stub, make, bench.native, bench.messages // FEWER)], bench.rounds
    )
    name = "BROADCAST, per recipient above the peer service's own work"
    return [Row(name, "ns", ours=middle(samples[PEERCORE]) / BROADCAST_PEERS)]


def socket_rows(bench: RouterBench) -> list[Row]:
    """One way, to a peer service of this process that counts, or to another process that does."""
    missing = missing_rivals()
    senders = {name: make() for name, make in SENDERS.items() if name not in missing}

    def sample(sender: Sender) -> float:
        return bench.loop.run_until_complete(time_one_way(sender, bench.messages // 5))

    make = partial(bench.router, bench.native, [PEER])
    sides = [bench.side(PEERCORE, drive_by_the_clock, make, bench.native, bench.messages)]
    sides += [Side(name, partial(sample, sender)) for name, sender in senders.items()]
    with connected(bench.loop, senders):
        samples = interleave(sides, bench.rounds)
    work = f"one message of {BYTES} B: ours in process, theirs over loopback"
    return [compared(work, name, samples, note=missing.get(name, "")) for name in SENDERS]


BENCH = shipped.BENCH
PARTS: Parts = {
    **shipped.PARTS,
    "overhead of a broadcast": overhead_rows,
    "agents of one process": request_rows,
    "one process and two": socket_rows,
}
