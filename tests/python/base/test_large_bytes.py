"""Large bodies are received directly into bytes objects."""

from __future__ import annotations

import asyncio

from node_pairs import pair
from pool_managers import PEER, manager_for

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import ScriptedServer, answer, request, send

SIZE = 3_000_000


def script(*letters: bytes) -> list[object]:
    """Answer each request with that letter, `SIZE` times."""
    return [step for letter in letters for step in (request(), send(answer(letter * SIZE)))]


async def body(manager: PooledConnectionManager) -> bytes:
    content: bytes = (await manager.request_full(PEER, "GET", "/")).content
    return content


async def test_large_responses_of_one_size_stay_apart() -> None:
    with ScriptedServer(script(b"a", b"b", b"c", b"d")) as server:
        async with manager_for(server.url) as manager:
            first = await body(manager)
            view = memoryview(await body(manager))
            part = (await body(manager))[:10]
            last = await body(manager)
    assert (first, bytes(view), part, last) == (b"a" * SIZE, b"b" * SIZE, b"c" * 10, b"d" * SIZE)


async def test_large_messages_of_one_size_stay_apart() -> None:
    async with pair() as (left, right):
        got: list[bytes] = []
        right.on("kept", lambda message: got.append(message.payload))
        right.on("size", lambda message: len(message.payload))
        for letter in (b"a", b"b", b"c"):
            assert await left.request(right.peer_id, "size", letter * SIZE) == SIZE
            assert await left.send(right.peer_id, "kept", letter * SIZE)
        await asyncio.sleep(0)
    assert got == [b"a" * SIZE, b"b" * SIZE, b"c" * SIZE]
