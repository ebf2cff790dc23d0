"""A status error carries the body in which the peer explains it."""

from __future__ import annotations

import asyncio
import pickle
from typing import Any

import pytest
from pool_managers import PEER, manager_for
from waiting import until

from peercore.pool.errors import ServerError, ServerStatusError, StatusError
from peercore.pool.response import PooledResponse
from tests.servers.scripted import ScriptedServer, answer, forever, hang, pause, request, reset, send

pytestmark = pytest.mark.parametrize("options", [{}, {"max_line_size": 9999}], ids=["native", "aiohttp"])

LARGE = bytes(range(256)) * 1024
UNFINISHED = answer(b"loading", 503, content_length=1 << 30)


async def check_status(response: PooledResponse) -> None:
    response.raise_for_status()


@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize(
    ("status", "check", "kind"),
    [
        (400, True, StatusError),
        (429, True, StatusError),
        (400, check_status, StatusError),
        (503, None, ServerError),
        (503, True, ServerStatusError),
    ],
)
async def test_the_body_is_complete_unless_it_is_streamed(
    options: Any, streamed: bool, status: int, check: Any, kind: Any
) -> None:
    head = answer(b"", status, {"Retry-After": "1"}, content_length=len(LARGE))
    with ScriptedServer([request(), send(head), pause(0.01), send(LARGE)]) as server:
        async with manager_for(server.url) as manager:
            with pytest.raises(kind) as raised:
                await manager.get(PEER, "/", read_response=not streamed, raise_for_status=check, **options)
            assert manager.snapshot()[PEER]["connections"]["in_use"] == 0
    error = pickle.loads(pickle.dumps(raised.value))
    assert (type(error), error.status, error.headers["Retry-After"]) == (kind, status, "1")
    assert error.body == (LARGE[: 64 << 10] if streamed else LARGE)


async def test_a_body_that_trickles_does_not_hold_up_the_error(options: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.pool.response._ERROR_BODY_TIMEOUT_S", 0.05)
    with ScriptedServer([request(), send(UNFINISHED), forever(pause(0.01), send(b"."))]) as server:
        async with manager_for(server.url, total_timeout=None) as manager:
            with pytest.raises(ServerError) as raised:
                await manager.get(PEER, "/", read_response=False, **options)
            assert raised.value.body.rstrip(b".") == b"loading"
            await until(server.connections[0].done.is_set)


async def test_cancelling_the_wait_for_the_body_frees_the_connection(options: Any, monkeypatch: Any) -> None:
    buffer_error_body = PooledResponse._buffer_error_body
    responses = []  # keeps the garbage collector from releasing the response

    async def cancel_meanwhile(response: PooledResponse) -> None:
        responses.append(response)
        asyncio.get_running_loop().call_soon(caller.cancel)
        await buffer_error_body(response)

    monkeypatch.setattr(PooledResponse, "_buffer_error_body", cancel_meanwhile)
    with ScriptedServer([request(), send(UNFINISHED), hang()]) as server:
        async with manager_for(server.url) as manager:
            caller = asyncio.create_task(manager.get(PEER, "/", read_response=False, **options))
            await asyncio.wait([caller])
            assert caller.cancelled()
            assert responses[0].closed


async def test_raise_for_status_has_what_arrived_and_leaves_it_readable(options: Any) -> None:
    with ScriptedServer([request(), send(answer(b"no such model", 404))]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False, raise_for_status=False, **options)
            for _ in range(2):
                with pytest.raises(StatusError) as raised:
                    response.raise_for_status()
                assert raised.value.body == await response.read() == b"no such model"


@pytest.mark.parametrize("call", ["post", "request_full", "stream"])
@pytest.mark.parametrize(("status", "kind"), [(407, StatusError), (502, ServerError)])
async def test_a_broken_body_does_not_hide_the_status(options: Any, call: str, status: int, kind: Any) -> None:
    cut = answer(b"wrong pass", status, content_length=100)
    with ScriptedServer([request(), send(cut), pause(0.05), reset()]) as server:
        async with manager_for(server.url) as manager:
            calls = {
                "post": lambda: manager.post(PEER, "/", **options),
                "request_full": lambda: manager.request_full(PEER, "POST", "/", **options),
                "stream": lambda: manager.post(PEER, "/", read_response=False, raise_for_status=True, **options),
            }
            with pytest.raises(kind) as raised:
                await calls[call]()
    assert (raised.value.status, raised.value.body) == (status, b"wrong pass")
