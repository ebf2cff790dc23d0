"""``python -m benchmarks.agents.client`` starts the servers in the far namespace, calls them, and prints samples."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

import mcp

from benchmarks.agents.parts import CLIENT, FUNCTION, HTTP, SERVER, STDIO
from benchmarks.agents.server import HTTP_PORT, NETWORK_KEY, SEED
from benchmarks.namespaces import FAR, Host
from peercore import Identity
from peercore.agents import P2PNode
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave, middle, nothing_logged

Add = Callable[[int], Awaitable[Any]]
_START_TIMEOUT_S = 60.0


async def _by_client(client: mcp.Client, number: int) -> Any:
    return (await client.call_tool("add", {"a": number, "b": 1})).structured_content


async def _by_call(node: P2PNode, target: str, number: int) -> Any:
    response = await node.call_agent(target, "tools/call", {"name": "add", "arguments": {"a": number, "b": 1}})
    return response["result"]["structuredContent"]


async def _median_us(add: Add, calls: int) -> float:
    times = []
    for number in range(calls):
        start = time.perf_counter()
        result = await add(number)
        times.append(time.perf_counter() - start)
        if result != {"result": number + 1}:
            raise ResultsDiffer(f"{number} + 1 gave {result}")
    return middle(times) * 1e6


async def _listening(port: int) -> None:
    end = time.monotonic() + _START_TIMEOUT_S
    while time.monotonic() < end:
        with suppress(OSError):
            return (await asyncio.open_connection(FAR, port))[1].close()
        await asyncio.sleep(0.1)
    raise TimeoutError(f"nothing listens on port {port}")


async def _samples(far: Host, calls: int, rounds: int) -> Samples:
    command = far.command(sys.executable, "-m", "benchmarks.agents.server")
    async with AsyncExitStack() as stack:
        for way in ("mesh", "http"):
            child = await asyncio.create_subprocess_exec(*command, way, stdout=subprocess.DEVNULL)
            stack.push_async_callback(child.wait)
            stack.callback(child.kill)
        for port in (HTTP_PORT, int(SEED.rpartition(":")[2])):
            await _listening(port)
        node = await stack.enter_async_context(P2PNode(Identity.create(), None, [SEED], network_key=NETWORK_KEY))
        (peer,) = node.peer_registry.list_peers()
        ways: dict[str, Any] = {
            CLIENT: node.mcp_transport(f"{peer.node_id}:server"),
            HTTP: f"http://{FAR}:{HTTP_PORT}/mcp",
            STDIO: mcp.StdioServerParameters(command=command[0], args=[*command[1:], "stdio"], env=dict(os.environ)),
        }
        adds: dict[str, Add] = {
            name: partial(_by_client, await stack.enter_async_context(mcp.Client(way))) for name, way in ways.items()
        }
        adds[SERVER] = partial(_by_call, node, f"{peer.node_id}:server")
        adds[FUNCTION] = partial(_by_call, node, f"{peer.node_id}:function")
        loop = asyncio.get_running_loop()

        def sample(add: Add) -> float:
            return asyncio.run_coroutine_threadsafe(_median_us(add, calls), loop).result()

        # In a thread, which only waits: the SDK's clients must be closed by the task that opened them.
        return await asyncio.to_thread(
            interleave, [Side(name, partial(sample, add)) for name, add in adds.items()], rounds
        )


if __name__ == "__main__":
    with nothing_logged():
        print(json.dumps(asyncio.run(_samples(Host(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])))))
