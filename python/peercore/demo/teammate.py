"""A member of the act `team`: ``python -m peercore.demo.teammate NAME FOLDER [mcp]``, a process of its own.

It reads commands, a line of JSON each: ``[number, method of Teammate, arguments…]``, and prints ``done NUMBER RESULT``.
It prints each group message as ``heard TEXT``. It ends when its standard input does; or at any moment, by SIGKILL.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from peercore import Mesh
from peercore.demo.process import reporting
from peercore.errors import RpcError
from peercore.groups import GroupMessage
from peercore.spaces import Space
from peercore.tasks import Job, Task

TOOL = "count_words"
HAS_MCP = importlib.util.find_spec("mcp") is not None
HALFWAY = "halfway"
"""What the first attempt of `CountPages` prints before it waits to be killed."""
_SPACE = "book"
_MAP = "pages"
_POLL_S = 0.02


class CountPages(Task):
    """Counts the words of a book. It notes each page in the space, and skips the pages that are noted there."""

    pages: dict[str, str]

    async def process(self) -> dict[str, Any]:
        space = await self.mesh.space(_SPACE)
        await space.sync()
        counted = space.map(_MAP)
        for number, (page, text) in enumerate(self.pages.items()):
            if self.attempt == 1 and number == len(self.pages) // 2:
                await space.sync()
                print(HALFWAY, flush=True)
                await asyncio.Event().wait()  # so that the kill comes in mid-task, however slow the machine is
            if page not in counted:
                counted[page] = {"words": len(text.split()), "by": self.mesh.name}
        return {"words": sum(each["words"] for each in counted.values()), "by": self.mesh.name, "attempt": self.attempt}


class Teammate:
    """A member of a mesh. Its key, its groups and its copy of the space are in `folder`, and outlive the process."""

    _mesh: Mesh
    _space: Space
    _job: Job

    def __init__(self, name: str, folder: Path) -> None:
        self._name = name
        self._folder = folder / name
        self._running = AsyncExitStack()
        self._figures = {"calls served": 0, "messages received": 0, "pages in replica": 0}

    async def run(self) -> None:
        """Carry out commands until standard input ends."""
        commands = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        async with self._running, reporting(lambda: self._figures):
            async for line in commands:
                number, method, *arguments = json.loads(line)
                print(f"done {number} {json.dumps(await getattr(self, method)(*arguments))}", flush=True)

    # -- the mesh

    async def start(self, options: dict[str, Any]) -> None:
        """Start the member, with further options of `Mesh`."""
        self._mesh = Mesh(self._folder, name=self._name, listen="tcp://127.0.0.1:0", **options)
        self._mesh.groups.on_message(self._on_message)
        await self._running.enter_async_context(self._mesh)

    async def invite(self, name: str) -> str:
        """Return a ticket."""
        return await self._mesh.invite(name)

    # -- the tool

    async def offer_tool(self) -> None:
        """Offer an MCP server with the tool, or else a function that responds as one."""

        async def count_words(text: str) -> dict[str, Any]:
            """Count the words of a text."""
            self._figures["calls served"] += 1
            return {"words": len(text.split()), "by": self._name}

        async def function(method: str, params: Any) -> dict[str, Any]:
            return {"structuredContent": await count_words(**params["arguments"])}

        self._mesh.register_agent("tools", _mcp_server(count_words) if HAS_MCP else function, capabilities=[TOOL])

    async def find(self, count: int) -> list[str]:
        """Return the providers of the tool, as soon as `count` are known."""
        while len(found := await self._mesh.find_agents(TOOL)) < count:  # noqa: ASYNC110  # there is no event for it
            await asyncio.sleep(_POLL_S)
        return found

    async def call(self, text: str) -> Any:
        """Call the tool at any provider; return its result, or the error's text."""
        try:
            result = await self._mesh.call(TOOL, "tools/call", {"name": TOOL, "arguments": {"text": text}})
        except RpcError as error:
            return {"error": str(error)}
        return result.get("structuredContent") or result

    async def call_with_sdk(self, target: str, text: str) -> Any:
        """Call the tool with the official client; return its result."""
        from mcp import Client

        async with Client(self._mesh.mcp_transport(target)) as client:
            return (await client.call_tool(TOOL, {"text": text})).structured_content

    # -- the group

    async def create_group(self, names: list[str]) -> None:
        """Create the group with these members."""
        await self._mesh.groups.create("team", members=[self._mesh.members[name].peer_id for name in names])

    async def say(self, text: str, wait: bool) -> None:
        """Send to the group; with `wait`, until every member has confirmed it."""
        while not self._mesh.groups.all():  # noqa: ASYNC110  # nor for being added to a group
            await asyncio.sleep(_POLL_S)
        receipt = await self._mesh.groups.all()[0].send(f"{self._name}: {text}")
        if wait:
            await receipt.wait()

    def _on_message(self, message: GroupMessage) -> None:
        self._figures["messages received"] += 1
        print(f"heard {message.payload}", flush=True)

    # -- the space and the task

    async def open_space(self) -> None:
        """Keep a copy of the space."""

        def count_pages(change: object = None) -> None:
            self._figures["pages in replica"] = len(self._space.map(_MAP))

        self._space = await self._mesh.space(_SPACE)
        self._space.on_change(count_pages)
        count_pages()

    async def read_space(self) -> dict[str, str]:
        """Return who has counted each page, once this copy is in step with the others."""
        await self._space.sync()
        return {page: count["by"] for page, count in self._space.map(_MAP).items()}

    async def serve(self) -> None:
        """Become a worker for the task."""
        self._mesh.tasks.serve(CountPages)

    async def submit(self, pages: dict[str, str]) -> None:
        """Submit the task."""
        self._job = await self._mesh.tasks.submit(CountPages(pages))

    async def result(self) -> Any:
        """Wait for the task's result."""
        return await self._job.result()


def _mcp_server(tool: Callable[[str], Awaitable[Any]]) -> object:
    from mcp.server import MCPServer

    server: MCPServer[Any] = MCPServer("tools", log_level="ERROR")
    server.add_tool(tool)
    return server


if __name__ == "__main__":
    if HAS_MCP and "mcp" in sys.argv[3:]:  # the import blocks for long, which a running member must not do
        importlib.import_module("mcp.server")
    asyncio.run(Teammate(sys.argv[1], Path(sys.argv[2])).run())
