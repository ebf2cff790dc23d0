"""What is urgent overtakes what waits; everything else keeps its order."""

from __future__ import annotations

import asyncio
import os

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

BULK = [os.urandom(1000)] * 20_000
"""More than the system and the peer take at once."""


async def test_an_urgent_message_overtakes_a_queue_of_bulk_ones() -> None:
    async with pair() as (left, right):
        got: list[object] = []
        right.on("*", lambda message: got.append(message.payload))
        bulk = asyncio.ensure_future(left.send_many(right.peer_id, "bulk", BULK))
        await until(lambda: got)
        assert await left.send(right.peer_id, "stop", 1, priority="urgent")
        assert await left.send(right.peer_id, "stop", 2, priority="urgent")
        assert not bulk.done()
        assert await bulk
        await until(lambda: len(got) == len(BULK) + 2)
        assert got.index(1) < got.index(2) < len(BULK) // 2


async def test_an_urgent_request_and_its_answer_wait_for_no_bulk() -> None:
    async with pair(max_queue_bytes=1_000_000) as (left, right):
        counts = {left: 0, right: 0}
        for node in counts:

            def count(_: object, node: Node = node) -> None:
                counts[node] += 1

            node.on("bulk", count)
        right.on("echo", lambda message: message.payload)
        await left.dial(right.addresses[0])
        bulk = [
            asyncio.ensure_future(one.send_many(other.peer_id, "bulk", BULK))
            for one, other in ((left, right), (right, left))
        ]
        await until(lambda: all(counts.values()))
        assert await left.request(right.peer_id, "echo", 5, priority="urgent") == 5
        assert max(counts.values()) < len(BULK) // 2, "neither the line before the queue nor the queue held it up"
        assert all(await asyncio.gather(*bulk))


async def test_urgent_messages_are_the_first_on_disk(tmp_path) -> None:
    away = identity(2).peer_id
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as queue:
        async with Node(identity(1), None, queue_policy="spill", queue=queue, give_up_after=0.1) as node:
            node.add_peer(away, f"unix://{tmp_path}/nobody")
            for kind in ("first", "second", "third"):
                assert not await node.send(away, kind)
            assert not await node.send(away, "stop", priority="urgent")
        waiting = await queue.mark_peer_online(away)
    assert [message.message_type for message in waiting] == ["stop", "first", "second", "third"]


async def test_other_priorities_are_refused() -> None:
    async with pair() as (left, right):
        for work in (left.send, left.request):
            with pytest.raises(ValueError, match="'background', 'urgent', got 1"):
                await work(right.peer_id, "x", priority=1)
