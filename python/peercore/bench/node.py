"""The benchmark of nodes: requests and one-way messages between two processes, beside v1.2's HTTP.

Nodes on one machine move their link to shared memory; the other sides use loopback.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import statistics
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from time import perf_counter_ns
from types import ModuleType
from typing import Any

from peercore.bench.baseline import ALONE, V1_2, NoBaseline
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE, Bench, Parts, require
from peercore.bench.node_server import ASK, COUNT, NOTE, serve_node, serve_v1_2
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave
from peercore.identity import Identity
from peercore.node.node import Node

LOOPBACK = "127.0.0.1"
BYTES = 200
"""The size of each payload."""

_IN_FLIGHT = 50
"""One-way messages that v1.2 has in flight, a request each."""
_STOP_S = 10.0
REQUEST = f"request and response, {BYTES} B, shared memory, one in flight, p50"

Server = Callable[[str], Coroutine[Any, Any, None]]


class Requester(ABC):
    """One way to send requests to another process. It belongs to the event loop on which `open` ran."""

    server: Server
    """A module-level function that is the other end; see `node_server`."""

    @abstractmethod
    async def open(self, where: dict[str, Any]) -> None: ...

    @abstractmethod
    async def request(self, payload: bytes) -> bytes: ...

    @abstractmethod
    async def close(self) -> None: ...


class Sender(Requester):
    """One that also sends one-way messages, in batches of `burst`; `count` asks how many arrived."""

    @abstractmethod
    async def send(self, payloads: Sequence[bytes], burst: int) -> None: ...

    @abstractmethod
    async def count(self) -> int: ...


class NodeSender(Sender):
    """The client that sends with a `peercore.Node`."""

    def __init__(self, **options: Any) -> None:
        self.server = serve_node
        self._node = Node(Identity.create(), None, **options)
        self._peer = ""

    async def open(self, where: dict[str, Any]) -> None:
        await self._node.start()
        self._peer = await self._node.dial(where["address"], where["peer_id"])

    async def request(self, payload: bytes) -> bytes:
        reply: bytes = await self._node.request(self._peer, ASK, payload)
        return reply

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        if burst >= len(payloads):
            await self._node.send_many(self._peer, NOTE, payloads)
            return
        for start in range(0, len(payloads), burst):
            self._node.post(self._peer, NOTE, *payloads[start : start + burst])
            await asyncio.sleep(0)

    async def count(self) -> int:
        return int(await self._node.request(self._peer, COUNT))

    async def close(self) -> None:
        await self._node.stop()


class HttpSender(Sender):
    """v1.2's connection pool, which posts each message."""

    def __init__(self, module: ModuleType) -> None:
        self.server = serve_v1_2
        self._pool = module.PooledConnectionManager()

    async def open(self, where: dict[str, Any]) -> None:
        self._pool.register_peer("peer", f"http://{where['host']}:{where['port']}", max_connections=_IN_FLIGHT)

    async def _post(self, message_type: str, payload: Any) -> Any:
        return await self._pool.post("peer", "/message", json={"type": message_type, "payload": payload})

    async def request(self, payload: bytes) -> bytes:
        reply: str = (await self._post(ASK, payload.decode()))["reply"]
        return reply.encode()

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        async def some(share: Sequence[bytes]) -> None:
            for payload in share:
                await self._post(NOTE, payload.decode())

        await asyncio.gather(*(some(payloads[start::_IN_FLIGHT]) for start in range(_IN_FLIGHT)))

    async def count(self) -> int:
        return int((await self._post(COUNT, None))["reply"])

    async def close(self) -> None:
        await self._pool.stop()


@contextmanager
def serving(server: Server, cpu: str = "", namespace: str = "", host: str = LOOPBACK) -> Iterator[dict[str, Any]]:
    """Run the other end while the context lasts; yields its address and pid. cpu: the only one that it may run on.

    namespace: a network namespace to run it in. host: its address there.
    """
    inside = ["ip", "netns", "exec", namespace] if namespace else []
    process = subprocess.Popen(
        [
            *inside,
            sys.executable,
            "-m",
            "peercore.bench.node_server",
            server.__module__,
            server.__name__,
            host,
            *filter(None, [cpu]),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=without_leak_check(),
        start_new_session=True,
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"the process for {server.__name__} did not start")
        yield {**json.loads(line), "pid": process.pid}
    finally:
        try:
            process.communicate(timeout=_STOP_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)  # the server that it may have started too
            process.communicate()


def request_side(loop: asyncio.AbstractEventLoop, name: str, each: Requester, count: int) -> Side:
    """Return the side whose sample is the median microseconds of `count` requests, one after the other."""
    payload = b"q" * BYTES
    calls: list[list[int]] = []

    async def sample() -> float:
        times = []
        for _ in range(count):
            start = perf_counter_ns()
            response = await each.request(payload)
            times.append(perf_counter_ns() - start)
        if response != payload:
            raise ResultsDiffer(f"{name}: the response differs from the request")
        calls.append(times)
        return statistics.median(times) / 1000

    return Side(name, lambda: loop.run_until_complete(sample()), calls=calls)


class NodeBench(Bench):
    """Runs the other processes. clients: those connected. missing: name -> what to install for it."""

    SERVICE = "connection_pool"

    def contenders(self) -> tuple[dict[str, Requester], dict[str, str]]:
        """Return the clients to connect, and those that are missing."""
        if self.services == ALONE:
            raise NoBaseline("needs a checkout of peercore, or --against")
        require("fastapi", "uvicorn")
        return {PEERCORE: NodeSender(), V1_2: HttpSender(self.opponent)}, {}

    @contextmanager
    def running(self) -> Iterator[None]:
        self.clients, self.missing = self.contenders()
        with connected(self.loop, self.clients):
            yield

    def requests(self, clients: Mapping[str, Requester]) -> Samples:
        """Return the median µs of a request. The sides take ten turns in a round."""
        count = self.scale.pick(50, 20)
        sides = [request_side(self.loop, name, client, count) for name, client in clients.items()]
        return interleave(sides, self.rounds, self.scale.pick(10, 1))

    def one_way_side(self, name: str, client: Requester, burst: int = 0) -> Side:
        """Return the side whose sample is `time_one_way`."""
        assert isinstance(client, Sender), name
        count = self.scale.pick(100_000, 1_000) // (100 if name == V1_2 else 1)
        return Side(name, lambda: self.loop.run_until_complete(time_one_way(client, count, burst)))

    def one_way(self, sides: Sequence[Side]) -> Samples:
        """Return the ns per message of sides that send one way."""
        return interleave(sides, self.scale.pick(9, 1))

    def rows(self, name: str, unit: str, samples: Samples, missing: Iterable[str] = ()) -> list[Row]:
        """Return a row for each other side in `samples`, and for each side in `missing` that is not installed."""
        others = [side for side in samples if side != PEERCORE] + [side for side in missing if side in self.missing]
        return [compared(name, side, samples, unit=unit, note=self.missing.get(side, "")) for side in others]


@contextmanager
def connected(loop: asyncio.AbstractEventLoop, clients: Mapping[str, Requester], **placement: str) -> Iterator[None]:
    """Run each client's other end, placed as for `serving`, and keep the client connected while the context lasts."""
    with ExitStack() as stack:
        for client in clients.values():
            loop.run_until_complete(client.open(stack.enter_context(serving(client.server, **placement))))
            stack.callback(lambda each: loop.run_until_complete(each.close()), client)
        yield


async def time_one_way(client: Sender, count: int, burst: int = 0) -> float:
    """Send `count` messages, and return the nanoseconds per message until the receiver has counted them all.

    The sender yields to the loop after each `burst` messages, where 0 means all. Raises ResultsDiffer if any are lost.
    """
    payloads = [b"%0*d" % (BYTES, number) for number in range(count)]
    start = perf_counter_ns()
    await client.send(payloads, burst or count)
    arrived = await client.count()
    taken = perf_counter_ns() - start
    expect(arrived, count)
    return taken / count


def expect(arrived: int, sent: int) -> None:
    """Raise ResultsDiffer unless all messages arrived."""
    if arrived != sent:
        raise ResultsDiffer(f"{arrived} messages of {sent} arrived")


def one_way_rows(bench: NodeBench) -> list[Row]:
    """One-way messages in one `send_many`, until the other end has counted them all."""
    sides = [bench.one_way_side(name, client) for name, client in bench.clients.items() if isinstance(client, Sender)]
    return bench.rows(f"one-way messages, {BYTES} B, shared memory, one batch", "ns", bench.one_way(sides))


BENCH = NodeBench
PARTS: Parts = {
    "requests": lambda bench: bench.rows(REQUEST, "µs", bench.requests(bench.clients), bench.missing),
    "one way": one_way_rows,
}
