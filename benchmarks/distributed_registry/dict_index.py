"""The index that one writes by hand in Python: for each capability its entries, in a dict."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

_EXPIRE_AFTER = timedelta(seconds=120)


class DictIndex:
    """Entries of v1.2's class by id and by capability, in the order of insertion. Merges by v1.2's rule.

    Dicts in the place of sets keep the order. A query takes the time once and compares each hit with it, as it must:
    callers assign `last_heartbeat`. Tombstones are left out of the index when they are stored.
    """

    def __init__(self) -> None:
        self._entries: dict[str, Any] = {}
        self._having: dict[str, dict[str, Any]] = {}

    def merge_entry(self, entry: Any) -> bool:
        """Take over an entry from elsewhere if it is unknown or wins; return whether it was taken."""
        known = self._entries.get(entry.entity_id)
        if known is not None and known.merge(entry) is not entry:
            return False
        if known is not None:
            for capability in set(known.capabilities) - set(entry.capabilities):
                self._having[capability].pop(entry.entity_id, None)
        self._entries[entry.entity_id] = entry
        for capability in entry.capabilities:
            having = self._having.setdefault(capability, {})
            if entry.status.value == "active":
                having[entry.entity_id] = entry
            else:
                having.pop(entry.entity_id, None)
        return True

    def find_by_capability(self, capability: str) -> list[Any]:
        """Return the entries that have the capability and have not expired."""
        oldest = datetime.now(UTC) - _EXPIRE_AFTER
        having = self._having.get(capability)
        return [] if having is None else [entry for entry in having.values() if entry.last_heartbeat >= oldest]
