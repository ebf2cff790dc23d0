"""The record that describes one change to a `ServiceRegistry`.

Workers must see each other's changes before the file is saved. `shared_agents` encodes each change as JSON for the
shared log, and the other workers parse it.
"""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, NamedTuple

from peercore.registry.service_info import ServiceInfo, aware, copied, moment, text, text_or_none

REGISTERED = "registered"
HEARTBEAT = "heartbeat"
ADDRESS = "address"
REMOVED = "removed"
DAMAGED = (KeyError, TypeError, ValueError, RecursionError)
"""The exceptions that `Change.parse` raises for a corrupt record."""


class Change(NamedTuple):
    """One change to one agent. The meaning of `time` and `value` depends on `kind`.

    - REGISTERED: the time of the registration, and the agent's entry.
    - HEARTBEAT: the time of the heartbeat.
    - ADDRESS: the time of the registration that the change applies to, and the new Solana address.
    - REMOVED: the time of the last heartbeat that the removal overrides.
    """

    kind: str
    entity_id: str
    time: datetime
    value: Any = None

    @classmethod
    def parse(cls, fields: list[Any]) -> Change:
        """Validate the decoded JSON array of `encoded`, and return it as a change."""
        kind, entity_id, time, value = fields
        if kind == REGISTERED:
            ServiceInfo.from_dict(value)
        elif kind == ADDRESS:
            text_or_none(value, "solana_address")
        elif kind not in (HEARTBEAT, REMOVED):
            raise ValueError(f"unknown kind of change: {kind!r}")
        return cls(kind, text(entity_id, "entity_id"), moment(time, "time"), value)

    def encoded(self) -> bytes:
        """Return the change as a JSON array."""
        return json.dumps([self.kind, self.entity_id, self.time.isoformat(), self.value]).encode()

    def applied_to(self, known: ServiceInfo | None) -> ServiceInfo | None:
        """Return the agent after a change that may be outdated. If it has no effect, return `known` itself."""
        if self.kind == REGISTERED:
            is_news = known is None or self.time > aware(known.registered_at)
            return ServiceInfo.from_dict(self.value) if is_news else known
        if known is None:
            return None
        if self.kind == REMOVED:
            return None if aware(known.last_heartbeat) <= self.time else known
        after = copied(known)
        if self.kind == HEARTBEAT:
            after.last_heartbeat = max(self.time, aware(known.last_heartbeat))
        elif self.time == aware(known.registered_at):
            after.solana_address = self.value
        return known if after == known else after
