"""Presents the native table of a `DistributedRegistry` as a dict and a set.

Programs written for v1.2 read and modify the private attributes ``_entries`` and ``_known_nodes``. That state is in C++
here, so the attributes return views that forward each operation to the table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSet
from typing import Any

from peercore import _core
from peercore.registry.entry import RegistryEntry
from peercore.registry.own_agents import OwnAgents


class EntriesView(MutableMapping[str, RegistryEntry]):
    """All stored entries by id, in the order of insertion, whatever state they are in.

    Assigning stores the entry itself, unless another registry has it: then a copy. Raises KeyError for an unknown id,
    ValueError and TypeError for an entry that cannot be stored or whose id is not the key.
    """

    def __init__(self, table: _core.EntryTable, own_agents: OwnAgents) -> None:
        self._table = table
        self._own_agents = own_agents

    def __getitem__(self, entity_id: str) -> RegistryEntry:
        entry: RegistryEntry = self._table.stored(entity_id)
        return entry

    def __setitem__(self, entity_id: str, entry: RegistryEntry) -> None:
        self._table.put(entity_id, entry)
        self._own_agents.note_assigned(entity_id)

    def __delitem__(self, entity_id: str) -> None:
        self._table.remove(entity_id)
        self._own_agents.forget(entity_id)  # v1.2 has no other way to unregister an agent

    def __contains__(self, entity_id: object) -> bool:
        return self._table.contains(entity_id)

    def __iter__(self) -> Iterator[str]:
        return iter(self._table.ids())

    def __len__(self) -> int:
        return self._table.size()

    def clear(self) -> None:
        for entity_id in self:  # the inherited method lists all ids again for each entry
            self.pop(entity_id, None)

    def copy(self) -> dict[str, RegistryEntry]:
        """Return a dict of the same entries."""
        return dict(self)

    def __repr__(self) -> str:
        return repr(dict(self))


class NodesView(MutableSet[str]):
    """The ids of the known nodes, from which each round of gossip chooses.

    The view has all methods of `set`. Those that create a set return an ordinary one.
    """

    def __init__(self, table: _core.EntryTable, clock: Callable[[], float]) -> None:
        self._table = table
        self._clock = clock

    def add(self, value: str) -> None:
        self._table.note_node(value, self._clock())

    def discard(self, value: str) -> None:
        self._table.forget_node(value)

    def __contains__(self, value: object) -> bool:
        return value in self._table.nodes()

    def __iter__(self) -> Iterator[str]:
        return iter(self._table.nodes())

    def __len__(self) -> int:
        return len(self._table.nodes())

    @classmethod
    def _from_iterable(cls, names: Iterable[Any]) -> set[Any]:
        """For the operators: `|`, `&`, `-` and `^`."""
        return set(names)

    def copy(self) -> set[str]:
        """Return a set of the same names."""
        return set(self)

    def union(self, *others: Iterable[Any]) -> set[Any]:
        return set(self).union(*others)

    def intersection(self, *others: Iterable[Any]) -> set[str]:
        return set(self).intersection(*others)

    def difference(self, *others: Iterable[Any]) -> set[str]:
        return set(self).difference(*others)

    def symmetric_difference(self, other: Iterable[Any]) -> set[Any]:
        return set(self).symmetric_difference(other)

    def issubset(self, other: Iterable[Any]) -> bool:
        return set(self).issubset(other)

    def issuperset(self, other: Iterable[Any]) -> bool:
        return set(self).issuperset(other)

    def update(self, *others: Iterable[str]) -> None:
        for node in set().union(*others):
            self.add(node)

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self.replace(self.intersection(*others))

    def difference_update(self, *others: Iterable[Any]) -> None:
        self.replace(self.difference(*others))

    def symmetric_difference_update(self, other: Iterable[Any]) -> None:
        self.replace(self.symmetric_difference(other))

    def replace(self, nodes: Iterable[str]) -> None:
        """Make `nodes` the known nodes. Those that were known already keep their state."""
        kept = set(nodes)
        for node in self.difference(kept):
            self.discard(node)
        self.update(kept)

    def __repr__(self) -> str:
        return repr(set(self))
