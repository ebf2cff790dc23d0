"""A tool call over HTTP through the gateway and one link, beside mcp-proxy, which `make bench` installs."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from statistics import median
from subprocess import PIPE, Popen
from typing import Any, NamedTuple

from benchmarks.memory import processor_s
from benchmarks.servers import Server, free_port, temporary_folder
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, order_of

_ROOT = Path(__file__).parents[2]
_PROXY, _OURS = "mcp-proxy", ("/mcp/MEMBER/AGENT", "/mcp")
_PROXY_PROGRAM = _ROOT / "build/mcp-proxy/bin/mcp-proxy"
_TOOL_ARGUMENTS, _TOKEN = ["-m", "benchmarks.agents.server", "stdio"], "benchmark"
_CLIENTS = 20


class _Side(NamedTuple):
    name: str
    url: str
    tool: str
    process_ids: list[int]


def call_rows(bench: Bench) -> list[Row]:
    """The official client, with sessions, calls one stdio server that all sessions share."""
    latency: Samples = {}
    cpu: Samples = {}
    if installed("mcp") and _PROXY_PROGRAM.exists():
        with _sides() as sides:
            latency, cpu = asyncio.run(_measure(sides, bench.scale.wall_rounds, bench.scale.pick(100, _CLIENTS)))
    return [
        compared(f"tools/call at {ours}, {what}", _PROXY, samples, ours, "µs")
        for ours in _OURS
        for what, samples in (("with one link, p50", latency), (f"CPU of both members, {_CLIENTS} clients", cpu))
    ]


@contextmanager
def _sides() -> Iterator[list[_Side]]:
    with temporary_folder() as folder, ExitStack() as stack:
        entry = {"command": sys.executable, "args": _TOOL_ARGUMENTS, "cwd": str(_ROOT), "shared": True}
        (config := folder / "mcp.json").write_text(json.dumps({"mcpServers": {"sums": entry}}))
        far, ready = stack.enter_context(_member(folder / "far", "--create", "--config", str(config)))
        near, ready = stack.enter_context(_member(folder / "near", "--join", ready["ticket"], "--http", "0"))
        url, port = ready["url"].partition("#")[0], free_port()
        command = [str(_PROXY_PROGRAM), f"--port={port}", "--log-level=ERROR", f"--cwd={_ROOT}", "--", sys.executable]
        proxy = stack.enter_context(Server(command + _TOOL_ARGUMENTS, folder, port, f"http://127.0.0.1:{port}/mcp"))
        yield [
            _Side(_OURS[0], f"{url}mcp/far/sums", "add", [far, near]),
            _Side(_OURS[1], f"{url}mcp", "sums_add", [far, near]),
            _Side(_PROXY, proxy.url, "add", [proxy.process_id]),
        ]


@contextmanager
def _member(home: Path, *options: str) -> Iterator[tuple[int, Any]]:
    """Yield a member's process id and its ready line."""
    command = [sys.executable, "-m", "peercore", "mesh", "up", "--listen=tcp://127.0.0.1:0", *options]
    environment = {**without_leak_check(), "PEERCORE_HTTP_TOKEN": _TOKEN}
    with Popen([*command, f"--home={home}", f"--name={home.name}"], stdout=PIPE, env=environment) as process:
        try:
            assert process.stdout
            yield process.pid, json.loads(process.stdout.readline())
        finally:
            process.terminate()


async def _measure(sides: list[_Side], rounds: int, calls: int) -> tuple[Samples, Samples]:
    """Return each round's latency and CPU time in µs."""
    latency: dict[str, list[float]] = {side.name: [] for side in sides}
    cpu: dict[str, list[float]] = {side.name: [] for side in sides}
    async with AsyncExitStack() as stack:
        clients = [[await _connect(stack, side) for _ in range(_CLIENTS)] for side in sides]
        for index in (index for number in range(rounds) for index in order_of(len(sides), number)):
            side = sides[index]
            latency[side.name].append(await _median_call_s(clients[index][0], side.tool, calls) * 1e6)
            before = sum(map(processor_s, side.process_ids))
            await asyncio.gather(*(_median_call_s(each, side.tool, calls // _CLIENTS) for each in clients[index]))
            cpu[side.name].append((sum(map(processor_s, side.process_ids)) - before) / calls * 1e6)
    return latency, cpu


async def _connect(stack: AsyncExitStack, side: _Side) -> Any:
    import httpx2
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    http = httpx2.AsyncClient(headers={"Authorization": f"Bearer {_TOKEN}"}, timeout=600)
    transport = streamable_http_client(side.url, http_client=await stack.enter_async_context(http))
    client = await stack.enter_async_context(Client(transport, mode="legacy"))
    await _median_call_s(client, side.tool, 3)  # a client's first call also lists the tools
    return client


async def _median_call_s(client: Any, tool: str, calls: int) -> float:
    times = []
    for number in range(calls):
        start = time.perf_counter()
        result = await client.call_tool(tool, {"a": number, "b": 1})
        times.append(time.perf_counter() - start)
        if result.structured_content != {"result": number + 1}:
            raise ResultsDiffer(f"{tool} returned {result}")
    return median(times)


BENCH = Bench
PARTS: Parts = {"tool calls": call_rows}
