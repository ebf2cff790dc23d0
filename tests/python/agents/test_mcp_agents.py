"""MCP servers on the mesh, with the SDK's own client."""

import asyncio
import sys
import threading
import time
import types
from contextlib import asynccontextmanager

import anyio.to_thread
import mcp
import mcp_example
import pytest
from agent_mesh import providers
from mcp.server import MCPServer, Server
from mcp.shared.exceptions import MCPError
from mcp_types import CallToolResult, ElicitResult, ListToolsResult, TextContent, Tool
from waiting import until


@pytest.fixture
def events():
    return []


@pytest.fixture
async def pair(start_node, events):
    far = await start_node(agents={"a": mcp_example.make_server(events)})
    return await start_node(far), far, f"{far.node_id}:a"


async def text_of(client, tool, **arguments):
    return (await client.call_tool(tool, arguments)).content[0].text


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize("kind", ["a", pytest.param("stdio", marks=pytest.mark.slow)])
async def test_the_client_works_as_if_connected_directly(pair, kind, mode):
    near, far, _ = pair
    if kind == "stdio":
        far.register_agent(kind, [sys.executable, mcp_example.__file__])
    progress, notifications = [], []

    async def on_progress(step, total, message):
        progress.append(step)

    async def on_message(message):
        notifications.append(message.method)

    async def on_question(context, params):
        return ElicitResult(action="accept", content={"name": "Ada"})

    transport = near.mcp_transport(f"{far.node_id}:{kind}")
    async with mcp.Client(transport, mode=mode, elicitation_callback=on_question, message_handler=on_message) as client:
        assert client.protocol_version == ("2026-07-28" if mode == "auto" else "2025-11-25")
        async with mcp.Client(mcp_example.make_server([]), mode=mode) as direct:
            assert (await client.list_tools()).tools == (await direct.list_tools()).tools
        assert await text_of(client, "add", a=1, b=2) == "3"
        assert (await text_of(client, "who")).startswith(f"{near.node_id if kind == 'a' else None} state")
        assert (await client.read_resource("note://x")).contents[0].text == "note x"
        assert (await client.get_prompt("greet", {"name": "Ada"})).messages[0].content.text == "Hello Ada"
        await client.call_tool("count", progress_callback=on_progress)
        await until(lambda: progress == [0, 1, 2])
        call = asyncio.create_task(client.call_tool("wait", progress_callback=on_progress))
        await until(lambda: len(progress) == 4)
        call.cancel()
        while await text_of(client, "history") != "start cancelled":
            pass
        if mode == "legacy":
            assert await text_of(client, "ask") == "Ada"
            assert "notifications/tools/list_changed" in notifications


async def test_calls_need_no_initialize_and_the_lifespan_runs_once(pair, events):
    near, far, target = pair
    assert await providers(near, "add", 1) == [target]
    response = await near.call_capability("add", "tools/call", {"name": "add", "arguments": {"a": 1, "b": 2}})
    assert response["result"]["structuredContent"] == {"result": 3}
    response = await near.call_agent(target, "tools/call", {"name": "who"})
    assert response["result"]["content"][0]["text"].startswith(f"{near.node_id} state")
    assert (await near.call_agent(target, "ping"))["result"] == {}
    assert (await near.call_agent(target, "no/such"))["error"]["code"] == -32601
    assert (await near.call_agent(target, "tools/call", {}))["error"]["code"] == -32602
    async with mcp.Client(far.mcp_transport("a")) as client:
        assert await text_of(client, "history") == "start"
    await far.stop()
    assert events == ["start", "end"]


async def test_a_server_has_one_lifespan_at_a_time_under_any_number_of_names(start_node, events):
    server = mcp_example.make_server(events)
    node = await start_node(agents={"a": server, "b": server})
    assert len(await node.find_agents("add")) == 2
    node.unregister_agent("a")
    node.unregister_agent("b")
    node.register_agent("a", server)
    assert "result" in await node.call_agent("a", "ping")
    assert events == ["start"]
    await node.stop()
    await node.start()
    assert "result" in await node.call_agent("a", "ping")
    assert events == ["start", "end", "start"]


async def test_one_peers_blocking_tools_leave_threads_for_the_others(start_node):
    server, blocked, release = MCPServer("a"), [], threading.Event()
    server.add_tool(lambda: blocked.append(1) or release.wait(60), "block")
    server.add_tool(lambda: release.set(), "release")
    far = await start_node(agents={"a": server})
    one, other, target = await start_node(far), await start_node(far), f"{far.node_id}:a"
    calls = asyncio.gather(*(one.call_agent(target, "tools/call", {"name": "block"}) for _ in range(100)))
    await until(lambda: len(blocked) == 100)
    await other.call_agent(target, "tools/call", {"name": "release"})
    await calls
    assert anyio.to_thread.current_default_thread_limiter().total_tokens == 40


async def test_a_tool_that_is_added_becomes_a_capability(start_node, monkeypatch):
    monkeypatch.setattr("peercore.agents.mcp_sdk._TOOLS_POLL_S", 0.01)
    near = await start_node(await start_node(agents={"a": (server := MCPServer("a"))}))
    server.add_tool(lambda: 1, "late")
    await providers(near, "late", 1)


async def test_a_lifespan_that_fails_refuses_calls_until_it_succeeds(start_node, events):
    @asynccontextmanager
    async def lifespan(_):
        if not events:
            raise OSError("no database")
        yield

    node = await start_node(agents={"a": MCPServer("a", lifespan=lifespan)})
    for _ in range(2):
        assert "no database" in (await node.call_agent("a", "tools/list"))["error"]["message"]
    events.append("the database is up")
    assert "result" in await node.call_agent("a", "tools/list")


@pytest.mark.parametrize("way", ["call", "session"])
async def test_cancelling_spares_a_shielded_step_and_reaches_a_thread(start_node, events, way):
    server, go_on = MCPServer("a"), asyncio.Event()

    @server.tool()
    async def transfer() -> None:
        with anyio.CancelScope(shield=True):
            events.append("debited")
            await go_on.wait()
            events.append("credited")
        await anyio.sleep_forever()

    @server.tool()
    def crunch() -> None:
        events.append("began")
        try:
            for _ in range(60_000):
                time.sleep(0.001)
                anyio.from_thread.check_cancelled()
        finally:
            events.append("stopped")

    far = await start_node(agents={"a": server})
    near, target = await start_node(far), f"{far.node_id}:a"
    async with mcp.Client(near.mcp_transport(target)) as client:
        for count, name in enumerate(("transfer", "crunch"), 1):
            work = client.call_tool(name) if way == "session" else near.call_agent(target, "tools/call", {"name": name})
            call = asyncio.create_task(work)
            await until(lambda count=count: len(events) == count)
            call.cancel()
        await until(lambda: "stopped" in events)
        go_on.set()
        await until(lambda: not far._agents["a"].work and len(events) == 4)
    assert events == ["debited", "began", "stopped", "credited"]


@pytest.mark.slow
async def test_a_command_responds_to_either_protocol_as_the_server_in_the_process_does(pair):
    _, node, _ = pair
    node.register_agent("stdio", [sys.executable, mcp_example.__file__])
    plain = {"io.modelcontextprotocol/protocolVersion": "2026-07-28", "io.modelcontextprotocol/clientCapabilities": {}}
    for method, params in [
        ("tools/call", {"name": "add", "arguments": {"a": 1, "b": 2}}),
        ("tools/list", {}),
        ("resources/read", {"uri": "note://x"}),
        ("prompts/get", {"name": "greet", "arguments": {"name": "Ada"}}),
    ]:
        for form in (params, params | {"_meta": plain}):
            inside, command = [(await node.call_agent(name, method, form))["result"] for name in ("a", "stdio")]
            assert command == inside
    params = {"name": "welcome", "_meta": plain | {"io.modelcontextprotocol/clientCapabilities": {"elicitation": {}}}}
    asked = (await node.call_agent("stdio", "tools/call", params))["result"]
    given = {key: {"action": "accept", "content": {"name": "Ada"}} for key in asked["inputRequests"]}
    params |= {"inputResponses": given, "requestState": asked["requestState"]}
    assert (await node.call_agent("stdio", "tools/call", params))["result"]["content"][0]["text"] == "Welcome Ada"


async def test_a_message_above_the_limit_fails_only_its_request(pair):
    near, _, target = pair
    async with mcp.Client(near.mcp_transport(target)) as client:
        for text, times in (("x", 17 << 20), ("x" * (17 << 20), 0)):
            with pytest.raises(MCPError, match="16 MiB"):
                await text_of(client, "repeat", text=text, times=times)
        assert len(await text_of(client, "repeat", text="x", times=1 << 20)) == 1 << 20


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_client_learns_why_its_session_has_ended(pair, is_running):
    async def on_progress(*_):
        begun.set()

    (near, far, target), begun = pair, asyncio.Event()
    async with mcp.Client(near.mcp_transport(target)) as client:
        call = client.call_tool("wait", progress_callback=on_progress)
        if is_running:
            call = asyncio.create_task(call)
            await begun.wait()
        far.unregister_agent("a")
        await until(lambda: not near._core.client._callees[far.node_id].streams)
        with pytest.raises(mcp.ConnectionClosedError, match="has withdrawn the agent 'a'") as raised:
            await call
        assert (raised.value.code, raised.value.data) == (-32000, {"may_have_run": is_running})
        with pytest.raises(mcp.ConnectionClosedError):
            await client.call_tool("wait")
    with pytest.raises(MCPError, match="no agent 'a'"):
        await mcp.Client(near.mcp_transport(target)).__aenter__()


@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize(("command", "cause"), [(["/no/such/program"], "No such file"), (["false"], "with code 1")])
async def test_a_client_learns_why_its_server_does_not_start(start_node, mode, command, cause):
    node = await start_node(agents={"a": command})
    with pytest.raises(ExceptionGroup) as raised:
        await mcp.Client(node.mcp_transport("a"), mode=mode).__aenter__()
    assert raised.group_contains(mcp.ConnectionClosedError, match=cause)


@pytest.mark.parametrize("result", [None, 1, {"text": "half an emoji: \ud83d"}])
async def test_a_response_that_the_client_cannot_read_fails_its_request(start_node, result):
    node = await start_node(agents={"a": lambda method, params: result})
    async with node.mcp_transport("a") as streams, mcp.ClientSession(*streams) as session:
        with pytest.raises(MCPError, match="not valid in MCP"):
            await session.initialize()


@pytest.mark.parametrize("is_wrapped", [False, True])
async def test_a_low_level_server_is_an_agent_also_within_fastmcp(start_node, monkeypatch, is_wrapped):
    names = ["first", "second"]

    @asynccontextmanager
    async def lifespan(_):
        yield "state"

    async def list_tools(context, params):
        number = int(params.cursor) if params and params.cursor else 0
        following = str(number + 1) if number + 1 < len(names) else None
        return ListToolsResult(tools=[Tool(name=names[number], input_schema={"type": "object"})], next_cursor=following)

    async def call_tool(context, params):
        names[2:] = ["third"]
        return CallToolResult(content=[TextContent(text=context.lifespan_context)])

    server = Server("low", lifespan=lifespan, on_list_tools=list_tools, on_call_tool=call_tool)
    if is_wrapped:  # as the package holds it, which is no dependency
        server = type("FastMCP", (), {"_mcp_server": server})()
        monkeypatch.setitem(sys.modules, "fastmcp.server.server", types.SimpleNamespace(FastMCP=type(server)))
    node = await start_node(agents={"a": server})
    response = await node.call_agent("a", "tools/call", {"name": "second"})
    assert response["result"]["content"][0]["text"] == "state"
    async with mcp.Client(node.mcp_transport("a")) as client:
        assert await text_of(client, "first") == "state"
    await until(lambda: node.peer_registry.offers[node.node_id]["a"] == ["any", "first", "second", "third"])
