"""A node of the act `team`: ``python -m peercore.demo.teammate NAME FOLDER [SEED [provider]]``, a process of its own.

It reads commands, a line of JSON each: ``[number, method of Teammate, arguments…]``, and prints ``done NUMBER RESULT``.
It prints each group message as ``heard TEXT``. It ends when its standard input does; or at any moment, by SIGKILL.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import sys
from pathlib import Path
from typing import Any

from peercore import Identity
from peercore.agents import P2PNode
from peercore.demo.process import reporting
from peercore.groups import GroupMessage, Groups

TOOL = "count_words"
HAS_MCP = importlib.util.find_spec("mcp") is not None and sys.version_info >= (3, 11)
_POLL_S = 0.02


class Teammate:
    """A P2PNode with groups. Its identity and its groups are in `folder`, and outlive the process."""

    def __init__(self, name: str, folder: Path, seeds: list[str], is_provider: bool) -> None:
        self._name = name
        self._node = P2PNode(Identity.load_or_create(folder / f"{name}.pem"), bootstrap_nodes=seeds)
        self._groups = Groups(self._node.node, directory=folder / name)
        self._groups.on_message(self._on_message)
        self._figures = {"calls served": 0, "messages heard": 0}
        if is_provider:
            self._node.register_agent(name, self._agent(), capabilities=[TOOL])

    def _agent(self) -> Any:
        """Return an MCP server with the tool, or else a function that responds as one."""

        async def count_words(text: str) -> dict[str, Any]:
            """Count the words of a text."""
            self._figures["calls served"] += 1
            return {"words": len(text.split()), "by": self._name}

        async def function(method: str, params: Any) -> dict[str, Any]:
            return {"structuredContent": await count_words(**params["arguments"])}

        if not HAS_MCP:
            return function
        from mcp.server import MCPServer

        server: MCPServer[Any] = MCPServer(self._name, log_level="ERROR")
        server.add_tool(count_words)
        return server

    def _on_message(self, message: GroupMessage) -> None:
        self._figures["messages heard"] += 1
        print(f"heard {message.payload}", flush=True)

    async def run(self) -> None:
        """Carry out commands until standard input ends."""
        commands = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        async with self._groups, self._node, reporting(lambda: self._figures):
            async for line in commands:
                number, method, *arguments = json.loads(line)
                print(f"done {number} {json.dumps(await getattr(self, method)(*arguments))}", flush=True)

    async def address(self) -> str | None:
        """Return where this node is reached."""
        return self._node.address

    async def find(self, count: int) -> list[str]:
        """Return the providers of the tool, as soon as `count` are known."""
        while len(found := await self._node.find_agents(TOOL)) < count:  # noqa: ASYNC110  # there is no event for it
            await asyncio.sleep(_POLL_S)
        return found

    async def call(self, text: str) -> Any:
        """Call the tool at any provider; return its result, or the error."""
        response = await self._node.call_capability(TOOL, "tools/call", {"name": TOOL, "arguments": {"text": text}})
        return response.get("result", {}).get("structuredContent") or response

    async def call_with_sdk(self, target: str, text: str) -> Any:
        """Call the tool with the official client; return its result."""
        from mcp import Client

        async with Client(self._node.mcp_transport(target)) as client:
            return (await client.call_tool(TOOL, {"text": text})).structured_content

    async def create_group(self, targets: list[str]) -> None:
        """Create the group, with the nodes of these agents."""
        await self._groups.create("team", members=[target.partition(":")[0] for target in targets])

    async def say(self, text: str, wait: bool) -> None:
        """Send to the group; with `wait`, until every member has confirmed it."""
        while not self._groups.all():  # noqa: ASYNC110  # nor for being added to a group
            await asyncio.sleep(_POLL_S)
        receipt = await self._groups.all()[0].send(f"{self._name}: {text}")
        if wait:
            await receipt.wait()


if __name__ == "__main__":
    asyncio.run(Teammate(sys.argv[1], Path(sys.argv[2]), sys.argv[3:4], bool(sys.argv[4:])).run())
