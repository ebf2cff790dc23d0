"""The programs at both ends of a line. They print JSON, and also run on the last release.

python agents.py serve HOST
python agents.py SCENARIO PEER_AS_JSON OPTIONS_AS_JSON
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from peercore import Identity, Node, cbor

Peer = dict[str, Any]
SCENARIOS: dict[str, Callable[..., Coroutine[Any, Any, Any]]] = {}
_MEGABYTE = 1_000_000


def scenario(work: Callable[..., Coroutine[Any, Any, Any]]) -> Any:
    """Make it one that the command line can name."""
    SCENARIOS[work.__name__] = work
    return work


async def serve(host: str) -> None:
    """Count messages, echo requests and discard plain TCP, until the input ends."""
    count = 0

    def take(messages: list[Any]) -> None:
        nonlocal count
        count += len(messages)

    sink = await asyncio.get_running_loop().create_server(asyncio.Protocol, host)
    async with Node(Identity.create(), f"tcp://{host}:0") as node:
        node.on("data", take, together=True)
        node.on("echo", lambda message: message.payload)
        node.on("count", lambda _: count)
        where = {"id": node.peer_id, "address": node.addresses[0], "sink": sink.sockets[0].getsockname()}
        print(json.dumps(where), flush=True)
        await asyncio.to_thread(sys.stdin.read)


async def _timed(work: Any) -> float:
    began = time.perf_counter()
    await work
    return time.perf_counter() - began


async def _upload_forever(node: Node, peer: Peer, priority: str) -> None:
    async def one_by_one() -> None:
        while True:
            await node.send(peer["id"], "data", os.urandom(_MEGABYTE), priority=priority)

    await asyncio.gather(one_by_one(), one_by_one())


@scenario
async def upload(node: Node, peer: Peer, size: int, bulk: str = "normal", urgent: str = "urgent") -> dict[str, float]:
    """Send `size` bytes, and a request every 20 ms meanwhile. Return the rate, and the requests' p95 in seconds."""
    sending = asyncio.create_task(_timed(node.send(peer["id"], "data", os.urandom(size), priority=bulk)))
    times = []
    while not (await asyncio.wait([sending], timeout=0.02))[0]:
        times.append(await _timed(node.request(peer["id"], "echo", 1, priority=urgent)))
    return {"rate": size / sending.result(), "p95": statistics.quantiles(times * 2, n=20)[-1]}


@scenario
async def beside_tcp(node: Node, peer: Peer, seconds: float, priority: str) -> float:
    """Return the bytes a second that an upload gets after a plain TCP upload has filled the line."""

    async def plain() -> None:
        _, writer = await asyncio.open_connection(*peer["sink"])
        while True:
            writer.write(bytes(1 << 16))
            await writer.drain()

    tasks = [asyncio.create_task(plain())]
    await asyncio.sleep(1)
    tasks.append(asyncio.create_task(_upload_forever(node, peer, priority)))
    await asyncio.sleep(seconds)
    return node.bandwidth(peer["id"]).bytes_sent / seconds


def _status_report(number: int, draw: random.Random) -> dict[str, Any]:
    return {
        "agent_id": f"agent-{draw.randrange(20):04d}",
        "sequence": number,
        "timestamp": f"2026-03-01T12:{number // 600 % 60:02d}:{number / 10 % 60:09.6f}+00:00",
        "status": draw.choice(["idle", "working", "working", "waiting"]),
        "task": {"id": f"task-{number // 50:06d}", "kind": draw.choice(["summarize", "translate", "review"])},
        "load": {"cpu_percent": round(draw.uniform(0, 100), 1), "memory_mb": draw.randrange(200, 4000)},
        "queue_length": draw.randrange(50),
        "capabilities": ["chat", "search", "code_review", "translation"],
        "version": "1.2.0",
        "region": "eu-west-1",
        "trace": f"{draw.getrandbits(32):08x}",
        "uptime_seconds": 86_400 + number // 10,
    }


@scenario
async def reports(node: Node, peer: Peer, count: int, device: str) -> dict[str, int]:
    """Send status reports, 500 in flight. Return their CBOR's bytes, and those of the device in both directions."""

    def on_the_line() -> int:
        return sum(int(Path(f"/sys/class/net/{device}/statistics/{way}_bytes").read_text()) for way in ("tx", "rx"))

    async def one_by_one() -> None:
        for report in waiting:
            await node.send(peer["id"], "data", report)

    draw = random.Random(1)
    all_ = [_status_report(number, draw) for number in range(count)]
    waiting, before, counted = iter(all_), on_the_line(), await node.request(peer["id"], "count")
    await asyncio.gather(*(one_by_one() for _ in range(500)))
    assert await node.request(peer["id"], "count") == counted + count
    return {"line": on_the_line() - before, "cbor": sum(len(cbor.encode(each)) for each in all_)}


@scenario
async def changing(node: Node, peer: Peer, commands: list[list[str]], seconds: float) -> list[list[Any]]:
    """Upload in the background, and run a command every `seconds`. Return time, latency, estimate and level."""
    uploading, began, samples = asyncio.create_task(_upload_forever(node, peer, "background")), time.monotonic(), []
    for step, command in enumerate(commands, 1):
        await asyncio.to_thread(subprocess.run, command, check=True)
        while time.monotonic() < began + step * seconds:
            latency = await _timed(node.request(peer["id"], "echo", 1, priority="critical"))
            figures = node.bandwidth(peer["id"])
            samples.append([time.monotonic() - began, latency, figures.rate, figures.congestion])
            await asyncio.sleep(0.05)
    uploading.cancel()
    return samples


@scenario
async def fast(node: Node, peer: Peer, requests: int) -> dict[str, float]:
    """Return the seconds of a request, and of a one-way message in a batch."""
    payload = os.urandom(200)

    async def ask() -> None:
        for _ in range(requests):
            await node.request(peer["id"], "echo", payload)

    async def send() -> None:
        for _ in range(requests // 20):
            await node.send_many(peer["id"], "data", [payload] * 1000)

    await ask()  # warms up, and moves the link to shared memory
    return {"request": await _timed(ask()) / requests, "one-way": await _timed(send()) / (50 * requests)}


async def _play(name: str, peer: Peer, options: dict[str, Any]) -> None:
    node = Node(Identity.create(), None, **options.pop("node", {}))
    await node.start()
    await node.dial(peer["address"], peer["id"])
    print(json.dumps(await SCENARIOS[name](node, peer, **options)), flush=True)
    os._exit(0)  # an upload may go on


if __name__ == "__main__":
    command, *arguments = sys.argv[1:]
    asyncio.run(serve(*arguments) if command == "serve" else _play(command, *map(json.loads, arguments)))
