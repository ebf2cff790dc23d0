"""Entries with a URL, against the official SDKs' servers."""

import asyncio
import json
import logging
import socket
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext

import pytest
import uvicorn
from a2a.helpers import new_text_message
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as types
from a2a.utils.errors import TaskNotFoundError
from gateways import AUTHORIZED, serving
from mcp import Client
from mcp_example import make_server
from mcp_types import ElicitResult
from starlette.applications import Starlette
from starlette.responses import RedirectResponse, Response
from test_http_a2a import Executor
from waiting import until

from benchmarks.servers import free_port
from peercore import Mesh
from peercore.agents import RpcError

pytestmark = pytest.mark.integration

ADD = {"name": "add", "arguments": {"a": 1, "b": 2}}


@asynccontextmanager
async def listening(app, port=0):
    """Yield the port of a server that demands a header, and that drops its connections at the end.

    A request's scope has its connection's `transport`, and `cut`, which drops that.
    """

    async def guarded(scope, receive, send):
        is_refused = scope["type"] == "http" and (b"x-key", b"hunter2") not in scope["headers"]
        own = (each.transport for each in server.server_state.connections if each.client == scope.get("client"))
        transport = next(own, None)
        more = {"transport": transport, "cut": lambda: transport and transport.abort()}
        await (Response(status_code=401) if is_refused else app)(scope | more, receive, send)

    server = uvicorn.Server(uvicorn.Config(guarded, log_config=None, access_log=False, ws="none"))
    server.capture_signals = nullcontext
    with socket.create_server(("127.0.0.1", port)) as listener:
        running = asyncio.create_task(server.serve([listener]))
        await until(lambda: server.started)
        try:
            yield listener.getsockname()[1]
        finally:
            # asyncio leaks a connection that it has accepted, if the server closes before that has its transport.
            asyncio.get_running_loop().remove_reader(listener)
            for _ in range(3):
                await asyncio.sleep(0)
            server.servers[0].close()
            for connection in list(server.server_state.connections):
                connection.transport.abort()
            server.should_exit = True
            await running


async def member_with(meshes, port, path, **more):
    entry = {"url": f"http://127.0.0.1:{port}{path}?key=hunter3", "headers": {"X-Key": "hunter2"}, **more}
    (file := meshes.root / "mcp.json").write_text(json.dumps({"servers": {"a": entry}}))
    mesh = await meshes.found()
    await mesh.load_config(file)
    return mesh


async def elicit(*_):
    return ElicitResult(action="accept", content={"name": "Ann"})


@pytest.mark.slow
@pytest.mark.parametrize(("path", "mode"), [("/mcp", "legacy"), ("/mcp/", "auto"), ("/sse", "legacy")])
async def test_calls_and_sessions_outlive_a_restart(meshes, caplog, path, mode):
    def app():
        return make_server([]).sse_app() if path == "/sse" else make_server([]).streamable_http_app()

    caplog.set_level(logging.INFO)
    async with AsyncExitStack() as first:
        port = await first.enter_async_context(listening(app(), free_port()))
        mesh = await member_with(meshes, port, path)
        async with Client(mesh.mcp_transport("add"), mode=mode, elicitation_callback=elicit) as client:
            assert (await client.call_tool("welcome")).content[0].text == "Welcome Ann"
            await first.aclose()
            with pytest.raises(RpcError, match="cannot connect"):
                await mesh.call("a", "tools/call", ADD)
            async with listening(app(), port):
                results = await asyncio.gather(*(mesh.call("a", "tools/call", ADD) for _ in range(3)))
                assert [each["content"][0]["text"] for each in results] == ["3"] * 3
                assert (await client.call_tool("welcome")).content[0].text == "Welcome Ann"
    assert "hunter" not in caplog.text


@pytest.mark.parametrize(
    ("more", "cause"), [({}, "another origin"), ({"headers": {}}, "OAuth"), ({"type": "a2a"}, "another origin")]
)
async def test_a_server_that_cannot_be_used_is_shown(meshes, more, cause):
    async with listening(Starlette()) as other, listening(RedirectResponse(f"http://127.0.0.1:{other}")) as port:
        mesh = await member_with(meshes, port, "/", **more)
        await until(lambda: mesh.agents.details()["server"]["a"].failure)
        assert cause in mesh.agents.details()["server"]["a"].failure


async def test_an_a2a_agent_streams(meshes):
    own = types.AgentCard(name="Writer", capabilities={"streaming": True})
    own.supported_interfaces.add(url="http://inner.invalid/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
    handler = DefaultRequestHandler(executor := Executor(), InMemoryTaskStore(), own)
    routes = create_agent_card_routes(own) + create_jsonrpc_routes(handler, "/rpc")
    async with listening(Starlette(routes=routes)) as port:
        mesh = await member_with(meshes, port, "", type="a2a", timeout=60)
        card = await mesh.a2a_card("a")
        assert [each.url for each in card.supported_interfaces] == ["peercore://server/a"]
        client = mesh.a2a_factory().create(card)
        events = client.send_message(types.SendMessageRequest(message=new_text_message("hi", role=types.ROLE_USER)))
        await anext(events)
        executor.go_on.set()
        assert [event.status_update.status.state async for event in events] == [types.TASK_STATE_COMPLETED]
        message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hi"}]}
        assert "task" in await mesh.call("a", "SendMessage", {"message": message})
        with pytest.raises(TaskNotFoundError):
            await client.get_task(types.GetTaskRequest(id="none"))
    await handler.aclose()


async def test_a_gateway_of_the_same_mesh_needs_allow(meshes):
    (mesh := await meshes.found()).register_agent("own", make_server([]), allow=[])
    async with serving(mesh) as http:
        paths = {"all": "/mcp", "one": "/mcp/server/own", "a2a": "/a2a/server/own"}
        entries = {name: {"url": http.url + path, "headers": AUTHORIZED} for name, path in paths.items()}
        entries["a2a"]["type"], entries["meant"] = "a2a", entries["one"] | {"allow": ["server"]}
        (file := meshes.root / "mcp.json").write_text(json.dumps({"servers": entries}))
        second = Mesh(None, join=await mesh.invite("second"), listen="tcp://127.0.0.1:0")
        await second.load_config(file)  # before it knows its mesh
        async with second, Mesh(None, create=True, listen="tcp://127.0.0.1:0") as foreign:
            for name in paths:
                with pytest.raises(RpcError, match="gateway of this mesh"):
                    await second.call(name, *(("GetTask", {"id": "1"}) if name == "a2a" else ("tools/call", ADD)))
            await foreign.load_config(file)
            assert await second.call("meant", "tools/call", ADD) == await foreign.call("one", "tools/call", ADD)
