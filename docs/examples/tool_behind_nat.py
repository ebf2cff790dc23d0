"""A tool behind a NAT: a laptop calls an MCP server at home, although neither of them accepts connections."""

import asyncio
import tempfile
from pathlib import Path

from mcp import Client
from mcp.server import MCPServer

from peercore import Mesh

NOTES = ["The spare key is with Maria.", "The boiler was serviced in May.", "Maria's birthday is on 3 June."]

notes = MCPServer("notes", log_level="WARNING")


@notes.tool()
def search(word: str) -> list[str]:
    """Return the notes that contain a word."""
    return [note for note in NOTES if word in note]


async def main(state: Path) -> None:
    async with (
        # Only the hub needs an address that the others can dial. On a public host, use "tcp://0.0.0.0:7400".
        Mesh(state / "hub", create=True, name="hub", hub=True, listen="tcp://127.0.0.1:0") as hub,
        # With listen=None a member only dials out. To the others it looks like a host behind a strict NAT.
        Mesh(state / "home", join=await hub.invite("home"), listen=None) as home,
        Mesh(state / "laptop", join=await hub.invite("laptop"), listen=None) as laptop,
    ):
        home.register_agent("notes", notes, allow=["laptop"])  # The hub may not call the tool.

        async with Client(laptop.mcp_transport("home:notes")) as client:
            print("tools:", ", ".join(tool.name for tool in (await client.list_tools()).tools))
            result = await client.call_tool("search", {"word": "Maria"})
            for note in result.structured_content["result"]:
                print("found:", note)

            # If both members have dialled at once, one link replaces the other, and for a moment neither is listed.
            while (transport := laptop.node.transports.get(home.node.peer_id)) is None:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            # The link is encrypted end to end. The hub forwards bytes that it cannot read.
            print("link to home:", transport)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(Path(folder)))
