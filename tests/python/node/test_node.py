"""peercore.Node: messages, requests and answers between two nodes of one process."""

from __future__ import annotations

import asyncio
import contextvars
import datetime
import os
import time

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.node import errors, handlers
from peercore.pool.errors import PeerConnectError

PAYLOADS = [None, True, -7, 1.5, "text", b"bytes", [1, [2]], {"a": {"b": [None]}}, 2**100, {1, 2}]


async def test_a_message_arrives_and_is_acknowledged():
    got = []
    async with pair() as (left, right):
        right.on("greet", got.append)
        assert await left.send(right.peer_id, "greet", {"hello": "there"}) is True
        await until(lambda: got)
    message = got[0]
    assert (message.sender, message.type, message.payload) == (left.peer_id, "greet", {"hello": "there"})
    assert message.id > 0
    assert "greet" in repr(message)
    assert left.peer_id in repr(message)


async def test_a_request_returns_what_the_handler_returns():
    async with pair() as (left, right):
        right.on("echo", lambda message: message.payload)

        @right.on("slow echo")
        async def slow(message):
            await asyncio.sleep(0)
            return message.payload

        for payload in PAYLOADS:
            assert await left.request(right.peer_id, "echo", payload) == payload
            assert await left.request(right.peer_id, "slow echo", payload) == payload
        now = datetime.datetime.now(datetime.UTC)
        assert await left.request(right.peer_id, "echo", now) == now


async def test_both_sides_ask_over_one_link():
    async with pair() as (left, right):
        left.on("who", lambda _: "left")
        right.on("who", lambda _: "right")
        assert await left.request(right.peer_id, "who") == "right"
        assert await right.request(left.peer_id, "who") == "left"
        assert left.get_stats()["connections"] == right.get_stats()["connections"] == 1


async def test_ten_thousand_messages_in_order():
    got = []
    async with pair() as (left, right):
        right.on("number", lambda message: got.append(message.payload))
        sent = [left.send(right.peer_id, "number", number) for number in range(10_000)]
        assert await asyncio.gather(*sent) == [True] * 10_000
        await until(lambda: len(got) == 10_000)
    assert got == list(range(10_000))


async def test_many_messages_in_one_call():
    async with pair(max_queue_bytes=100_000) as (left, right):
        got = []
        right.on("number", lambda message: got.append(message.payload))
        assert await left.send_many(right.peer_id, "number", range(20_000))
        assert got == list(range(20_000)), "more than there is room for at once"
        mixed = [b"small", b"x" * 100_000, b"small", b"y" * 5_000_000, b"last"]
        both = left.send_many(right.peer_id, "number", mixed), left.send_many(right.peer_id, "number", mixed)
        assert await asyncio.gather(*both) == [True, True]
        assert sorted(got[20_000:]) == sorted(2 * mixed)
        assert await left.send_many(right.peer_id, "number", [])
        with pytest.raises(TypeError, match="payload"):
            await left.send_many(right.peer_id, "number", [1, object(), 3])
        await until(lambda: got[-1] == 1)
    async with pair(max_queue_bytes=100_000, queue_policy="error") as (left, right):
        with pytest.raises(errors.SendQueueFull):
            await left.send_many(right.peer_id, "number", range(100_000))


async def test_messages_posted_in_passing():
    async with pair(max_queue_bytes=100_000) as (left, right):
        got = []
        right.on("number", lambda message: got.append(message.payload))
        assert await left.post(right.peer_id, "number", 0, 1, 2) is True
        for number in range(3, 100):
            left.post(right.peer_id, "number", number)
        await until(lambda: len(got) == 100)
        large = left.post(right.peer_id, "number", *(os.urandom(50_000) for _ in range(5)))
        with pytest.raises(errors.SendQueueFull):
            left.post(right.peer_id, "number", b"more")
        assert await large
        assert got[:100] == list(range(100))
        with pytest.raises(errors.UnknownPeer):
            left.post("nobody", "number", 1)
        with pytest.raises(TypeError, match="payload"):
            left.post(right.peer_id, "number", object())


async def test_the_memory_of_a_burst_is_given_back():
    async with pair() as (left, right):
        right.on("note", len, together=True)
        assert await left.send_many(right.peer_id, "note", [bytes(400)] * 50_000)
        await until(lambda: left.get_stats()["memory_bytes"] < 6_000_000)


async def test_a_handler_that_takes_messages_together(caplog):
    async with pair() as (left, right):
        lists = []
        right.on("number", lambda messages: lists.append([each.payload for each in messages]), together=True)
        single = []
        right.on("note", lambda message: single.append(message.payload))
        assert await left.send_many(right.peer_id, "number", range(5000))
        assert [number for each in lists for number in each] == list(range(5000))
        assert len(lists) < 500
        left.post(right.peer_id, "number", 1)
        left.post(right.peer_id, "note", 2)
        left.post(right.peer_id, "number", 3)
        await until(lambda: lists[-1] == [3])
        assert (lists[-2], single) == ([1], [2])
        with pytest.raises(errors.RequestFailed, match="no handler"):
            await left.request(right.peer_id, "number", 4)
        assert [] not in lists

        @right.on("late", together=True)
        async def late(messages):
            await asyncio.sleep(0)
            raise ValueError(len(messages))

        assert await left.send(right.peer_id, "late")
        await until(lambda: right.get_stats()["handlers_failed"] == 1)
        assert "1 messages of type 'late'" in caplog.text
        right.on("number", single.append)
        assert await left.request(right.peer_id, "number", 5) is None
        with pytest.raises(ValueError, match="one by one"):
            right.on("*", print, together=True)


async def test_async_handlers_begin_in_order_each_as_a_task_with_a_context_of_its_own():
    current, begun = contextvars.ContextVar("current", default=None), []
    async with pair() as (left, right):

        @right.on("number")
        async def number(message):
            before = current.get()
            current.set(message.payload)
            begun.append(message.payload)
            if message.payload % 2:
                await asyncio.sleep(0)
            return before, current.get(), asyncio.current_task().get_name()

        answers = await asyncio.gather(*(left.request(right.peer_id, "number", n) for n in range(100)))
        assert begun == [value for _, value, _ in answers] == list(range(100))
        assert {before for before, _, _ in answers} == {None}
        assert len({name for _, _, name in answers}) == 100
        assert right.get_stats()["handlers_running"] == 0

        made = []

        def factory(loop, work, **options):
            made.append(work)
            return asyncio.Task(work, loop=loop, **options)

        loop = asyncio.get_running_loop()
        loop.set_task_factory(factory)
        assert await left.request(right.peer_id, "number", 100)
        loop.set_task_factory(None)
        assert len(made) == 1, "the application's own factory is asked"


async def test_the_star_takes_what_no_other_handler_does():
    async with pair() as (left, right):
        right.on("*", lambda message: f"other {message.type}")
        right.on("known", lambda _: "known")
        assert await left.request(right.peer_id, "known") == "known"
        assert await left.request(right.peer_id, "unheard of") == "other unheard of"


async def test_a_handler_that_raises_fails_the_request_and_is_logged(caplog):
    async with pair() as (left, right):

        @right.on("divide")
        def divide(message):
            return 1 / message.payload

        @right.on("look up")
        async def look_up(message):
            return {}[message.payload]

        with pytest.raises(errors.RequestFailed, match="ZeroDivisionError: division by zero"):
            await left.request(right.peer_id, "divide", 0)
        with pytest.raises(errors.RequestFailed, match="KeyError: 'x'"):
            await left.request(right.peer_id, "look up", "x")
        assert await left.request(right.peer_id, "divide", 2) == 0.5
        assert right.get_stats()["handlers_failed"] == 2
    assert [record.name for record in caplog.records] == ["peercore.node"] * 2


async def test_a_request_without_a_handler_names_the_type(monkeypatch):
    monkeypatch.setattr(handlers, "_GRACE_PERIOD_S", 0)
    async with pair() as (left, right):
        with pytest.raises(errors.RequestFailed, match="no handler for messages of type 'nothing'"):
            await left.request(right.peer_id, "nothing")
        assert await left.send(right.peer_id, "nothing")
        assert right.get_stats()["messages_unhandled"] == 2


async def test_an_answer_without_a_cbor_form_fails_the_request():
    async with pair() as (left, right):
        right.on("object", lambda _: object())
        with pytest.raises(errors.RequestFailed, match="TypeError"):
            await left.request(right.peer_id, "object")


async def test_a_payload_without_a_cbor_form_names_the_way_to_it():
    async with pair() as (left, right):
        with pytest.raises(TypeError, match=r"payload\['jobs'\]\[1\]"):
            await left.send(right.peer_id, "x", {"jobs": [1, object()]})
        with pytest.raises(TypeError, match="payload"):
            await left.request(right.peer_id, "x", object())


async def test_dial_returns_who_is_there():
    async with Node(identity(1)) as left, Node(identity(2)) as right:
        assert await left.dial(right.addresses[0]) == right.peer_id
        assert right.peer_id in left.peers
        assert left.peers[right.peer_id] == right.addresses[0]
        assert left.peer_id in right.peers
        assert len(right.peers) == 1
        assert await right.send(left.peer_id, "x")


async def test_links_tell_their_round_trip():
    async with pair(keep_alive_interval=0.05) as (left, right):
        right.on("work", lambda _: time.sleep(0.02))
        assert left.links == {}
        assert left.get_stats()["round_trip_us"] == 0
        await left.request(right.peer_id, "work")
        for node, other in ((left, right), (right, left)):
            await until(lambda node=node, other=other: node.links.get(other.peer_id))
            assert 0 < node.links[other.peer_id] < 10
            stats = node.get_stats()
            assert 0 < stats["round_trip_us"] <= stats["longest_round_trip_us"]
        first = left.links[right.peer_id]
        await until(lambda: left.links[right.peer_id] != first)
    assert left.links == {}


async def test_dial_refuses_another_peer_than_the_one_asked_for():
    async with Node(identity(1)) as left, Node(identity(2)) as right:
        with pytest.raises(errors.WrongPeerError) as raised:
            await left.dial(right.addresses[0], identity(3).peer_id)
        assert raised.value.answered == right.peer_id
        assert await left.dial(right.addresses[0], right.peer_id) == right.peer_id


async def test_sending_to_a_peer_whose_address_is_somebody_elses_says_whose():
    async with Node(identity(1), give_up_after=0.2) as left, Node(identity(2)) as right:
        wanted = identity(3).peer_id
        left.add_peer(wanted, right.addresses[0])
        for work in (left.send(wanted, "x"), left.request(wanted, "x")):
            with pytest.raises(errors.LinkLost, match=wanted) as raised:
                await work
            assert isinstance(raised.value, errors.WrongPeerError)
            assert raised.value.answered == right.peer_id
        left.add_peer(wanted, left.addresses[0])
        with pytest.raises(errors.WrongPeerError, match="reached itself") as raised:
            await left.send(wanted, "x")
        assert raised.value.answered == left.peer_id


async def test_dialling_where_nobody_or_oneself_is():
    async with Node(identity(1), connection_timeout=5.0) as node:
        async with Node(identity(2)) as gone:
            address = gone.addresses[0]
        with pytest.raises(PeerConnectError, match="refused"):
            await node.dial(address)
        with pytest.raises(errors.HandshakeError, match="reached itself"):
            await node.dial(node.addresses[0])
        for bad in ("http://host:1", "tcp://host", "tls://host"):
            with pytest.raises(ValueError, match="not a node address"):
                await node.dial(bad)


async def test_nodes_that_dial_each_other_at_once_end_with_one_link():
    for _ in range(10):
        async with Node(identity(1)) as left, Node(identity(2)) as right:
            left.on("who", lambda _: "left")
            right.on("who", lambda _: "right")
            left.add_peer(right.peer_id, right.addresses[0])
            right.add_peer(left.peer_id, left.addresses[0])
            answers = await asyncio.gather(
                left.request(right.peer_id, "who"),
                right.request(left.peer_id, "who"),
                left.dial(right.addresses[0]),
                right.dial(left.addresses[0]),
            )
            assert answers == ["right", "left", right.peer_id, left.peer_id]
            await until(lambda: left.get_stats()["connections"] == 1 == right.get_stats()["connections"])


async def test_over_a_unix_socket(tmp_path):
    path = tmp_path / "node.sock"
    async with Node(identity(1), None) as left, Node(identity(2), [f"unix://{path}", "tcp://127.0.0.1:0"]) as right:
        assert left.addresses == []
        assert right.addresses[0] == f"unix://{path}"
        assert right.addresses[1].startswith("tcp://127.0.0.1:")
        right.on("echo", lambda message: message.payload)
        assert await left.dial(right.addresses[0]) == right.peer_id
        assert await left.request(right.peer_id, "echo", 1) == 1
    assert not path.exists()


async def test_broadcast_tells_who_has_it():
    got = []
    async with Node(identity(1), give_up_after=0.2) as node, Node(identity(2)) as second, Node(identity(3)) as third:
        for other in (second, third):
            other.on("news", lambda message: got.append(message.payload))
            node.add_peer(other.peer_id, other.addresses[0])
        absent = identity(4).peer_id
        node.add_peer(absent, "tcp://127.0.0.1:1")
        arrived = await node.broadcast("news", 1)
        assert arrived == {second.peer_id: True, third.peer_id: True, absent: False}
        await until(lambda: got == [1, 1])


async def test_wrong_use_has_clear_errors():
    def generator(message):
        yield message

    node = Node(identity(1))
    with pytest.raises(errors.NodeClosed, match="not running"):
        await node.send(identity(2).peer_id, "x")
    async with node:
        with pytest.raises(errors.UnknownPeer, match="no address"):
            await node.send(identity(2).peer_id, "x")
        with pytest.raises(RuntimeError, match="started already"):
            await node.start()
        with pytest.raises(TypeError, match="callable"):
            node.on("x", 5)
        with pytest.raises(TypeError, match="generator"):
            node.on("x", generator)
        node.add_peer(identity(2).peer_id, "tcp://127.0.0.1:1")
        with pytest.raises(ValueError, match="64 hexadecimal digits"):
            node.add_peer("bob", "tcp://127.0.0.1:1")
        for timeout in (0, -1, float("nan")):
            with pytest.raises(ValueError, match=f"^timeout must be .* not {timeout}$"):
                await node.request(identity(2).peer_id, "x", timeout=timeout)
        with pytest.raises(ValueError, match="255"):
            await node.send(identity(2).peer_id, "x" * 256)
    with pytest.raises(errors.NodeClosed):
        await node.request(identity(2).peer_id, "x")
    for name, wrong in (("queue_policy", "lose"), ("max_handlers", 0)):
        with pytest.raises(ValueError, match=name):
            Node(identity(1), **{name: wrong})
    with pytest.raises(ValueError, match="max_idle"):
        await Node(identity(1), max_idle_time=0).start()
    with pytest.raises(TypeError, match="Identity"):
        Node("me")


async def test_a_node_starts_again_after_its_end():
    node = Node(identity(1))
    for _ in range(2):
        async with node, Node(identity(2)) as other:
            assert await other.dial(node.addresses[0]) == node.peer_id
        assert node.addresses == []


async def test_over_tls():
    async with Node(identity(1), ["tcp://127.0.0.1:0", "tls://127.0.0.1:0"]) as node, Node(identity(2), None) as other:
        assert [address[:6] for address in node.addresses] == ["tcp://", "tls://"]
        node.on("size", lambda message: len(message.payload))
        assert await other.dial(node.addresses[1], node.peer_id) == node.peer_id
        assert await other.request(node.peer_id, "size", bytes(5_000_000)) == 5_000_000


async def test_looking_for_the_answer_in_place_of_waiting():
    async with pair(spin_us=10_000) as (left, right):
        right.on("slow", lambda message: asyncio.sleep(0.05, message.payload))
        right.on("echo", lambda message: message.payload)
        assert await left.request(right.peer_id, "echo", 1) == 1  # nobody answers while this process looks
        assert await asyncio.gather(*(left.request(right.peer_id, "slow", n) for n in range(5))) == list(range(5))


async def test_a_peer_that_sends_too_much_is_slowed_down():
    async with Node(identity(1), max_message_rate=500) as node, Node(identity(2), None) as other:
        node.on("*", lambda message: None)
        await other.dial(node.addresses[0])
        assert all(await asyncio.gather(*(other.send(node.peer_id, "note", n) for n in range(600))))
        assert node.get_stats()["peers_slowed"] >= 1
