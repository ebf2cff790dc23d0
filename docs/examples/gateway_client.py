"""One URL for the tools of all machines: an MCP client that knows nothing of peercore uses a mesh over HTTP."""

import asyncio
import socket

import httpx2
import uvicorn
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from mcp.server import MCPServer

from peercore import Mesh

LOCAL = "tcp://127.0.0.1:0"  # Without `listen`, a member listens on all interfaces.

stock = MCPServer("stock", log_level="WARNING")
prices = MCPServer("prices", log_level="WARNING")


@stock.tool()
def count(item: str) -> int:
    """Return how many pieces of an item are in the warehouse."""
    return {"lamp": 12}.get(item, 0)


@prices.tool()
def quote(item: str, pieces: int) -> str:
    """Return the price of an order."""
    return f"{pieces} {item}s cost {pieces * 40} EUR"


async def use_tools(url: str, token: str) -> None:
    """Use the mesh with the official MCP SDK alone. This function could run on any operating system."""
    async with (
        httpx2.AsyncClient(headers={"Authorization": f"Bearer {token}"}) as http,
        Client(streamable_http_client(url, http_client=http)) as client,
    ):
        print("tools:", ", ".join(sorted(tool.name for tool in (await client.list_tools()).tools)))
        pieces = (await client.call_tool("stock_count", {"item": "lamp"})).structured_content["result"]
        offer = await client.call_tool("prices_quote", {"item": "lamp", "pieces": pieces})
        print(offer.structured_content["result"])


async def main() -> None:
    async with Mesh(None, create=True, name="office", listen=LOCAL) as office:
        office.register_agent("prices", prices)
        warehouse = Mesh(None, join=await office.invite("warehouse"), listen=LOCAL)
        warehouse.register_agent("stock", stock)

        # The command `peercore mesh up --http 127.0.0.1:8080` serves the same application.
        gateway = office.asgi_app()
        server = uvicorn.Server(uvicorn.Config(gateway, log_level="warning"))
        async with warehouse:
            listener = socket.create_server(("127.0.0.1", 0))
            serving = asyncio.create_task(server.serve([listener]))
            try:
                await use_tools(f"http://127.0.0.1:{listener.getsockname()[1]}/mcp", gateway.token)
            finally:
                server.should_exit = True
                await serving


if __name__ == "__main__":
    asyncio.run(main())
