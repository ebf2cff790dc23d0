"""Protocols on a node, and `Node.on_link`."""

import asyncio
import contextlib
from unittest import mock

import httpx
import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.node import MessageTypeInUse, Protocol
from peercore.node.errors import LinkLost, NodeClosed, RequestFailed, UnknownPeer


class Echo(Protocol):
    def __init__(self, node, *types):
        super().__init__(node)
        self.events = []
        for each in types:
            self.claim(each, lambda message: message.payload)

    def on_start(self):
        self.events.append("start")

    def on_stop(self):
        self.events.append("stop")

    def on_link(self, peer_id, up):
        self.events.append(up)


def watch(node):
    events = []
    node.on_link(lambda peer_id, up: events.append((peer_id, up)))
    return events


async def test_a_type_belongs_to_one_protocol_while_that_is_attached():
    async with pair() as (left, right):
        async with Echo(right, "echo"):
            assert await left.request(right.peer_id, "echo", 1) == 1
            with pytest.raises(MessageTypeInUse, match="'echo' is in use by the protocol Echo"):
                right.on("echo", print)
            with pytest.raises(MessageTypeInUse):
                Echo(right, "free", "echo").attach()
            Echo(right, "free").attach()  # the failed one has claimed nothing
        right.on("echo", lambda _: "application")
        with pytest.raises(MessageTypeInUse, match=r"node\.on"):
            Echo(right, "echo").attach()
        assert await left.request(right.peer_id, "echo") == "application"


async def test_a_claimed_type_takes_no_message_with_an_unproven_sender():
    async with Node(identity(1)) as node, Echo(node, "echo"):
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app=node.asgi_app())) as client:
            response = await client.post("http://node/message", json={"type": "echo", "sender": "forged"})
        assert response.status_code == 404


async def test_a_protocol_starts_and_stops_with_its_node():
    node = Node(identity(1))
    echo = Echo(node)
    echo.attach()
    with pytest.raises(NodeClosed):
        echo.call_later(0, print)
    for _ in range(2):
        async with node:
            assert echo.running
    echo.detach()
    async with node:
        assert (echo.running, echo.events) == (False, ["start", "stop"] * 2)


async def test_a_protocol_that_cannot_start_stops_the_node():
    node = Node(identity(1))
    echo = Echo(node)
    echo.on_start = lambda: 1 / 0
    echo.attach()
    with pytest.raises(ZeroDivisionError):
        await node.start()
    assert (node.addresses, echo.events) == ([], [])


async def test_a_protocol_learns_of_open_links_and_can_send_as_it_stops():
    async with pair() as (left, right):
        got = []
        right.on("bye", got.append)
        await left.dial(right.addresses[0])
        async with Echo(left) as echo:
            await until(lambda: echo.events == ["start", True])
            echo.on_stop = lambda: left.post(right.peer_id, "bye", None)
            await left.stop()
        assert len(got) == 1


@pytest.mark.parametrize("ends", ["protocol", "node"])
async def test_timers_and_tasks_end_with_it(ends, caplog):
    calls = []

    async def slow():
        calls.append("slow")
        await asyncio.Event().wait()

    async with Node(identity(1)) as node, contextlib.AsyncExitStack() as stack:
        echo = await stack.enter_async_context(Echo(node))
        echo.every(0.001, lambda: calls.append("tick") or 1 / 0)
        echo.every(0.001, slow)
        echo.call_later(0, lambda: calls.append("once"))
        echo.call_later(0, lambda: calls.append("cancelled")).cancel()
        task = echo.spawn(asyncio.Event().wait())
        await until(lambda: calls.count("tick") > 3)
        await (node.stop() if ends == "node" else stack.aclose())
        assert task.cancelled()
        assert [each for each in calls if each != "tick"] in (["once", "slow"], ["slow", "once"])
        calls.clear()
        await asyncio.sleep(0.01)
    assert not calls
    assert "ZeroDivisionError" in caplog.text


async def test_both_sides_hear_of_a_link_once_and_in_order_with_its_messages(caplog):
    async with pair() as (left, right):
        right.on_link(lambda *_: 1 / 0)
        dialler, dialled, later = watch(left), watch(right), []
        right.on("note", lambda message: dialled.append(message.payload))

        @right.on_link
        async def slowly(_, up):
            await asyncio.sleep(0)
            later.append(up)

        left.post(right.peer_id, "note", "first")
        await left.send(right.peer_id, "note", "last")
        await left.stop()
        await until(lambda: later == [True, False])
    assert dialler == [(right.peer_id, True), (right.peer_id, False)]
    assert dialled == [(left.peer_id, True), "first", "last", (left.peer_id, False)]
    assert caplog.text.count("on_link callback failed") == 2


async def test_links_that_replace_each_other_are_one_change():
    async with pair() as (left, right):
        events = [watch(left), watch(right)]
        await asyncio.gather(left.dial(right.addresses[0]), right.dial(left.addresses[0]))
        await left.dial(right.addresses[0])
        await until(lambda: left.get_stats()["connections"] == right.get_stats()["connections"] == 1)
        assert events == [[(right.peer_id, True)], [(left.peer_id, True)]]


async def test_a_peer_that_is_cut_off_and_restarts_is_lost_and_found():
    async with Node(identity(1)) as node:
        events = watch(node)
        async with Node(identity(2)) as first, Node(identity(2)) as second:
            await first.dial(node.addresses[0])
            first._core.close()  # as a crash: no goodbye
            await second.dial(node.addresses[0])
            await until(lambda: len(events) == 3)
            assert [up for _, up in events] == [True, False, True]


async def test_a_removed_peer_is_unknown_and_nothing_waits_for_it():
    async with Node(identity(1)) as node:
        gone = identity(2).peer_id
        node.add_peer(gone, "tcp://127.0.0.1:1")
        waiting = node.post(gone, "note", 1)
        node.remove_peer(gone)
        with pytest.raises(LinkLost, match="removed"):
            await waiting
        with pytest.raises(UnknownPeer):
            await node.send(gone, "note")
        assert (gone in node.peers, await node.broadcast("note")) == (False, {})
        async with Node(identity(2)) as other:
            node.add_peer(gone, other.addresses[0])
            other.on("note", print)
            assert await node.send(gone, "note")


async def test_a_replaced_version_is_refused_with_both_versions_and_logged_within_a_limit(caplog):
    async with pair() as (old, new), Echo(new) as protocol:
        protocol.claim_replaced("echo.1", "echo", 1, 2)
        named = f"node {old.peer_id} speaks version 1 of the echo protocol, and its peer version 2"
        for _ in range(10):
            with pytest.raises(RequestFailed, match=named):
                await old.request(new.peer_id, "echo.1", "hello")
    assert [named in record.message for record in caplog.records if record.levelname == "ERROR"] == [True] * 3


async def test_a_send_hook_can_add_an_unknown_peer_and_never_gets_an_empty_id():
    async with Node(identity(1)) as alice, Node(identity(2)) as bob, Echo(alice) as hooked, Echo(bob, "echo"):
        hooked.add_send_hook(lambda peer_id: alice.add_peer(peer_id, bob.addresses))
        assert await alice.request(bob.peer_id, "echo", 7) == 7
        assert await alice.dial(bob.addresses[0]) == bob.peer_id


def test_a_protocol_can_be_tested_with_a_fake_node():
    class Greeter(Protocol):
        def on_link(self, peer_id, up):
            self.node.post(peer_id, "hello", [up])

    node = mock.Mock(spec=["post"])
    Greeter(node).on_link("peer", True)
    node.post.assert_called_once_with("peer", "hello", [True])
