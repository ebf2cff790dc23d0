"""The connection pool and servers that do everything wrong: what is answered, what is refused, what is left behind."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.misbehaviour import (
    CLOSES_BETWEEN_REQUESTS,
    FLAWLESS,
    MISBEHAVIOURS,
    NO_BODY_STATUSES,
    Misbehaviour,
    closes_after,
)
from tests.servers.scripted import ScriptedServer, answer, hang, request, send

PEER = "peer"
OK = {"ok": True}
KEPT = [
    *("closes after the answer", "resets after the answer", "half-closes after the answer", "says close and does not"),
    *("rubbish after the answer", "second answer nobody asked for", "bytes on an idle connection"),
    "body until the end",
]


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager()
    yield made
    await made.stop()


def register(pool: PooledConnectionManager, url: str, **options: Any) -> None:
    pool.register_peer(PEER, url, **{"max_retries": 1, "total_timeout": 0.5, **options})


async def outcome(awaitable: Any) -> Any:
    """The answer, or None for an error that callers of v1.2 know."""
    try:
        return await awaitable
    except TimeoutError, aiohttp.ClientError:
        return None


@pytest.mark.parametrize("misbehaviour", MISBEHAVIOURS.values(), ids=list(MISBEHAVIOURS))
async def test_one_request(pool: PooledConnectionManager, misbehaviour: Misbehaviour) -> None:
    with ScriptedServer(misbehaviour.script) as server:
        register(pool, server.url)
        found = await outcome(pool.post(PEER, "/", json={"n": 1}))
        assert found in (OK, None)
        if misbehaviour.answered is not None:
            assert found == (OK if misbehaviour.answered else None)
        assert len(server.connections) == 1
        metrics = await pool.get_metrics(PEER)
        assert (metrics["successful_requests"], metrics["failed_requests"]) == (int(found == OK), int(found is None))
        assert pool.snapshot()[PEER]["connections"]["in_use"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("name", MISBEHAVIOURS)
async def test_the_slot_is_free_again(pool: PooledConnectionManager, name: str) -> None:
    with ScriptedServer(MISBEHAVIOURS[name].script, FLAWLESS) as server:
        register(pool, server.url, max_connections=1, connect_timeout=0.4)
        await outcome(pool.post(PEER, "/", json={}))
        await asyncio.sleep(0.1)  # for what comes after the answer
        assert await pool.get(PEER, "/") == OK
        assert await pool.get(PEER, "/") == OK


@pytest.mark.parametrize("name", KEPT)
@pytest.mark.slow
async def test_no_connection_is_used_again_that_should_not_be(pool: PooledConnectionManager, name: str) -> None:
    with ScriptedServer(MISBEHAVIOURS[name].script, FLAWLESS) as server:
        register(pool, server.url)
        await outcome(pool.get(PEER, "/"))
        await asyncio.sleep(0.1)
        assert await asyncio.gather(*(pool.get(PEER, "/") for _ in range(5))) == [OK] * 5
        assert len(server.connections[0].requests) <= 1


@pytest.mark.parametrize("status", NO_BODY_STATUSES)
@pytest.mark.usefixtures("both_paths")
async def test_statuses_without_a_body(pool: PooledConnectionManager, status: int) -> None:
    with ScriptedServer(NO_BODY_STATUSES[status]) as server:
        register(pool, server.url)
        assert await pool.get(PEER, "/") == ""
        assert await pool.get(PEER, "/") == OK


@pytest.mark.usefixtures("both_paths")
async def test_a_head_answer_has_no_body(pool: PooledConnectionManager) -> None:
    told = answer(headers={"Content-Type": "text/plain"}, content_length=1000)
    with ScriptedServer([request(), send(told), *FLAWLESS]) as server:
        register(pool, server.url)
        assert await pool.request(PEER, "HEAD", "/") == ""
        assert await pool.get(PEER, "/") == OK
        assert len(server.connections) == 1


@pytest.mark.parametrize("kept", [1, 4])
@pytest.mark.usefixtures("both_paths")
async def test_a_get_survives_the_end_of_a_kept_connection(pool: PooledConnectionManager, kept: int) -> None:
    with ScriptedServer(closes_after(kept), FLAWLESS) as server:
        register(pool, server.url)
        for _ in range(kept + 2):
            assert await pool.get(PEER, "/") == OK
        assert [len(each.requests) for each in server.connections] == [kept + 1, 2]
        assert (await pool.get_metrics(PEER))["retry_count"] == 0


@pytest.mark.usefixtures("both_paths")
async def test_a_post_is_not_sent_twice_on_a_kept_connection(pool: PooledConnectionManager) -> None:
    with ScriptedServer(closes_after(1), FLAWLESS) as server:
        register(pool, server.url, max_retries=3)
        assert await pool.post(PEER, "/", json={}) == OK
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await pool.post(PEER, "/", json={})
        assert len(server.requests) == 2


async def test_connections_closed_between_requests_cost_nothing(pool: PooledConnectionManager) -> None:
    with ScriptedServer(CLOSES_BETWEEN_REQUESTS) as server:
        register(pool, server.url)
        for number in range(5):
            assert await pool.post(PEER, "/", json={"n": number}) == OK
            await asyncio.to_thread(server.connections[number].done.wait, 10)
            await asyncio.sleep(0.01)
        assert len(server.requests) == 5


async def test_many_at_once_against_a_server_that_hangs(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), hang()]) as server:
        register(pool, server.url, max_connections=4, total_timeout=0.1)
        found = await asyncio.gather(*(outcome(pool.get(PEER, "/")) for _ in range(20)))
        assert found == [None] * 20
        assert len(server.connections) <= 20
