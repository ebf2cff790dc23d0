"""Supports applications that override `RegistryEntry.is_expired`.

The native table decides expiry without calling Python, so it would ignore an override. `ExpiryMethod` detects
overrides. While there is one, `DistributedRegistry` sends its queries to `ScanningQueries` instead of the table.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from types import MethodType
from typing import Any

from peercore import _core


class ExpiryMethod:
    """The descriptor of `RegistryEntry.is_expired`; tracks overrides.

    v1.2 asks each entry on every query. The registry uses its index instead, so it has to know when a
    subclass, an entry or a patch of the class overrides the method.
    """

    def __init__(self, method: Callable[..., bool]) -> None:
        self._method = method
        self._entries: dict[int, weakref.ref[Any]] = {}
        self._classes: dict[int, weakref.ref[type]] = {}
        self.__doc__ = method.__doc__

    def __get__(self, entry: Any, owner: type | None = None) -> Any:
        if entry is None:
            return self._method
        return entry.__dict__.get("is_expired") or MethodType(self._method, entry)

    def __set__(self, entry: Any, method: Any) -> None:
        entry.__dict__["is_expired"] = method
        _note(self._entries, entry)

    def __delete__(self, entry: Any) -> None:
        if entry.__dict__.pop("is_expired", None) is None:
            raise AttributeError("is_expired")
        self._entries.pop(id(entry), None)

    def note_class(self, cls: type) -> None:
        """A subclass was made; remember it if it has an `is_expired` of its own."""
        if cls.__dict__.get("is_expired") is not None:
            _note(self._classes, cls)

    def is_overridden(self, cls: type) -> bool:
        """Tell whether any entry may override it. cls: the class of entries, which may be patched."""
        return bool(self._entries or self._classes) or cls.__dict__["is_expired"] is not self


def _note(known: dict[int, weakref.ref[Any]], thing: Any) -> None:
    """Keep a weak reference to `thing` in `known`, until it is garbage collected."""
    key = id(thing)
    known[key] = weakref.ref(thing, lambda _: known.pop(key, None))


class ScanningQueries:
    """The queries of a native table, done as in v1.2: by calling `is_expired` of every entry."""

    def __init__(self, table: _core.EntryTable, node_id: str, keep_own_expired: bool, show_tombstones: bool) -> None:
        self._table = table
        self._node_id = node_id
        self._keep_own_expired = keep_own_expired
        self._show_tombstones = show_tombstones

    def _living(self) -> list[Any]:
        stored = [self._table.stored(entity_id) for entity_id in self._table.ids()]
        return [entry for entry in stored if not entry.is_expired()]

    def all(self, _now: float) -> list[Any]:
        """Visible entries in the order of insertion."""
        return [entry for entry in self._living() if self._show_tombstones or entry.status.value == "active"]

    def get(self, entity_id: str, now: float) -> Any:
        """The visible entry, or None."""
        return next((entry for entry in self.all(now) if entry.entity_id == entity_id), None)

    def find(self, capability: str, now: float) -> list[Any]:
        """Visible entries that have the capability."""
        return [entry for entry in self.all(now) if capability in entry.capabilities]

    def digest(self, _now: float) -> dict[str, int]:
        """Id -> version of all that are not expired."""
        return {entry.entity_id: entry.version for entry in self._living()}

    def since(self, versions: dict[str, int], _now: float) -> list[Any]:
        """Return the entries that are missing from `versions`, or are newer than their version there."""
        return [
            entry
            for entry in self._living()
            if entry.entity_id not in versions or entry.version > versions[entry.entity_id]
        ]

    def stats(self, now: float) -> tuple[int, int, int, int]:
        """Return the numbers of all entries, local entries, expired entries and tombstones."""
        total, local, _, tombstones = self._table.stats(now)
        return total, local, self._table.size() - len(self._living()), tombstones

    def cleanup(self, _now: float, own_ids: dict[str, Any]) -> tuple[int, list[str]]:
        """Remove the expired entries. Only the native cleanup removes old tombstones.

        Return their number, and those of `own_ids` whose removed entry was another node's.
        """
        living = {entry.entity_id for entry in self._living()}
        gone = [entity_id for entity_id in self._table.ids() if entity_id not in living]
        foreign = [each for each in gone if self._table.stored(each).node_id != self._node_id]
        if self._keep_own_expired:
            gone = foreign
        for entity_id in gone:
            self._table.remove(entity_id)
        return len(gone), [each for each in foreign if each in own_ids]
