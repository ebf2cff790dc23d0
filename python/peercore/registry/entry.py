"""`RegistryEntry`, the record that a `DistributedRegistry` stores and gossips for each agent.

v1.2's callers expect a dataclass whose fields they can assign, but the registry's table is in C++. The class is
therefore a dataclass with a native base, and the end of this module replaces its fields with native descriptors.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from typing import Any, List, Optional, Tuple  # noqa: UP035  # v1.2's annotations

from peercore import _core
from peercore.registry.own_expiry import ExpiryMethod
from peercore.registry.vector_clock import VectorClock

_EXTRAS = ("public_key", "signature_v2")
"""The attributes that signed entries have in addition to v1.2's fields."""


class EntryStatus(Enum):
    """The state of an entry. A tombstone records that the agent was unregistered, and overrides its older entries."""

    ACTIVE = "active"
    TOMBSTONE = "tombstone"


def as_time(value: str | datetime) -> datetime:
    """Return an aware datetime: ISO 8601 text parsed, a missing offset taken as UTC.

    Raises ValueError for other text, TypeError for other values.
    """
    if isinstance(value, str):
        value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        raise TypeError(f"a timestamp must be a string or a datetime, not {type(value).__name__}")
    return value if value.tzinfo is not None else value.replace(tzinfo=UTC)


@dataclass
class RegistryEntry(_core.RegistryEntry):
    """An agent somewhere in the cluster: a dataclass with v1.2's twelve fields.

    An entry that a registry gave out is the stored one: assigning to its attributes, or changing its list of
    capabilities, changes what the registry returns. Such an assignment raises TypeError or ValueError for a value that
    an entry cannot have.

    Attributes
    ----------
    public_key
        The key of the entry's signer in base64, or None. v1.2 sets it on signed entries.
    signature_v2
        The entry's second signature in base64, or None. See docs/internals/formats/registry_gossip.md.
    """

    entity_id: str
    entity_name: str
    endpoint: str
    capabilities: List[str]  # noqa: UP006
    registered_at: datetime
    last_heartbeat: datetime
    version: int = 1
    node_id: str = ""
    signature: Optional[str] = None  # noqa: UP045
    status: EntryStatus = EntryStatus.ACTIVE
    vector_clock: VectorClock = field(default_factory=VectorClock)
    hlc: Tuple[int, int] = (0, 0)  # noqa: UP006

    def to_dict(self, *, public_key: bool = True) -> dict[str, Any]:
        """Return the entry as the dict that gossip carries, with v1.2's twelve keys and times in ISO 8601.

        The dict of a signed entry also has ``public_key`` and ``signature_v2``, unless you pass ``public_key=False``.
        """
        # Values that no registry would store pass through unchecked, as in v1.2.
        return _core.entry_to_wire(self, bool(public_key)) or {
            "entity_id": self.entity_id,
            "entity_name": self.entity_name,
            "endpoint": self.endpoint,
            "capabilities": self.capabilities,
            "registered_at": self.registered_at.isoformat(),
            "last_heartbeat": self.last_heartbeat.isoformat(),
            "version": self.version,
            "node_id": self.node_id,
            "signature": self.signature,
            "status": self.status.value,
            "vector_clock": self.vector_clock.to_dict(),
            "hlc": list(self.hlc),
        }

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> RegistryEntry:
        """Create an entry from a dict such as `to_dict` returns.

        Unknown keys are ignored, and lists and dicts are copied. A time without a UTC offset is taken as UTC.

        Raises
        ------
        KeyError
            One of the six fields that have no default is missing.
        ValueError
            The status is unknown, or a time cannot be parsed.
        """
        known: RegistryEntry | None = _core.entry_from_wire(data) if cls is RegistryEntry else None
        if known is not None:
            return known
        entry = cls(
            entity_id=data["entity_id"],
            entity_name=data["entity_name"],
            endpoint=data["endpoint"],
            capabilities=list(data["capabilities"]),
            registered_at=as_time(data["registered_at"]),
            last_heartbeat=as_time(data["last_heartbeat"]),
            version=data.get("version", 1),
            node_id=data.get("node_id", ""),
            signature=data.get("signature"),
            status=EntryStatus(data.get("status", "active")),
            vector_clock=VectorClock.from_dict(data.get("vector_clock", {})),
            hlc=tuple(data.get("hlc", (0, 0))),
        )
        for name in _EXTRAS:
            if data.get(name) is not None:
                setattr(entry, name, data[name])
        return entry

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        EXPIRY.note_class(cls)

    @ExpiryMethod
    def is_expired(self, timeout_sec: int = 120) -> bool:
        """Tell whether the last heartbeat is more than `timeout_sec` seconds ago. A tombstone never expires."""
        return self.status != EntryStatus.TOMBSTONE and self._age() > timeout_sec

    def is_alive(self, timeout_sec: int = 60) -> bool:
        """Tell whether the last heartbeat is less than `timeout_sec` seconds ago. A tombstone is not alive."""
        return self.status != EntryStatus.TOMBSTONE and self._age() < timeout_sec

    def _age(self) -> float:
        return time.time() - as_time(self.last_heartbeat).timestamp()

    def merge(self, other: RegistryEntry, *, merge_policy: str | None = None) -> RegistryEntry:
        """Return the result of merging two versions of an entry.

        The result is this entry or `other`. It is a new entry if each of the two has something newer. The result does
        not depend on the order or the number of merges. With ``merge_policy="v1.2"``, the method picks one of the two
        entries by v1.2's rule instead.

        Raises
        ------
        TypeError, ValueError
            A field of either entry is invalid.
        """
        winner: RegistryEntry = _core.join_entries(self, other, merge_policy == "v1.2")
        return winner

    def __reduce_ex__(self, protocol: Any) -> Any:
        """Pickle with protocol 2 or later, because the older protocols reject classes with a native base."""
        return super().__reduce_ex__(max(2, protocol))

    def __getstate__(self) -> dict[str, Any]:
        state = dict(self.__dict__)
        state.update((name, getattr(self, name)) for name in self.__dataclass_fields__ if hasattr(self, name))
        state.update((name, value) for name in _EXTRAS if (value := getattr(self, name)) is not None)
        return state

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        for name, value in state.items():
            setattr(self, name, value)


EXPIRY: ExpiryMethod = RegistryEntry.__dict__["is_expired"]

# The descriptors are installed after the class is created, or `dataclass` would treat them as default values.
for _name, _descriptor in _core.ENTRY_FIELDS.items():
    setattr(RegistryEntry, _name, _descriptor)
del _name, _descriptor

_core._bind_registry(RegistryEntry, VectorClock, EntryStatus.ACTIVE, EntryStatus.TOMBSTONE)
