"""Nodes over real TCP: two network namespaces with a veth pair between them, and one call for each message.

Making namespaces needs root and iproute2. ``python -m benchmarks.node.tcp`` is the client in the near one.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks.namespaces import FAR, NoNamespaces, pair
from benchmarks.node.rival_clients import ZENOH, ZenohSender, missing_rivals
from benchmarks.node.rival_servers import QUERY, TOTAL
from peercore import Identity, Node
from peercore.bench.baseline import V1_2, find
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE
from peercore.bench.node import BYTES, HttpSender, NodeBench, NodeSender, Sender, connected
from peercore.bench.node_server import ASK, SINGLE
from peercore.bench.report import Row
from peercore.bench.rounds import ResultsDiffer, Samples, nothing_logged
from peercore.bench.scale import Scale

POST = f"post, {BYTES} B, TCP between network namespaces, one call for each message"
TCP_REQUEST = f"request and response, {BYTES} B, TCP between network namespaces, one in flight, p50"
MEMORY_REQUEST = f"request and response, {BYTES} B, memory://, one in flight, p50"
_UNITS = {POST: "ns", TCP_REQUEST: "µs", MEMORY_REQUEST: "µs"}
_OUR_TCP = "peercore over TCP between network namespaces"


class _NodeOneByOne(NodeSender):
    """One `post` for each message, and one call of the peer's handler."""

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        post, peer = self._node.post, self._peer
        for payload in payloads:
            post(peer, SINGLE, payload)


class _InMemory(NodeSender):
    """Its peer is a node on the same loop."""

    async def open(self, where: dict[str, Any]) -> None:
        self._other = Node(Identity.create(), "memory://bench")
        self._other.on(ASK, lambda message: message.payload)
        await self._other.start()
        await super().open({"address": self._other.addresses[0], "peer_id": self._other.peer_id})

    async def close(self) -> None:
        await super().close()
        await self._other.stop()


class _ZenohOneByOne(ZenohSender):
    """`get` from a queryable, and `put` to a subscriber that only counts."""

    async def request(self, payload: bytes) -> bytes:
        return bytes(self._session.get(QUERY, payload=payload).recv().ok.payload)

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        put, self._sent = self._publishers[SINGLE].put, len(payloads)
        for payload in payloads:
            put(payload)

    async def count(self) -> int:
        return int(bytes(self._session.get(TOTAL, payload=str(self._sent), timeout=60).recv().ok.payload))


def tcp_rows(bench: NodeBench) -> list[Row]:
    """Measure `post` and `request` beside v1.2's pool, and beside zenoh's `put` and `get`; and memory:// beside TCP."""
    try:
        with pair() as (near, far):
            task = json.dumps([far.namespace, str(bench.services.folder), asdict(bench.scale)])
            command = near.command(sys.executable, "-m", __name__, task)
            done = subprocess.run(command, stdout=subprocess.PIPE, env=without_leak_check(), check=True)
    except NoNamespaces as error:
        note = f"no network namespaces: {error}"
        return [Row(name, unit, V1_2, absent="not measured", note=note) for name, unit in _UNITS.items()]
    samples = json.loads(done.stdout)
    if isinstance(samples, str):
        raise ResultsDiffer(samples)
    return [
        row
        for name, unit in _UNITS.items()
        for row in bench.rows(name, unit, samples[name], [] if name == MEMORY_REQUEST else [ZENOH])
    ]


def _samples(far: str, services: str, scale: dict[str, Any]) -> dict[str, Samples]:
    """Be the client; return the samples of each row."""
    with nothing_logged(), closing(asyncio.new_event_loop()) as loop:
        bench = NodeBench(find(Path(services)), Scale(**scale), loop)
        clients: dict[str, Sender] = {PEERCORE: _NodeOneByOne(), V1_2: HttpSender(bench.opponent)}
        if ZENOH not in missing_rivals():
            clients[ZENOH] = _ZenohOneByOne()
        with connected(loop, clients, namespace=far, host=FAR):
            sides = [bench.one_way_side(name, client) for name, client in clients.items()]
            samples = {POST: bench.one_way(sides), TCP_REQUEST: bench.requests(clients)}
            loop.run_until_complete((in_memory := _InMemory()).open({}))
            samples[MEMORY_REQUEST] = bench.requests({PEERCORE: in_memory, _OUR_TCP: clients[PEERCORE]})
            loop.run_until_complete(in_memory.close())
            return samples


if __name__ == "__main__":
    try:
        print(json.dumps(_samples(*json.loads(sys.argv[1]))))
    except ResultsDiffer as difference:
        print(json.dumps(str(difference)))
