"""The values that a node holds, with a bound on what others can make it hold."""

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
    """`entries` by key, which callers may change too.

    A value is charged to the address that brought it. An address over its limit loses its own oldest values; when the
    store is full, the largest address does.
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
        """Store an entry. Return False if what is there does not yield to it."""
        key = entry.key
        old = self.get(entry.key)
        value = successor(key, old.value if old else None, entry.value)
        if value is None:
            return False
        if old and old.value == value and source != OWN:  # else a repeat and a flood would evict another's value
            source = self._sources.get(key, source)
        self.remove(key)
        entry.value, self.entries[key], self._sources[key] = value, entry, source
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
