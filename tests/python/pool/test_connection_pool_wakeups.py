"""How those who await an answer are woken: together or directly; and large bodies."""

from __future__ import annotations

import asyncio
import contextvars
import json
from contextlib import closing
from typing import Any
from unittest import mock

import pytest
from pool_managers import OK, PEER, manager_for

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.misbehaviour import FLAWLESS, WHOLE
from tests.servers.scripted import ScriptedServer, answer, forever, hang, request, send

VARIABLE: contextvars.ContextVar[int] = contextvars.ContextVar("VARIABLE")


@pytest.mark.parametrize("at_once", [1, 30])
async def test_every_task_goes_on_in_its_own_context(at_once: int) -> None:
    async def ask(manager: PooledConnectionManager, number: int) -> tuple[Any, int, bool]:
        VARIABLE.set(number)
        mine = asyncio.current_task()
        answered = [await manager.get(PEER, "/") for _ in range(5)]
        return answered, VARIABLE.get(), asyncio.current_task() is mine

    with ScriptedServer(*[FLAWLESS] * 10) as server:
        async with manager_for(server.url) as manager:
            found = await asyncio.gather(*(ask(manager, number) for number in range(at_once)))
    assert found == [([OK] * 5, number, True) for number in range(at_once)]


def test_an_interrupt_in_a_directly_stepped_task_leaves_the_others_their_answers() -> None:
    async def ask(manager: PooledConnectionManager, number: int) -> Any:
        response = await manager.get(PEER, "/", read_response=False)  # the reader of a stream is stepped directly
        if number == 0:
            raise KeyboardInterrupt
        return await response.json()

    async def begin(manager: PooledConnectionManager) -> list[asyncio.Task[Any]]:
        return [asyncio.create_task(ask(manager, number)) for number in range(5)]

    with ScriptedServer(*[FLAWLESS] * 5) as server, closing(asyncio.new_event_loop()) as loop:
        manager = PooledConnectionManager()
        manager.register_peer(PEER, server.url)
        tasks = loop.run_until_complete(begin(manager))
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(asyncio.wait(tasks))
        assert loop.run_until_complete(asyncio.gather(*tasks[1:])) == [OK] * 4
        assert isinstance(tasks[0].exception(), KeyboardInterrupt)
        loop.run_until_complete(manager.stop())


LARGE = {"text": "x" * 300_000, "numbers": list(range(1000))}


async def test_large_bodies_come_whole_in_every_form() -> None:
    body = json.dumps(LARGE).encode()
    told = answer(body, headers={"Content-Type": "application/json"})
    with ScriptedServer([forever(request(), send(told))]) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == LARGE
            assert (await manager.request_full(PEER, "GET", "/")).content == body
            response = await manager.get(PEER, "/", read_response=False)
            assert await response.read() == body
        assert len(server.connections) == 1


async def test_what_follows_a_large_body_is_nobody_s_answer() -> None:
    body = b"x" * 200_000
    told = answer(body, headers={"Content-Type": "text/plain"})
    with ScriptedServer([request(), send(told + WHOLE), hang()], FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == body.decode()
            assert await manager.get(PEER, "/") == OK
        assert len(server.connections) == 2


async def test_a_large_body_that_ends_early_is_an_error() -> None:
    told = answer(b"x" * 200_000, content_length=300_000)
    with ScriptedServer([request(), send(told)]) as server:
        async with manager_for(server.url) as manager:
            with pytest.raises(Exception, match="in the middle of a response"):
                await manager.get(PEER, "/")


async def test_a_lone_request_goes_on_in_the_iteration_that_reads_its_response() -> None:
    loop = asyncio.get_running_loop()
    with ScriptedServer([forever(request(), send(WHOLE))]) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == OK
            with mock.patch.object(loop, "call_soon", wraps=loop.call_soon) as call_soon:
                assert [await manager.get(PEER, "/") for _ in range(3)] == [OK] * 3
            call_soon.assert_not_called()


async def test_the_first_submit_to_a_peer_needs_no_task_either() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            submitted = manager.submit(PEER, "GET", "/")
            assert not isinstance(submitted, asyncio.Task)
            assert await submitted == OK
