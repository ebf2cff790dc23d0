"""Packets that cannot go on: their senders learn it, and from nobody else than those who had them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import virtual_time
from onion_nodes import network
from waiting import until

from peercore import Node
from peercore.node.errors import NodeClosed, Unconfirmed
from peercore.onion.losses import MARK, TYPE, Losses


class Neighbours:
    """What a node told whom."""

    def __init__(self) -> None:
        self.told: list[tuple[str, str, bytes]] = []
        self.running = True

    def claim(self, kind: str, handler: Any, *, together: bool) -> None:
        """As `Protocol.claim`."""
        assert (kind, together) == (TYPE, True)

    def call_later(self, delay: float, callback: Any) -> None:
        asyncio.get_running_loop().call_later(delay, callback)

    def every(self, interval: float, callback: Any) -> None:
        self.call_later(interval, lambda: (callback(), self.every(interval, callback)))

    def send_nowait(self, peer_id: str, kind: str, mark: bytes) -> int:
        if not self.running:
            raise NodeClosed("the node is not running")
        self.told.append((peer_id, kind, mark))
        return 1


def packet(number: int) -> bytes:
    """A packet with a mark of its own."""
    return bytes(33) + number.to_bytes(16, "big") + bytes(100)


def said(sender: str, payload: Any) -> Any:
    """A message that says that a packet was lost."""
    return type("Message", (), {"sender": sender, "payload": payload})()


def test_who_brought_a_packet_is_told_and_nobody_else() -> None:
    async def main(_: Any) -> None:
        neighbours = Neighbours()
        losses = Losses(neighbours)  # type: ignore[arg-type]
        losses.start()
        losses.note_hop("next", packet(1), "before", packet(2)[MARK])
        losses._take([said("other", packet(1)[MARK]), said("next", packet(3)[MARK]), said("next", None)])
        losses._take([said("next", packet(1)[MARK]), said("next", packet(1)[MARK])])
        await asyncio.sleep(1)
        assert neighbours.told == [("before", TYPE, packet(2)[MARK])]
        assert losses.counts["reported"] == 1
        losses.note_hop("next", packet(1), "before", packet(2)[MARK])
        neighbours.running = False
        assert losses.report("next", [packet(1)[MARK]]) == 1
        await asyncio.sleep(1)
        losses.stop()

    virtual_time.run(main)


def test_what_came_from_whom_is_forgotten_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.onion.losses._MAX_REMEMBERED", 3)

    async def main(_: Any) -> None:
        losses = Losses(Neighbours())  # type: ignore[arg-type]
        losses.start()
        marks = [packet(number)[MARK] for number in range(5)]
        lost = losses.expect("next", [packet(number) for number in range(5)])
        assert losses.report("next", marks[2:]) == 1
        await lost
        await asyncio.sleep(15)
        assert losses.report("next", marks[:1]) == 1
        await asyncio.sleep(10)
        assert losses.report("next", marks) == 0
        assert not losses._newer
        assert not losses._older

    virtual_time.run(main)


def ways(node: Node, monkeypatch: pytest.MonkeyPatch, *paths: list[Node]) -> None:
    """Let a node draw these relays, one path after the other, and the last one for all ways back."""
    cards = {card.peer_id: card for card in node.onion._directory.choose(5, without=())}
    drawn = [[cards[relay.peer_id] for relay in path] for path in paths]
    monkeypatch.setattr(
        node.onion._directory,
        "choose",
        lambda count, *_: (drawn.pop(0) if len(drawn) > 1 else drawn[0]) if count == len(paths[0]) else drawn[-1][1:],
    )


@pytest.mark.parametrize("position", range(3))
async def test_a_message_takes_another_way_when_a_relay_is_dead(position: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.onion.sending.RETRY_AFTER_S", 1000.0)
    async with network(6) as nodes:
        alice, dead, *alive, bob = nodes
        bob.on("ask", lambda message: message.payload + 1)
        first = list(alive)
        first[position] = dead
        await dead.stop()
        ways(alice, monkeypatch, first, alive)
        assert await alice.onion.request(bob.peer_id, "ask", 1) == 2
        assert alice.onion.get_stats()["reported"] == (position > 0)


async def test_a_circuit_takes_another_way_when_a_relay_is_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.onion.circuit._LOST_AFTER_S", 1000.0)
    async with network(6) as nodes:
        alice, dead, *alive, bob = nodes
        bob.on("ask", lambda message: message.payload + 1)
        await dead.stop()
        ways(alice, monkeypatch, [alive[0], dead, alive[2]], alive)
        async with alice.onion.open_circuit(bob.peer_id) as circuit:
            assert await circuit.request("ask", 1) == 2


async def test_a_relay_that_says_so_time_and_again_does_not_keep_its_sender_busy() -> None:
    async with network(4) as nodes:
        alice, liar, _, bob = nodes

        def lie(messages: list[Any]) -> None:
            for message in messages:
                liar.post(message.sender, TYPE, message.payload[MARK])

        liar.onion._protocol.claim("peercore.onion", lie, together=True)
        with pytest.raises(Unconfirmed):
            await alice.onion.send(bob.peer_id, "note", path=[liar.peer_id], timeout=1)
        await until(lambda: alice.onion.get_stats()["reported"] > 1)
        assert alice.onion.get_stats()["packets_sent"] < 10
