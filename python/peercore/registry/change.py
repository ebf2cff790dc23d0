"""One change of a `ServiceRegistry`, as its workers tell each other of it."""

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
"""What `Change.parse` raises."""


class Change(NamedTuple):
    """What has happened to one agent.

    time: of the registration or the heartbeat. For an address it is that of the agent's registration, and for a removal
    that of the last heartbeat which it covers. value: the agent's entry for a registration, or the new address.
    """

    kind: str
    entity_id: str
    time: datetime
    value: Any = None

    @classmethod
    def parse(cls, fields: list[Any]) -> Change:
        """Return the change that `encoded` gave these fields for."""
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
        """Return the agent after this change, or `known` itself if that is newer. For changes of unknown age."""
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
