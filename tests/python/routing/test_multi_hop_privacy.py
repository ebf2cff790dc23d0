"""`MultiHopRouter(privacy="onion")`: messages over relays that do not know both ends."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from node_pairs import identity
from onion_nodes import network

from peercore import Node
from peercore.services.multi_hop_router import MultiHopRouter


@contextlib.asynccontextmanager
async def private_routers(nodes):
    async with contextlib.AsyncExitStack() as stack:
        routers = [MultiHopRouter(node.peer_id, transport=node, privacy="onion") for node in nodes]
        for router in routers:
            await router.start()
            stack.push_async_callback(router.stop)
        yield routers


async def test_messages_arrive_without_a_route_and_without_a_link():
    async with network(5) as nodes, private_routers(nodes[:2]) as (mine, yours):
        alice, bob, *_ = nodes
        got = []
        yours.register_handler("note", got.append)
        sent = [await mine.send_message_ex(bob.peer_id, {"type": "note", "n": number}) for number in range(10)]
        assert all(await asyncio.gather(*(each.confirmation for each in sent)))
        assert sorted(payload["n"] for payload in got) == list(range(10))
        assert bob.peer_id not in alice.peers, "only relays know where it is"
        assert alice.peer_id not in bob.peers


async def test_what_relays_do_not_take_at_once_is_refused_and_holds_up_nothing():
    async with network(5) as nodes, private_routers(nodes[:2]) as (mine, yours):
        destination, got = nodes[1].peer_id, []
        yours.register_handler("note", lambda payload: got.append(len(payload["text"])))
        assert (await mine.send_message_ex(destination, {"text": "." * 2_000_000})).reason == "too_large"
        for size in (1_999_900, 1):
            outcome = await mine.send_message_ex(destination, {"type": "note", "text": "." * size})
            assert await asyncio.wait_for(outcome.confirmation, 20)
        hop = mine._sender.transport
        assert await hop.send(destination, [b"." * 2_100_000]) == ["refused"]
        assert got == [1_999_900, 1]


async def test_a_peer_without_a_card_is_not_written_to_in_another_way():
    async with network(5) as nodes, private_routers(nodes[:1]) as (router,), Node(identity(9)) as stranger:
        nodes[0].add_peer(stranger.peer_id, stranger.addresses[0])
        outcome = await router.send_message_ex(stranger.peer_id, {"type": "note"})
        assert outcome.message_id is None
        assert outcome.reason == "no_route"


@pytest.mark.slow
async def test_a_router_that_is_not_private_takes_nothing_that_it_would_answer_openly():
    async with network(5) as nodes, private_routers(nodes[:1]) as (mine,):
        open_router = MultiHopRouter(nodes[1].peer_id, transport=nodes[1])
        got = []
        open_router.register_handler("note", got.append)
        await open_router.start()
        outcome = await mine.send_message_ex(nodes[1].peer_id, {"type": "note"}, 1)
        assert not await outcome.confirmation
        assert not got
        await open_router.stop()


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"privacy": "tor"}, "privacy must be"),
        ({"privacy": "onion"}, "needs a peercore.Node"),
        ({"privacy": "onion", "learn_routes": 1.0, "transport": Node(identity(1))}, "mutually exclusive"),
    ],
)
def test_what_cannot_be_private_is_refused(options, reason):
    with pytest.raises(ValueError, match=reason):
        MultiHopRouter("me", **options)
