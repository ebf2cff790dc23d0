"""The official SDKs' servers behind a proxy that refuses or cuts single steps."""

import asyncio
import json
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import mcp_types
import pytest
from a2a.helpers import new_text_message
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as types
from mcp import Client, MCPError
from mcp.server.streamable_http import EventMessage, EventStore
from mcp_example import make_server
from starlette.applications import Starlette
from starlette.responses import JSONResponse, RedirectResponse, Response, StreamingResponse
from test_http_a2a import Executor
from test_servers_http import ADD, elicit, listening, member_with
from waiting import until

from benchmarks.servers import free_port
from peercore.agents import RpcError
from peercore.mesh.servers import http_a2a, http_mcp, http_rules

pytestmark = pytest.mark.integration

FAULTS = [429, 503, "cut", "cut later"]
CALL = mcp_types.CallToolRequest(params=ADD)


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    for name, seconds in {"_FIRST_DELAY_S": 0.02, "_RETRY_S": 0.1, "_LONG_RETRY_S": 0.2}.items():
        monkeypatch.setattr(http_rules, name, seconds)
    for module in (http_mcp, http_a2a):
        monkeypatch.setattr(module, "_PAUSE_S", 0.02)


class Proxy:
    """Gives each step the `faults` that are listed for it. "cut later" lets the server begin its response."""

    def __init__(self, app):
        self.app, self.faults, self.passed, self.cuts = app, {}, Counter(), {}

    async def __call__(self, scope, receive, send):
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        unread = [await receive()]
        while unread[-1].get("more_body"):
            unread.append(await receive())
        step = "resume" if b"last-event-id" in dict(scope["headers"]) else scope["method"]
        if body := b"".join(each.get("body", b"") for each in unread):
            step = json.loads(body).get("method", "reply")
        fault = self.faults[step].pop(0) if self.faults.get(step) else None
        if fault == "cut":
            return scope["cut"]()
        if isinstance(fault, int):
            return await Response(status_code=fault)(scope, receive, send)

        async def read():
            return unread.pop(0) if unread else await receive()

        async def write(message):
            await send(message)
            if fault:
                scope["cut"]()

        self.passed[step] += 1
        self.cuts[step] = scope["cut"]
        await (fault if callable(fault) else self.app)(scope, read, send if callable(fault) else write)


class Events(EventStore):
    def __init__(self):
        self.kept = []

    async def store_event(self, stream_id, message):
        self.kept.append((stream_id, message))
        return str(len(self.kept) - 1)

    async def replay_events_after(self, last_event_id, send_callback):
        stream_id = self.kept[int(last_event_id)][0]
        for number, (stream, message) in enumerate(self.kept):
            if number > int(last_event_id) and stream == stream_id and message is not None:
                await send_callback(EventMessage(message, str(number)))
        return stream_id


def server_with_subscriptions():
    async def accept(*_):
        return mcp_types.EmptyResult()

    server = make_server([])
    server._lowlevel_server.add_request_handler("resources/subscribe", mcp_types.RequestParams, accept)
    return server


@asynccontextmanager
async def behind_proxy(meshes, **options):
    proxy = Proxy(server_with_subscriptions().streamable_http_app(**options))
    async with listening(proxy) as port:
        mesh = await member_with(meshes, port, "/mcp")
        await until(lambda: proxy.passed["GET"] and proxy.passed["tools/list"])
        proxy.passed.clear()
        yield mesh, proxy


def client_of(mesh, news=None, callback=elicit):
    async def on_message(message):
        if news is not None:
            news.append(message.method)

    return Client(mesh.mcp_transport("a"), mode="legacy", elicitation_callback=callback, message_handler=on_message)


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_session_outlives_one_fault_at_each_step(meshes, fault):
    async with behind_proxy(meshes) as (mesh, proxy):
        for step in ("initialize", "notifications/initialized", "GET", "resources/subscribe", "prompts/list", "reply"):
            proxy.faults, news = {step: [fault]}, []
            proxy.passed.clear()
            async with client_of(mesh, news) as client:
                await client.session.send_request(
                    mcp_types.SubscribeRequest(params={"uri": "note://a"}), mcp_types.EmptyResult
                )
                assert (await client.list_prompts()).prompts
                assert (await client.call_tool("ask")).content[0].text == "Ann"
                await until(lambda: proxy.passed["GET"] > (step == "GET" and fault == "cut later"))  # noqa: B023
                assert (proxy.faults[step], proxy.passed["tools/call"]) == ([], 1)


@pytest.mark.parametrize("fault", FAULTS)
async def test_the_newer_protocol_outlives_a_fault_of_its_first_request(meshes, fault):
    async with behind_proxy(meshes) as (mesh, proxy):
        proxy.faults["server/discover"] = [fault]
        async with Client(mesh.mcp_transport(), elicitation_callback=elicit) as client:
            assert (await client.call_tool("a_welcome")).content[0].text == "Welcome Ann"
        assert not proxy.faults["server/discover"]


@pytest.mark.parametrize("fault", [*FAULTS, 500, *(RedirectResponse("/mcp", status) for status in (301, 302, 303))])
async def test_a_call_is_repeated_only_if_it_cannot_have_run(meshes, fault):
    async with behind_proxy(meshes) as (mesh, proxy):
        proxy.faults["tools/call"] = [fault, None]
        [outcome] = await asyncio.gather(mesh.call("a", "tools/call", ADD), return_exceptions=True)
        assert (isinstance(outcome, RpcError), len(proxy.faults["tools/call"])) == (fault != 429, fault != 429)
        assert fault == 429 or outcome.data == {"may_have_run": True}


async def test_a_call_follows_the_redirect_that_the_handshake_got(meshes):
    app = make_server([]).streamable_http_app()
    moved = RedirectResponse("/mcp", 301)
    async with listening(lambda scope, *rest: (moved if scope.get("path") == "/old" else app)(scope, *rest)) as port:
        assert (await (await member_with(meshes, port, "/old")).call("a", "tools/call", ADD))["content"]


@pytest.mark.parametrize("status", [200, 401, 403, 410])
async def test_a_session_is_restored_however_it_expires(meshes, status):
    expired = JSONResponse({"jsonrpc": "2.0", "id": None, "error": {"code": 1, "message": "Session not found"}}, status)
    async with behind_proxy(meshes) as (mesh, proxy), client_of(mesh) as client:
        proxy.faults = {"tools/call": [expired], "ping": [expired], "tools/list": [expired] * 2}
        [outcome] = await asyncio.gather(
            client.session.send_request(CALL, mcp_types.CallToolResult), return_exceptions=True
        )
        assert isinstance(outcome, MCPError) == (status == 200)  # with which it may have run
        proxy.faults.clear()
        await client.call_tool(**ADD)
        assert proxy.passed["initialize"] >= 2


def stream_of(*parts):
    """Return a response with these texts, and pauses for the numbers."""

    async def body():
        for each in parts:
            yield each if isinstance(each, str) else await asyncio.sleep(each, "")

    return StreamingResponse(body(), media_type="text/event-stream")


@pytest.mark.parametrize("resumed", [[Response("text"), None], [stream_of()] * 99, [stream_of(99)]])
async def test_a_call_ends_if_its_stream_is_not_replayed(meshes, monkeypatch, resumed):
    monkeypatch.setattr(http_mcp, "_SILENCE_S", 0.1 if len(resumed) == 1 else 999)
    async with behind_proxy(meshes) as (mesh, proxy):
        proxy.faults = {"tools/call": [stream_of("id: 1\ndata:\n\n"), None], "resume": list(resumed)}
        with pytest.raises(RpcError, match="cut before a result"):
            await mesh.call("a", "tools/call", ADD)
        assert proxy.faults["tools/call"] == [None]


@pytest.mark.parametrize("is_polled", [False, True])
async def test_a_slow_tool_outlasts_the_limit_if_the_server_replays_or_is_polled(meshes, monkeypatch, is_polled):
    monkeypatch.setattr(http_mcp, "_SILENCE_S", 0.5)
    result = 'data: {"jsonrpc": "2.0", "id": "x", "result": {}}\n\n'
    first = stream_of("retry: 1\nid: 1\ndata:\n\n" if is_polled else "id: 1\ndata:\n\n")
    empty_polls = [stream_of()] * 15 if is_polled else []
    resumed = [*empty_polls, stream_of("" if is_polled else "id: 2\ndata:\n\n", 0.7, result)]
    async with behind_proxy(meshes) as (mesh, proxy):
        proxy.faults = {"tools/call": [first], "resume": resumed}
        session = await mesh.agents.open_session("a")
        await session.send(json.dumps({"jsonrpc": "2.0", "id": "x", "method": "tools/call", "params": ADD}).encode())
        assert json.loads(await session.receive())["result"] == {}


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_cut_response_is_resumed(meshes, fault):
    async def cut_and_answer(*_):
        proxy.faults["resume"] = [fault]
        proxy.cuts["tools/call"]()
        return await elicit()

    async with (
        behind_proxy(meshes, event_store=Events(), retry_interval=20) as (mesh, proxy),
        client_of(mesh, callback=cut_and_answer) as client,
    ):
        assert (await client.call_tool("ask")).content[0].text == "Ann"
        assert (proxy.faults["resume"], proxy.passed["tools/call"]) == ([], 1)


@pytest.mark.parametrize("faults", [[503] * 99, ["cut"] * 99, [403]], ids=lambda faults: str(faults[0]))
async def test_a_call_ends_if_the_reply_to_its_question_does_not_arrive(meshes, faults):
    async with behind_proxy(meshes) as (mesh, proxy), client_of(mesh) as client:
        proxy.faults["reply"] = list(faults)
        with pytest.raises(MCPError, match="cannot be delivered"):
            await client.call_tool("ask")
        await until(lambda: proxy.passed["notifications/cancelled"])
        assert (await client.call_tool(**ADD)).content[0].text == "3"


@pytest.mark.parametrize("refusals", [[], [409], [401], [503] * 99], ids=lambda refusals: str(refusals[:1]))
async def test_the_client_is_told_of_a_gap_in_its_notifications(meshes, refusals):
    news = []
    async with behind_proxy(meshes) as (mesh, proxy), client_of(mesh, news) as client:
        await until(lambda: proxy.passed["GET"])
        await client.call_tool(**ADD)
        proxy.faults["GET"] = list(refusals)
        proxy.cuts["GET"]()
        await until(lambda: "notifications/tools/list_changed" in news)
        proxy.faults.clear()
        await until(lambda: proxy.passed["GET"] > 1)
        assert proxy.passed["initialize"] == 1


async def test_a_cut_subscription_of_the_newer_protocol_goes_on(meshes):
    async with (
        behind_proxy(meshes) as (mesh, proxy),
        Client(mesh.mcp_transport("a")) as client,
        client.listen(tools_list_changed=True) as events,
    ):
        proxy.faults["subscriptions/listen"] = [503]
        proxy.cuts["subscriptions/listen"]()
        await anext(events)
        assert proxy.passed["subscriptions/listen"] == 2


@pytest.mark.parametrize("path", ["/mcp", "/sse"])
async def test_an_idle_subscription_is_restored_after_a_restart(meshes, path):
    def app():
        server = server_with_subscriptions()
        return Proxy(server.sse_app() if path == "/sse" else server.streamable_http_app())

    news, subscribe = [], mcp_types.SubscribeRequest(params={"uri": "note://a"})
    async with AsyncExitStack() as first:
        port = await first.enter_async_context(listening(app(), free_port()))
        async with client_of(await member_with(meshes, port, path), news) as client:
            await client.session.send_request(subscribe, mcp_types.EmptyResult)
            await first.aclose()
            (proxy := app()).faults["resources/subscribe"] = [503] * 6
            async with listening(proxy, port):
                await until(lambda: proxy.passed["resources/subscribe"])
                await until(lambda: "notifications/resources/updated" in news)
                assert (await client.call_tool("ask")).content[0].text == "Ann"


@pytest.mark.parametrize("refusal", [404, Response("no such session_id argument", 400)], ids=["404", "400"])
async def test_a_refusal_that_looks_like_an_expiry_costs_no_session(meshes, refusal):
    async with behind_proxy(meshes) as (mesh, proxy):
        proxy.faults["tools/call"] = [refusal, None]
        with pytest.raises(RpcError, match="HTTP 40"):
            await mesh.call("a", "tools/call", ADD)
        assert (proxy.passed["initialize"], proxy.faults["tools/call"]) == (0, [None])


@asynccontextmanager
async def a2a_behind_proxy(meshes, card_fault=None):
    card = types.AgentCard(name="Writer", capabilities={"streaming": True})
    card.supported_interfaces.add(url="http://inner.invalid/rpc/", protocol_binding="JSONRPC", protocol_version="1.0")
    handler = DefaultRequestHandler(executor := Executor(), InMemoryTaskStore(), card)
    proxy = Proxy(Starlette(routes=create_agent_card_routes(card) + create_jsonrpc_routes(handler, "/rpc")))
    proxy.faults["GET"] = [card_fault]
    async with listening(proxy) as port:  # each call is redirected, to the path without its slash
        yield await member_with(meshes, port, "", type="a2a"), proxy, executor
    await handler.aclose()


@pytest.mark.parametrize("fault", FAULTS)
async def test_a2a_repeats_only_what_does_no_work_or_cannot_have_run(meshes, fault):
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hi"}]}
    async with a2a_behind_proxy(meshes, fault) as (mesh, proxy, executor):
        assert not mesh.agents.details()["server"]["a"].failure
        executor.go_on.set()
        task = (await mesh.call("a", "SendMessage", {"message": message}))["task"]
        proxy.faults = {"GetTask": [None, fault], "SendMessage": [None, fault, None]}
        assert (await mesh.call("a", "GetTask", {"id": task["id"]}))["id"] == task["id"]
        [outcome] = await asyncio.gather(mesh.call("a", "SendMessage", {"message": message}), return_exceptions=True)
        assert (isinstance(outcome, RpcError), len(proxy.faults["SendMessage"])) == (fault != 429, fault != 429)


@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_cut_a2a_stream_goes_on_with_its_task(meshes, has_ended):
    async with a2a_behind_proxy(meshes) as (mesh, proxy, executor):
        client = mesh.a2a_factory().create(await mesh.a2a_card("a"))
        events = client.send_message(types.SendMessageRequest(message=new_text_message("hi", role=types.ROLE_USER)))
        await anext(events)
        proxy.faults["SubscribeToTask"] = [*[503] * 8, None, "cut later", stream_of()]
        proxy.cuts["SendStreamingMessage"]()
        if not has_ended:
            await anext(events)
        executor.go_on.set()
        last = [event async for event in events][-1]
        assert types.TASK_STATE_COMPLETED in (last.status_update.status.state, last.task.status.state)
        assert proxy.passed["SendStreamingMessage"] == 2  # with its redirect


async def test_an_a2a_stream_that_ends_before_its_task_fails(meshes, monkeypatch):
    monkeypatch.setattr(http_a2a, "_RESUME_S", 0.1)
    working = {"jsonrpc": "2.0", "id": 1, "result": {"task": {"id": "1", "status": {"state": "TASK_STATE_WORKING"}}}}
    async with a2a_behind_proxy(meshes) as (mesh, proxy, _):
        proxy.faults["SendStreamingMessage"] = [stream_of(f"data: {json.dumps(working)}\n\n")]
        proxy.faults["SubscribeToTask"] = [stream_of()] * 99
        client = mesh.a2a_factory().create(await mesh.a2a_card("a"))
        events = client.send_message(types.SendMessageRequest(message=new_text_message("hi", role=types.ROLE_USER)))
        await anext(events)
        with pytest.raises(Exception, match="ended before its task"):
            await anext(events)
