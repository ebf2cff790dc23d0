"""What an operator sees of the pools: log lines and traces."""

from __future__ import annotations

import asyncio
import logging
import re
import socket
from typing import Any
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from opentelemetry import trace
from opentelemetry.sdk import trace as sdk
from opentelemetry.sdk.trace import sampling
from pool_managers import OK, PEER, Delays, busy, manager_for, outcome
from waiting import until

from peercore.base.log_throttle import LogThrottle
from peercore.pool import failure_log
from peercore.services.connection_pool import CircuitBreaker, WebSocketConnectionPool
from peercore.services.websocket_transport import WebSocketClient
from tests.servers.misbehaviour import FLAWLESS
from tests.servers.scripted import ScriptedServer, answer, forever, hang, request, respond, send

PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
BY_PATH = [forever(respond(lambda request: answer(status=int(request.target[1:4]))))]


@pytest.fixture(autouse=True)
def now(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The time of fresh throttles, which admit three lines a minute."""
    now = [0.0]
    for name in ("_retries", "_probes", "_outages"):
        monkeypatch.setattr(failure_log, name, LogThrottle(3, 60.0, lambda: now[0]))
    return now


async def test_retries_are_logged_throttled_and_without_secrets(
    delays: Delays, caplog: pytest.LogCaptureFixture, now: list[float]
) -> None:
    with ScriptedServer(busy()) as server:
        url = server.url.replace("//", "//me:hunter2@")
        async with manager_for(url, {"retry_jitter": 0}, max_retries=6, failure_threshold=2) as manager:
            for _ in range(2):
                await outcome(manager.get(PEER, "/hunter2?key=hunter2", headers={"X-Key": "hunter2"}))
                now[0] += 60
    first = "Attempt 1 of a GET request to peer peer failed (ServerError, status 503): retrying in 1.0 s"
    opened = "Circuit breaker is now OPEN for peer peer"
    assert caplog.messages[::3] == [first, f"{first} (2 similar lines were suppressed)", opened]
    assert "hunter2" not in repr([vars(record) for record in caplog.records])


@pytest.mark.parametrize("of_manager", [{}, {"compat": "v1.2"}])
async def test_each_change_of_a_breaker_is_logged_once(
    caplog: pytest.LogCaptureFixture, of_manager: dict[str, Any]
) -> None:
    caplog.set_level(logging.INFO, "services.connection_pool")
    with ScriptedServer(BY_PATH) as server:
        async with manager_for(server.url, of_manager, failure_threshold=2, recovery_timeout=0) as manager:
            for status in [503] * 3 + [200] * 5:
                await outcome(manager.get(PEER, f"/{status}"))
    states = ["OPEN", "HALF_OPEN", "OPEN", "HALF_OPEN", "CLOSED"]
    assert caplog.messages == [f"Circuit breaker is now {state} for peer peer" for state in states]
    assert [record.levelname for record in caplog.records] == ["WARNING"] + ["INFO"] * 4


async def test_a_breaker_outside_a_pool_logs_too(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "services.connection_pool")
    breaker = CircuitBreaker(1, 0, 1)
    await breaker.record_failure()
    await breaker.can_execute()
    await breaker.record_success()
    assert caplog.messages == [f"Circuit breaker is now {state}" for state in ("OPEN", "HALF_OPEN", "CLOSED")]


async def test_a_websockets_breaker_names_its_peer(caplog: pytest.LogCaptureFixture) -> None:
    pool = WebSocketConnectionPool()
    pool.register_peer("bob", "ws://127.0.0.1/", failure_threshold=1)
    await outcome(pool.accept_connection("bob", AsyncMock(accept=AsyncMock(side_effect=OSError))))
    assert caplog.messages == ["Circuit breaker is now OPEN for peer bob"]


@pytest.mark.parametrize("rest", ["?token=hunter2", "/ws?token=hunter2", "/ws?user=a@b.example&key=hunter2"])
@pytest.mark.parametrize("location", [None, "/again?key=hunter2", "ftp://127.0.0.1/?key=hunter2"])
async def test_a_websockets_token_is_in_no_log_line_and_no_error(
    caplog: pytest.LogCaptureFixture, rest: str, location: str | None
) -> None:
    caplog.set_level(logging.INFO)
    redirect = answer(status=307, headers={"Location": location or ""})
    with ScriptedServer([forever(respond(lambda _: redirect))]) as server, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        origin = server.url.replace("http", "ws") if location else f"ws://127.0.0.1:{refusing.getsockname()[1]}"
        async with WebSocketConnectionPool() as pool:
            pool.register_peer("bob", origin + rest)
            with pytest.raises(aiohttp.ClientError) as raised:
                await pool.connect("bob")
        client = WebSocketClient(origin.replace("//", "//me:hunter2@") + rest, "alice")
        assert not await client.connect()
    assert f"peer bob at {origin}" in caplog.text
    assert f"Cannot connect to {origin}" in caplog.text
    assert "hunter2" not in f"{caplog.text} {raised.value} {client}"


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The spans that have ended, under a provider that lasts for one test."""
    ended: list[Any] = []
    provider, processor = sdk.TracerProvider(shutdown_on_exit=False), sdk.SpanProcessor()
    processor.on_end = ended.append
    provider.add_span_processor(processor)
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", provider)
    return ended


@pytest.mark.parametrize("options", [{}, {"max_headers": 99}], ids=["natively", "through aiohttp"])
async def test_a_request_continues_the_callers_trace(spans: list[Any], options: dict[str, Any]) -> None:
    headers = {"X-Own": "1"}
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            with trace.get_tracer("test").start_as_current_span("order"):
                await manager.post(PEER, "/?key=secret", headers=headers, **options)
                await manager.submit(PEER, "POST", "/", params={"key": "secret"}, headers=headers, **options)
                await manager.get(PEER, "/", headers={"TraceParent": PARENT}, **options)
    (*clients, order), (*traced, own) = spans, server.requests
    for span, sent in zip(clients, traced, strict=True):
        assert sent.headers["traceparent"].startswith(f"00-{order.context.trace_id:032x}-{span.context.span_id:016x}")
        assert (sent.headers["x-own"], span.parent.span_id) == ("1", order.context.span_id)
        assert dict(span.attributes) == {
            "http.request.method": "POST",
            "peer.service": PEER,
            "server.address": "127.0.0.1",
            "server.port": server.port,
            "url.full": f"{server.url}/?key=REDACTED",
            "http.response.status_code": 200,
        }
    assert (own.headers["traceparent"], own.head.lower().count(b"traceparent")) == (PARENT, 1)
    assert headers == {"X-Own": "1"}


class SamplesEveryChild(sampling.ParentBased):
    def should_sample(self, *arguments: Any, **keywords: Any) -> Any:
        return sampling.ALWAYS_ON.should_sample(*arguments, **keywords)


@pytest.mark.parametrize("options", [{}, {"max_headers": 99}], ids=["natively", "through aiohttp"])
@pytest.mark.parametrize(
    ("sampler", "is_skipped"),
    [
        (None, True),
        (sampling.ParentBasedTraceIdRatio(0.5), True),
        (sampling.ALWAYS_ON, False),
        (sampling.ParentBased(sampling.DEFAULT_ON, remote_parent_not_sampled=sampling.ALWAYS_ON), False),
        (SamplesEveryChild(sampling.ALWAYS_OFF), False),
    ],
)
async def test_a_trace_that_is_not_sampled_gets_no_span_if_the_sampler_follows_it(
    monkeypatch: pytest.MonkeyPatch, delays: Delays, options: dict[str, Any], sampler: Any, is_skipped: bool
) -> None:
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", sdk.TracerProvider(sampler, shutdown_on_exit=False))
    context = trace.SpanContext(1, 2, is_remote=True, trace_state=trace.TraceState([("vendor", "x")]))
    with ScriptedServer(busy()) as server, trace.use_span(trace.NonRecordingSpan(context)):
        async with manager_for(server.url, max_retries=2) as manager:
            await outcome(manager.get(PEER, "/", **options))
    first, retry = (each.headers for each in server.requests)
    assert (first["traceparent"], first["tracestate"]) == (retry["traceparent"], "vendor=x")
    assert first["traceparent"].startswith(f"00-{1:032x}-")
    assert first["traceparent"].endswith(f"-{2:016x}-00" if is_skipped else "-01")


@pytest.mark.parametrize(
    ("path", "params", "shown"),
    [
        ("", None, "/"),
        ("orders/a@b#secret", None, "/orders/a@b"),
        ("/?key=secret==&secret", {"a&b": ["secret", 1]}, "/?key=REDACTED&REDACTED&a%26b=REDACTED&a%26b=REDACTED"),
        ("/", "to=secret@example.org", "/?to=REDACTED"),
    ],
)
async def test_a_spans_url_has_no_secrets(spans: list[Any], path: str, params: Any, shown: str) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url.replace("//", "//shop:secret@") + "/bot@secret/") as manager:
            await manager.get(PEER, path, params=params)
    assert [span.attributes["url.full"] for span in spans] == [server.url + shown]


async def test_a_single_post_is_traced(spans: list[Any]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(f"{server.url}/hooks/?key=secret") as manager:
            await manager._post_once(PEER, b"{}")
    assert [span.attributes["url.full"] for span in spans] == [f"{server.url}/"]
    assert "traceparent" in server.requests[0].headers


@pytest.mark.parametrize(
    ("url", "unix_socket", "expected"),
    [
        ("http://localhost", "/nowhere.sock", {"server.address": "/nowhere.sock", "url.full": "http://localhost/"}),
        ("http://shop:se/cret@127.0.0.1:1", None, {}),
    ],
)
async def test_a_span_of_a_peer_without_a_port(spans: list[Any], url: str, unix_socket: Any, expected: Any) -> None:
    async with manager_for(url, unix_socket=unix_socket) as manager:
        await outcome(manager.get(PEER, "/"))
    (span,) = spans
    assert {name: value for name, value in span.attributes.items() if name.startswith(("server", "url"))} == expected


async def test_a_traced_submit_still_starts_at_once(spans: list[Any]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            batch = [1]
            sent = manager.submit(PEER, "POST", "/", json=batch)
            batch.clear()
            await sent
    assert ([each.body for each in server.requests], len(spans)) == ([b"[1]"], 1)


async def test_a_failed_requests_span_has_its_status(spans: list[Any]) -> None:
    with ScriptedServer(BY_PATH) as server:
        async with manager_for(server.url) as manager:
            with pytest.raises(aiohttp.ClientResponseError):
                await manager.get(PEER, "/404", raise_for_status=True)
    assert [span.attributes["error.type"] for span in spans] == ["404"]


@pytest.mark.usefixtures("both_paths")
@pytest.mark.parametrize("sampled", [True, False])
async def test_a_retry_belongs_to_the_same_span_and_keeps_the_tracestate(
    spans: list[Any], delays: Delays, sampled: bool
) -> None:
    state = trace.TraceState([("vendor", "a:1")])
    parent = trace.NonRecordingSpan(trace.SpanContext(7, 8, True, trace.TraceFlags(sampled), state))
    with ScriptedServer([request(), send(answer(status=503)), *FLAWLESS], FLAWLESS) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            with trace.use_span(parent):
                assert await manager.get(PEER, "/") == OK
                assert await manager.get(PEER, "/", headers={"TraceState": "own=1"}) == OK
    first, retry, own = [(each.headers["traceparent"], each.headers["tracestate"]) for each in server.requests]
    assert first == retry
    assert re.fullmatch(f"00-{7:032x}-[0-9a-f]{{16}}-0{sampled:d}", first[0])
    assert (first[1], own[1], own[0] != first[0]) == ("vendor=a:1", "own=1", sampled)
    assert [span.attributes["http.response.status_code"] for span in spans] == [200, 200] * sampled


@pytest.mark.usefixtures("both_paths")
async def test_a_cancelled_request_ends_its_span(spans: list[Any]) -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url) as manager:
            call = asyncio.ensure_future(manager.get(PEER, "/"))
            await until(lambda: server.requests)
            call.cancel()
            await asyncio.wait([call])
            assert [(span.status.is_ok, "http.response.status_code" in span.attributes) for span in spans] == [
                (True, False)
            ]


@pytest.mark.usefixtures("both_paths")
async def test_a_samplers_error_reaches_the_caller_and_frees_the_permit(spans: list[Any]) -> None:
    trace.get_tracer_provider().sampler = Mock(should_sample=Mock(side_effect=LookupError))
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            assert await outcome(manager.get(PEER, "/")) == "LookupError"
            assert (server.requests, manager._circuit_breakers[PEER]._in_flight) == ([], 0)


async def test_a_spans_context_replaces_a_default_header(spans: list[Any]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url, headers={"TraceParent": PARENT}) as manager:
            await manager.get(PEER, "/")
    assert server.requests[0].headers["traceparent"].split("-")[2] == f"{spans[0].context.span_id:016x}"


async def test_without_a_provider_a_request_stays_on_the_fast_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("peercore.pool.manager.read_call")
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == OK
    assert "traceparent" not in server.requests[0].headers


@pytest.mark.parametrize("options", [{}, {"read_response": False}, {"raise_for_status": True}, {"max_line_size": 9999}])
@pytest.mark.parametrize("status", [200, 399, 400, 503])
async def test_a_span_has_the_status_and_fails_from_400(spans: list[Any], status: int, options: Any) -> None:
    with ScriptedServer(BY_PATH) as server:
        async with manager_for(server.url) as manager:
            await outcome(manager.get(PEER, f"/{status}", **options))
    (span,) = spans
    assert span.attributes["http.response.status_code"] == status
    assert span.status.is_ok == (status < 400)
    assert span.attributes.get("error.type") == (None if status < 400 else str(status))


@pytest.mark.parametrize(("last_response", "status"), [(answer(), 200), (b"", None)])
async def test_a_span_describes_the_last_attempt(
    spans: list[Any], delays: Delays, last_response: bytes, status: int | None
) -> None:
    with ScriptedServer([respond(lambda _: answer(status=500))], [respond(lambda _: last_response)]) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            await outcome(manager.get(PEER, "/"))
    (span,) = spans
    assert span.attributes.get("http.response.status_code") == status
    assert span.status.is_ok == (status == 200)
