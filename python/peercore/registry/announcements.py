"""Pushes this node's registrations and removals to the other nodes, without waiting for a round of gossip.

A round comes only every 30 s. Until then, other nodes would miss a new agent and keep calling a removed one. A change
is therefore *announced* at once, in an ordinary ``gossip_entries`` message. Further changes within a second form the
next batch. Nobody forwards or repeats an announcement, because the rounds repair any loss.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from peercore import _core
from peercore.registry.callbacks import ENTRIES_PER_MESSAGE, GossipCallback, GossipCallbacks
from peercore.registry.signing import OwnSignatures

BATCH_INTERVAL_S = 1.0
MAX_RECIPIENTS = 256
"""Received entries can name any number of owners, and each of them becomes a known node."""


class Announcements:
    """Collects the ids of changed agents between `start` and `stop`, and sends their entries in batches.

    `recipients` returns the ids of the nodes to tell. Any thread may call `add`.
    """

    def __init__(
        self,
        table: _core.EntryTable,
        signatures: OwnSignatures,
        callbacks: list[GossipCallback],
        recipients: Callable[[], list[str]],
        emit_public_key: bool,
    ) -> None:
        self._table = table
        self._signatures = signatures
        # The calls have their own limit, so that those which hang on dead nodes cannot crowd out the rounds.
        self.callbacks = GossipCallbacks(callbacks)
        self._recipients = recipients
        self._emit_public_key = emit_public_key
        self._changed: dict[str, None] = {}  # an ordered set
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

    def stop(self) -> None:
        """Send the last batch, and collect no more."""
        self._loop = None
        self._send_batch()

    def add(self, entity_id: str) -> None:
        """Put an agent's entry into the next batch."""
        if (loop := self._loop) is None:
            return
        self._changed[entity_id] = None
        if not self._is_waking:
            self._is_waking = True
            try:
                loop.call_soon_threadsafe(self._has_changes.set)
            except RuntimeError:  # the loop was closed without a `stop`
                self._loop = None

    async def send_next_batch(self) -> None:
        """Wait for a change, send the batch, and return when the next batch may follow."""
        await self._has_changes.wait()
        self._has_changes.clear()
        self._is_waking = False
        self._send_batch()
        await asyncio.sleep(BATCH_INTERVAL_S)

    def _send_batch(self) -> None:
        changed = list(self._changed)
        for entity_id in changed:  # one by one, because another thread may be adding more
            self._changed.pop(entity_id, None)
        if not changed or not (nodes := self._recipients()):
            return
        if len(nodes) > MAX_RECIPIENTS:
            import random  # slow to import

            nodes = random.sample(nodes, MAX_RECIPIENTS)
        self._signatures.renew(changed)
        stored = [self._table.live(entity_id) for entity_id in changed if self._table.contains(entity_id)]
        entries = [_core.entry_to_wire(entry, self._emit_public_key) for entry in stored]
        for at in range(0, len(entries), ENTRIES_PER_MESSAGE):
            for node_id in nodes:
                message = {"type": "gossip_entries", "entries": entries[at : at + ENTRIES_PER_MESSAGE]}
                self.callbacks.emit(node_id, message)
