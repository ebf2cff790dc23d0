"""`submit`: requests that are sent at once, and futures of their answers."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import json
import weakref
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, busy, manager_for

from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    PeerNotRegisteredError,
    PooledConnectionManager,
)
from tests.servers.scripted import ScriptedServer, answer, forever, hang, json_answer, request, respond, send


def tasks() -> int:
    return len(asyncio.all_tasks())


async def test_many_at_once_without_a_task_for_any() -> None:
    with ScriptedServer(
        [forever(respond(lambda asked: json_answer(json.dumps({"path": asked.target}).encode())))]
    ) as server:
        async with manager_for(server.url, max_connections=7) as pool:
            before = tasks()
            sent = [pool.submit(PEER, "GET", f"/{number}") for number in range(50)]
            assert tasks() == before
            assert await asyncio.gather(*sent) == [{"path": f"/{number}"} for number in range(50)]
            assert (await pool.get_metrics(PEER))["successful_requests"] == 50


async def test_every_way_to_wait() -> None:
    with ScriptedServer([forever(request(), send(json_answer()))]) as server:
        async with manager_for(server.url) as pool:
            assert await pool.submit(PEER, "GET", "/") == OK
            assert await pool.submit(PEER, "POST", "/", json={"a": 1}) == OK
            assert await asyncio.wait_for(pool.submit(PEER, "GET", "/"), 5) == OK
            done, _ = await asyncio.wait([pool.submit(PEER, "GET", "/")])
            assert [each.result() for each in done] == [OK]


@pytest.mark.parametrize("options", [{}, {"data": b"x"}, {"timeout": 5.0}], ids=["natively", "data", "timeout"])
async def test_errors_are_those_of_request(options: dict[str, Any]) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, failure_threshold=2) as pool:
            for _ in range(2):
                with pytest.raises(aiohttp.ClientError):
                    await pool.submit(PEER, "PUT", "/", **options)
            with pytest.raises(CircuitBreakerOpenError):
                await pool.submit(PEER, "PUT", "/", **options)
            with pytest.raises(PeerNotRegisteredError):
                await pool.submit("nobody", "GET", "/", **options)
            assert tasks() == 1


@pytest.mark.usefixtures("both_paths")
async def test_what_failed_is_tried_again(delays: Delays) -> None:
    with ScriptedServer([request(), send(answer(status=503))], [request(), send(json_answer())]) as server:
        async with manager_for(server.url, max_retries=2) as pool:
            assert await pool.submit(PEER, "GET", "/") == OK
            assert len(delays.waited) == 1


@pytest.mark.usefixtures("both_paths")
async def test_cancelling_gives_the_connection_and_the_permit_back() -> None:
    with ScriptedServer([forever(request(), hang())]) as server:
        async with manager_for(server.url, max_connections=1) as pool:
            first, second = pool.submit(PEER, "GET", "/"), pool.submit(PEER, "GET", "/")
            await asyncio.sleep(0.01)
            assert first.cancel()
            assert second.cancel()
            for each in (first, second):
                with pytest.raises(asyncio.CancelledError):
                    await each
            counters = pool.snapshot()[PEER]["connections"]
            assert (counters["in_use"], counters["waiting"]) == (0, 0)


async def test_cancelling_a_request_that_is_tried_again() -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=1000) as pool:
            sent = pool.submit(PEER, "GET", "/")
            while tasks() == 1:
                await asyncio.sleep(0)
            sent.cancel()
            while tasks() > 1:
                await asyncio.sleep(0)
            assert sent.cancelled()


async def test_callbacks_see_the_callers_context() -> None:
    variable: contextvars.ContextVar[str] = contextvars.ContextVar("variable", default="nobody's")
    seen: list[str] = []
    with ScriptedServer([forever(request(), send(json_answer()))]) as server:
        async with manager_for(server.url) as pool:
            variable.set("the caller's")
            sent = pool.submit(PEER, "GET", "/")
            sent.add_done_callback(lambda _: seen.append(variable.get()))
            await sent
            await asyncio.sleep(0)
    assert seen == ["the caller's"]


def test_it_needs_a_running_loop() -> None:
    pool = PooledConnectionManager()
    pool.register_peer(PEER, "http://127.0.0.1:1")
    for options in ({}, {"data": b"x"}):
        with pytest.raises(RuntimeError, match="no running event loop"):
            pool.submit(PEER, "GET", "/", **options)


async def test_an_override_of_request_is_used() -> None:
    class Mine(PooledConnectionManager):
        async def request(self, *args: Any, **kwargs: Any) -> Any:
            return "mine"

    assert await Mine().submit(PEER, "GET", "/") == "mine"


async def test_what_nobody_waits_for_is_answered_and_gone() -> None:
    with ScriptedServer([forever(request(), send(json_answer()))]) as server:
        async with manager_for(server.url) as pool:
            gone = weakref.ref(pool.submit(PEER, "GET", "/"))
            while not (await pool.get_metrics(PEER))["successful_requests"]:
                await asyncio.sleep(0)
            await asyncio.sleep(0)
            gc.collect()
            assert gone() is None
