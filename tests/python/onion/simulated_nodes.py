"""Nodes in virtual time: as much of a peercore.Node as an OnionRouter needs, and what carries their messages."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from peercore import Identity
from peercore.node.handlers import Handlers
from peercore.onion.router import OnionRouter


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
            self.nodes[target].handlers.deliver([message], kind)  # type: ignore[list-item]


class SimulatedNode:
    """A node of a network. number: what its identity is made of."""

    addresses = ("sim://",)

    def __init__(self, network: Network, number: int, is_relay: bool = True) -> None:
        self.network = network
        self._loop = asyncio.get_running_loop()
        self.identity = Identity.from_seed(number.to_bytes(32, "big"))
        self.peer_id = self.identity.peer_id
        self.handlers = Handlers(1000)
        self.peers = network.nodes
        network.nodes[self.peer_id] = self
        self.onion = OnionRouter(self, self.identity, self.handlers, is_relay)  # type: ignore[arg-type]
        self.onion._directory._draw = self.onion._losses._draw = network.draw

    def on(self, kind: str, handler: Any, *, together: bool = False) -> None:
        """As `Node.on`."""
        self.handlers.assign(kind, handler, together)

    def _tell(self, peer_id: str, kind: str, *payloads: Any, undo: object = None) -> int:
        for payload in payloads:
            self.network.carry(self.peer_id, peer_id, kind, payload)
        return len(payloads)

    def _running(self) -> None: ...

    @property
    def links(self) -> set[str]:
        """Of `Node.links`, with whom."""
        return set(self.network.nodes) - self.network.away

    def _expect(self, _: str) -> Callable[[], None]:
        return lambda: None

    def _unless_reached(self, peer_id: str, away: Callable[[], object]) -> None:
        if peer_id in self.network.away:
            asyncio.get_running_loop().call_later(self.network.draw.uniform(0.001, 0.1), away)


def changed(payload: bytes, draw: random.Random) -> bytes:
    """Return a payload with one bit that is another."""
    at = draw.randrange(len(payload))
    return payload[:at] + bytes([payload[at] ^ 1 << draw.randrange(8)]) + payload[at + 1 :]
