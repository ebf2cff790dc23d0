"""Nodes in virtual time: real ones but for their native core, and what carries their messages."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any

from peercore import Identity, Node
from peercore.node.errors import LinkLost


class Network:
    """Carries messages between its nodes, after a while, and in order from one to another, as links do.

    away: who is neither heard nor hears.
    """

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.nodes: dict[str, SimulatedNode] = {}
        self.away: set[str] = set()
        self._last: dict[tuple[str, str], float] = {}

    def carry(self, sender: str, target: str, kind: str, payload: Any) -> None:
        """Deliver a message later, to whom it is for."""
        loop = asyncio.get_running_loop()
        earliest = self._last.get((sender, target), 0.0) + 1e-6
        arrival = self._last[sender, target] = max(earliest, loop.time() + self.draw.uniform(0.001, 0.1))
        loop.call_at(arrival, self._arrive, sender, target, kind, payload)

    def _arrive(self, sender: str, target: str, kind: str, payload: Any) -> None:
        if not {sender, target} & self.away:
            message = SimpleNamespace(sender=sender, type=kind, payload=payload, _request=0)
            self.nodes[target]._handlers.deliver([message], kind)  # type: ignore[list-item]


class SimulatedNode(Node):
    """A running node of a network. number: the seed of its identity. Hostile ones override `transmit`."""

    def __init__(self, network: Network, number: int, is_relay: bool = True) -> None:
        super().__init__(Identity.from_seed(number.to_bytes(32, "big")), onion_relay=is_relay)
        self.network = network
        network.nodes[self.peer_id] = self
        self._runtime.loop, self._connector.addresses = asyncio.get_running_loop(), ["sim://"]
        self._core = self._runtime.core = SimpleNamespace(  # type: ignore[assignment]
            running=True,
            send_nowait=lambda peer_id, kind, payloads, undo: self.transmit(peer_id, kind, *payloads),
            await_link=self._await_link,
            knows=network.nodes.__contains__,
            links=lambda: dict.fromkeys(set(network.nodes) - network.away),
            expect=lambda *_: None,
            add_hook=lambda _: None,
        )
        self.onion._directory._draw = self.onion._losses._draw = network.draw

    def transmit(self, peer_id: str, kind: str, *payloads: Any) -> int:
        """Put messages on the network."""
        for payload in payloads:
            self.network.carry(self.peer_id, peer_id, kind, payload)
        return len(payloads)

    def _await_link(self, peer_id: str) -> asyncio.Future[None] | None:
        if peer_id not in self.network.away:
            return None
        loop = asyncio.get_running_loop()
        attempt = loop.create_future()
        loop.call_later(self.network.draw.uniform(0.001, 0.1), attempt.set_exception, LinkLost("away"))
        return attempt


def changed(payload: bytes, draw: random.Random) -> bytes:
    """Return a payload with one bit that is another."""
    at = draw.randrange(len(payload))
    return payload[:at] + bytes([payload[at] ^ 1 << draw.randrange(8)]) + payload[at + 1 :]
