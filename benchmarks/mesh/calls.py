"""``python -m benchmarks.mesh.calls mesh|node [WAY_IN]``: one end of a call. `node` also runs on release 0.6.0.

Without WAY_IN it serves, and prints one. With it, it responds to each line "AGENT CALLS" with the median in µs.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from tempfile import TemporaryDirectory
from typing import Any

import peercore
from benchmarks.namespaces import FAR
from peercore.agents import P2PNode

_SEED = f"tcp://{FAR}:7400"


def _add(method: str, params: Any) -> Any:
    return {"sum": params["a"] + params["b"]}


async def _add_async(method: str, params: Any) -> Any:
    return _add(method, params)


async def _serve(host: Any, way_in: str) -> None:
    host.register_agent("plain", _add)
    host.register_agent("async", _add_async)
    print(way_in, flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def _measure(call: Callable[..., Awaitable[Any]], server: str) -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        agent, calls = line.split()
        target, times = f"{server}:{agent}", []
        for number in range(int(calls)):
            begun = time.perf_counter()
            response = await call(target, "add", {"a": number, "b": 1})
            times.append(time.perf_counter() - begun)
            if response.get("result", response) != {"sum": number + 1}:
                sys.exit(f"{number} + 1 gave {response}")
        print(statistics.median(times) * 1e6, flush=True)


async def _mesh(ticket: str | None = None) -> None:
    with TemporaryDirectory() as folder:
        name = "client" if ticket else "server"
        async with peercore.Mesh(folder, create=not ticket, join=ticket, name=name, shared_memory=False) as mesh:
            await (_measure(mesh.call, "server") if ticket else _serve(mesh, await mesh.invite()))


async def _node(server: str | None = None) -> None:
    listen, seeds = (None, [_SEED]) if server else (_SEED, [])
    key = bytes(range(32))
    async with P2PNode(peercore.Identity.create(), listen, seeds, network_key=key, shared_memory=False) as node:
        await (_measure(node.call_agent, server) if server else _serve(node, node.node_id))


if __name__ == "__main__":
    asyncio.run((_mesh if sys.argv[1] == "mesh" else _node)(*sys.argv[2:]))
