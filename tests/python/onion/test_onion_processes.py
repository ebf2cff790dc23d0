"""Onion relays in processes of their own, one of which is killed."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack

import pytest
from node_pairs import identity
from node_process import NodeProcess

from peercore import Node
from peercore.onion import circuit as circuit_module


@pytest.mark.parametrize("way", ["packets", "circuit"])
@pytest.mark.slow
async def test_a_relay_that_is_killed_costs_no_message(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(circuit_module, "_PING_AFTER_S", 0.2)
    monkeypatch.setattr(circuit_module, "_LOST_AFTER_S", 1.0)
    with ExitStack() as stack:
        others = [stack.enter_context(NodeProcess(number)) for number in range(2, 8)]
        async with Node(identity(1), None) as own:
            for other in others:
                own.add_peer(other.peer_id, other.address)
            cards = [await own.request(other.peer_id, "card") for other in others]
            for other in others:
                await own.request(other.peer_id, "learn", cards)
            for card in cards:
                own.onion.learn(card)
            target = others[-1].peer_id
            if way == "packets":
                sends = [own.onion.send(target, "number", number, hops=1) for number in range(60)]
                sending = [asyncio.ensure_future(send) for send in sends]
                others[0].kill()
            else:
                circuit = own.onion.open_circuit(target, hops=3)
                assert await circuit.send("number", -1)
                sending = [asyncio.ensure_future(circuit.send("number", number)) for number in range(1000)]
                stats = {other: await own.request(other.peer_id, "stats") for other in others}
                next(other for other in others if stats[other]["circuits_carried"]).kill()
            assert all(await asyncio.gather(*sending))
            heard = (await own.request(target, "heard"))[""]
            assert sorted(heard) == list(range(60) if way == "packets" else range(-1, 1000))
