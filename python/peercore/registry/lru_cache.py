"""A least-recently-used cache with v1.2's interface. `ownership` uses it to bound the keys that it remembers."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Iterable
from typing import Any


class LRUCache:
    """A thread-safe cache that keeps the `maxsize` most recently used values.

    Any hashable object can be a key. The cache counts as true even when it is empty, as in v1.2.
    """

    def __init__(self, maxsize: int = 1000) -> None:
        self.maxsize = maxsize
        self._values: OrderedDict[Any, Any] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: str) -> Any:
        """Return the key's value, and mark it as the most recently used. An unknown key gives None."""
        with self._lock:
            if key not in self._values:
                return None
            self._values.move_to_end(key)
            return self._values[key]

    def set(self, key: str, value: Any) -> None:
        """Store a value as the most recently used. If the cache is full, drop the least recently used value."""
        self.set_many([(key, value)])

    def set_many(self, items: Iterable[tuple[str, Any]]) -> None:
        """Do what `set` does for each pair of key and value."""
        with self._lock:
            for key, value in items:
                self._values[key] = value
                self._values.move_to_end(key)
            while len(self._values) > self.maxsize:
                self._values.popitem(last=False)

    def __contains__(self, key: object) -> bool:
        """Tell whether there is a value. Does not count as a use."""
        return key in self._values

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self._values)} of at most {self.maxsize}>"
