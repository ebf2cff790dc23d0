"""Every public method of the services beside v1.2's, on objects with 1,000 agents, keys, peers or messages."""

from __future__ import annotations

import asyncio
import gc
import importlib
import json
import os
import re
import textwrap
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from aiohttp import ClientSession, web

from benchmarks.methods.calls import CALLS, SAME, SUBJECTS, Call, Subject
from benchmarks.methods.subjects import PAYLOAD, Setting, SocketStub, deliver, large_registry
from peercore.bench import nginx
from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, middle
from peercore.bench.serving import tcp_listener
from peercore.services.persistent_offline_queue import create_offline_queue


async def post_all(queue: Any, url: str) -> int:
    """Run the processor with a send function that posts through aiohttp, until all is sent. Return how many were."""
    left, finished = queue.get_queue_size(), asyncio.Event()

    async def post(target_id: str, message_type: str, payload: Any) -> bool:
        nonlocal left
        try:
            async with session.post(f"{url}/sink", json=payload, raise_for_status=True) as response:
                await response.read()
        finally:  # a failure shows in the result
            left -= 1
            if not left:
                finished.set()
        return True

    async with ClientSession() as session:
        await queue.start_retry_processor(post)
        await finished.wait()  # polling would slow down the side that waits more often
        await queue.stop_retry_processor()
    return int(queue.get_stats()["sent"])


NAMES = {
    "asyncio": asyncio,
    "json": json,
    "create_offline_queue": create_offline_queue,
    "deliver": deliver,
    "large_registry": large_registry,
    "post_all": post_all,
    "PAYLOAD": PAYLOAD,
    "SocketStub": SocketStub,
}
# As in `timeit`, the code stands in the loop itself: a function around it would take longer than the quickest calls.
_SAMPLE = """
async def sample(it, module, keys, folder, url, websocket_url, some, clock):
    {setup}
    start = clock()
    for key in some:
{statements}
        result = {expression}
    return (clock() - start) / len(some), result
"""


class MethodsBench(Bench):
    """Runs the servers. url: of nginx, empty without it."""

    @property
    def rounds(self) -> int:
        return self.scale.wall_rounds

    @contextmanager
    def running(self) -> Iterator[None]:
        assert self.disk is not None
        with ExitStack() as stack:
            stack.callback(os.chdir, os.getcwd())
            os.chdir(self.disk.new_folder())  # a router makes a registry's folder in the working folder
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="peercore-nginx-")))
            self.url = stack.enter_context(nginx.running(folder)).url if nginx.find() else ""
            self.websocket_url = stack.enter_context(self._websocket_server())
            self.sides = {
                name: {
                    PEERCORE: importlib.import_module(f"peercore.services.{name}"),
                    "theirs": self.services.load(name),
                }
                for name in dict.fromkeys(subject.module for subject in SUBJECTS)
            }
            gc.freeze()  # the collection before each sample would go through all modules
            yield

    @contextmanager
    def _websocket_server(self) -> Iterator[str]:
        async def accept(request: web.BaseRequest) -> web.WebSocketResponse:
            await (socket := web.WebSocketResponse()).prepare(request)
            await socket.receive()
            return socket

        async def start() -> asyncio.Server:
            return await self.loop.create_server(web.Server(accept), sock=tcp_listener())

        server = self.loop.run_until_complete(start())
        try:
            yield f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()


class Caller:
    """One side of a row. result: what its last call gave."""

    def __init__(self, bench: MethodsBench, subject: Subject, call: Call, module: ModuleType, code: str) -> None:
        self._bench, self._subject, self._call, self._module = bench, subject, call, module
        *statements, expression = re.split(r"; |\n", code)
        body = textwrap.indent("\n".join(statements), " " * 8)
        names: dict[str, Any] = dict(NAMES)
        exec(_SAMPLE.format(setup=call.setup, statements=body, expression=expression), names)
        self._sample = names["sample"]
        self._stack = AsyncExitStack()
        self._it: Any = None
        self.result: Any = None

    def side(self, name: str) -> Side:
        run = self._bench.loop.run_until_complete
        return Side(name, lambda: run(self._measure()), lambda: run(self._prepare()))

    async def _prepare(self) -> None:
        bench = self._bench
        if self._it is None or self._call.fresh:
            await self.close()
            assert bench.disk is not None
            folder = Path(self._stack.enter_context(TemporaryDirectory(dir=bench.disk.folder)))
            self._setting = Setting(self._module, _keys(bench), folder, bench.url)
            self._it = await self._stack.enter_async_context(self._subject.make(self._setting))

    async def _measure(self) -> float:
        some = _keys(self._bench)[: self._call.times]  # equal to the object's keys, as a request brings them
        clock = time.perf_counter_ns if self._call.waits else time.thread_time_ns
        taken, self.result = await self._sample(self._it, *self._setting, self._bench.websocket_url, some, clock)
        return float(taken)

    async def close(self) -> None:
        await self._stack.aclose()


def _keys(bench: MethodsBench) -> list[str]:
    return [f"agent-{number}" for number in range(bench.scale.pick(1000, 10))]


def _alike(ours: Any, theirs: Any) -> bool:
    """Compare what has no ids and times in it. Our dicts may have further keys."""
    if isinstance(theirs, dict):
        return isinstance(ours, dict) and ours.keys() >= theirs.keys()
    if isinstance(theirs, (list, tuple)):
        return len(ours) == len(theirs) and all(map(_alike, ours, theirs, strict=False))
    if theirs is None or isinstance(theirs, int):
        return bool(ours == theirs)
    return type(ours).__name__ == type(theirs).__name__


def call_rows(bench: MethodsBench, name: str) -> list[Row]:
    """Measure one call on both sides, or on ours alone. Raises ResultsDiffer."""
    subject, call = CALLS[name]
    opponent, modules = bench.services.name, bench.sides[subject.module]
    if (subject.name == "PooledConnectionManager" or "post_all" in call.code) and not bench.url:
        return [Row(name, "ns", opponent, absent="not installed", note="apt-get install nginx-light")]
    callers = {PEERCORE: Caller(bench, subject, call, modules[PEERCORE], call.code)}
    if call.theirs is not None:
        code = call.code if call.theirs == SAME else call.theirs
        callers[opponent] = Caller(bench, subject, call, modules["theirs"], code)
    try:
        samples = interleave([caller.side(side) for side, caller in callers.items()], bench.rounds)
    finally:
        for caller in callers.values():
            bench.loop.run_until_complete(caller.close())
    if call.theirs is None:
        return [Row(name, "ns", ours=middle(samples[PEERCORE]), note="v1.2 has nothing like it")]
    ours, theirs = (caller.result for caller in callers.values())
    if not _alike(ours, theirs):
        raise ResultsDiffer(f"{name}: {ours!r:.200} here, {theirs!r:.200} there")
    return [compared(name, opponent, samples, note="" if call.theirs == SAME else f"theirs: {call.theirs}")]


BENCH = MethodsBench
PARTS: Parts = {name: partial(call_rows, name=name) for name in CALLS}
