"""Both sides of every decision about HTTP."""

from __future__ import annotations

import asyncio
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, busy, make_manager, manager_for, outcome

from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    CircuitState,
    ConnectionPoolError,
    PooledConnectionManager,
)
from tests.servers.misbehaviour import FLAWLESS, WHOLE
from tests.servers.scripted import ScriptedServer, Step, answer, forever, hang, json_answer, request, reset, send

NOT_FOUND: list[Step] = [forever(request(), send(json_answer(b'{"detail": "no"}', 404)))]
MOVED: list[Step] = [
    request(),
    send(answer(status=302, headers={"Location": "/there"})),
    forever(request(), send(WHOLE)),
]
V1_2 = {"compat": "v1.2"}


@pytest.mark.parametrize("of_manager", [{}, V1_2])
async def test_decision_result_of_a_request(of_manager: dict[str, Any]) -> None:
    answers = [json_answer(b"[1]"), json_answer(b""), answer(b"text"), answer(status=204, content_length=None)]
    steps = [step for each in answers for step in (request(), send(each))]
    with ScriptedServer(steps) as server:
        async with manager_for(server.url, of_manager) as manager:
            assert [await manager.get(PEER, "/") for _ in answers] == [[1], None, "text", ""]


async def test_decision_result_raise_for_status() -> None:
    with ScriptedServer(NOT_FOUND) as server:
        async with manager_for(server.url) as manager:
            assert await outcome(manager.get(PEER, "/")) == "StatusError"
            assert (await manager.request_full(PEER, "GET", "/")).status == 404
            with pytest.raises(aiohttp.ClientResponseError, match="404"):
                await manager.get(PEER, "/", read_response=False)
            async with await manager.get(PEER, "/", read_response=False, raise_for_status=False) as streamed:
                assert streamed.status == 404
            with pytest.raises(aiohttp.ClientResponseError):
                await manager.request_full(PEER, "GET", "/", raise_for_status=True)
        async with manager_for(server.url, {"raise_for_status": True}) as manager:
            with pytest.raises(aiohttp.ClientResponseError) as raised:
                await manager.get(PEER, "/")
            assert raised.value.status == 404
            assert await manager.get(PEER, "/", raise_for_status=False) == {"detail": "no"}
            assert (await manager.get_metrics(PEER))["successful_requests"] == 2  # the peer has answered
            assert manager._circuit_breakers[PEER].failure_count == 0


@pytest.mark.parametrize("of_manager", [{}, V1_2])
async def test_decision_server_error(of_manager: dict[str, Any]) -> None:
    with ScriptedServer([forever(request(), send(answer(b"why", 503, {"X-Reason": "load"})))]) as server:
        async with manager_for(server.url, of_manager) as manager:
            with pytest.raises(aiohttp.ClientError, match=r"^Server error: 503$") as raised:
                await manager.get(PEER, "/")
            error: Any = raised.value
            assert (error.status, error.headers["x-reason"], error.body) == (503, "load", b"why")


@pytest.mark.parametrize(
    ("of_manager", "sent"),
    [({}, 2), ({"retry_timeouts": False}, 1), (V1_2, 1), ({**V1_2, "retry_timeouts": True}, 2)],
)
async def test_decision_total_timeout(delays: Delays, of_manager: dict[str, Any], sent: int) -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url, of_manager, max_retries=2, total_timeout=0.03) as manager:
            with pytest.raises(asyncio.TimeoutError):
                await manager.get(PEER, "/")
            assert len(delays.waited) + 1 == sent  # the server's thread may not see a request in so short a time


@pytest.mark.parametrize(
    ("of_manager", "sent"),
    [({}, 1), ({"retry_non_idempotent": True}, 2), (V1_2, 2), ({**V1_2, "retry_non_idempotent": False}, 1)],
)
@pytest.mark.parametrize("method", ["POST", "PATCH"])
@pytest.mark.parametrize("failing", [busy(), [request(), reset()]], ids=["503", "reset"])
async def test_decision_post_retry(
    delays: Delays, failing: list[Step], method: str, of_manager: dict[str, Any], sent: int
) -> None:
    with ScriptedServer(failing) as server:
        async with manager_for(server.url, of_manager, max_retries=2) as manager:
            assert await outcome(manager.request(PEER, method, "/")) in ("ServerError", "PeerReset")
            assert len(server.requests) == sent


@pytest.mark.parametrize("of_manager", [{"retry_jitter": 0}, V1_2])
async def test_decision_back_off_without_jitter(delays: Delays, of_manager: dict[str, Any]) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, of_manager, max_retries=7, failure_threshold=100) as manager:
            await outcome(manager.get(PEER, "/"))
            assert delays.waited == [1.0, 2.0, 4.0, 8.0, 16.0, 30.0]


async def test_decision_back_off_with_jitter(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=7) as manager:
            await outcome(manager.get(PEER, "/"))
    for plain, waited in zip([1.0, 2.0, 4.0, 8.0, 16.0, 30.0], delays.waited, strict=True):
        assert plain * 0.8 <= waited <= plain * 1.2


@pytest.mark.parametrize(
    ("of_manager", "failures"),
    [({}, 1), ({"breaker_per_attempt": True}, 3), (V1_2, 3), ({**V1_2, "breaker_per_attempt": False}, 1)],
)
async def test_decision_breaker_accounting(delays: Delays, of_manager: dict[str, Any], failures: int) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, of_manager, max_retries=3) as manager:
            await outcome(manager.get(PEER, "/"))
            assert manager._circuit_breakers[PEER].failure_count == failures
            assert len(server.requests) == 3


@pytest.mark.parametrize("of_manager", [{}, {"breaker_per_attempt": True}])
async def test_decision_breaker_accounting_of_answers_and_cancelled_requests(of_manager: dict[str, Any]) -> None:
    with ScriptedServer([request(), hang()], NOT_FOUND) as server:
        async with manager_for(server.url, of_manager) as manager:
            breaker = manager._circuit_breakers[PEER]
            breaker.failure_count = 2
            asking = asyncio.create_task(manager.get(PEER, "/"))
            await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
            asking.cancel()
            assert await asyncio.wait([asking])
            assert breaker.failure_count == 2
            await outcome(manager.get(PEER, "/"))
            assert breaker.failure_count == 0


@pytest.mark.parametrize(("of_manager", "admitted"), [({}, 3), (V1_2, 4)])
async def test_decision_half_open_admission(of_manager: dict[str, Any], admitted: int) -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url, of_manager, failure_threshold=1, recovery_timeout=0.01) as manager:
            breaker = manager._circuit_breakers[PEER]
            breaker.record_failure_now()
            await asyncio.sleep(0.03)
            asking = [asyncio.create_task(manager.get(PEER, "/"))]
            await asyncio.sleep(0)
            breaker.recovery_timeout = 30.0
            asking += [asyncio.create_task(manager.get(PEER, "/")) for _ in range(7)]
            await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == admitted)
            assert (await manager.get_metrics(PEER))["circuit_breaks"] == 8 - admitted
            for each in asking:
                each.cancel()
            refused = await asyncio.gather(*asking, return_exceptions=True)
            assert [type(each) for each in refused].count(CircuitBreakerOpenError) == 8 - admitted


async def test_decision_breaker_alone() -> None:
    async with manager_for("http://h", half_open_max_calls=2) as manager:
        breaker = manager._circuit_breakers[PEER]
        breaker.state = CircuitState.HALF_OPEN
        assert (breaker._in_flight, breaker.failure_count, breaker.success_count) == (0, 0, 0)
        assert await breaker.can_execute()
        assert breaker._in_flight == 1
        await breaker.record_success()
        await breaker.record_success()
        assert await manager.get_circuit_states() == {PEER: "closed"}


async def test_with_compat_max_retries_is_read_for_each_request() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url, V1_2) as manager:
            assert await manager.get(PEER, "/") == OK
            manager._pools[PEER].max_retries = 0
            with pytest.raises(ConnectionPoolError):
                await manager.get(PEER, "/")
    assert len(server.requests) == 1


@pytest.mark.parametrize("more", [{}, {"breaker_per_attempt": False}])
async def test_decision_no_retries(more: dict[str, Any]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url, more, max_retries=0) as manager:
            assert await manager.get(PEER, "/") == OK
        async with manager_for(server.url, {**V1_2, **more}, max_retries=0) as manager:
            with pytest.raises(ConnectionPoolError):
                await manager.get(PEER, "/")
            assert len(server.requests) == 1


@pytest.mark.parametrize("of_manager", [{}, V1_2])
async def test_decision_path_without_a_slash(of_manager: dict[str, Any]) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url + "/base/", of_manager) as manager:
            await manager.get(PEER, "path")
            await manager.get(PEER, "/path")
            await manager.get(PEER, "path", cookies={"a": "b"})
            assert {each.target for each in server.requests} == {"/base/path"}


@pytest.mark.parametrize(
    ("of_manager", "method", "options", "methods"),
    [
        ({}, "GET", {}, ["GET", "GET"]),
        ({}, "HEAD", {}, ["HEAD", "HEAD"]),
        ({}, "PUT", {}, ["PUT", "PUT"]),
        ({}, "POST", {}, ["POST", "GET"]),
        ({}, "GET", {"allow_redirects": False}, ["GET"]),
        (V1_2, "POST", {}, ["POST", "GET"]),
        (V1_2, "POST", {"allow_redirects": False}, ["POST"]),
    ],
)
async def test_decision_redirects(of_manager: Any, method: str, options: Any, methods: list[str]) -> None:
    moved = MOVED
    if method == "HEAD":
        moved = [*MOVED[:2], forever(request(), send(answer(headers={}, content_length=None)))]
    with ScriptedServer(moved) as server:
        async with manager_for(server.url, of_manager) as manager:
            await manager.request(PEER, method, "/", **options)
            assert [each.method for each in server.requests] == methods


@pytest.mark.parametrize("of_manager", [{"ignore_unknown_options": True}, V1_2])
async def test_decision_unknown_keywords(of_manager: dict[str, Any]) -> None:
    async with make_manager(**of_manager) as manager:
        assert manager.register_peer(PEER, "http://h", no_such_option=1).peer_id == PEER
    async with make_manager(**{**of_manager, "ignore_unknown_options": False}) as manager:
        with pytest.raises(TypeError, match="no_such_option"):
            manager.register_peer(PEER, "http://h", no_such_option=1)


async def test_decision_private_maps_are_live() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with make_manager() as manager:
            maps: list[Any] = [manager._pools, manager._circuit_breakers, manager._metrics, manager._sessions]
            assert [len(each) for each in maps] == [0] * 4
            manager.register_peer(PEER, server.url, max_connections=3)
            await manager.get(PEER, "/")
            assert [(len(each), PEER in each, list(each)) for each in maps] == [(1, True, [PEER])] * 4
            assert [each.get("other") for each in maps] == [None] * 4
            assert manager._pools[PEER].max_connections == 3
            manager._metrics[PEER].record_retry()
            assert (await manager.get_metrics(PEER))["retry_count"] == 1
            await manager._circuit_breakers[PEER].record_failure()
            assert manager._circuit_breakers[PEER].failure_count == 1


async def test_decision_exception_hierarchy() -> None:
    async with manager_for("http://h") as manager:
        manager._circuit_breakers[PEER].state = CircuitState.OPEN
        manager._circuit_breakers[PEER].recovery_timeout = 30.0
        for caught in (ConnectionPoolError, CircuitBreakerOpenError, Exception):
            with pytest.raises(caught, match=f"Circuit breaker is OPEN for peer {PEER}"):
                await manager.get(PEER, "/")


@pytest.mark.parametrize("options", [{"compat": "v1.1"}, {"retry_jitter": 2}, {"retry_jitter": -1}])
def test_decision_options_out_of_range(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        PooledConnectionManager(**options)
