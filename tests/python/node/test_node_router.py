"""MessageRouter over a Node, with the three members of v1.2's peer service that it calls."""

from __future__ import annotations

import asyncio

import pytest
from node_pairs import identity
from router_peers import router_for
from waiting import until

from peercore import Node
from peercore.node import errors
from peercore.services.message_router import RoutingStrategy

MESSAGE = {"msg_type": "task", "msg_id": "m1", "text": "do it"}


async def test_direct_broadcast_and_multicast_go_over_links():
    got: dict[str, list] = {"second": [], "third": []}
    async with Node(identity(1)) as node, Node(identity(2)) as second, Node(identity(3)) as third:
        for name, other in (("second", second), ("third", third)):
            other.on("task", lambda message, name=name: got[name].append(message.payload))
            node.add_peer(other.peer_id, other.addresses[0])
        router = router_for(node, node.peer_id, second.peer_id, third.peer_id)
        assert router.get_stats()["peers"] == 2

        direct = await router.route_message(MESSAGE, RoutingStrategy.DIRECT, target=second.peer_id)
        assert direct.success
        assert direct.recipients == [second.peer_id]
        everybody = await router.route_message({**MESSAGE, "msg_id": "m2"}, RoutingStrategy.BROADCAST)
        assert set(everybody.recipients) == {second.peer_id, third.peer_id}
        able = await router.route_message({**MESSAGE, "msg_id": "m3"}, RoutingStrategy.MULTICAST, capability="cap")
        assert set(able.recipients) == {second.peer_id, third.peer_id}, "this node itself is left out"
        await until(lambda: len(got["second"]) == 3 and len(got["third"]) == 2)
    assert got["second"][0] == MESSAGE


async def test_peers_that_are_unknown_or_away_are_failures():
    async with Node(identity(1), give_up_after=0.1) as node:
        away = identity(2).peer_id
        node.add_peer(away, "tcp://127.0.0.1:1")
        router = router_for(node)
        for target in (away, identity(3).peer_id):
            result = await router.route_message({"msg_type": "task"}, RoutingStrategy.DIRECT, target=target)
            assert not result.success
            assert result.failed_recipients == [target]
        everybody = await router.route_message({"msg_type": "task"}, RoutingStrategy.BROADCAST)
        assert everybody.failed_recipients == [away]


async def test_a_broadcast_tells_whom_it_did_not_reach():
    options = {"queue_policy": "error", "max_queue_bytes": 1 << 20, "give_up_after": 0.3}
    async with Node(identity(1), None, **options) as node, Node(identity(2)) as other:
        away, old = identity(3).peer_id, "old"
        node.add_peer(other.peer_id, other.addresses[0])
        node.add_peer(away, "tcp://127.0.0.1:1")
        node.add_peer(old, "http://127.0.0.1:1")
        waiting = asyncio.gather(*(node.send(away, "x", bytes(500_000)) for _ in range(2)), return_exceptions=True)
        await asyncio.sleep(0)
        router = router_for(node)
        everybody = await router.route_message({"text": 600_000 * "x"}, RoutingStrategy.BROADCAST)
        assert everybody.success
        assert everybody.recipients == [other.peer_id]
        assert set(everybody.failed_recipients) == {away, old}
        assert all(isinstance(outcome, errors.LinkLost) for outcome in await waiting)

        assert await node.broadcast("x", b"no JSON") == {other.peer_id: True, away: False, old: False}
        assert await node.send_message(other.peer_id, "x", bytes(65 << 20)) is False, "more than a message may have"
        with pytest.raises(TypeError, match="type object"):
            await node.broadcast("x", object())
    with pytest.raises(errors.NodeClosed):
        await node.send_message(other.peer_id, "x", {})


async def test_many_messages_at_once():
    async with Node(identity(1)) as node, Node(identity(2)) as other:
        got = []
        other.on("*", lambda message: got.append(message.payload["n"]))
        node.add_peer(other.peer_id, other.addresses[0])
        router = router_for(node)
        sends = [router.route_message({"n": n}, RoutingStrategy.DIRECT, target=other.peer_id) for n in range(500)]
        assert all(result.success for result in await asyncio.gather(*sends))
        await until(lambda: got == list(range(500)))
