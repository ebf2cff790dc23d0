"""Fifty nodes in virtual time, some of them hostile relays, others away now and then: messages arrive once, or somebody
is told that they did not."""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from typing import Any

import pytest
import virtual_time
from simulated_nodes import Network, SimulatedNode, changed

from peercore.node.errors import Unconfirmed
from peercore.onion.cards import Card

pytestmark = pytest.mark.integration

NODES, HOSTILE, MESSAGES = 50, 8, 150


class HostileNode(SimulatedNode):
    """Drops, repeats, changes, holds back or misdirects what it is to pass on."""

    def transmit(self, peer_id: str, kind: str, *payloads: Any) -> int:
        draw = self.network.draw
        for payload in payloads:
            deed = draw.randrange(6)
            if deed == 1:
                super().transmit(peer_id, kind, payload, payload)
            elif deed == 2:
                super().transmit(peer_id, kind, changed(payload, draw))
            elif deed == 3:
                asyncio.get_running_loop().call_later(draw.uniform(0, 60), super().transmit, peer_id, kind, payload)
            elif deed == 4:
                super().transmit(draw.choice(list(self.network.nodes)), kind, payload)
            elif deed == 5:
                super().transmit(peer_id, kind, payload)
        return len(payloads)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])
def test_messages_arrive_once_or_the_sender_is_told(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "peercore")
    draw = random.Random(seed)
    network = Network(draw)
    got: Counter[int] = Counter()
    outcomes: Counter[str] = Counter()

    def take(message: Any) -> int:
        assert message.anonymous
        got[message.payload] += 1
        return -int(message.payload)

    async def talk(sender: SimulatedNode, target: SimulatedNode, number: int) -> None:
        await asyncio.sleep(draw.uniform(0, 60))
        try:
            if number % 2:
                assert await sender.onion.send(target.peer_id, "note", number)
            else:
                assert await sender.onion.request(target.peer_id, "note", number) == -number
            assert got[number] == 1
            outcomes["arrived"] += 1
        except Unconfirmed:
            outcomes["unconfirmed"] += 1

    async def come_and_go(node: SimulatedNode) -> None:
        while True:
            await asyncio.sleep(draw.uniform(0, 60))
            network.away.add(node.peer_id)
            await asyncio.sleep(draw.uniform(0, 20))
            network.away.discard(node.peer_id)

    async def main(_: Any) -> None:
        nodes = [(HostileNode if number < HOSTILE else SimulatedNode)(network, number) for number in range(NODES)]
        cards = [Card.read(node.onion.card) for node in nodes]
        for node in nodes:
            node.on("note", take)
            for card in cards:
                node.onion._directory.learn(card)
        honest = nodes[HOSTILE:]
        for node in nodes[-10:]:
            asyncio.ensure_future(come_and_go(node))  # noqa: RUF006  # ends with the loop
        pairs = [draw.sample(honest[:-10], 2) for _ in range(MESSAGES)]
        await asyncio.gather(*(talk(*pair, number + 1) for number, pair in enumerate(pairs)))
        refused = sum((Counter(node.onion.get_stats()) for node in nodes), Counter())
        assert refused["refused_replayed"] > 0
        assert refused["refused_garbled"] + refused["refused_forged"] > 0

    virtual_time.run(main)
    assert max(got.values()) == 1
    assert outcomes["arrived"] > MESSAGES * 0.7
    assert sum(outcomes.values()) == MESSAGES
    assert not any(node.peer_id in record.getMessage() for node in network.nodes.values() for record in caplog.records)


def test_a_third_of_the_relays_may_be_away() -> None:
    taken: list[float] = []

    async def main(_: Any) -> None:
        network = Network(random.Random(len(taken)))
        nodes = [SimulatedNode(network, number) for number in range(9)]
        for node in nodes:
            node.on("ask", lambda message: message.payload)
            for other in nodes:
                node.onion.learn(other.onion.card)
        network.away.update(node.peer_id for node in nodes[1:4])
        began = asyncio.get_running_loop().time()
        await nodes[0].onion.request(nodes[-1].peer_id, "ask", timeout=120)
        taken.append(asyncio.get_running_loop().time() - began)

    for _ in range(20):
        virtual_time.run(main)
    assert sum(seconds < 20 for seconds in taken) >= 16, taken
