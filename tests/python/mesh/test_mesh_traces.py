"""A trace follows calls and streams from member to member, and through the gateway."""

import asyncio
import os
import sys
import threading

import pytest
from gateways import serving
from opentelemetry import trace
from opentelemetry.sdk import trace as sdk
from waiting import SAFETY_S, until

from peercore.base import tracing
from peercore.errors import RpcError, TaskFailed
from peercore.tasks import Task

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = f"00-{TRACE_ID}-00f067aa0ba902b7-01"
META_SERVER = """
import json, sys
for line in sys.stdin:
    assert "io.peercore" not in line
    request = json.loads(line)
    result = {
        "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "meta"}},
        "tools/list": {"tools": [{"name": "show", "inputSchema": {"type": "object"}}]},
    }.get(request["method"], {"content": [], "seen": request.get("params", {}).get("_meta")})
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
"""


@pytest.fixture
def spans(monkeypatch):
    """The spans that have ended, under a provider that lasts for one test."""

    class Keeper(sdk.SpanProcessor):
        def on_end(self, span):
            ended.append(span)

    ended, provider = [], sdk.TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(Keeper())
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    return ended


def span(name):
    return trace.get_tracer("test").start_as_current_span(name)


def path_to(name, spans):
    """Return the names and kinds of a span's ancestors and of itself."""
    by_id = {each.context.span_id: each for each in spans}
    path = [next(each for each in spans if each.name == name)]
    while path[0].parent:
        path.insert(0, by_id[path[0].parent.span_id])
    return [f"{each.kind.name} {each.name}" for each in path]


async def test_a_trace_follows_calls_and_streams_and_holds_no_payloads(meshes, spans):
    with span("start"):  # in whose context all handlers of a member run
        server = await meshes.found()
    laptop = await meshes.join(server, "laptop")

    async def outer(method, params):
        yield await server.call("inner", "look", params)

    async def inner(method, params):
        with span("work"):
            assert params == {"text": "secret"}
        raise RpcError(7, "secret")

    server.register_agent("outer", outer)
    server.register_agent("inner", inner)
    with span("root"), pytest.raises(RpcError):
        await anext(laptop.stream("server:outer", "write", {"text": "secret"}))
    hops = ["CLIENT outer/write", "SERVER outer/write", "CLIENT inner/look", "SERVER inner/look"]
    assert path_to("work", spans) == ["INTERNAL root", *hops, "INTERNAL work"]
    ours = [each for each in spans if "/" in each.name]
    assert [(each.attributes["error.type"], each.status.is_ok) for each in ours] == [("7", False)] * 4
    assert not any("secret" in each.to_json() for each in spans)


async def test_a_stream_that_is_left_ends_its_spans_and_is_not_the_readers_parent(meshes, spans):
    async def endless(method, params):
        yield 1
        await asyncio.Event().wait()

    (server := await meshes.found()).register_agent("a", endless)
    with span("root") as root:
        async for _ in server.stream("a", "m"):
            assert trace.get_current_span() is root
            break
    await until(lambda: len(spans) == 3)
    assert all(each.status.is_ok for each in spans)


@pytest.mark.parametrize("parent", [None, 7, "", "00-zz", f"{PARENT}\n", PARENT.replace(TRACE_ID, "0" * 32)])
def test_work_with_a_malformed_context_begins_a_trace(spans, parent):
    with span("other"), tracing.span("work", "CONSUMER", {}, parent):
        pass
    assert spans[0].parent is None


def test_a_context_keeps_its_state_within_a_bound(spans):
    for state, kept in (("a=b,c=d", ["a=b,c=d"]), ("a=" + "b" * 600, [])):
        with tracing.span("work", "CONSUMER", {}, f"{PARENT} {state}") as context:
            assert (context.split("-")[1], context.split()[1:]) == (TRACE_ID, kept)


async def test_a_tool_gets_the_context_in_its_meta(meshes, spans, monkeypatch):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    server.register_agent("meta", [sys.executable, "-c", META_SERVER])

    async def seen(**params):
        return (await laptop.call("show", "tools/call", {"name": "show", **params}))["seen"]

    meta = await seen(_meta={"a": 1})
    served = next(each for each in spans if each.kind.name == "SERVER").context
    assert (meta["a"], meta["traceparent"][3:52]) == (1, f"{served.trace_id:032x}-{served.span_id:016x}")
    assert await seen(_meta={"traceparent": PARENT}) == {"traceparent": PARENT}

    monkeypatch.setattr(trace, "_TRACER_PROVIDER", None)
    assert await seen() is None
    passed_on = await laptop.agents.call("show", "tools/call", {"name": "show"}, trace=PARENT)
    assert passed_on["seen"] == {"traceparent": PARENT}


@pytest.mark.integration
async def test_a_header_passes_through_the_gateway(meshes, spans):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    server.register_agent("meta", [sys.executable, "-c", META_SERVER])
    server.register_agent("echo", lambda method, params: params)
    await laptop.call("show", "tools/list")
    given = {"traceparent": PARENT, "tracestate": "a=b"}
    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}

    async with serving(laptop) as http:

        async def post(path, method, params, **headers):
            request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            return await http.post(path, json=request, headers={"accept": "application/json", **headers})

        for path, tool in (("/mcp/server/meta", "show"), ("/mcp", "meta_show")):
            session = {"mcp-session-id": (await post(path, "initialize", hello, **given)).headers["mcp-session-id"]}
            for headers, expected in ((given, given), ({"traceparent": "x"}, None)):
                response = await post(path, "tools/call", {"name": tool}, **session, **headers)
                assert response.json()["result"]["seen"] == expected
        assert (await post("/mcp/server/echo", "initialize", hello, **given)).json()["result"] == hello
        await post("/a2a/server/echo", "SendMessage", {}, **given)
    assert [f"{each.context.trace_id:032x}" for each in spans if each.name == "echo/SendMessage"] == [TRACE_ID] * 2


class Traced(Task):
    secret: str

    def process(self):
        with span(f"attempt {self.attempt}"):
            pass
        if self.attempt == 1:
            raise LookupError(self.secret)


async def test_a_trace_follows_a_job_that_has_waited_through_a_restart(meshes, spans):
    boss = await meshes.found()
    with span("request"):
        job = await boss.tasks.submit(Traced("secret"), retries=1)
    await boss.stop()
    await boss.start()
    with span("unrelated"):
        (await meshes.join(boss, "worker")).tasks.serve(Traced)
    await job.result()
    for name in ("attempt 1", "attempt 2"):
        expected = ["INTERNAL request", "PRODUCER send Traced", "CONSUMER process Traced", f"INTERNAL {name}"]
        assert path_to(name, spans) == expected
    assert [each.attributes.get("error.type") for each in spans if "process" in each.name] == ["LookupError", None]
    assert "secret" not in "".join(each.to_json() for each in spans)


async def test_each_scheduled_run_begins_its_own_trace(meshes, spans):
    def attempts():
        return [each for each in spans if each.name == "attempt 1"]

    with span("start"):
        server = await meshes.found()
        server.tasks.serve(Traced)
        server.tasks.schedule(Traced("secret"), id="traced", every=0.05)
    await until(lambda: len(attempts()) >= 3)
    await server.stop()
    assert len({each.context.trace_id for each in attempts()}) == len(attempts())
    assert path_to("attempt 1", spans)[0] == "PRODUCER send Traced"


class Ending(Task):
    how: str
    release = threading.Event()

    def process(self):
        return {
            "raises": lambda: {}["key"],
            "exits": lambda: sys.exit(3),
            "dies": lambda: os._exit(3),
            "blocks": lambda: self.release.wait(SAFETY_S),
            "sleeps": lambda: asyncio.sleep(SAFETY_S),
            "cancels": self.cancel,
            "returns junk": object,
        }[self.how]()

    async def cancel(self):
        raise asyncio.CancelledError


@pytest.mark.integration
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.linux_only("processes=True"))])
async def test_a_failed_attempt_has_its_cause_in_its_span_and_in_the_log(meshes, spans, caplog, processes):
    (boss := await meshes.found()).tasks.serve(Ending, processes=processes)
    causes = {"raises": "KeyError", "exits": "SystemExit", "cancels": "CancelledError", "returns junk": "TypeError"}
    causes |= {"dies": "ProcessDied"} if processes else {"sleeps": "TimeoutError"}
    Ending.release.clear()
    for how, cause in (causes | {"blocks": "TimeoutError"}).items():
        job = await boss.tasks.submit(Ending(how), id=how, timeout=0.01 if cause == "TimeoutError" else None)
        with pytest.raises(TaskFailed, match=cause):
            await job.result()
        assert (spans[-1].attributes["error.type"], spans[-1].status.is_ok) == (cause, False)
        assert caplog.text.count(f"Attempt 1 of the Ending job {how!r} has failed with {cause}") == 1
    Ending.release.set()
    await boss.stop()
    assert "ended span" not in caplog.text


async def test_a_frequent_failure_is_throttled_and_hides_no_other(meshes, caplog):
    (boss := await meshes.found()).tasks.serve(Ending)
    for job in [await boss.tasks.submit(Ending(how)) for how in ["raises"] * 15 + ["exits"]]:
        with pytest.raises(TaskFailed):
            await job.result()
    assert (caplog.text.count("has failed with KeyError"), caplog.text.count("has failed with SystemExit")) == (10, 1)
