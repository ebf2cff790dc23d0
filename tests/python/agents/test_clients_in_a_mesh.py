"""The official MCP and A2A clients between members."""

import mcp
import pytest
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as types
from a2a.utils.errors import TaskNotFoundError
from mcp.server import MCPServer


async def test_the_official_clients_take_names(meshes):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    tools, handler = MCPServer("tools"), DefaultRequestHandler(None, InMemoryTaskStore(), types.AgentCard(name="W"))
    tools.add_tool(lambda: "pong", name="ping")
    server.register_agent("tools", tools)
    server.register_agent("writer", handler)
    async with mcp.Client(laptop.mcp_transport("ping")) as client:
        assert (await client.call_tool("ping", {})).content[0].text == "pong"
    card = await laptop.a2a_card("writer")
    assert card.supported_interfaces[0].url == "peercore://server/writer"
    with pytest.raises(TaskNotFoundError):
        await laptop.a2a_factory().create(card).get_task(types.GetTaskRequest(id="none"))
    await handler.aclose()
