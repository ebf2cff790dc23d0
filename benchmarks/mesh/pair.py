"""Two members in one process, for the rows that `benchmarks.guard` compares with a release."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peercore import Mesh
from peercore.tasks import Task

Work = Callable[[Mesh, int], Awaitable[int]]
_AT_ONCE = 64
_PAYLOAD = b"x" * 200
_OPTIONS: dict[str, Any] = {"listen": "tcp://127.0.0.1:0", "shared_memory": False}


class Increment(Task):
    """A task that costs nothing by itself."""

    number: int

    async def process(self) -> int:
        """Return the next number."""
        return self.number + 1


async def call(mesh: Mesh, number: int) -> int:
    """Have the other member's agent add 1."""
    return int(await mesh.call("server:adder", "increment", {"number": number}))


async def mail(mesh: Mesh, number: int) -> int:
    """Have the other member handle a message, which has no result to check."""
    await mesh.send("server", "note", _PAYLOAD)
    return number + 1


async def task(mesh: Mesh, number: int) -> int:
    """Have the other member's worker add 1."""
    return int(await (await mesh.tasks.submit(Increment(number=number))).result())


async def _increment(method: str, params: dict[str, int]) -> int:
    return params["number"] + 1


async def time_topic(count: int) -> float:
    """Return the nanoseconds for each of `count` small messages, until the other member has handled them."""
    handled, done = itertools.count(1), asyncio.Event()

    def handle(message: object) -> None:
        if next(handled) > count:
            done.set()

    async with (
        Mesh(None, create=True, **_OPTIONS) as publisher,
        Mesh(None, join=await publisher.invite(), **_OPTIONS) as subscriber,
    ):
        await subscriber.topics.subscribe("news", handle)
        await publisher.topics.publish("news", None, qos=1)
        begun = time.perf_counter_ns()
        for _ in range(count):
            await publisher.topics.publish("news", _PAYLOAD)
        await asyncio.wait_for(done.wait(), 60)
        return (time.perf_counter_ns() - begun) / count


async def time_writes(count: int, disk: Path) -> float:
    """Return the nanoseconds for each of `count` writes to a space, until the other member has handled them."""
    handled, done = itertools.count(1), asyncio.Event()

    def handle(change: object) -> None:
        if next(handled) == count:
            done.set()

    with TemporaryDirectory(dir=disk) as folder:
        async with (
            Mesh(f"{folder}/writer", create=True, name="writer", **_OPTIONS) as writer,
            Mesh(f"{folder}/reader", join=await writer.invite(), **_OPTIONS) as reader,
        ):
            (await reader.space("plan")).on_change(handle)
            await (space := await writer.space("plan")).sync()
            shared, begun = space.map("numbers"), time.perf_counter_ns()
            for number in range(count):
                shared[f"key-{number}"] = number
            await asyncio.wait_for(done.wait(), 60)
            return (time.perf_counter_ns() - begun) / count


async def time_each(work: Work, count: int, disk: Path, at_once: int = _AT_ONCE) -> float:
    """Return the nanoseconds for each of about `count` pieces of work, of which `at_once` run together."""

    async def repeat(times: int) -> None:
        for number in range(times):
            if (result := await work(client, number)) != number + 1:
                raise ValueError(f"{number} + 1 gave {result}")

    with TemporaryDirectory(dir=disk) as folder:
        async with Mesh(f"{folder}/server", create=True, name="server", **_OPTIONS) as server:
            server.register_agent("adder", _increment)
            server.on("note", lambda message: None)
            server.tasks.serve(Increment, concurrency=_AT_ONCE)
            async with Mesh(f"{folder}/client", join=await server.invite(), **_OPTIONS) as client:
                await repeat(10)
                times, begun = max(count // at_once, 1), time.perf_counter_ns()
                await asyncio.gather(*(repeat(times) for _ in range(at_once)))
                return (time.perf_counter_ns() - begun) / (times * at_once)
