"""The asking end of the benchmark of nodes: the same few calls over each way to talk to another process."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import statistics
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from time import perf_counter_ns
from types import ModuleType
from typing import Any

from peercore.bench.child_environment import without_leak_check
from peercore.bench.node_kinds import ASK, BYTES, COUNT, LOOPBACK, NOTE, V1_2
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale

AT_ONCE = 50
"""Messages of v1.2's that are under way at the same time: a request each."""
_STOP_S = 10.0


class Asker(ABC):
    """One way to ask the other process. Belongs to the event loop on which `open` ran."""

    @abstractmethod
    async def open(self, where: dict[str, Any]) -> None: ...

    @abstractmethod
    async def ask(self, payload: bytes) -> bytes: ...

    @abstractmethod
    async def close(self) -> None: ...


class Talker(Asker):
    """One that tells things too: `tell` in bursts of `burst`; `count` asks how many came."""

    @abstractmethod
    async def tell(self, payloads: Sequence[bytes], burst: int) -> None: ...

    @abstractmethod
    async def count(self) -> int: ...


class NodeTalker(Talker):
    """peercore.Node."""

    def __init__(self, **options: Any) -> None:
        from peercore import Identity, Node

        self._node = Node(Identity.create(), None, **options)
        self._peer = ""

    async def open(self, where: dict[str, Any]) -> None:
        await self._node.start()
        self._peer = await self._node.dial(where["address"], where["peer_id"])

    async def ask(self, payload: bytes) -> bytes:
        reply: bytes = await self._node.request(self._peer, ASK, payload)
        return reply

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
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


class StreamAsker(Asker):
    """asyncio streams: for requests only, since nothing tells messages apart."""

    async def open(self, where: dict[str, Any]) -> None:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", where["port"])

    async def ask(self, payload: bytes) -> bytes:
        self._writer.write(payload)
        return await self._reader.readexactly(BYTES)

    async def close(self) -> None:
        self._writer.close()
        await self._writer.wait_closed()


class HttpTalker(Talker):
    """v1.2's connection pool, which posts each message."""

    def __init__(self, module: ModuleType) -> None:
        self._pool = module.PooledConnectionManager()

    async def open(self, where: dict[str, Any]) -> None:
        self._pool.register_peer("peer", f"http://{where['host']}:{where['port']}", max_connections=AT_ONCE)

    async def _post(self, message_type: str, payload: Any) -> Any:
        return await self._pool.post("peer", "/message", json={"type": message_type, "payload": payload})

    async def ask(self, payload: bytes) -> bytes:
        reply: str = (await self._post(ASK, payload.decode()))["reply"]
        return reply.encode()

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        async def some(share: Sequence[bytes]) -> None:
            for payload in share:
                await self._post(NOTE, payload.decode())

        await asyncio.gather(*(some(payloads[start::AT_ONCE]) for start in range(AT_ONCE)))

    async def count(self) -> int:
        return int((await self._post(COUNT, None))["reply"])

    async def close(self) -> None:
        await self._pool.stop()


@contextmanager
def answering(kind: str, cpu: str = "", namespace: str = "", host: str = LOOPBACK) -> Iterator[dict[str, Any]]:
    """Run the other end while the context lasts; gives where it is. cpu: the only one that it may run on.

    namespace: a network namespace to run it in. host: its address there.
    """
    inside = ["ip", "netns", "exec", namespace] if namespace else []
    process = subprocess.Popen(
        [*inside, sys.executable, "-m", "peercore.bench.node_answering", kind, host, *filter(None, [cpu])],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=without_leak_check(),
        start_new_session=True,
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"the other end of {kind} did not start")
        yield {**json.loads(line), "pid": process.pid}
    finally:
        try:
            process.communicate(timeout=_STOP_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)  # the server that it may have started too
            process.communicate()


def request_side(loop: asyncio.AbstractEventLoop, name: str, each: Asker, count: int) -> Side:
    """Return the side whose sample is the median microseconds of `count` requests, one after the other."""
    question = b"q" * BYTES
    calls: list[list[int]] = []

    async def ask() -> float:
        times = []
        for _ in range(count):
            start = perf_counter_ns()
            answer = await each.ask(question)
            times.append(perf_counter_ns() - start)
        if answer != question:
            raise ResultsDiffer(f"{name} answered something else than it was asked")
        calls.append(times)
        return statistics.median(times) / 1000

    return Side(name, lambda: loop.run_until_complete(ask()), calls=calls)


def request_samples(
    loop: asyncio.AbstractEventLoop, scale: Scale, askers: Mapping[str, Asker]
) -> dict[str, list[float]]:
    """Let all of them ask in turns; return name -> samples."""
    sides = [request_side(loop, name, each, scale.node_requests // scale.node_turns) for name, each in askers.items()]
    return interleave(sides, scale.rounds, scale.node_turns)


def one_way_side(loop: asyncio.AbstractEventLoop, scale: Scale, name: str, each: Talker, burst: int) -> Side:
    """Return the side whose sample is `time_one_way`."""
    count = scale.node_messages // (100 if name == V1_2 else 1)
    return Side(name, lambda: loop.run_until_complete(time_one_way(each, count, burst)))


async def time_one_way(talker: Talker, count: int, burst: int = 0) -> float:
    """Tell the other end `count` things; nanoseconds for each until it has counted them all.

    burst: so many at a time, the loop turning in between; 0: without a pause. Raises ResultsDiffer if some are missing.
    """
    payloads = [b"%0*d" % (BYTES, number) for number in range(count)]
    start = perf_counter_ns()
    await talker.tell(payloads, burst or count)
    arrived = await talker.count()
    taken = perf_counter_ns() - start
    expect(arrived, count)
    return taken / count


def expect(arrived: int, sent: int) -> None:
    """Raise ResultsDiffer unless all messages arrived."""
    if arrived != sent:
        raise ResultsDiffer(f"{arrived} messages of {sent} arrived")


@contextmanager
def on_one_core(cpu: int) -> Iterator[None]:
    """Keep this thread on one processor while the context lasts."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {cpu})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)
