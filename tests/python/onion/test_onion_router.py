"""Messages over onion relays, between nodes of this process."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import time
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest
from node_pairs import identity
from onion_nodes import introduce, network
from waiting import until

from peercore import Node
from peercore.node.errors import (
    LinkLost,
    MessageTooLarge,
    NodeClosed,
    RequestFailed,
    TooFewRelays,
    Unconfirmed,
    UnknownPeer,
)
from peercore.onion import router as router_module
from peercore.onion.cards import Card, write_card
from peercore.onion.directory import Directory
from peercore.onion.router import TYPE
from peercore.services.distributed_registry import DistributedRegistry


async def test_a_message_arrives_without_its_sender() -> None:
    async with network(5) as nodes:
        got: list[Any] = []
        nodes[4].on("note", got.append)
        assert await nodes[0].onion.send(nodes[4].peer_id, "note", {"n": 1})
        assert await nodes[0].onion.send(nodes[4].peer_id, "note", {"n": 2}, confirm=False)
        await until(lambda: len(got) == 2)
        assert [message.payload for message in got] == [{"n": 1}, {"n": 2}]
        assert {(message.type, message.sender, message.anonymous, message.verified) for message in got} == {
            ("note", "", True, False)
        }
        assert nodes[0].peer_id not in repr(got)


@pytest.mark.parametrize("hops", range(1, 6))
async def test_questions_are_answered_over_any_number_of_relays(hops: int) -> None:
    async with network(7) as nodes:
        nodes[6].on("add", lambda message: sum(message.payload))

        @nodes[6].on("later")
        async def later(message: Any) -> str:
            assert message.reply("now")
            assert not message.reply("again")
            return "too late"

        assert await nodes[0].onion.request(nodes[6].peer_id, "add", [1, 2, 3], hops=hops) == 6
        assert await nodes[0].onion.request(nodes[6].peer_id, "later", hops=hops, delay=0.001) == "now"


async def test_a_relay_sees_its_neighbours_and_nothing_that_recurs() -> None:
    async with network(5) as nodes:
        seen: list[list[tuple[str, bytes]]] = [[] for _ in nodes]

        def watch(node: Node, view: list[tuple[str, bytes]]) -> None:
            take = node.onion._receive

            def look(messages: list[Any]) -> None:
                view.extend((message.sender, message.payload) for message in messages)
                take(messages)

            node.onion._protocol.claim(TYPE, look, together=True)

        for node, view in zip(nodes, seen, strict=True):
            watch(node, view)
        nodes[4].on("ask", lambda message: message.payload)
        path = [node.peer_id for node in nodes[1:4]]
        assert await nodes[0].onion.request(nodes[4].peer_id, "ask", b"x" * 500, path=path) == b"x" * 500

        ids = [node.peer_id for node in nodes]
        assert [[sender for sender, _ in view] for view in seen] == [
            [ids[1]],
            [ids[0], ids[2]],
            [ids[1], ids[3]],
            [ids[2], ids[4]],
            [ids[3]],
        ]
        there = [view[0][1] for view in seen[1:]]
        back = [view[-1][1] for view in seen[:4]]
        for packets in (there, back):
            assert len({len(packet) for packet in packets}) == 1
            for one, other in pairwise(packets):
                blocks = {one[at : at + 16] for at in range(len(one) - 15)}
                assert not any(other[at : at + 16] in blocks for at in range(len(other) - 15))
        assert not any(
            bytes.fromhex(peer_id) in packet or peer_id.encode() in packet for packet in there + back for peer_id in ids
        )


async def test_what_is_larger_than_a_packet_goes_in_pieces() -> None:
    async with network(3) as nodes:
        nodes[2].on("echo", lambda message: message.payload)
        large = bytes(range(256)) * 1000
        answer = await nodes[0].onion.request(nodes[2].peer_id, "echo", large, hops=1, max_answer=300_000)
        assert answer == large
        with pytest.raises(RequestFailed, match="more than `max_answer`"):
            await nodes[0].onion.request(nodes[2].peer_id, "echo", large, hops=1)
        with pytest.raises(MessageTooLarge, match="at most"):
            await nodes[0].onion.send(nodes[2].peer_id, "echo", bytes(3_000_000), hops=1)


async def test_the_handlers_failure_comes_back() -> None:
    async with network(3) as nodes:
        nodes[2].on("fail", lambda _: 1 / 0)
        nodes[2].on("odd", lambda _: object())
        with pytest.raises(RequestFailed, match="ZeroDivisionError"):
            await nodes[0].onion.request(nodes[2].peer_id, "fail", hops=1)
        with pytest.raises(RequestFailed, match="TypeError"):
            await nodes[0].onion.request(nodes[2].peer_id, "odd", hops=1)
        with pytest.raises(RequestFailed, match="no handler"):
            await nodes[0].onion.request(nodes[2].peer_id, "other", hops=1)


async def test_a_dead_relay_is_gone_around_and_the_handler_runs_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async with network(4) as nodes:
        asking, dead, alive, target = nodes
        got: list[Any] = []
        target.on("note", got.append)
        await dead.stop()
        cards = {card.peer_id: card for card in asking.onion._directory.choose(3, without=())}
        ways = [[cards[dead.peer_id]], [cards[alive.peer_id]], [cards[alive.peer_id]]]
        monkeypatch.setattr(asking.onion._directory, "choose", lambda count, *_: ways.pop(0) if count else [])
        assert await asking.onion.send(target.peer_id, "note", 1, hops=1)
        assert len(ways) < 3
        assert len(got) == 1


async def test_a_peer_that_restarts_meanwhile_gets_what_is_sent_to_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.onion.sending.RETRY_AFTER_S", 0.05)
    async with network(4) as nodes:
        alice, bob = nodes[0], nodes[3]
        address = bob.addresses[0]
        await bob.stop()
        asking = asyncio.ensure_future(alice.onion.request(bob.peer_id, "ask", 1, hops=2, timeout=10))
        await until(lambda: alice.onion.get_stats()["packets_sent"] >= 2)
        async with Node(identity(4), address) as again:  # the same one, with another onion key
            again.on("ask", lambda message: message.payload + 1)
            introduce([*nodes[:3], again])
            assert await asking == 2


async def test_a_question_that_is_repeated_is_handled_once() -> None:
    async with network(3) as nodes:
        asked = []

        @nodes[2].on("slow")
        async def slow(message: Any) -> str:
            asked.append(message)
            await until(lambda: nodes[2].onion.get_stats()["repeated"])
            return "at last"

        assert await nodes[0].onion.request(nodes[2].peer_id, "slow", hops=1) == "at last"
        assert len(asked) == 1


async def test_a_packet_that_comes_again_is_dropped() -> None:
    async with network(3) as nodes:
        sent: list[tuple[Any, ...]] = []
        tell = nodes[0].onion._protocol.send_nowait
        nodes[0].onion._protocol.send_nowait = lambda *message, **_: sent.append(message) or tell(*message)
        got: list[Any] = []
        nodes[2].on("note", got.append)
        await nodes[0].onion.send(nodes[2].peer_id, "note", hops=1)
        tell(*sent[0])
        await until(lambda: nodes[1].onion.get_stats()["refused_replayed"])
        assert len(got) == 1


async def test_only_relays_pass_on() -> None:
    async with network(2) as nodes, Node(identity(9)) as other:
        introduce([*nodes, other])
        with pytest.raises(ValueError, match="does not forward"):
            await nodes[0].onion.send(nodes[1].peer_id, "note", path=[other.peer_id])
        claimed = write_card(identity(9), other.addresses[0], other.onion._codec.key, True, int(time.time()) + 8000)
        nodes[0].onion.learn(claimed)
        with pytest.raises(Unconfirmed, match="nothing came back"):
            await nodes[0].onion.send(nodes[1].peer_id, "note", path=[other.peer_id], timeout=0.3)
        assert other.onion.get_stats()["not_a_relay"] == 1


async def test_bad_input_is_named_before_anything_is_sent() -> None:
    async with network(3) as nodes:
        onion, target = nodes[0].onion, nodes[2].peer_id
        with pytest.raises(TooFewRelays, match="3 relays are needed, 1 are known"):
            await onion.send(target, "note")
        with pytest.raises(UnknownPeer, match="no onion key"):
            await onion.send("0" * 64, "note")
        with pytest.raises(ValueError, match="hops must be from 1 to 5, not 6"):
            await onion.send(target, "note", hops=6)
        with pytest.raises(ValueError, match="must not repeat a relay"):
            await onion.send(target, "note", path=[nodes[1].peer_id] * 2)
        with pytest.raises(ValueError, match="max_answer must be from 1 to"):
            await onion.request(target, "note", max_answer=0)
        with pytest.raises(TypeError):
            await onion.send(target, "note", object(), hops=1)
        for delay in (-1.0, float("inf"), float("nan")):
            with pytest.raises(ValueError, match="delay must be from 0 to 60 seconds"):
                await onion.send(target, "note", hops=1, delay=delay)
        with pytest.raises(ValueError, match="not an onion card"):
            onion.learn("onion:?")
        assert onion.get_stats()["packets_sent"] == 0


async def test_a_path_over_a_peer_of_http_is_refused_for_what_it_is() -> None:
    async with network(2) as nodes:
        nodes[0].add_peer("v1.2-peer", "http://127.0.0.1:9")
        with pytest.raises(ValueError, match=r"v1\.2-peer is reached by HTTP, and such a peer is never a relay"):
            await nodes[0].onion.send(nodes[1].peer_id, "note", path=["v1.2-peer"])


async def test_what_only_links_may_bring_does_not_come_over_relays() -> None:
    async with network(4) as nodes:
        inner = nodes[0].onion._codec.write([(bytes.fromhex(nodes[3].peer_id), *nodes[3].onion._codec.key, 0)], b"x")
        await nodes[0].onion.send(nodes[2].peer_id, TYPE, inner, hops=1, confirm=False)
        await until(lambda: nodes[2].onion.get_stats()["unreadable"] == 1)
        assert nodes[3].onion.get_stats()["unreadable"] == 0


async def test_a_stopped_node_says_so_at_once() -> None:
    async with network(3) as nodes:
        alice, _, bob = nodes
        await bob.stop()
        waiting = asyncio.ensure_future(alice.onion.send(bob.peer_id, "note", hops=1))
        await until(lambda: alice.onion.get_stats()["packets_sent"])
        await alice.stop()
        with pytest.raises(NodeClosed):
            await waiting
        with pytest.raises(NodeClosed):
            await alice.onion.request(bob.peer_id, "note", hops=1)


async def test_a_first_relay_that_is_away_is_named_without_confirmation_too() -> None:
    async with network(3) as nodes:
        alice, relay, bob = nodes
        await relay.stop()
        with pytest.raises(Unconfirmed, match="the first relay did not take it"):
            await alice.onion.send(bob.peer_id, "note", path=[relay.peer_id], confirm=False, timeout=0.1)


async def test_a_first_relay_that_is_away_is_left_out_by_what_is_not_confirmed_either() -> None:
    async with network(5) as nodes:
        sender, destination, *away = nodes[:4]
        for relay in away:
            await relay.stop()
        for _ in range(20):
            with contextlib.suppress(Unconfirmed, LinkLost):
                await sender.onion.send(destination.peer_id, "note", hops=1, confirm=False, timeout=0.5)
        assert sender.onion._relay_stats.away(time.monotonic()) == {relay.peer_id for relay in away}


def test_a_card_can_be_seen_while_the_loop_does_not_run() -> None:
    node, loop = Node(identity(1)), asyncio.new_event_loop()
    loop.run_until_complete(node.start())
    assert Card.read(node.onion.card).address == node.addresses[0]
    loop.run_until_complete(node.stop())
    loop.close()


async def test_a_card_is_good_for_the_three_newest_keys() -> None:
    async with network(3) as nodes:
        target = nodes[2].onion
        for number in (1, 2):
            target._key_drawn = float("-inf")
            assert await nodes[0].onion.send(nodes[2].peer_id, "note", hops=1)
            assert target._codec.key[0] == number
        target._key_drawn = float("-inf")
        with pytest.raises(Unconfirmed):
            await nodes[0].onion.send(nodes[2].peer_id, "note", hops=1, timeout=0.3)
        assert target.get_stats()["refused_unknown_key"] == 1
        nodes[0].onion.learn(target.card)
        assert await nodes[0].onion.send(nodes[2].peer_id, "note", hops=1)


async def test_a_registry_is_all_the_introduction_that_is_needed() -> None:
    async with Node(identity(20), None) as asking:
        nodes = [Node(identity(number), onion_relay=number < 4) for number in range(1, 5)]
        registries = []
        for node in [asking, *nodes]:
            if node is not asking:
                await node.start()
                asking.add_peer(node.peer_id, node.addresses[0])
            registry = DistributedRegistry(node.peer_id, gossip_interval=0.02, transport=node)  # type: ignore[arg-type]
            await registry.start()
            await node.onion.join(registry, announce=node is not asking)
            registries.append(registry)
        try:
            nodes[3].on("ask", lambda _: "an answer")
            await until(lambda: all(len(registry.get_all_entries()) == 4 for registry in registries))
            assert await asking.onion.request(nodes[3].peer_id, "ask") == "an answer"
            assert asking.peer_id not in {entry.entity_id for entry in registries[1].get_all_entries()}
            assert registries[0].get_entry(nodes[3].peer_id).endpoint == nodes[3].addresses[0]
        finally:
            for registry in registries:
                await registry.stop()
            for node in nodes:
                await node.stop()


@pytest.mark.parametrize(
    ("registered", "reached"),
    [
        (None, "tcp://192.0.2.1:7400"),
        ("tcp://0.0.0.0:7400", "tcp://192.0.2.1:7400"),
        ("http://192.0.2.1:80", "tcp://192.0.2.1:7400"),
        ("tcp://public.example:1", "tcp://public.example:1"),
    ],
)
async def test_others_get_no_wildcard_address(
    monkeypatch: pytest.MonkeyPatch, registered: str | None, reached: str
) -> None:
    own = SimpleNamespace(address=ipaddress.ip_interface("192.0.2.1/24"), is_up=True, for_guests=False)
    monkeypatch.setattr("peercore.transports.addresses.interfaces", lambda: [own])
    async with Node(identity(1)) as node:
        monkeypatch.setattr(Node, "addresses", ["tcp://0.0.0.0:7400"])
        assert Card.read(node.onion.card).address == "tcp://192.0.2.1:7400"
        registry, reader = DistributedRegistry(node.peer_id), Directory(identity(2).peer_id)
        if registered:
            await registry.register_local(node.peer_id, "relay", registered, [])
        await node.onion.join(registry)
        reader.registry = registry
        assert reader.find(node.peer_id).address == reached


async def test_a_node_that_is_registered_anew_gets_its_card_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(router_module, "_HEARTBEAT_S", 0.01)
    async with Node(identity(1)) as node:
        registry = DistributedRegistry(node.peer_id)
        await node.onion.join(registry)
        await registry.register_local(node.peer_id, "translator", node.addresses[0], ["translate"])

        def capabilities() -> list[str]:
            return registry.get_entry(node.peer_id).capabilities

        await until(lambda: len(capabilities()) == 2)
        assert capabilities()[0] == "translate"
        Card.read(capabilities()[1])


async def test_a_node_that_joins_another_registry_without_announcing_itself_is_not_in_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(router_module, "_HEARTBEAT_S", 0.01)
    async with Node(identity(1)) as node:
        registries = [DistributedRegistry(node.peer_id) for _ in range(3)]
        await node.onion.join(registries[0])
        await node.onion.join(registries[1], announce=False)
        await asyncio.sleep(0.1)
        assert registries[1].get_entry(node.peer_id) is None
        await node.onion.join(registries[2])
        registries[2].unregister_local(node.peer_id)
        await until(lambda: registries[2].get_entry(node.peer_id) is not None)
