"""Bytes that two registries exchange until they agree: many entries, few of them different."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from functools import partial
from types import ModuleType
from typing import Any

from peercore.bench.registry_sides import PEER, Agents, RegistryBench, same_state
from peercore.bench.report import Row
from peercore.bench.rounds import ResultsDiffer, Spread

DIFFERENT = 10
_LOAD = 1000
_ROUNDS = 4
"""Rounds within which they have to agree, each of the two taking its turn."""


class Link:
    """Two registries and the wire between them: JSON text, whose bytes are counted.

    sent: (sender, type of message, bytes) of each. The agents are a third node's, which is not there: what is sent to
    it is not counted.
    """

    def __init__(self, module: ModuleType, agents: Agents) -> None:
        self.nodes = {name: module.DistributedRegistry(name) for name in ("left", "right")}
        self.sent: list[tuple[str, str, int]] = []
        self._wire: deque[tuple[str, str, str]] = deque()
        for (name, registry), other in zip(self.nodes.items(), ("right", "left"), strict=True):
            registry.add_gossip_callback(partial(self._send, name, other))
            for message in agents.messages(range(agents.count), _LOAD):
                registry.on_gossip(other, message)

    def _send(self, sender: str, receiver: str, to: str, message: dict[str, Any]) -> None:
        if to != PEER:
            text = json.dumps(message)
            self.sent.append((sender, message["type"], len(text.encode())))
            self._wire.append((sender, receiver, text))

    def round(self, name: str) -> None:
        """Let one of them start a round, and deliver everything until neither has more to send."""
        asyncio.run(self.nodes[name]._do_gossip_round())
        while self._wire:
            sender, receiver, text = self._wire.popleft()
            self.nodes[receiver].on_gossip(sender, json.loads(text))

    def bytes(self, kind: str = "") -> int:
        """Return the bytes of all messages, or of those of one type."""
        return sum(size for _, of, size in self.sent if kind in ("", of))

    def bytes_after_first_round_trip(self) -> int:
        """Return the bytes of what follows the first message and the responses to it."""
        senders = [sender for sender, _, _ in self.sent]
        other = next((at for at, sender in enumerate(senders) if sender != senders[0]), len(senders))
        back = next((at for at in range(other, len(senders)) if senders[at] == senders[0]), len(senders))
        return sum(size for _, _, size in self.sent[back:])

    def agree(self) -> bool:
        """Tell whether both hold the same."""
        left, right = (
            {entry.entity_id: entry.to_dict() for entry in registry.get_all_entries()}
            for registry in self.nodes.values()
        )
        return left == right


def reconcile_rows(bench: RegistryBench) -> list[Row]:
    """Bytes of the messages that it takes to agree on 10 different entries, once the two have met."""
    agents = Agents(bench.agents().count, nodes=1)
    ours, theirs = _reconciled(bench.native, agents), _reconciled(bench.opponent, agents)
    same_state(ours.nodes["right"], theirs.nodes["right"], agents.count)
    mine, yours = ours.bytes(), theirs.bytes()
    parts = f"{ours.bytes('gossip_entries'):,} B of entries, {ours.bytes('gossip_digest'):,} B to find them"
    digest = max(size for _, kind, size in theirs.sent if kind == "gossip_digest")
    name = f"bytes to reconcile {agents.count:,} entries, {DIFFERENT} different"
    return [
        Row(
            f"{name}: after the first round trip",
            "B",
            ours=ours.bytes_after_first_round_trip(),
            note="JSON text of what follows a sketch and its response",
        ),
        Row(
            f"{name}: all messages",
            "B",
            bench.services.name,
            mine,
            yours,
            Spread.of([yours / mine]),
            f"{parts}; theirs: a digest of {digest:,} B in every round",
        ),
    ]


def _reconciled(module: ModuleType, agents: Agents) -> Link:
    """Let two meet, make some entries newer on one side, and let them agree. Raises ResultsDiffer if they do not."""
    link = Link(module, agents)
    link.round("left")
    link.round("right")
    spread = range(0, agents.count, agents.count // DIFFERENT)
    for message in agents.messages(spread, DIFFERENT, stamp=2):
        link.nodes["left"].on_gossip("right", message)
    link.sent.clear()
    for number in range(_ROUNDS):
        link.round(("left", "right")[number % 2])
        if link.agree():
            return link
    raise ResultsDiffer(f"two registries of {module.__name__} do not agree after {_ROUNDS} rounds")
