"""A DHT node's in-memory values, with quotas.

Anyone can store values on a node. To keep one sender from exhausting memory or evicting everyone else's values, each
value is charged to its *source*, the IP address that sent it.
"""

from __future__ import annotations

from collections import Counter, OrderedDict

from peercore.http_dht.records import successor
from peercore.http_dht.types import ValueEntry

MAX_SOURCE_BYTES = 16_000_000
MAX_TOTAL_BYTES = 128_000_000
_OVERHEAD_BYTES = 600
"""Charged on top of each key and value, for the objects."""

OWN = ""
"""The source of what this node has published, which is never evicted."""


class ValueStore:
    """The stored values. Callers may also modify `entries` directly.

    A source over its quota loses its own oldest values. When the whole store is full, the largest source does.
    """

    def __init__(self) -> None:
        self.entries: dict[bytes, ValueEntry] = {}
        self._sources: dict[bytes, str] = {}
        self._costs: dict[str, OrderedDict[bytes, int]] = {}  # by source, the oldest first
        self._used: Counter[str] = Counter()
        self._total = 0

    def get(self, key: bytes) -> ValueEntry | None:
        """Return the entry, unless it has expired."""
        entry = self.entries.get(key)
        return None if entry is None or entry.is_expired() else entry

    def is_own(self, key: bytes) -> bool:
        """Return whether this node has published what it holds under `key`."""
        return self._sources.get(key) == OWN

    def put(self, entry: ValueEntry, source: str) -> bool:
        """Store an entry, which may be merged with the old one. Return False if `successor` rejects it."""
        key = entry.key
        old = self.get(entry.key)
        value = successor(key, old.value if old else None, entry.value)
        if value is None:
            return False
        if old and old.value == value and source != OWN:
            # Keep the source, or a sender could take over another's value and evict it by exceeding its own quota.
            source = self._sources.get(key, source)
        self.remove(key)
        entry.value = value
        self.entries[key] = entry
        self._sources[key] = source
        if source != OWN:
            cost = self._costs.setdefault(source, OrderedDict())[key] = len(key) + len(value) + _OVERHEAD_BYTES
            self._used[source] += cost
            self._total += cost
            while self._used[source] > MAX_SOURCE_BYTES or self._total > MAX_TOTAL_BYTES:
                largest = source if self._used[source] > MAX_SOURCE_BYTES else self._used.most_common(1)[0][0]
                self.remove(next(iter(self._costs[largest])))
        return True

    def remove(self, key: bytes) -> None:
        """Forget a key, if it is there."""
        self.entries.pop(key, None)
        if (source := self._sources.pop(key, OWN)) != OWN:
            cost = self._costs[source].pop(key)
            self._used[source] -= cost
            self._total -= cost
            if not self._costs[source]:
                del self._costs[source], self._used[source]

    def sweep(self) -> None:
        """Remove what has expired."""
        for key in [key for key in {*self.entries, *self._sources} if self.get(key) is None]:
            self.remove(key)
