"""A limiter's 429 with Retry-After never passes for a result."""

from __future__ import annotations

import io
import pickle
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, manager_for, outcome

from peercore.pool.errors import ServerError, TooManyRequests
from tests.servers.scripted import ScriptedServer, answer, forever, json_answer, respond

PATHS = pytest.mark.parametrize(
    "options", [{}, {"deadline": 600}, {"max_headers": 99}], ids=["fast path", "Python", "aiohttp"]
)


def rejection(wait: str = "7") -> bytes:
    return json_answer(b'"slow down"', 429, {"Retry-After": wait})


def responding(*responses: bytes) -> ScriptedServer:
    """A server that gives these responses on whatever connection, and then repeats the last."""
    remaining = iter(responses)
    return ScriptedServer([forever(respond(lambda _: next(remaining, responses[-1])))])


@PATHS
@pytest.mark.parametrize("method", ["GET", "POST", "PATCH"])
async def test_every_method_is_retried_after_the_wait(delays: Delays, method: str, options: dict[str, Any]) -> None:
    with responding(rejection(), rejection(), json_answer()) as server:
        async with manager_for(server.url, {"retry_jitter": 0}, max_retries=3) as manager:
            assert await manager.request(PEER, method, "/", json=[1], **options) == OK
            assert [each.body for each in server.requests] == [b"[1]"] * 3
            assert delays.waited == [7, 7]


@pytest.mark.parametrize("options", [{}, {"deadline": 600}], ids=["fast path", "Python"])
async def test_a_retry_sends_what_was_submitted(delays: Delays, options: dict[str, Any]) -> None:
    with responding(rejection(), json_answer()) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            batch, headers, params = [1], {"X-Batch": "1"}, [("n", "1")]
            future = manager.submit(PEER, "POST", "/", json=batch, headers=headers, params=params, **options)
            for each in (batch, headers, params):
                each.clear()
            assert await future == OK
            first, second = server.requests
            assert (second.head, second.body) == (first.head, b"[1]")


async def test_submit_and_a_reserved_connection_retry_too(delays: Delays) -> None:
    with responding(*[rejection(), json_answer()] * 2) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.submit(PEER, "POST", "/") == OK
            async with manager.acquire(PEER) as connection:
                assert await connection.post("/") == OK


@PATHS
@pytest.mark.parametrize("of_manager", [{}, {"breaker_per_attempt": True}])
async def test_the_last_attempt_raises_and_the_breaker_stays_closed(
    delays: Delays, options: dict[str, Any], of_manager: dict[str, Any]
) -> None:
    with responding(rejection()) as server:
        async with manager_for(server.url, of_manager, max_retries=3, failure_threshold=1) as manager:
            with pytest.raises(aiohttp.ClientError, match="429") as raised:
                await manager.post(PEER, "/", **options)
            error = pickle.loads(pickle.dumps(raised.value))
            assert (error.status, error.headers["Retry-After"], error.body) == (429, "7", b'"slow down"')
            counted = manager.snapshot()[PEER]
            assert (counted["failed_requests"], counted["retry_count"], counted["circuit_state"]) == (1, 2, "closed")


@pytest.mark.parametrize(
    ("wait", "options"),
    [
        ("61", dict),
        ("Fri, 31 Dec 2100 23:59:59 GMT", dict),
        ("50", lambda: {"deadline": 40}),
        ("1", lambda: {"data": iter([b"once"])}),
        ("1", lambda: {"data": io.BytesIO(b"aiohttp closes it"), "max_headers": 99}),
    ],
)
async def test_what_cannot_wait_or_be_sent_again_raises_at_once(delays: Delays, wait: str, options: Any) -> None:
    with responding(rejection(wait)) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            with pytest.raises(TooManyRequests):
                await manager.post(PEER, "/", **options())
            assert (len(server.requests), delays.waited) == (1, [])


async def test_a_file_is_sent_again_from_where_it_stood(delays: Delays) -> None:
    file = io.BytesIO(b"read, unread")
    file.seek(6)
    with responding(rejection(), json_answer()) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.post(PEER, "/", data=file) == OK
            assert [each.body for each in server.requests] == [b"unread"] * 2


@PATHS
@pytest.mark.parametrize(("status", "methods"), [(303, ["POST", "GET"]), (307, ["POST"] * 3)])
async def test_a_post_that_was_accepted_before_a_redirect_is_not_repeated(
    delays: Delays, options: dict[str, Any], status: int, methods: list[str]
) -> None:
    with responding(answer(status=status, headers={"Location": "/there"}), rejection()) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            with pytest.raises(TooManyRequests):
                await manager.post(PEER, "/", **options)
            assert [each.method for each in server.requests] == methods


async def test_a_post_that_fails_after_a_rejection_is_not_repeated(delays: Delays) -> None:
    with responding(rejection(), answer(status=503), json_answer()) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            with pytest.raises(ServerError):
                await manager.post(PEER, "/")


async def test_a_stream_is_retried_like_any_other_call(delays: Delays) -> None:
    with responding(rejection(), answer(b"token")) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            response = await manager.post(PEER, "/", read_response=False)
            assert await response.read() == b"token"
    assert len(delays.waited) == 1


async def test_callers_who_see_the_status_or_have_chosen_get_the_first_response(delays: Delays) -> None:
    with responding(rejection()) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            assert (await manager.request_full(PEER, "GET", "/")).status == 429
            async with await manager.get(PEER, "/", read_response=False, raise_for_status=False) as response:
                assert response.status == 429
            assert await manager.get(PEER, "/", raise_for_status=False) == "slow down"
            with pytest.raises(aiohttp.ClientResponseError):
                await manager.get(PEER, "/", raise_for_status=True)
        for of_manager in ({"raise_for_status": False}, {"compat": "v1.2"}):
            async with manager_for(server.url, of_manager, max_retries=3) as manager:
                assert await manager.get(PEER, "/") == "slow down"
        assert len(server.requests) == 6


@PATHS
async def test_another_429_is_an_ordinary_4xx(options: dict[str, Any]) -> None:
    with responding(json_answer(b'"no quota"', 429, {"X-Retry-After": "1"})) as server:
        async with manager_for(server.url) as manager:
            assert await outcome(manager.post(PEER, "/", **options)) == "StatusError"
