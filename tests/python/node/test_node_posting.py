"""Messages that are posted, and whose futures nobody looks at."""

from __future__ import annotations

import asyncio
import gc

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:1", "http://127.0.0.1:1"])
async def test_a_failure_that_nobody_asks_for_is_not_reported(address):
    reported = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
    async with Node(identity(1), None, give_up_after=0.05) as node:
        away = identity(2).peer_id
        node.add_peer(away, address)
        node.post(away, "note", 1)
        await until(lambda: not node.get_stats()["waiting_bytes"] and not node._queues.posting[away])
        node.post(away, "note", 1, "x" * 100_000)  # two lanes
        await until(lambda: not node.get_stats()["waiting_bytes"] and not node._queues.posting[away])
        awaited = node.post(away, "note", 1)
        with pytest.raises(ConnectionError):
            await awaited
    await asyncio.sleep(0)
    gc.collect()
    assert reported == []


async def test_single_posts_arrive_in_order_and_each_has_a_future_of_its_own():
    async with pair() as (left, right):
        got = []
        right.on("note", lambda message: got.append(message.payload))
        await left.dial(right.addresses[0])
        payloads = [b"%0200d" % number for number in range(10_000)]  # more than the peer's window
        first, *others = [left.post(right.peer_id, "note", payload) for payload in payloads]
        first.cancel()
        assert all(await asyncio.gather(*others))
        assert got == payloads
