"""With `read_timeout`, a stream lasts as long as the peer keeps sending and the caller keeps reading."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, manager_for
from waiting import until

from peercore.pool import attempts
from tests.servers.scripted import (
    SAFETY_S,
    ScriptedServer,
    answer,
    chunked,
    forever,
    hang,
    json_answer,
    pause,
    request,
    request_head,
    send,
)

HEAD = answer(headers={"Transfer-Encoding": "chunked"}, content_length=None)
EVENT = chunked(b"x", end=b"")
ENDLESS = [request(), send(HEAD), forever(send(EVENT), pause(0.005))]
STALLED = [request(), send(HEAD + EVENT), hang()]
SHORT_S = 0.3
CLIENTS = pytest.mark.parametrize("options", [{}, {"max_line_size": 9999}], ids=["native", "aiohttp"])


def in_use(manager: Any) -> int:
    return int(manager.snapshot()[PEER]["connections"]["in_use"])


async def open_stream(manager: Any, **options: Any) -> Any:
    """Return an open response. On a busy machine, a short timeout may expire before the headers arrive."""
    for _ in range(3):
        try:
            return await manager.post(PEER, "/", read_response=False, **options)
        except TimeoutError:
            continue
    raise AssertionError("the headers never arrived in time")


@pytest.mark.usefixtures("both_paths")
@pytest.mark.parametrize("options", [{}, {"timeout": 20}, {"timeout": aiohttp.ClientTimeout(total=20)}])
async def test_silence_ends_an_ordinary_request(options: Any) -> None:
    with ScriptedServer([hang()]) as server:
        async with manager_for(server.url) as manager:
            manager.register_peer(PEER, server.url, read_timeout=0.01, max_retries=1)
            with pytest.raises(aiohttp.SocketTimeoutError):
                await manager.get(PEER, "/", **options)


async def test_a_call_can_allow_a_longer_silence() -> None:
    with ScriptedServer([request(), pause(0.05), send(json_answer())]) as server:
        async with manager_for(server.url, read_timeout=0.001) as manager:
            assert await manager.get(PEER, "/", timeout=aiohttp.ClientTimeout(sock_read=SAFETY_S)) == OK


@CLIENTS
async def test_silence_ends_a_stream(options: Any) -> None:
    with ScriptedServer(STALLED) as server:
        async with manager_for(server.url, read_timeout=SHORT_S) as manager:
            response = await open_stream(manager, **options)
            with pytest.raises(aiohttp.SocketTimeoutError):
                await response.read()
            assert in_use(manager) == 0


async def test_silence_ends_a_stream_whose_request_the_peer_stopped_reading() -> None:
    with ScriptedServer([request_head(), send(HEAD), pause(SAFETY_S)]) as server:
        async with manager_for(server.url, read_timeout=0.05) as manager:
            response = await open_stream(manager, data=itertools.repeat(bytes(1 << 16)))
            with pytest.raises(aiohttp.SocketTimeoutError):
                await response.read()


@CLIENTS
async def test_a_stream_outlives_total_timeout_and_still_counts_as_a_connection(options: Any) -> None:
    with ScriptedServer(ENDLESS) as server:
        async with manager_for(server.url, total_timeout=SHORT_S, read_timeout=SAFETY_S) as manager:
            response = await open_stream(manager, **options)
            assert await response.content.readexactly(70) == b"x" * 70
            assert in_use(manager) == 1


@CLIENTS
async def test_total_timeout_still_covers_a_body_that_is_not_streamed(options: Any) -> None:
    with ScriptedServer(ENDLESS) as server:
        async with manager_for(server.url, total_timeout=0.02, read_timeout=SAFETY_S) as manager:
            with pytest.raises(asyncio.TimeoutError):
                await manager.get(PEER, "/", **options)


@CLIENTS
async def test_total_timeout_still_covers_the_headers_and_repeats_no_post(delays: Delays, options: Any) -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url, total_timeout=0.05, read_timeout=SAFETY_S, max_retries=3) as manager:
            with pytest.raises(asyncio.TimeoutError, match=r"total_timeout \(0.05 s\)") as raised:
                await manager.post(PEER, "/", read_response=False, **options)
            assert raised.type is asyncio.TimeoutError
            assert in_use(manager) == 0
    assert len(server.requests) <= 1


@pytest.mark.parametrize("read_timeout", [None, SAFETY_S])
@pytest.mark.parametrize("limit", ["timeout", "deadline"])
async def test_the_limit_of_a_call_covers_its_stream(limit: str, read_timeout: float | None) -> None:
    with ScriptedServer(ENDLESS) as server:
        async with manager_for(server.url, read_timeout=read_timeout) as manager:
            response = await open_stream(manager, **{limit: SHORT_S})
            with pytest.raises(asyncio.TimeoutError) as raised:
                await response.read()
    assert "read_timeout" not in str(raised.value)


@CLIENTS
async def test_the_error_of_a_stream_that_is_cut_names_the_option(options: Any) -> None:
    with ScriptedServer(ENDLESS) as server:
        async with manager_for(server.url, total_timeout=SHORT_S) as manager:
            response = await open_stream(manager, **options)
            with pytest.raises(asyncio.TimeoutError, match=r"total_timeout \(0.3 s\).*read_timeout="):
                await response.read()


@CLIENTS
@pytest.mark.parametrize("read_timeout", [None, 600])
@pytest.mark.parametrize("between_parts", [False, True])
async def test_cancelling_the_iteration_releases_the_response(
    options: Any, read_timeout: float | None, between_parts: bool
) -> None:
    started = asyncio.Event()

    async def relay(response: Any) -> None:
        async for _ in response.iter_chunks():
            started.set()
            if between_parts:
                await asyncio.Event().wait()

    with ScriptedServer(STALLED) as server:
        async with manager_for(server.url, read_timeout=read_timeout) as manager:
            response = await open_stream(manager, **options)
            relaying = asyncio.create_task(relay(response))
            await started.wait()
            relaying.cancel()
            await asyncio.wait([relaying])
            await until(server.connections[0].done.is_set)
            assert in_use(manager) == 0


async def test_a_caller_that_is_cancelled_as_the_headers_arrive_leaks_no_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    attempt = attempts.attempt

    async def attempt_and_cancel(*arguments: Any) -> Any:
        result = await attempt(*arguments)
        asyncio.get_running_loop().call_soon(caller.cancel)
        return result

    monkeypatch.setattr(attempts, "attempt", attempt_and_cancel)
    with ScriptedServer(ENDLESS) as server:
        async with manager_for(server.url, read_timeout=600) as manager:
            caller = asyncio.create_task(open_stream(manager, max_redirects=5))  # which only Python reads
            await asyncio.wait([caller])
            assert caller.cancelled()
            await until(lambda: in_use(manager) == 0)
