"""Messages that reach a node which has just started, before it is told of their handler."""

from __future__ import annotations

import asyncio
import gc
import os
import weakref
from typing import Any

import pytest
from node_pairs import identity, pair
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Identity, Node
from peercore.node import handlers
from peercore.node.errors import RequestFailed


async def test_a_restarted_node_misses_nothing_of_a_busy_peer() -> None:
    got: list[int] = []
    sent: list[int] = []
    async with Node(identity(1)) as busy:

        async def send() -> None:
            while len(sent) < 1000:
                number = len(sent)
                assert await busy.send(other.peer_id, "number", number)
                sent.append(number)
                if number % 10 == 0:
                    await asyncio.sleep(0.001)

        async with Node(identity(2), reusable_address()) as other:
            other.on("number", lambda message: got.append(message.payload))
            (address,) = other.addresses
            busy.add_peer(other.peer_id, address)
            sending = asyncio.ensure_future(send())
            await until(lambda: len(sent) >= 100)
        async with Node(identity(2), address) as other:
            before = len(sent)
            await until(lambda: len(sent) >= before + 200)
            assert len(got) < len(sent)
            other.on("number", lambda message: got.append(message.payload))
            await sending
            await until(lambda: len(got) >= 1000)
            assert got == sent
            assert other.get_stats()["messages_unhandled"] == 0


async def test_handlers_get_what_waited_before_what_comes_later() -> None:
    async with pair() as (left, right):
        got: list[tuple[str, int]] = []

        def take(message: Any) -> int:
            got.append((message.type, message.payload))
            return len(got)

        asked = asyncio.ensure_future(left.request(right.peer_id, "ask", 0))
        await asyncio.sleep(0)
        await left.send_many(right.peer_id, "note", [1, 2])
        await left.send(right.peer_id, "together", 3)
        assert not asked.done()
        left.post(right.peer_id, "note", 4)
        right.on("note", take)
        right.on("ask", take)
        assert got == [], "the caller may have more handlers to tell of"
        assert await asked == 1
        await until(lambda: len(got) == 4)
        assert got == [("ask", 0), ("note", 1), ("note", 2), ("note", 4)]
        right.on("together", lambda messages: got.extend((each.type, each.payload) for each in messages), together=True)
        await until(lambda: len(got) == 5)
        assert got[-1] == ("together", 3)


async def test_what_never_gets_a_handler_is_refused_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "_GRACE_PERIOD_S", 0.2)
    async with pair() as (left, client):
        assert await asyncio.wait_for(left.send(client.peer_id, "note"), 0.15), "its sender does not wait"
        with pytest.raises(RequestFailed, match="no handler"):
            await left.request(client.peer_id, "ask")
        assert client.get_stats()["messages_unhandled"] == 2
        client.on("note", print)
        assert client.get_stats()["messages_unhandled"] == 2


async def test_a_peer_is_kept_back_when_much_waits() -> None:
    async with pair(max_handlers=10, max_queue_bytes=4_000_000) as (left, right):
        sending = asyncio.ensure_future(left.send_many(right.peer_id, "note", [os.urandom(500)] * 20_000))
        await until(lambda: right.get_stats()["messages_received"] > 10)
        await asyncio.sleep(0.2)
        assert not sending.done()
        assert right.get_stats()["messages_received"] < 5000
        left.on("config", lambda _: "answers come all the same")
        assert await right.request(left.peer_id, "config")
        got = []
        right.on("note", got.append)
        assert await sending
        assert len(got) == 20_000


async def test_a_peer_is_kept_back_although_other_handlers_end() -> None:
    async with pair(max_handlers=10, max_queue_bytes=4_000_000) as (left, right):
        ended: list[Any] = []

        async def slow(message: Any) -> None:
            await asyncio.sleep(0.1 * message.payload)
            ended.append(message)

        right.on("slow", slow)
        await left.send_many(right.peer_id, "slow", range(2, 10))
        sending = asyncio.ensure_future(left.send_many(right.peer_id, "note", [os.urandom(500)] * 20_000))
        await until(lambda: len(ended) == 8)
        assert right.get_stats()["messages_received"] < 5000
        right.on("note", lambda _: None)
        assert await sending


async def test_a_node_that_stops_waits_for_no_handler() -> None:
    async with Node(identity(1)) as left:
        right = Node(identity(2))
        for handler in (None, lambda _: "here"):
            await right.start()
            left.add_peer(right.peer_id, right.addresses[0])
            asked = asyncio.ensure_future(left.request(right.peer_id, "ask"))
            await until(lambda handlers=right._handlers: handlers._awaiting_handler)
            if handler is not None:
                right.on("ask", handler)
                assert await asked == "here"
            await asyncio.wait_for(right.stop(), 2)
            if handler is None:
                with pytest.raises(RequestFailed, match="no handler"):
                    await asked
        gone = weakref.ref(right)
        del right
        gc.collect()
        assert gone() is None, "nothing keeps a node that was stopped"


async def test_a_started_node_lives_without_a_reference_from_the_application() -> None:
    node = Node(Identity.from_seed(bytes(32)))
    await node.start()
    reference = weakref.ref(node)
    del node
    gc.collect()
    survivor = reference()
    assert survivor is not None
    await survivor.stop()
