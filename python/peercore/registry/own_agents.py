"""Remembers the agents that this node registered, so that a heartbeat can restore one whose entry is gone.

The table holds one entry per id. When another node registers the same id, its entry replaces this node's. If that node
then dies, as in an aborted deployment, its entry expires while the original agent still sends heartbeats here.
"""

from __future__ import annotations

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.registry.callbacks import logger
from peercore.registry.entry import EntryStatus, RegistryEntry
from peercore.registry.signing import OwnSignatures

MAX_EXPIRED = 10_000
"""How many agents without an entry survive a pruning. Many applications let agents expire and never unregister them."""


class OwnAgents:
    """This node's last entry for each agent that it has registered and not unregistered.

    The entries are the table's own objects. They follow the application's assignments, and keep their content when the
    table replaces or deletes them.
    """

    def __init__(self, table: _core.EntryTable, node_id: str, signatures: OwnSignatures) -> None:
        self._table = table
        self._node_id = node_id
        self._signatures = signatures
        self.entries: dict[str, RegistryEntry] = {}
        self._prune_at = 2 * MAX_EXPIRED
        self._throttle = LogThrottle(10, 60.0)

    def forget(self, entity_id: object) -> None:
        if isinstance(entity_id, str):
            self.entries.pop(entity_id, None)

    def note_assigned(self, entity_id: str) -> None:
        """Follow an assignment to ``_entries``, by which v1.2's callers replace an agent's entry."""
        entry = self._table.live(entity_id)
        if entry.node_id == self._node_id:
            self.entries[entity_id] = entry

    def last_entry(self, entity_id: object) -> RegistryEntry | None:
        """Return an agent's last entry, unless the application has made it a tombstone or given it to another node."""
        entry = self.entries.get(entity_id) if isinstance(entity_id, str) else None
        if entry is None or entry.status is not EntryStatus.ACTIVE or entry.node_id != self._node_id:
            return None
        return entry

    def obstacle(self, last: RegistryEntry, visible: RegistryEntry | None) -> str | None:
        """Return why an agent must not be restored, or None. `visible` is what a query for its id returns."""
        if self._table.contains(last.entity_id):
            stored = self._table.stored(last.entity_id)
            if stored.status is EntryStatus.TOMBSTONE:
                return f"node {stored.node_id!r} has unregistered it"
        if visible is not None:
            return f"node {visible.node_id!r} has registered the same id"
        # A v2 signature covers the stamps, and the restored entry needs new ones to win.
        if last.signature_v2 is not None and self._signatures.is_foreign(last):
            return "the application has signed its entry; register and sign it again"
        return None

    def warn(self, entity_id: str, event: str) -> None:
        if self._throttle.admit() is not None:
            logger.warning("Heartbeat of agent %r %s", entity_id, event, extra={"entity_id": entity_id})

    def prune(self) -> None:
        """Forget the earliest agents without an entry, if there are many. Call it after a cleanup of the table."""
        if len(self.entries) <= self._prune_at:
            return
        expired = [entity_id for entity_id in list(self.entries) if not self._table.contains(entity_id)]
        for entity_id in expired[:-MAX_EXPIRED]:
            self.forget(entity_id)
        self._prune_at = 2 * len(self.entries)  # keeps the amortized cost for each agent constant
