"""Pushes this node's registrations and removals to the other nodes, without waiting for a round of gossip.

A round comes only every 30 s. Until then, other nodes would miss a new agent and keep calling a removed one. A change
is therefore *announced* at once, in an ordinary ``gossip_entries`` message. Further changes within a second form the
next batch. Nobody repeats an announcement, because the rounds repair any loss.

Nodes that only share a seed cannot reach each other. Two recipients, seeds if possible, are therefore asked to
*forward* the batch. A forwarder puts the entries that were new to it into its own next batch, and asks nobody to
forward those.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Any
lazy import random

from peercore import _core
from peercore.registry.callbacks import ENTRIES_PER_MESSAGE, GossipCallback, GossipCallbacks
from peercore.registry.entry import RegistryEntry
from peercore.registry.signing import OwnSignatures

BATCH_INTERVAL_S = 1.0
MAX_RECIPIENTS = 256
"""Received entries can name any number of owners, and each of them becomes a known node."""
FORWARDERS = 2
"""One may be down. Each sends a change to every node once more, so a fixed number keeps the traffic linear."""
MAX_FORWARDED = ENTRIES_PER_MESSAGE
"""How many entries of other nodes a batch holds. This bounds what remote input can make a node send."""

Recipients = Callable[[], list[str]]


class Announcements:
    """Collects the ids of changed agents between `start` and `stop`, and sends their entries in batches.

    `linked` returns the nodes with an open link, or None if the transport is the application's. The methods that send
    take `recipients`, which returns the ids of the nodes to tell: storing it would keep the registry in a reference
    cycle. Any thread may call `add` and `forward`.
    """

    def __init__(
        self,
        table: _core.EntryTable,
        signatures: OwnSignatures,
        callbacks: list[GossipCallback],
        linked: Callable[[], Collection[str] | None],
        seeds: Collection[str],
        emit_public_key: bool,
    ) -> None:
        self._table = table
        self._signatures = signatures
        # The calls have their own limit, so that those which hang on dead nodes cannot crowd out the rounds.
        self.callbacks = GossipCallbacks(callbacks)
        self._linked = linked
        self._seeds = frozenset(seeds)
        self._emit_public_key = emit_public_key
        self._changed: dict[str, None] = {}  # an ordered set
        self._to_forward: dict[str, None] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_changes = asyncio.Event()
        self._is_waking = False

    def start(self, registered: list[str]) -> None:
        """Begin to collect changes. The first batch has the agents that are `registered` already."""
        self._has_changes = asyncio.Event()  # an event belongs to the loop that first waited for it
        self._is_waking = False
        self._loop = asyncio.get_running_loop()
        for entity_id in registered:
            self.add(entity_id)

    def stop(self, recipients: Recipients) -> None:
        """Send the last batch, and collect no more."""
        self._loop = None
        self._send_batch(recipients)

    def add(self, entity_id: str) -> None:
        """Put an agent's entry into the next batch."""
        self._collect(self._changed, entity_id)

    def forward(self, from_node: str, merged: list[RegistryEntry]) -> None:
        """Put entries into the next batch that a node asked to have forwarded, and that have changed the table."""
        if not issubclass(type(from_node), str):
            return
        sender = str.__str__(from_node)  # a subclass's own __eq__ could raise
        for entry in merged:
            # Only the owner may ask, so no request can make an entry travel a third hop.
            if entry.node_id == sender and len(self._to_forward) < MAX_FORWARDED:
                self._collect(self._to_forward, entry.entity_id)

    def mark_early_copy(self, node_id: str, message: dict[str, Any]) -> None:
        """Ask a seed to forward a round's message, if it has a change that still waits for its batch.

        The batch will not be new to that seed any more. This is common during the round at the start.
        """
        if not self._changed or node_id not in self._seeds:
            return
        if any(entry["entity_id"] in self._changed for entry in message.get("entries", ())):
            message["forward"] = True

    def _collect(self, batch: dict[str, None], entity_id: str) -> None:
        if (loop := self._loop) is None:
            return
        batch[entity_id] = None
        if not self._is_waking:
            self._is_waking = True
            try:
                loop.call_soon_threadsafe(self._has_changes.set)
            except RuntimeError:  # the loop was closed without a `stop`
                self._loop = None

    async def send_next_batch(self, recipients: Recipients) -> None:
        """Wait for a change, send the batch, and return when the next batch may follow."""
        await self._has_changes.wait()
        self._has_changes.clear()
        self._is_waking = False
        self._send_batch(recipients)
        await asyncio.sleep(BATCH_INTERVAL_S)

    def _send_batch(self, recipients: Recipients) -> None:
        changed, to_forward = _take_all(self._changed), _take_all(self._to_forward)
        if not changed and not to_forward:
            return
        linked = self._linked()
        nodes = self._choose_recipients(recipients(), linked or ())
        own, others = self._to_wire(changed), self._to_wire(to_forward)

        forwarders = [each for each in nodes[:FORWARDERS] if each in self._seeds or each in (linked or ())]
        for at in range(0, len(own), ENTRIES_PER_MESSAGE):
            for node_id in nodes:
                self._send(node_id, own[at : at + ENTRIES_PER_MESSAGE], forward=node_id in forwarders)

        for node_id in nodes:
            # A seed remembers many nodes that have left. Calls that wait for them would crowd out the others.
            if linked is None or node_id in linked:
                self._send(node_id, [entry for entry in others if entry["node_id"] != node_id], forward=False)

    def _choose_recipients(self, nodes: list[str], linked: Collection[str]) -> list[str]:
        """Return the recipients of a batch: the seeds, then the others, and in each group the linked nodes first."""
        if len(nodes) > MAX_RECIPIENTS:
            random.shuffle(nodes)
        return sorted(nodes, key=lambda each: (each not in self._seeds, each not in linked))[:MAX_RECIPIENTS]

    def _to_wire(self, entity_ids: list[str]) -> list[dict[str, Any]]:
        self._signatures.renew(entity_ids)
        stored = [self._table.live(entity_id) for entity_id in entity_ids if self._table.contains(entity_id)]
        return [wire for entry in stored if (wire := _core.entry_to_wire(entry, self._emit_public_key))]

    def _send(self, node_id: str, entries: list[dict[str, Any]], *, forward: bool) -> None:
        if entries:
            message = {"type": "gossip_entries", "entries": entries}
            self.callbacks.emit(node_id, {**message, "forward": True} if forward else message)


def _take_all(batch: dict[str, None]) -> list[str]:
    entity_ids = list(batch)
    for entity_id in entity_ids:  # one by one, because another thread may be adding more
        batch.pop(entity_id, None)
    return entity_ids
