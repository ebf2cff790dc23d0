"""Remembers the agents that this node registered, so that a heartbeat can restore one whose entry is gone.

The table holds one entry per id. When another node registers the same id, its entry replaces this node's. If that node
then dies, as in an aborted deployment, its entry expires while the original agent still sends heartbeats here.

Heartbeats that return after a pause are different. The agent may have moved to the other node, and come back only
because that node died. The remembered entry is then obsolete, and the agent has to register again.
"""

from __future__ import annotations

import math

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.registry.callbacks import logger
from peercore.registry.entry import EntryStatus, RegistryEntry
from peercore.registry.signing import OwnSignatures

MAX_EXPIRED = 10_000
"""How many agents without an entry survive a pruning. Many applications let agents expire and never unregister them."""
MAX_PAUSE_S = 120.0
"""An agent whose heartbeats pause for this long has left this node. It is the time after which an entry expires."""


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
        self.heard: dict[str, float] = {}
        """The time of each agent's last heartbeat here. An entry lacks those that came after its replacement."""
        self._replaced: dict[str, RegistryEntry] = {}
        """Values of `entries` whose replacement by another node a cleanup has removed from the table."""
        self._prune_at = 2 * MAX_EXPIRED
        self._throttle = LogThrottle(10, 60.0)
        self._has_warned_of_foreign = False

    def forget(self, entity_id: object) -> None:
        if isinstance(entity_id, str):
            self.entries.pop(entity_id, None)
            self.heard.pop(entity_id, None)
            self._replaced.pop(entity_id, None)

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

    def note_replaced(self, entity_ids: list[str]) -> None:
        """Remember that other nodes had registered these agents, because a cleanup has removed the evidence."""
        for entity_id in entity_ids:
            if (entry := self.entries.get(entity_id)) is not None:
                self._replaced[entity_id] = entry

    def note_unmatched_heartbeat(self, last: RegistryEntry, now: float) -> None:
        """Record a heartbeat that found no entry of this node. After a pause it is ignored, so that the pause lasts."""
        if not self._has_paused(last, now):
            self.heard[last.entity_id] = now

    def _has_paused(self, last: RegistryEntry, now: float) -> bool:
        return now - max(last.last_heartbeat.timestamp(), self.heard.get(last.entity_id, -math.inf)) >= MAX_PAUSE_S

    def _other_owner(self, entity_id: str) -> str | None:
        """Return the node of the stored entry, in whatever state that is, unless it is this node."""
        owner = self._table.stored(entity_id).node_id if self._table.contains(entity_id) else None
        return None if owner == self._node_id else owner

    def obstacle(self, last: RegistryEntry, visible: RegistryEntry | None, now: float) -> str | None:
        """Return why an agent must not be restored, or None. `visible` is what a query for its id returns."""
        if self._table.contains(last.entity_id):
            stored = self._table.stored(last.entity_id)
            if stored.status is EntryStatus.TOMBSTONE:
                return f"node {stored.node_id!r} has unregistered it"
        if visible is not None:
            return f"node {visible.node_id!r} has registered the same id"
        was_replaced = self._replaced.get(last.entity_id) is last or self._other_owner(last.entity_id) is not None
        if was_replaced and self._has_paused(last, now):
            return "its heartbeats here paused and another node registered it, so it may have moved; register it again"
        # A v2 signature covers the stamps, and the restored entry needs new ones to win.
        if last.signature_v2 is not None and self._signatures.is_foreign(last):
            return "the application has signed its entry; register and sign it again"
        return None

    def warn(self, entity_id: str, event: str) -> None:
        if self._throttle.admit() is not None:
            logger.warning("Heartbeat of agent %r %s", entity_id, event, extra={"entity_id": entity_id})

    def warn_if_foreign(self, entity_id: str) -> None:
        """Warn once about a heartbeat for another node's agent. v1.2 accepts those, so applications may rely on it."""
        if not self._has_warned_of_foreign and (owner := self._other_owner(entity_id)) is not None:
            self._has_warned_of_foreign = True
            logger.warning(
                "Heartbeat of agent %r was ignored: it belongs to node %r, not to %r. The agent expires unless its "
                "heartbeats reach its own node, so do not spread them with a load balancer. This is logged only once",
                *(entity_id, owner, self._node_id),
                extra={"entity_id": entity_id, "node_id": self._node_id},
            )

    def prune(self) -> None:
        """Forget the earliest agents without an entry, if there are many. Call it after a cleanup of the table."""
        if max(len(self.entries), len(self.heard)) <= self._prune_at:
            return
        expired = [entity_id for entity_id in list(self.entries) if not self._table.contains(entity_id)]
        for entity_id in expired[:-MAX_EXPIRED]:
            self.forget(entity_id)
        # Heartbeats also renew the entries that gossip has brought back from before a restart.
        for entity_id in self.heard.keys() - self.entries.keys():
            self.forget(entity_id)
        self._prune_at = 2 * len(self.entries)  # keeps the amortized cost for each agent constant
