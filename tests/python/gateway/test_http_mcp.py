"""MCP over HTTP, through the gateway and one link."""

import asyncio
import json
import os
import random
import sys

import mcp_example
import mcp_types as types
import pytest
from gateways import events_of, mcp_client, serving
from waiting import until

from peercore.agents import RpcError
from peercore.agents.stream import Stream
from peercore.mesh.gateway import mcp_channel, mcp_http, responses

pytestmark = pytest.mark.integration

PATH, MODERN = "/mcp/far/example", "2026-07-28"
HELLO = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
ENVELOPE = {types.PROTOCOL_VERSION_META_KEY: MODERN, types.CLIENT_CAPABILITIES_META_KEY: {}}
both_versions = pytest.mark.parametrize("mode", ["legacy", "auto"])


@pytest.fixture
def events():
    return []


@pytest.fixture
async def far(meshes, events):
    mesh = await meshes.found("far")
    mesh.register_agent("example", mcp_example.make_server(events))
    return mesh


@pytest.fixture
async def http(meshes, far):
    async with serving(await meshes.join(far, "near")) as client:
        yield client


def request(method, **params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def stateless(method, **params):
    headers = {"mcp-protocol-version": MODERN, "mcp-method": method, "mcp-name": params.get("name", "none")}
    return {"json": request(method, **params, _meta=ENVELOPE | {"progressToken": "p"}), "headers": headers}


async def begin(http, path=PATH):
    session = {"mcp-session-id": (await http.post(path, json=request("initialize", **HELLO))).headers["mcp-session-id"]}
    await http.post(path, json={"jsonrpc": "2.0", "method": "notifications/initialized"}, headers=session)
    return session


async def ping(http, session, path=PATH):
    return (await http.post(path, json=request("ping"), headers=session)).status_code


def sessions_of(mesh):
    return mesh.agents.get_stats()["sessions"]


@both_versions
async def test_the_official_client_gets_progress_and_questions_and_cancels(http, events, mode):
    async def on_question(*_):
        return types.ElicitResult(action="accept", content={"name": "Ann"})

    async def on_progress(step, *_):
        steps.append(step)

    steps = []
    async with mcp_client(http.url + PATH, mode=mode, elicitation_callback=on_question) as client:
        assert (client.protocol_version == MODERN) == (mode == "auto")
        assert (await client.call_tool("welcome")).content[0].text == "Welcome Ann"
        await client.call_tool("count", progress_callback=on_progress)
        waiting = asyncio.create_task(client.call_tool("wait", progress_callback=on_progress))
        await until(lambda: steps == [0, 1, 2, 0])
        waiting.cancel()
        await until(lambda: "cancelled" in events)


@pytest.mark.slow
async def test_a_sessions_process_ends_with_it_and_stateless_requests_share_one(http, far):
    async def process_id(mode):
        async with mcp_client(f"{http.url}/mcp/far/stdio", mode=mode) as client:
            return (await client.call_tool("who")).content[0].text.split()[-1]

    far.register_agent("stdio", [sys.executable, mcp_example.__file__])
    own = await process_id("legacy")
    await until(lambda: not os.path.exists(f"/proc/{own}"))
    assert await process_id("auto") == await process_id("auto")


async def test_a_client_falls_back_to_the_handshake_and_its_probe_leaves_nothing(http, far):
    async def older(method, params):
        if method != "initialize":
            raise RpcError(-32601, "Method not found")
        return HELLO | {"serverInfo": HELLO["clientInfo"]}

    far.register_agent("older", older)
    async with mcp_client(f"{http.url}/mcp/far/older") as client:
        assert client.protocol_version == "2025-11-25"
    await until(lambda: not sessions_of(far))


async def test_stateless_clients_with_equal_ids_stay_apart(http):
    listen = stateless("subscriptions/listen", notifications={"toolsListChanged": True})
    for response in await asyncio.gather(*(http.post(PATH, **stateless("tools/call", name="count")) for _ in "123")):
        *progress, last = [each async for each in events_of(response)]
        assert ([each["params"]["progressToken"] for each in progress], last["id"]) == (["p"] * 3, 1)
    async with http.stream("POST", PATH, **listen) as response:
        assert (await anext(events_of(response)))["params"]["_meta"]["io.modelcontextprotocol/subscriptionId"] == 1


async def test_headers_must_agree_with_a_stateless_request(http, far):
    async def regional(method, params):
        return {"tools": [{"name": "t", "inputSchema": {"properties": {"r": {"type": "string", "x-mcp-header": "R"}}}}]}

    far.register_agent("regional", regional)
    await http.post("/mcp/far/regional", **stateless("tools/list"))
    call = stateless("tools/call", name="t", arguments={"r": "eu"})
    for changed, status in (({}, 200), ({"mcp-param-r": "us"}, 400), ({"mcp-name": "other"}, 400)):
        headers = call["headers"] | {"mcp-param-r": "eu"} | changed
        assert (await http.post("/mcp/far/regional", json=call["json"], headers=headers)).status_code == status
    for method in ("initialize", "no/such"):
        assert (await http.post(PATH, **stateless(method))).status_code == 404


async def test_mistakes_have_their_status(http, far):
    session = await begin(http)
    far.register_agent("private", mcp_example.make_server([]), allow=[])
    for name, status in (("none", 404), ("private", 403)):
        assert (await http.post(f"/mcp/far/{name}", json=request("initialize", **HELLO))).status_code == status
    for body in (b"", b"[]", b"{}", b"\xff", b"[" * 100_000, b'{"jsonrpc":"2.0","id":[],"method":"ping"}'):
        response = await http.post(PATH, content=body, headers=session | {"content-type": "application/json"})
        assert response.status_code == 400
    assert (await http.post(PATH, content=b"{}")).status_code == 415
    assert (await http.get(PATH)).status_code == 405
    assert [await ping(http, {}), await ping(http, session, "/mcp/far/private")] == [400, 404]
    assert await ping(http, session) == 200
    await http.delete(PATH, headers=session)
    assert await ping(http, session) == 404


async def test_a_lost_agent_fails_its_calls_and_is_found_again(http, far, monkeypatch):
    monkeypatch.setattr(responses, "KEEP_ALIVE_S", 0.05)
    session = await begin(http)
    async with (
        http.stream("POST", PATH, json=request("tools/call", name="wait"), headers=session) as silent,
        http.stream("POST", PATH, **stateless("tools/call", name="wait")) as shared,
    ):
        far.unregister_agent("example")
        for response in (silent, shared):
            assert [each async for each in events_of(response)][-1]["error"]["data"] == {"may_have_run": True}
    far.register_agent("example", mcp_example.make_server([]))
    assert await ping(http, session) == 404
    assert '"add"' in (await http.post(PATH, **stateless("tools/list"))).text


async def test_only_idle_sessions_make_room_and_abandoned_ones_end(http, far, monkeypatch):
    monkeypatch.setattr(mcp_http, "MAX_SESSIONS", 1)
    monkeypatch.setattr(mcp_channel, "ABANDONED_S", 0)
    first, second = await begin(http), await begin(http)
    assert await ping(http, first) == 404
    await http.post(PATH, json=request("tools/call", name="count"), headers=second | {"accept": "application/json"})
    async with http.stream("GET", PATH, headers=second) as stream:
        assert (await http.post(PATH, json=request("initialize", **HELLO))).status_code == 503
        assert (await anext(events_of(stream)))["method"] == "notifications/tools/list_changed"
    await until(lambda: not sessions_of(far))


async def test_idle_sessions_of_all_paths_make_room_at_their_member(http, far, monkeypatch):
    monkeypatch.setattr(mcp_http, "MAX_SESSIONS", 2)
    far.register_agent("second", mcp_example.make_server([]))
    unused, direct, whole = await begin(http, "/mcp"), await begin(http), await begin(http, "/mcp")
    for name, status in (("example_count", 200), ("second_count", 404)):
        assert '"result"' in (await http.post("/mcp", json=request("tools/call", name=name), headers=whole)).text
        assert await ping(http, direct) == status
    await begin(http)
    assert [await ping(http, each, "/mcp") for each in (whole, unused)] == [404, 200]


async def test_the_page_counts_the_calls_to_one_agent(http):
    await http.post(PATH, json=request("no/such"), headers=await begin(http))
    await http.post("/mcp/far/none", **stateless("tools/list"))
    counters = (await http.get("/api/state")).json()["counters"]
    assert (counters["made"], counters["made_failed"]) == (3, 2)


@pytest.mark.parametrize("path", ["/mcp/", f"{PATH}/"])
async def test_a_final_slash_a_byte_order_mark_and_unicode_line_breaks_do_no_harm(http, path):
    headers = await begin(http, path) | {"accept": "text/event-stream", "content-type": "application/json"}
    call = request("ping") | {"id": "é\x85\u2028\u2029"}
    response = await http.post(path, content=json.dumps(call).encode("utf-8-sig"), headers=headers)
    assert [each["id"] async for each in events_of(response)] == [call["id"]]


@pytest.mark.parametrize("call", [{"json": request("initialize", **HELLO)}, stateless("tools/list")])
async def test_a_servers_random_messages_break_no_call(far, call, monkeypatch):
    keys = ["id", "method", "params", "result", "error", "_meta", "progressToken", "requestId", "name", "inputSchema"]
    leaves = [
        None,
        True,
        2.5,
        [],
        "\ud800",
        *(f"notifications/{each}" for each in ("progress", "message", "cancelled")),
    ]
    chance, (near_end, far_end) = random.Random(0), Stream.pair()

    def junk(depth):
        if not depth or chance.random() < 0.4:
            return chance.choice(leaves)
        return {key: junk(depth - 1) for key in chance.sample(keys, 4)}

    async def open_session(_):
        return near_end

    monkeypatch.setattr(far.agents, "open_session", open_session)
    async with serving(far) as http:
        calling = asyncio.create_task(http.post(PATH, **call))
        await far_end.receive()
        for _ in range(2000):
            await far_end.send(json.dumps(junk(3), indent=1).encode()[: chance.choice([9, None, None])])
        await far_end.send(json.dumps({"id": 1, "result": {"tools": [junk(3) for _ in range(99)], "end": 1}}).encode())
        assert '"end"' in (await calling).text


async def test_a_stateless_call_reaches_the_next_run_of_a_name_while_the_last_still_has_a_channel(meshes, far):
    async def name_of_server():
        return (await http.post("/mcp/old/who", **stateless("tools/list"))).json()["result"]["tools"][0]["name"]

    for name in ("old", "new"):
        (server := mcp_example.MCPServer(name)).tool(name=name)(lambda: "")
        (await meshes.join(far, name)).register_agent("who", server)
    async with serving(far) as http:
        assert await name_of_server() == "old"
        far.members._by_name["old"] = far.members["new"]
        assert await name_of_server() == "new"
