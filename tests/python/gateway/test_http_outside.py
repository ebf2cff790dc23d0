"""The gateway with the MCP project's own programs for Node, which `make test-outside` installs."""

import asyncio
import json
import os
import socket
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE

import mcp_types as types
import pytest
import uvicorn
from gateways import TOKEN, serving
from mcp.server import mcpserver as sdk
from pydantic import BaseModel

pytestmark = pytest.mark.outside

INSTALLED = Path(__file__).parents[3] / "build/outside"
NODE, MODULES = INSTALLED / "bin/node", INSTALLED / "node_modules"


class User(BaseModel):
    username: str
    email: str


def conformance_server():
    """Return a server with the tools, prompts and resources that the suite asks for."""
    server, image = sdk.MCPServer("conformance", log_level="CRITICAL"), sdk.Image(data=b"png", format="png")
    embedded = types.EmbeddedResource(resource={"uri": "test://embedded", "mimeType": "text/plain", "text": "text"})

    def returning(value):
        return lambda: value

    async def test_tool_with_progress(ctx: sdk.Context):
        for step in (0, 50, 100):
            await ctx.report_progress(step, 100)
            await asyncio.sleep(0.05)  # as the suite prescribes

    async def test_tool_with_logging(ctx: sdk.Context):
        for text in "abc":
            await ctx.info(text)

    async def test_sampling(prompt: str, ctx: sdk.Context):
        asked = types.SamplingMessage(role="user", content=types.TextContent(text=prompt))
        return (await ctx.session.create_message([asked], max_tokens=9, related_request_id=ctx.request_id)).content

    async def test_elicitation(message: str, ctx: sdk.Context):
        return str(await ctx.elicit(message, User))

    async def accept(*_):
        return types.EmptyResult()

    for tool in (test_tool_with_progress, test_tool_with_logging, test_sampling, test_elicitation):
        server.add_tool(tool, description="A tool")
    for name, value in {
        "simple_text": "text",
        "image_content": image,
        "audio_content": sdk.Audio(data=b"wav", format="wav"),
        "embedded_resource": embedded,
        "multiple_content_types": ["text", image, embedded],
    }.items():
        server.add_tool(returning(value), f"test_{name}", description="A tool")
    server.resource("test://static-text", name="text")(returning("text"))
    server.resource("test://static-binary", name="binary")(returning(b"png"))
    server.resource("test://template/{id}/data", name="template")(lambda id: id)
    server.prompt("test_simple_prompt", description="A prompt")(returning("text"))
    server.prompt("test_prompt_with_arguments", description="A prompt")(lambda arg1, arg2: f"{arg1} {arg2}")
    for method in ("logging/setLevel", "resources/subscribe", "resources/unsubscribe"):
        server._lowlevel_server.add_request_handler(method, types.RequestParams, accept)
    return server


async def node(*words):
    process = await asyncio.create_subprocess_exec(NODE, *words, stdout=PIPE, env=os.environ | {"NODE_PATH": MODULES})
    return (await process.communicate())[0]


@asynccontextmanager
async def listening(app):
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        running = asyncio.create_task(server.serve([listener]))
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            await running


async def passed_checks(app, path, folder):
    async with listening(app) as url:
        await node(MODULES / ".bin/conformance", "server", "--suite", "all", "--url", url + path, "-o", folder)
    checks = [check for file in folder.rglob("checks.json") for check in json.loads(file.read_text())]
    return {check["id"] for check in checks if check["status"] == "SUCCESS"}


@pytest.mark.filterwarnings("ignore::mcp.MCPDeprecationWarning")  # of sampling and logging
async def test_the_conformance_suite_passes_whatever_it_passes_directly(meshes, tmp_path):
    async def with_token(scope, receive, send):
        headers = [*scope.get("headers", []), (b"authorization", f"Bearer {TOKEN}".encode())]
        await gateway(scope | {"headers": headers}, receive, send)

    far = await meshes.found("far")
    far.register_agent("server", conformance_server())
    gateway = (await meshes.join(far, "near")).asgi_app(token=TOKEN)
    direct = await passed_checks(conformance_server().streamable_http_app(), "/mcp", tmp_path / "direct")
    assert {"tools-call-sampling", "tools-call-elicitation", "tools-call-with-logging"} <= direct
    assert direct - await passed_checks(with_token, "/mcp/far/server", tmp_path / "gateway") == set()


@pytest.mark.parametrize(("path", "prefix"), [("/mcp/far/all", ""), ("/mcp", "all_")])
async def test_the_typescript_client_uses_a_typescript_server(meshes, path, prefix):
    far = await meshes.found("far")
    far.register_agent("all", [str(NODE), str(MODULES / ".bin/mcp-server-everything"), "stdio"])
    async with serving(await meshes.join(far, "near")) as http:
        seen = json.loads(await node(Path(__file__).parent / "outside/client.cjs", http.url + path, TOKEN, prefix))
    assert (seen["echo"], seen["progress"], seen["errors"]) == ("Echo: é\n", [1, 2], [])
    assert prefix or "sampled text" in seen["sampled"]
