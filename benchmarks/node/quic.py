"""``quic://`` beside our TCP between two network namespaces, and the pause when the dialer's address changes.

Making namespaces needs root and iproute2.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import statistics
import time
from contextlib import closing
from functools import partial

from benchmarks.namespaces import FAR, NEAR, Host, NoNamespaces, pair
from benchmarks.node.nat import entered
from peercore import Identity, Node
from peercore.bench.harness import PEERCORE, installed
from peercore.bench.node import BYTES, NodeSender, connected, expect
from peercore.bench.node_server import ASK, COUNT, NOTE, Counter, announce
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale
from peercore.bench.serving import stdin_closed

_IN_FLIGHT, _BULK_BYTES = 64, 256 << 10
_REQUESTS = f"requests, {BYTES} B, quic:// between network namespaces, {_IN_FLIGHT} in flight"
_BULK = "bulk, 256 KiB each, quic:// between network namespaces"
_PAUSE = "longest pause of a stream of requests over quic:// when the dialer's address changes"
_UNITS = {_REQUESTS: "µs", _BULK: "µs", _PAUSE: "ms"}
_TCP = "peercore over TCP"
_SETTLE_S = 0.2


def change_address(host: Host, old: str, new: str, device: str = "veth0") -> None:
    """Take one address from a host, and then give it another."""
    host.run("ip -batch -", f"address del {old}/24 dev {device}\naddress add {new}/24 dev {device}\n")


async def serve_quic(host: str) -> None:
    """A node that listens on ``quic://``."""
    counter = Counter()
    async with Node(Identity.create(), f"quic://{host}:0") as node:
        node.on(ASK, lambda message: message.payload)
        node.on(NOTE, counter.note_all, together=True)
        node.on(COUNT, lambda message: counter.take())
        announce(address=node.addresses[0], peer_id=node.peer_id)
        await stdin_closed()


async def _time_requests(client: NodeSender, each: int) -> float:
    async def ask(payload: bytes) -> None:
        for _ in range(each):
            if await client.request(payload) != payload:
                raise ResultsDiffer("a response differs from its request")

    start = time.perf_counter()
    await asyncio.gather(*(ask(b"%0*d" % (BYTES, number)) for number in range(_IN_FLIGHT)))
    return 1e6 * (time.perf_counter() - start) / (each * _IN_FLIGHT)


async def _time_bulk(client: NodeSender, payloads: list[bytes]) -> float:
    start = time.perf_counter()
    await client.send(payloads, len(payloads))
    expect(await client.count(), len(payloads))
    return 1e6 * (time.perf_counter() - start) / len(payloads)


async def _longest_pause(client: NodeSender, near: Host, old: str, new: str) -> float:
    """Return the milliseconds of the slowest request, from before the change until well after it."""

    async def move() -> None:
        await asyncio.sleep(_SETTLE_S)
        await asyncio.to_thread(change_address, near, old, new)
        await asyncio.sleep(_SETTLE_S)

    moving, longest = asyncio.ensure_future(move()), 0.0
    while not moving.done():
        start, payload = time.perf_counter(), os.urandom(BYTES)
        if await client.request(payload) != payload:
            raise ResultsDiffer("a response differs from its request")
        longest = max(longest, time.perf_counter() - start)
    moving.result()
    return 1000 * longest


def quic_rows(scale: Scale) -> list[Row]:
    """Measure requests and bulk, and then nine changes of address, of which every fourth needs a new connection."""
    if not installed("qh3"):
        return [Row(name, unit, absent="not installed", note="pip install qh3") for name, unit in _UNITS.items()]
    payloads = [os.urandom(_BULK_BYTES) for _ in range(scale.pick(200, 4))]
    timings = {
        _REQUESTS: partial(_time_requests, each=scale.pick(300, 5)),
        _BULK: partial(_time_bulk, payloads=payloads),
    }
    addresses = [NEAR, *(f"192.0.2.{10 + number}" for number in range(scale.pick(8, 1))), NEAR]
    try:
        with pair() as (near, far), entered(near), closing(asyncio.new_event_loop()) as loop:
            clients = {PEERCORE: NodeSender(), _TCP: NodeSender()}
            clients[PEERCORE].server = serve_quic
            with connected(loop, clients, namespace=far.namespace, host=FAR):

                def side(name: str, row: str) -> Side:
                    return Side(name, lambda: loop.run_until_complete(timings[row](clients[name])))

                samples = {row: interleave([side(name, row) for name in clients], scale.pick(9, 1)) for row in timings}
                moves = (_longest_pause(clients[PEERCORE], near, *each) for each in itertools.pairwise(addresses))
                pauses = list(map(loop.run_until_complete, moves))
    except NoNamespaces as error:
        note = f"no network namespaces: {error}"
        return [Row(name, unit, absent="not measured", note=note) for name, unit in _UNITS.items()]
    note = f"the worst of {len(pauses)} changes; the median is {statistics.median(pauses):.0f} ms"
    rows = [compared(row, _TCP, samples[row], unit=_UNITS[row]) for row in timings]
    return [*rows, Row(_PAUSE, _UNITS[_PAUSE], ours=max(pauses), note=note)]
