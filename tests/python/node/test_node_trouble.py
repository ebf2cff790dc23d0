"""Nodes with bad luck: answers of another life, queues that fill amid a call, peers that are away at the wrong time."""

from __future__ import annotations

import asyncio
import os
import socket
from collections import Counter
from typing import Any

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.node.errors import RequestFailed


async def test_a_node_numbers_its_requests_anew_in_every_life() -> None:
    async with pair() as (left, right):
        numbers = []
        for _ in range(2):
            _, number = left._core.request(right.peer_id, "ask", None, 1.0)
            numbers.append(number)
            await left.stop()
            await left.start()
    assert abs(numbers[0] - numbers[1]) > 1000, "a late answer to one of the first life would be taken for another's"


async def test_nodes_that_find_each_other_over_several_addresses_at_once_agree() -> None:
    addresses = ["tcp://127.0.0.1:0"] * 2
    for _ in range(5):
        async with Node(identity(1), addresses) as left, Node(identity(2), addresses) as right:
            ways = [(left, right), (right, left)]
            for node, other in ways:
                node.on("note", lambda _: None)
                node.add_peer(other.peer_id, other.addresses[0])
            dials = [asyncio.ensure_future(node.dial(at)) for node, other in ways for at in other.addresses]
            sends = [asyncio.wait_for(node.send(other.peer_id, "note"), 20) for node, other in ways]
            assert await asyncio.gather(*sends) == [True, True]
            await asyncio.gather(*dials, return_exceptions=True)


async def test_handlers_may_ask_the_sender_of_many_messages() -> None:
    count = 6_000
    async with pair() as (sender, receiver):
        outcomes: Counter[bool] = Counter()
        sender.on("details", lambda message: message.payload)

        @receiver.on("job")
        async def job(message: Any) -> None:
            number = message.payload[0]
            outcomes[await receiver.request(message.sender, "details", number) == number] += 1

        filler = os.urandom(1000)
        assert await sender.send_many(receiver.peer_id, "job", [[number, filler] for number in range(count)])
        await until(lambda: outcomes.total() == count)
    assert outcomes == {True: count}


@pytest.mark.parametrize("way", ["post", "send_many"])
async def test_nothing_gets_between_messages_that_are_sent_together(way: str) -> None:
    async with pair(max_queue_bytes=65_536) as (left, right):
        got: list[int] = []
        right.on("number", lambda message: got.append(message.payload[0]))
        await left.send(right.peer_id, "number", [-1, b""])
        payloads = [[number, os.urandom(1000)] for number in range(200)]
        if way == "post":
            many = left.post(right.peer_id, "number", *payloads)
        else:
            many = asyncio.ensure_future(left.send_many(right.peer_id, "number", payloads))
            await asyncio.sleep(0)
        await left.send(right.peer_id, "number", [200, b""])
        assert await many
    assert got == list(range(-1, 201))


async def test_a_request_takes_longer_than_a_link_may_idle() -> None:
    async with pair(max_idle_time=0.2, give_up_after=0.2) as (asked, asking):

        @asked.on("slow")
        async def slow(_: Any) -> str:
            await asyncio.sleep(1)
            return "done"

        asking.on("hello", lambda _: None)
        await asked.send(asking.peer_id, "hello")  # only this one can dial
        assert await asking.request(asked.peer_id, "slow") == "done"


async def test_an_answer_that_is_too_large_is_a_failure() -> None:
    async with pair() as (left, right):
        right.on("get", lambda _: bytes(65 << 20))
        with pytest.raises(RequestFailed, match="MessageTooLarge"):
            await left.request(right.peer_id, "get", timeout=None)


async def test_waiting_for_room_counts_as_waiting_for_the_answer() -> None:
    async with pair(max_queue_bytes=65_536, max_handlers=1) as (left, right):
        go_on = asyncio.Event()
        right.on("work", lambda _: go_on.wait())
        right.on("ask", lambda _: asyncio.sleep(30))
        sends = [asyncio.ensure_future(left.send(right.peer_id, "work", os.urandom(60_000))) for _ in range(40)]
        await until(lambda: left._waiters)
        asking = asyncio.ensure_future(left.request(right.peer_id, "ask", timeout=1.0))
        await asyncio.sleep(0.8)
        go_on.set()
        began = asyncio.get_running_loop().time()
        with pytest.raises(TimeoutError):
            await asking
        assert asyncio.get_running_loop().time() - began < 0.9, "not a second more"
        await asyncio.gather(*sends)
        await right.stop(timeout=0)  # its handler would be waited for


async def test_what_dials_while_a_node_stops_does_not_hold_it_up() -> None:
    async with pair() as (left, right):
        right.on("note", lambda _: None)
        await left.send(right.peer_id, "note")
        stopping = asyncio.ensure_future(left.stop(30))
        late = []
        for _ in range(5):
            await asyncio.sleep(0)
            late.append(asyncio.ensure_future(left.dial(right.addresses[0])))
        await asyncio.wait_for(stopping, 10)
        await asyncio.gather(*late, return_exceptions=True)


async def test_everybody_who_stops_a_node_returns_though_one_is_cancelled() -> None:
    node = Node(identity(1))
    await node.start()

    class SlowPool:
        async def stop(self) -> None:
            await asyncio.sleep(60)

    node._http._pool = SlowPool()
    first = asyncio.ensure_future(node.stop())
    await asyncio.sleep(0)
    second = asyncio.ensure_future(node.stop())
    await asyncio.sleep(0.1)
    first.cancel()
    await asyncio.wait_for(second, 10)


async def test_a_new_address_is_tried_at_once_though_the_old_one_keeps_silent() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with Node(identity(1)) as left, Node(identity(2)) as right:
            right.on("note", lambda _: None)
            left.add_peer(right.peer_id, f"tcp://127.0.0.1:{silent.getsockname()[1]}")
            sending = asyncio.ensure_future(left.send(right.peer_id, "note"))
            await until(lambda: left.get_stats()["dialled"])
            left.add_peer(right.peer_id, right.addresses[0])
            assert await asyncio.wait_for(sending, 5)


@pytest.mark.slow
async def test_every_step_in_the_life_of_a_link_is_counted() -> None:
    def steps(*names: str) -> list[int]:
        return [left.get_stats()[f"links_{name}"] for name in names]

    async with Node(identity(1), keep_alive_interval=0.05, max_idle_time=2.0) as left, Node(identity(2)) as right:
        left.add_peer(right.peer_id, right.addresses[0])
        go_on = asyncio.Event()
        right.on("wait", lambda _: go_on.wait())
        asked = asyncio.ensure_future(left.request(right.peer_id, "wait"))
        await until(lambda: right.get_stats()["handlers_running"] == 1)
        assert steps("opened", "acquired", "reused", "released") == [1, 1, 0, 0]
        go_on.set()
        await asked
        await until(lambda: steps("released") == [1])
        await left.request(right.peer_id, "wait")
        await until(lambda: steps("released") == [2])
        assert steps("opened", "acquired", "reused", "evicted") == [1, 2, 1, 0]
        await until(lambda: steps("evicted", "left") == [1, 1])
        assert steps("validated")[0] > 0
        assert steps("acquired", "released", "lost") == [2, 2, 0]
