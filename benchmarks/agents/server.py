"""The tool of the agents' benchmark. ``python -m benchmarks.agents.server WAY`` serves it by stdio, http or mesh."""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from mcp.server import MCPServer

from benchmarks.namespaces import FAR
from peercore import Identity
from peercore.agents import P2PNode

HTTP_PORT, SEED = 8000, f"tcp://{FAR}:7400"
NETWORK_KEY = bytes(32)

server: MCPServer[Any] = MCPServer("calculator", log_level="ERROR")


@server.tool()
async def add(a: int, b: int) -> int:
    """Add two numbers."""
    return a + b


async def function(method: str, params: Any) -> dict[str, Any]:
    """Return what the tool returns."""
    total = params["arguments"]["a"] + params["arguments"]["b"]
    return {"content": [{"type": "text", "text": str(total)}], "structuredContent": {"result": total}, "isError": False}


async def _serve_mesh() -> None:
    async with P2PNode(Identity.create(), SEED, network_key=NETWORK_KEY) as node:
        node.register_agent("server", server)
        node.register_agent("function", function)
        await asyncio.Event().wait()


if __name__ == "__main__":
    if sys.argv[1] == "mesh":
        asyncio.run(_serve_mesh())
    elif sys.argv[1] == "http":
        server.run("streamable-http", host=FAR, port=HTTP_PORT)
    else:
        server.run()
