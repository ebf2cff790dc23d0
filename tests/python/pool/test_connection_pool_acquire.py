"""`acquire`: several requests over one connection that nobody else uses meanwhile."""

from __future__ import annotations

import asyncio
import json

import aiohttp
import pytest
from pool_managers import OK, PEER, manager_for, outcome

from peercore.services.connection_pool import CircuitBreakerOpenError, PeerNotRegisteredError
from tests.servers.scripted import ScriptedServer, answer, forever, json_answer, request, respond, send


def echoing() -> ScriptedServer:
    """A server that says which path was asked for."""
    return ScriptedServer([forever(respond(lambda asked: json_answer(json.dumps(asked.target).encode())))])


async def test_all_requests_go_over_one_connection() -> None:
    with echoing() as server:
        async with manager_for(server.url, max_connections=3) as pool:
            async with pool.acquire(PEER) as connection:
                assert await pool.get(PEER, "/other") == "/other"
                assert await connection.get("/1") == "/1"
                assert await asyncio.gather(*(connection.post(f"/{n}", json={}) for n in range(2, 6))) == [
                    f"/{n}" for n in range(2, 6)
                ]
                full = await connection.request_full("PUT", "/6", data=b"x")
                assert (full.status, full.body) == (200, "/6")
            assert await pool.get(PEER, "/after") == "/after"
        by_connection = [[asked.target for asked in each.requests] for each in server.connections]
        assert sorted(by_connection, key=len) == [["/other"], [*(f"/{n}" for n in range(1, 7)), "/after"]]


async def test_it_counts_as_one_in_use_and_goes_back() -> None:
    with echoing() as server:
        async with manager_for(server.url, max_connections=1, connect_timeout=0.05) as pool:
            context = pool.acquire(PEER)
            await context.__aenter__()
            assert await outcome(pool.get(PEER, "/")) != "/"
            waiting = asyncio.ensure_future(pool.get(PEER, "/waiting"))
            await asyncio.sleep(0)
            assert not await context.__aexit__(ValueError, ValueError(), None)
            assert await waiting == "/waiting"
        assert len(server.connections) == 1


async def test_another_connection_takes_the_place_of_one_that_ended() -> None:
    once = [request(), send(json_answer())]
    with ScriptedServer(once, once) as server:
        async with manager_for(server.url, max_retries=2) as pool, pool.acquire(PEER) as connection:
            assert await connection.get("/") == OK
            assert await asyncio.to_thread(server.connections[0].done.wait, 10)
            assert await connection.get("/") == OK
        assert [len(each.requests) for each in server.connections] == [1, 1]


async def test_an_open_answer_has_to_be_read_first() -> None:
    with ScriptedServer([forever(request(), send(answer(b"x" * 1000)))]) as server:
        async with manager_for(server.url) as pool, pool.acquire(PEER) as connection:
            async with await connection.request("GET", "/", read_response=False) as response:
                assert await response.read() == b"x" * 1000
            assert await connection.get("/") == "x" * 1000
        assert len(server.connections) == 1
    with ScriptedServer([request(), send(answer(b"x" * 1000)[:-1]), lambda each: each.pause(60)]) as server:
        async with manager_for(server.url) as pool, pool.acquire(PEER) as connection:
            answer_in_part = await connection.request("GET", "/", read_response=False)
            with pytest.raises(RuntimeError, match="neither read to its end nor released"):
                await connection.get("/")
            answer_in_part.release()


async def test_what_cannot_be_had_is_said_at_the_beginning() -> None:
    async with manager_for("http://127.0.0.1:9", failure_threshold=1) as pool:
        with pytest.raises(PeerNotRegisteredError):
            await pool.acquire("nobody").__aenter__()
        with pytest.raises(aiohttp.ClientConnectorError):
            await pool.acquire(PEER).__aenter__()
        with pytest.raises(CircuitBreakerOpenError):
            await pool.acquire(PEER).__aenter__()


async def test_a_connection_that_was_given_back_or_is_anothers_takes_nothing() -> None:
    with echoing() as server:
        async with manager_for(server.url) as pool:
            async with pool.acquire(PEER) as connection:
                elsewhere = asyncio.to_thread(asyncio.run, connection.get("/"))
                with pytest.raises(RuntimeError, match="another event loop"):
                    await elsewhere
            with pytest.raises(RuntimeError, match="returned to its pool"):
                await connection.get("/")
            assert "given back" in repr(connection)


async def test_a_peer_that_moves_or_goes_meanwhile() -> None:
    with echoing() as old, echoing() as new:
        async with manager_for(old.url) as pool, pool.acquire(PEER) as connection:
            assert await connection.get("/old") == "/old"
            pool.register_peer(PEER, new.url)
            assert await connection.get("/new") == "/new"
            assert await connection.get("/again") == "/again"
            pool.unregister_peer(PEER)
            with pytest.raises(PeerNotRegisteredError):
                await connection.get("/")
        assert [[asked.target for asked in each.requests] for each in new.connections] == [["/new", "/again"]]
