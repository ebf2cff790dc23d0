"""Circuits in virtual time, over relays of which some are hostile and others die: a message is handled once, in its
turn, and answered, or its sender gets an error.

The core passes on cells over real links only. Here a second implementation of a relay does it, made from the document.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from typing import Any

import pytest
import virtual_time
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from simulated_nodes import Network, SimulatedNode, changed

from peercore import _core
from peercore.node.errors import Unconfirmed
from peercore.onion.cards import Card
from peercore.onion.circuit import CELL, Circuit
from peercore.onion.circuits import ID_BYTES
from tests.data.onion import make_vectors

pytestmark = pytest.mark.integration

RELAYS, HOSTILE, MORTAL = 14, 4, 5
ENDS, CIRCUITS, MESSAGES = 4, 8, 50
SECONDS = 60.0
DEEDS = ("drop", "repeat", "change", "hold back", "cut", "end", "misdirect")


class Opener:
    """Opens the packets that begin circuits, as `_core.OnionCodec` does, but shows the keys."""

    packets_seen = 0

    def __init__(self, peer_id: str) -> None:
        self._node = make_vectors.Node(bytes.fromhex(peer_id), 0, X25519PrivateKey.generate())
        self._seen: set[bytes] = set()
        self.key = 0, make_vectors.public(self._node.key)

    def open(self, packet: bytes) -> tuple[int, int, bytes, bytes, make_vectors.Layer] | None:
        """None for what was changed on the way, and for what has been here before."""
        try:
            opened, layer = self._node.open(packet), self._node.layer(packet)
        except AssertionError, IndexError, ValueError:
            return None
        if layer.tag in self._seen:
            return None
        self._seen.add(layer.tag)
        return *opened, layer


class Line:
    """What `_core.CircuitLine` is, over simulated links."""

    def __init__(self, node: SimulatedNode, neighbour: str, number: int, stream: _core.CircuitStream) -> None:
        self.neighbour, self.id = neighbour, number
        self.stream = stream
        self.questions: dict[int, Any] = {}
        self.closed = False
        self._node = node
        self._loop = asyncio.get_running_loop()
        self.heard = self._loop.time()

    def write(self, number: int, body: bytes) -> None:
        """As all of these methods, what it is there."""
        if not self.closed and self.stream.write(number, body) == 12 + len(body):  # the first of this turn
            self._loop.call_soon(lambda: self._node.transmit(self.neighbour, CELL, *self.stream.cut(self.id)))

    def request(self, number: int, body: bytes, answer: Any) -> None:
        self.questions[number] = answer
        self.write(number, body)

    def forget(self, number: int) -> bool:
        self.questions.pop(number, None)
        return True

    def close(self) -> None:
        self.closed = True


class Carrier:
    """What `_core.CircuitCarrier` is, over simulated links."""

    def __init__(self, node: SimulatedNode) -> None:
        self._node = node
        self._take = node.onion._circuits._take_frames
        self.legs: dict[tuple[str, int], tuple[tuple[str, int], CipherContext]] = {}
        self.lines: dict[tuple[str, int], Line] = {}

    def add_line(self, neighbour: str, number: int, stream: _core.CircuitStream) -> Line:
        line = self.lines[neighbour, number] = Line(self._node, neighbour, number, stream)
        return line

    def _arrive(self, line: Line, cell: bytes) -> None:
        line.heard = asyncio.get_running_loop().time()
        frames = line.stream.read(cell)
        if frames is None:
            line.close()
            self._take([(line.neighbour, line.id, 0, None)])
            return
        for number, body in frames:
            answer = line.questions.pop(number, None)
            if answer is None:
                self._take([(line.neighbour, line.id, number, body)])
            elif not answer.done():
                answer.set_result(body)

    def relay(self, sender: str, number: int, following: str, its_number: int, keys: Any) -> bool:
        there, back = (
            Cipher(algorithms.AES256(keys.circuit[way]), modes.CTR(bytes(16))).encryptor() for way in ("there", "back")
        )
        self.legs[sender, number] = (following, its_number), there
        self.legs[following, its_number] = (sender, number), back
        return True

    def on_cell(self, sender: str, cell: bytes) -> bool:
        circuit = sender, int.from_bytes(cell[:ID_BYTES], "big")
        leg, line = self.legs.get(circuit), self.lines.get(circuit)
        if line is not None and not line.closed:
            self._arrive(line, cell)
            return True
        if leg is None:
            return False
        (target, number), cipher = leg
        self._node.transmit(target, CELL, number.to_bytes(ID_BYTES, "big") + cipher.update(cell[ID_BYTES:]))
        return True

    def drop(self, sender: str, number: int) -> tuple[str, int] | None:
        leg = self.legs.pop((sender, number), None)
        if leg is None:
            return None
        del self.legs[leg[0]]
        return leg[0]

    def drop_idle(self, _: float) -> None: ...


class RelayNode(SimulatedNode):
    """An honest relay."""

    def __init__(self, network: Network, number: int) -> None:
        super().__init__(network, number)
        self.onion._codec = self.onion._circuits._codec = Opener(self.peer_id)  # type: ignore[assignment]


class HostileNode(RelayNode):
    """Now and then does something else with what it is to pass on: one deed after the other. done: how many, by all."""

    done = 0

    def transmit(self, peer_id: str, kind: str, *payloads: Any) -> int:
        draw, tell = self.network.draw, super().transmit
        for payload in payloads:
            deed = ""
            if draw.random() < 0.1:
                deed = DEEDS[HostileNode.done % len(DEEDS)]
                HostileNode.done += 1
            if deed == "repeat":
                tell(peer_id, kind, payload, payload)
            elif deed == "change":
                tell(peer_id, kind, changed(payload, draw))
            elif deed == "hold back":  # others overtake it
                asyncio.get_running_loop().call_later(draw.uniform(0.1, 10), tell, peer_id, kind, payload)
            elif deed == "cut":
                tell(peer_id, kind, payload[: draw.randrange(len(payload))])
            elif deed == "end":
                tell(peer_id, CELL, payload[:ID_BYTES])
            elif deed == "misdirect":
                tell(draw.choice(list(self.network.nodes)), kind, payload)
            elif not deed:
                tell(peer_id, kind, payload)
        return len(payloads)


class Talk:
    """Messages over circuits, and what became of them. A payload is the number of its circuit, its own, and padding."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.asked: defaultdict[int, list[int]] = defaultdict(list)
        self.handled: defaultdict[int, list[int]] = defaultdict(list)
        self.given_up: set[tuple[int, int]] = set()  # a relay may hold them back, and pass them on after later ones
        self.seen: Counter[str] = Counter()

    async def take(self, message: Any) -> int:
        """Handle one, at the other end."""
        circuit, number, _ = message.payload
        self.handled[circuit].append(number)
        await asyncio.sleep(self.draw.choice((0, 0, 0.1, 5)))
        return -int(number)

    async def say(self, circuit: Circuit, name: int, number: int) -> None:
        """Send one, some time or other."""
        await asyncio.sleep(self.draw.uniform(0, SECONDS))
        payload, timeout = [name, number, bytes(self.draw.choice((0, 100, 5000)))], self.draw.choice((2.0, 30.0, 30.0))
        self.asked[name].append(number)
        try:
            if number % 2:
                assert await circuit.send("note", payload, timeout=timeout)
            else:
                assert await circuit.request("note", payload, timeout=timeout) == -number
            assert number in self.handled[name]
            self.seen["answered"] += 1
        except Unconfirmed:
            self.seen["unconfirmed"] += 1
            self.given_up.add((name, number))


async def live_and_die(node: SimulatedNode) -> None:
    """Be gone now and then, and know nothing of any circuit after that."""
    draw, away = node.network.draw, node.network.away
    while True:
        await asyncio.sleep(draw.uniform(5, SECONDS))
        away.add(node.peer_id)
        await asyncio.sleep(draw.uniform(0, 20))
        node.onion._circuits.carrier.legs.clear()  # type: ignore[union-attr]
        away.discard(node.peer_id)


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 60))])
def test_a_message_is_handled_once_and_answered_or_its_sender_gets_an_error(seed: int) -> None:
    draw = random.Random(seed)
    network, talk = Network(draw), Talk(draw)
    HostileNode.done = 0

    async def main(_: Any) -> None:
        relays = [(HostileNode if number < HOSTILE else RelayNode)(network, number) for number in range(RELAYS)]
        ends = [SimulatedNode(network, RELAYS + number, is_relay=False) for number in range(ENDS)]
        cards = [Card.read(node.onion.card) for node in (*relays, *ends)]
        for node in (*relays, *ends):
            node.onion._circuits.carrier = Carrier(node)  # type: ignore[assignment]
            node.on("note", talk.take)
            for card in cards:
                node.onion._directory.learn(card)
        for node in relays[-MORTAL:]:
            asyncio.ensure_future(live_and_die(node))  # noqa: RUF006  # ends with the loop
        pairs = [draw.sample(ends, 2) for _ in range(CIRCUITS)]
        circuits = [sender.onion.open_circuit(target.peer_id) for sender, target in pairs]
        await asyncio.gather(
            *(talk.say(circuit, name, number) for name, circuit in enumerate(circuits) for number in range(MESSAGES))
        )
        assert sum(node.onion._circuits.counts["circuits_opened"] for node in ends) > 2 * CIRCUITS
        for circuit in circuits:
            circuit.close()
        assert not any(node.onion._circuits._own for node in ends)

    virtual_time.run(main)
    assert HostileNode.done > 2 * len(DEEDS)
    assert sum(talk.seen.values()) == CIRCUITS * MESSAGES
    assert talk.seen["answered"] > CIRCUITS * MESSAGES * 0.7
    assert talk.seen["unconfirmed"] > 0
    for name, asked in talk.asked.items():
        handled = talk.handled[name]
        assert len(set(handled)) == len(handled)
        in_order = [number for number in asked if (name, number) not in talk.given_up]
        assert [number for number in handled if (name, number) not in talk.given_up] == in_order
