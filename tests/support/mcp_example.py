"""An MCP server with one of everything; as a program, on stdio."""

import asyncio
import os
from contextlib import asynccontextmanager
from typing import Annotated

from mcp.server import MCPServer
from mcp.server.mcpserver import Context, Elicit, Resolve
from pydantic import BaseModel

from peercore.agents import caller


class Name(BaseModel):
    name: str


def ask_for_name():
    return Elicit("Who?", Name)


def make_server(events):
    @asynccontextmanager
    async def lifespan(_):
        events.append("start")
        yield "state"
        events.append("end")

    server = MCPServer("example", lifespan=lifespan, log_level="ERROR")

    @server.tool()
    async def add(a: int, b: int) -> int:
        return a + b

    @server.tool()
    def who(ctx: Context) -> str:
        return f"{caller()} {ctx.request_context.lifespan_context} {os.getpid()}"

    @server.tool()
    async def count(ctx: Context) -> str:
        for step in range(3):
            await ctx.report_progress(step, 3)
        await ctx.session.send_tool_list_changed()
        return "done"

    @server.tool()
    async def wait(ctx: Context) -> None:
        try:
            await ctx.report_progress(0)
            await asyncio.Event().wait()
        finally:
            events.append("cancelled")

    @server.tool()
    async def history() -> str:
        return " ".join(events)

    @server.tool()
    async def ask(ctx: Context) -> str:
        return (await ctx.elicit("Who?", Name)).data.name

    @server.tool()
    async def welcome(guest: Annotated[Name, Resolve(ask_for_name)]) -> str:
        return f"Welcome {guest.name}"

    @server.tool(structured_output=False)
    async def repeat(text: str, times: int) -> str:
        return text * times

    @server.resource("note://{name}")
    def note(name: str) -> str:
        return f"note {name}"

    @server.prompt()
    def greet(name: str) -> str:
        return f"Hello {name}"

    return server


if __name__ == "__main__":
    make_server([]).run()
