"""A node and what goes wrong: strangers on its port, full queues, cancelled callers, an early end."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys

import pytest
from node_pairs import identity, pair
from waiting import until

from benchmarks.memory import resident_bytes
from peercore import Node
from peercore.cbor import CborError
from peercore.node import errors


def socket_address(node):
    host, port = node.addresses[0].removeprefix("tcp://").split(":")
    return host, int(port)


async def test_strangers_on_the_port_are_sent_away():
    async with pair(connection_timeout=0.3) as (left, right):
        right.on("echo", lambda message: message.payload)
        for text in (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", os.urandom(1_000_000), b"\x00"):
            reader, writer = await asyncio.open_connection(*socket_address(right))
            writer.write(text)
            with contextlib.suppress(ConnectionError):
                assert await reader.read() == b""
            writer.close()
        await until(lambda: right.get_stats()["handshakes_failed"] == 3)
        assert await left.request(right.peer_id, "echo", 1) == 1


async def test_a_message_that_cannot_be_decoded_costs_the_link_and_no_other_message():
    async with pair() as (left, right):
        notes = []
        right.on("note", lambda message: notes.append(message.payload))
        sent = [left._core.send(right.peer_id, kind, n) for n, kind in enumerate(["note", b"\xff", "note"])]
        assert all(await asyncio.gather(*sent))
        with pytest.raises(errors.RequestFailed, match="decode"):
            await left._core.request(right.peer_id, b"\xff", None, 30.0)[0]
        assert await left.send(right.peer_id, "note", 3)
        assert notes == [0, 2, 3]
        stats = right.get_stats()
        assert (stats["messages_unreadable"], stats["protocol_violations"], stats["links_opened"]) == (2, 2, 3)


async def test_a_payload_that_cannot_be_decoded_ends_the_link_in_a_question_and_in_an_answer():
    colliding = {n * sys.hash_info.modulus for n in range(5000)}  # can be written; no reader takes it
    async with pair() as (left, right):
        right.on("ask", lambda message: colliding if message.payload else "fine")
        with pytest.raises(errors.RequestFailed, match="hash"):
            await left.request(right.peer_id, "ask", colliding)
        with pytest.raises(CborError, match="hash"):
            await left.request(right.peer_id, "ask", True)
        assert await left.request(right.peer_id, "ask", False) == "fine"
        assert [node.get_stats()["protocol_violations"] for node in (left, right)] == [1, 1]


@pytest.mark.rss
@pytest.mark.slow
async def test_a_thousand_half_open_handshakes_cost_little_and_time_out():
    async with pair(connection_timeout=3.0) as (left, right):
        right.on("echo", lambda message: message.payload)
        assert await left.request(right.peer_id, "echo", 1) == 1
        before = resident_bytes()
        strangers = [socket.create_connection(socket_address(right)) for _ in range(1000)]
        try:
            await until(lambda: right.get_stats()["accepted"] == 1001)
            assert right.get_stats()["handshakes"] <= 512
            assert resident_bytes() - before < 16 << 20
            assert await left.request(right.peer_id, "echo", 2) == 2
            async with Node(identity(3)) as late:
                assert await late.dial(right.addresses[0]) == right.peer_id
            await until(lambda: right.get_stats()["handshakes"] == 0)
        finally:
            for stranger in strangers:
                stranger.close()
        assert right.get_stats()["connections"] <= 2


@pytest.mark.integration
@pytest.mark.rss
async def test_what_a_large_message_was_written_in_is_given_back():
    async with pair() as (left, right):
        right.on("large", lambda _: None)
        assert await left.send(right.peer_id, "large", ["x"])
        before = resident_bytes()
        for _ in range(2):  # what the first one has left in the heap goes with the second
            assert await left.send(right.peer_id, "large", ["x" * 1_000_000] * 50)
            await asyncio.sleep(0.1)
        assert resident_bytes() - before < 30 << 20


async def test_a_large_message_does_not_hold_up_small_ones():
    async with pair() as (left, right):
        got = []
        right.on("large", lambda message: got.append(len(message.payload)))
        right.on("ping", lambda _: got.append("ping"))
        large = asyncio.ensure_future(left.send(right.peer_id, "large", bytes(50_000_000)))
        await asyncio.sleep(0)
        for _ in range(3):
            await left.request(right.peer_id, "ping")
        assert await large
        await until(lambda: 50_000_000 in got)
        assert got.index("ping") < got.index(50_000_000)
        with pytest.raises(errors.MessageTooLarge):
            await left.send(right.peer_id, "large", bytes(65 << 20))


async def test_a_full_queue_lets_senders_wait_in_order():
    got = []
    async with pair(max_queue_bytes=70_000) as (left, right):
        right.on("number", lambda message: got.append(message.payload[0]))
        sends = [left.send(right.peer_id, "number", [number, os.urandom(5000)]) for number in range(500)]
        assert all(await asyncio.gather(*sends))
        await until(lambda: len(got) == 500)
        assert got == list(range(500))


async def test_a_full_queue_is_an_error_if_that_is_wanted():
    async with pair(max_queue_bytes=70_000, queue_policy="error") as (left, right):
        sends = [left.send(right.peer_id, "x", os.urandom(5000)) for _ in range(50)]
        outcomes = await asyncio.gather(*sends, return_exceptions=True)
        refused = [outcome for outcome in outcomes if isinstance(outcome, errors.SendQueueFull)]
        assert refused
        assert len(refused) + outcomes.count(True) == 50

        def post_as_many() -> None:
            for _ in range(50):
                left.post(right.peer_id, "x", os.urandom(5000))

        with pytest.raises(errors.SendQueueFull):
            post_as_many()


async def test_slow_handlers_hold_their_peers_back():
    async with pair(max_handlers=10) as (left, right):
        go_on = asyncio.Event()
        running = []

        @right.on("work")
        async def work(_):
            running.append(right.get_stats()["handlers_running"])
            await go_on.wait()

        payload = os.urandom(50_000)
        sends = [asyncio.ensure_future(left.send(right.peer_id, "work", payload)) for _ in range(200)]
        await until(lambda: len(running) >= 10)
        await asyncio.sleep(0.1)
        assert len(running) < 100, "the rest waits at the sender"
        go_on.set()
        assert all(await asyncio.gather(*sends))
        await until(lambda: len(running) == 200)


@pytest.mark.parametrize("size", [10, 200_000])
async def test_handlers_get_the_answers_they_wait_for_however_many_run(size: int) -> None:
    async with pair(max_handlers=8) as (asking, asked), Node(identity(3)) as third:
        asked.add_peer(third.peer_id, third.addresses[0])
        third.on("size", lambda message: bytes(message.payload))

        @asked.on("outer")
        async def outer(message):
            return len(await asked.request(third.peer_id, "size", message.payload))

        answers = (asking.request(asked.peer_id, "outer", size) for _ in range(12))
        assert await asyncio.gather(*answers) == [size] * 12


async def test_cancelled_callers_leave_nothing():
    async with pair() as (left, right):
        started = []

        @right.on("hang")
        async def hang(message):
            started.append(message.id)
            await asyncio.sleep(0.2)

        for _ in range(3):
            requests = [asyncio.ensure_future(left.request(right.peer_id, "hang")) for _ in range(50)]
            await until(lambda: len(started) >= 50)
            for request in requests:
                request.cancel()
            assert all(
                isinstance(outcome, asyncio.CancelledError)
                for outcome in await asyncio.gather(*requests, return_exceptions=True)
            )
            started.clear()
        dial = asyncio.ensure_future(left.dial(right.addresses[0]))
        await asyncio.sleep(0)
        dial.cancel()
        with pytest.raises(asyncio.CancelledError):
            await dial
        assert await left.send(right.peer_id, "x")


async def test_a_request_takes_no_longer_than_allowed():
    async with pair() as (left, right):

        @right.on("hang")
        async def hang(_):
            await asyncio.sleep(0.3)

        with pytest.raises(TimeoutError):
            await left.request(right.peer_id, "hang", timeout=0.05)


async def test_stopping_lets_handlers_finish_and_messages_arrive():
    got = []
    async with Node(identity(2)) as right:
        right.on("last", lambda message: got.append(message.payload))

        @right.on("slow")
        async def slow(_):
            await asyncio.sleep(0.1)
            return "done"

        async with Node(identity(1)) as left:
            left.add_peer(right.peer_id, right.addresses[0])
            request = asyncio.ensure_future(left.request(right.peer_id, "slow"))
            await until(lambda: right.get_stats()["handlers_running"] == 1)
            stop = asyncio.ensure_future(right.stop())
            assert await request == "done"
            await stop
    assert got == []


@pytest.mark.parametrize("payloads", [["one"], ["one", "two"], [bytes(30_000)] * 20], ids=["one", "two", "too many"])
async def test_posts_arrive_although_the_node_stops_during_their_dial(payloads):
    got = []
    async with Node(identity(2)) as right:
        right.on("last", lambda message: got.append(message.payload))
        async with Node(identity(1), max_queue_bytes=100_000) as left:
            left.add_peer(right.peer_id, right.addresses[0])
            left.post(right.peer_id, "last", *payloads)
        await until(lambda: got == payloads)


async def test_a_post_to_an_absent_peer_is_logged_at_the_stop(caplog):
    node = Node(identity(1))
    await node.start()
    node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
    post = node.post(identity(2).peer_id, "x", 1)
    await node.stop(timeout=0.05)
    with pytest.raises(ConnectionError):
        await post
    assert "1 of its posts are not acknowledged" in caplog.text


async def test_what_waits_when_the_node_stops_fails():
    async with Node(identity(1)) as node:
        node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
        waiting = [
            asyncio.ensure_future(node.send(identity(2).peer_id, "x")),
            asyncio.ensure_future(node.request(identity(2).peer_id, "x")),
            asyncio.ensure_future(node.dial("tcp://127.0.0.1:1")),
        ]
        await asyncio.sleep(0)
    for outcome in await asyncio.gather(*waiting, return_exceptions=True):
        assert isinstance(outcome, ConnectionError), outcome


async def test_a_handler_may_stop_its_node():
    async with pair() as (left, right):
        stopped = asyncio.Event()

        @right.on("stop")
        async def stop(_):
            await right.stop()
            stopped.set()

        assert await left.send(right.peer_id, "stop")
        await asyncio.wait_for(stopped.wait(), 10)


async def test_a_peer_that_is_given_up_amid_a_list_fails_all_of_it():
    async with Node(identity(1), give_up_after=0.001) as node:
        async with Node(identity(2)) as gone:
            node.add_peer(gone.peer_id, gone.addresses[0])
        with pytest.raises(errors.LinkLost, match="remained unreachable"):
            await node.send_many(gone.peer_id, "number", [bytes(1000)] * 50_000)
