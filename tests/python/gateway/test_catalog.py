"""All MCP servers of a mesh as one, seen by the official client."""

import asyncio
import json
import sys
from contextlib import nullcontext

import mcp
import mcp_types as types
import pytest
from gateways import AUTHORIZED, mcp_client, serving
from mcp.server import MCPServer
from mcp.server.mcpserver import Context
from mcp_example import make_server
from mesh_commands import MESH
from pydantic import BaseModel
from waiting import until

from peercore.agents.mcp_transport import transport
from peercore.agents.mcp_versions import ENVELOPE
from peercore.agents.roots import CLIENT_CAPABILITIES
from peercore.mesh.gateway import catalog_session, upstream
from peercore.mesh.gateway.catalog import Catalog

pytestmark = pytest.mark.integration

both_versions = pytest.mark.parametrize("mode", ["legacy", "auto"])

ONE_VERSION = """
import json, sys
for line in sys.stdin:
    request = json.loads(line)
    method, is_stateless = request["method"], "2026-07-28" in line
    if is_stateless and sys.argv[1] == "legacy":
        sys.exit(1)
    results = {
        "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}},
        "server/discover": {"supportedVersions": ["2026-07-28"]},
        "tools/list": {"tools": [{"name": "where", "description": 7}, None]},
        "tools/call": {"content": [{"type": "text", "text": sys.argv[1]}]},
    }
    is_known = method in results and is_stateless == (sys.argv[1] == "modern")
    outcome = {"result": results[method]} if is_known else {"error": {"code": -32601, "message": "unknown"}}
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **outcome}), flush=True)
"""

GROWING = """
import json, sys
tools = [{"name": "enable"}]
for request in map(json.loads, sys.stdin):
    result = {"tools": tools, "content": [], "capabilities": {"tools": {"listChanged": True}}}
    if "elicitation" in str(request):
        tools.append({"name": "ask"})
    if request["method"] == "tools/call":
        tools.append({"name": "more"})
    if request["method"].startswith("tools/") and {"name": "ask"} not in tools:  # also for a list, as some servers do
        print(json.dumps({"jsonrpc": "2.0", "method": "notifications/tools/list_changed"}))
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}))
"""

# After its start it treats `server/discover` as its argument says. A call's result is the protocol of that call.
SLOW = """
import json, sys, time
time.sleep(0.5)
way, is_greeted, is_asked = sys.argv[1], False, False
for line in sys.stdin:
    request, is_stateless = json.loads(line), "2026-07-28" in line
    text = {"type": "text", "text": "modern" if is_stateless and (way == "late" or not is_greeted) else "legacy"}
    outcome = {"result": {"tools": [{"name": "where"}], "content": [text], "supportedVersions": ["2026-07-28"]}}
    if request["method"] == "server/discover":
        was_asked, is_asked = is_asked, True
        if way == "exits":
            sys.exit(1)
        if way == "ignores" or (way == "late" and not was_asked):
            continue
    elif request["method"] == "initialize":
        is_greeted = not (is_asked and way == "binds")
        outcome = outcome if is_greeted else {"error": {"code": -32022, "message": "no"}}
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **outcome}), flush=True)
"""


def disk(place):
    server = MCPServer("disk")
    server.tool(name="where")(lambda: place)
    server.prompt(name="greet")(lambda: place)
    server.resource("note://today", name="today")(lambda: place)
    server.resource("file:///{path}", name="file")(lambda path: f"{place}/{path}")
    return server


def host_of(mesh, **options):
    return mcp.Client(mesh.mcp_transport(), **options)


async def tools_of(host):
    return [tool.name for tool in (await host.list_tools()).tools]


async def text_of(host, tool, **options):
    return (await host.call_tool(tool, **options)).content[0].text


async def two_disks(meshes, spread=False):
    a = await meshes.found("a")
    b = await meshes.join(a, "b")
    for each in (a, b):
        each.register_agent("disk", disk(each.name))
        each.agents._core.server.agents["disk"].spread = spread
    await until(lambda: len(a.agents.offers()) == 2)
    return a, b


@both_versions
async def test_equal_agents_stay_apart_over_http(meshes, mode):
    a, _ = await two_disks(meshes)
    async with serving(a) as http, mcp_client(f"{http.url}/mcp", mode=mode) as host:
        assert {name: await text_of(host, name) for name in await tools_of(host)} == {
            "a_disk_where": "a",
            "b_disk_where": "b",
        }
        prompts = [await host.get_prompt(each.name) for each in (await host.list_prompts()).prompts]
        assert [each.messages[0].content.text for each in prompts] == ["a", "b"]
        uris = [each.uri for each in (await host.list_resources()).resources]
        uris += [
            each.uri_template.format(path="x") for each in (await host.list_resource_templates()).resource_templates
        ]
        read = [(await host.read_resource(uri)).contents[0] for uri in uris]
        assert ([each.uri for each in read], [each.text for each in read]) == (uris, ["a", "b", "a/x", "b/x"])
        completed = await host.complete(types.PromptReference(name="b_disk_greet"), {"name": "x", "value": ""})
        assert completed.completion.values == []
        with pytest.raises(mcp.MCPError, match="no tool 'disk_where'"):
            await host.call_tool("disk_where")


async def test_calls_are_spread_and_outlive_a_provider(meshes):
    a, b = await two_disks(meshes, spread=True)
    async with host_of(a) as host:
        assert await tools_of(host) == ["disk_where"]
        assert {await text_of(host, "disk_where") for _ in range(4)} == {"a", "b"}
        await b.stop()
        assert await asyncio.gather(*(text_of(host, "disk_where") for _ in range(120))) == ["a"] * 120


@both_versions
async def test_the_host_is_told_as_a_member_comes_and_goes(meshes, mode):
    server, changes = await meshes.found(), asyncio.Queue()
    laptop = await meshes.join(server, "laptop")
    await laptop.stop()
    laptop.register_agent("disk", disk("laptop"))

    async def on_message(message):
        if isinstance(message, types.ToolListChangedNotification):
            changes.put_nowait(message)

    async with (
        serving(server) as http,
        mcp_client(f"{http.url}/mcp", mode=mode, message_handler=on_message) as host,
        nullcontext() if mode == "legacy" else host.listen(tools_list_changed=True) as events,
    ):
        next_change = changes.get if events is None else events.__anext__
        for _ in range(2):
            assert await tools_of(host) == []
            async with laptop:
                await next_change()
                assert (await tools_of(host), await text_of(host, "disk_where")) == (["disk_where"], "laptop")
            await next_change()


async def test_a_later_session_gets_what_has_changed_meanwhile(meshes):
    a, b = await two_disks(meshes)
    catalog = Catalog(a.agents)
    async with mcp.Client(transport(catalog.open_session)) as host:
        assert await tools_of(host) == ["a_disk_where", "b_disk_where"]
    await b.stop()
    a.register_agent("new", disk("new"))
    await until(lambda: list(a.agents.offers()) == ["a"] and "new" in a.agents.offers()["a"])
    async with mcp.Client(transport(catalog.open_session)) as host:
        assert (await text_of(host, "a_disk_where"), await tools_of(host)) == ("a", ["a_disk_where", "new_where"])


@both_versions
async def test_tools_that_a_call_enables_are_offered_to_that_host(meshes, mode):
    mesh = await meshes.found()
    mesh.register_agent("a", [sys.executable, "-uSc", GROWING])
    session = Catalog(mesh.agents).open_session
    async with mcp.Client(transport(session), mode=mode) as host, mcp.Client(transport(session)) as other:
        await host.call_tool("a_enable")
        await host.call_tool("a_more")
        assert (await tools_of(host), await tools_of(other)) == (["a_enable", "a_more"], ["a_enable"])


async def test_tools_that_depend_on_the_host_need_no_notification(meshes):
    mesh = await meshes.found()
    mesh.register_agent("a", [sys.executable, "-uSc", GROWING])
    async with host_of(mesh, mode="legacy", elicitation_callback=pytest.fail) as host:
        await host.call_tool("a_enable")
        assert "a_ask" in await tools_of(host)


async def test_the_catalog_does_not_list_itself(meshes, tmp_path, monkeypatch):
    monkeypatch.setattr(catalog_session, "_FIRST_LIST_WAIT_S", 0.1)
    mesh = await meshes.found()
    mesh.register_agent("disk", disk("server"))
    async with serving(mesh) as http:
        entry = {"url": f"{http.url}/mcp", "headers": AUTHORIZED, "allow": []}
        (path := tmp_path / "mcp.json").write_text(json.dumps({"servers": {"mesh": entry}}))
        await mesh.load_config(path)
        await until(lambda: mesh.agents.offers()["server"].get("mesh"))
        with (catalog := Catalog(mesh.agents)).watched(lambda: None):
            await catalog.settle("tools", 60)
            assert [tool["name"] for tool in catalog.index.lists["tools"]] == ["disk_where"]


async def test_progress_questions_and_cancelling_pass_through(meshes):
    mesh, server, seen = await meshes.found(), MCPServer("work"), []

    class Answer(BaseModel):
        word: str

    @server.tool()
    async def run(context: Context) -> None:
        await context.report_progress(1, 2, "half")
        seen.append((await context.elicit("Which?", Answer)).data.word)
        try:
            await asyncio.Event().wait()
        finally:
            seen.append("cancelled")

    async def answer(context, params):
        return types.ElicitResult(action="accept", content={"word": "this"})

    async def on_progress(done, total, message):
        seen.append(message)

    mesh.register_agent("work", server)
    async with host_of(mesh, mode="legacy", elicitation_callback=answer) as host:
        call = asyncio.create_task(host.call_tool("work_run", progress_callback=on_progress))
        await until(lambda: seen == ["half", "this"])
        call.cancel()
        await until(lambda: "cancelled" in seen)
    await until(lambda: not mesh.agents.get_stats()["sessions"])


async def test_hanging_failing_and_refusing_agents_do_not_hide_the_rest(meshes, monkeypatch):
    server, calls = await meshes.found(), []
    server.register_agent("hangs", ["sh", "-c", "while read line; do :; done"])
    server.register_agent("fails", ["false"])
    server.register_agent("private", disk("private"), allow=[])
    server.register_agent("function", lambda method, params: calls.append(method))
    server.register_agent("disk", disk("server"))
    monkeypatch.setattr(catalog_session, "_FIRST_LIST_WAIT_S", 3600)
    async with host_of(await meshes.join(server, "laptop")) as host:
        assert (await host.get_prompt("disk_greet")).messages
        monkeypatch.setattr(catalog_session, "_FIRST_LIST_WAIT_S", 0.1)
        assert ([each.name for each in (await host.list_prompts()).prompts], calls) == (["disk_greet"], [])


@both_versions
async def test_connect_offers_servers_of_either_version(meshes, tmp_path, mode):
    server = await meshes.found()
    for version in ("legacy", "modern"):
        server.register_agent(version, [sys.executable, "-c", ONE_VERSION, version])
    words = [*MESH[1:], "connect", "--home", str(tmp_path / "host"), "--join", await server.invite()]
    async with mcp.Client(mcp.StdioServerParameters(command=MESH[0], args=words), mode=mode) as host:
        assert [await text_of(host, name) for name in await tools_of(host)] == ["legacy", "modern"]


@pytest.mark.parametrize(
    ("way", "first", "later"),
    [
        ("binds", "modern", "modern"),
        ("takes both", "modern", "modern"),
        ("exits", "legacy", "legacy"),
        ("ignores", "legacy", "legacy"),
        ("late", "legacy", "modern"),
    ],
)
async def test_silence_counts_only_after_the_start_and_is_not_remembered(meshes, monkeypatch, way, first, later):
    monkeypatch.setattr(upstream, "_SILENCE_S", 0.05)
    monkeypatch.setattr(upstream, "DISCOVER_TIMEOUT_S", 0.3)
    mesh = await meshes.found()
    mesh.register_agent("a", [sys.executable, "-Sc", SLOW, way])
    async with host_of(mesh) as host:
        assert await text_of(host, "a_where") == first
        assert [await text_of(host, "a_where") for _ in range(3)][-1] == later


async def test_further_rounds_go_to_the_member_that_began_the_request(meshes):
    a = await meshes.found("a")
    members = {"a": a, "b": await meshes.join(a, "b")}
    for each in members.values():
        each.register_agent("x", make_server([]))
        each.agents._core.server.agents["x"].spread = True
    await until(lambda: len(a.agents.offers()) == 2)

    async def answer(*_):
        return types.ElicitResult(action="accept", content={"name": "Ann"})

    async with host_of(a, elicitation_callback=answer) as host:
        await host.list_tools()
        assert [await text_of(host, "x_welcome") for _ in range(4)] == ["Welcome Ann"] * 4
        for _ in range(4):
            call = {"name": "welcome", "_meta": ENVELOPE | {CLIENT_CAPABILITIES: {"elicitation": {"form": {}}}}}
            asked = await a.call("x", "tools/call", call)
            answers = {key: {"action": "accept", "content": {"name": "Ann"}} for key in asked["inputRequests"]}
            call |= {"requestState": asked["requestState"], "inputResponses": answers}
            assert "Welcome Ann" in str(await a.call("x", "tools/call", call))
        begun = [await host.session.call_tool("x_welcome", allow_input_required=True) for _ in range(2)]
        [state] = [each.request_state for each in begun if each.request_state.startswith("peercore/b/")]
        members["b"].unregister_agent("x")
        await until(lambda: len(a.agents.offers()) == 1)
        with pytest.raises(mcp.MCPError, match="'b' that started this request"):
            await host.session.call_tool("x_welcome", request_state=state, allow_input_required=True)


async def test_the_whole_mesh_is_a_transport_while_it_runs(meshes):
    mesh = await meshes.found()
    mesh.register_agent("disk", disk("here"))
    async with host_of(mesh) as host:
        assert await tools_of(host) == ["disk_where"]
    await mesh.stop()
    with pytest.raises(mcp.MCPError, match="not running"):
        await mesh.mcp_transport().__aenter__()
