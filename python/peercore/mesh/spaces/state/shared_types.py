"""The public map, set and counter, which make replicated data look like ordinary Python objects.

All three are views of the keys and encoded values in a `State`, and hold no data themselves. A set is a map whose
values are all True. A counter has one key for each writer, with that writer's subtotal, so that concurrent additions
never overwrite each other.
"""

from __future__ import annotations

import operator
from collections.abc import ItemsView, Iterable, Iterator, MutableMapping, MutableSet, ValuesView
from typing import Any, Protocol

from peercore import cbor
from peercore.mesh.spaces.state.encoding import encode_value

_PRESENT = cbor.encode(True)


class Entries(Protocol):
    """What the views need from `State`, which documents the methods. Writing None deletes a key."""

    counter_key: str  # the key of this writer's subtotal in every counter

    def read(self, collection: str, key: object) -> bytes | None: ...
    def keys(self, collection: str, limit: int = ...) -> list[str]: ...
    def size(self, collection: str) -> int: ...
    def total(self, collection: str) -> int: ...
    def write(self, collection: str, key: str, value: bytes | None) -> None: ...


class _View:
    """A handle to one collection, whose id is a letter for the type followed by the name."""

    def __init__(self, state: Entries, collection: str) -> None:
        self._state = state
        self._collection = collection

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._collection[1:]!r}>"


class _KeyedView(_View):
    """The methods that maps and sets share."""

    def __contains__(self, key: object) -> bool:
        return self._state.read(self._collection, key) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self._state.keys(self._collection))

    def __len__(self) -> int:
        return self._state.size(self._collection)

    def clear(self) -> None:
        """Delete every entry that this member's copy has now."""
        for key in self:
            self._state.write(self._collection, key, None)

    def _first(self) -> str:
        if not (keys := self._state.keys(self._collection, 1)):
            raise KeyError(f"{self!r} is empty")
        return keys[0]


class SharedMap(_KeyedView, MutableMapping[str, Any]):
    """A mutable mapping that the members of a space share. `Space.map` returns it.

    Keys are strings, and values are anything that `peercore.cbor` encodes. Of two concurrent writes to a key, the later
    one wins. A write wins over a concurrent delete.

    Reading a key returns a copy of the value. Iteration goes over a sorted snapshot, so the map may change meanwhile.
    """

    def __getitem__(self, key: str) -> Any:
        if (encoded := self._state.read(self._collection, key)) is None:
            raise KeyError(key)
        return cbor.decode(encoded)

    def __setitem__(self, key: str, value: Any) -> None:
        self._state.write(self._collection, key, encode_value(value))

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._state.write(self._collection, key, None)

    def items(self) -> ItemsView[str, Any]:
        """Return the items of a snapshot."""
        return dict(self).items()

    def values(self) -> ValuesView[Any]:
        """Return the values of a snapshot."""
        return dict(self).values()

    def popitem(self) -> tuple[str, Any]:
        """Delete and return the first item, or raise KeyError. Another member may pop the same item concurrently."""
        key = self._first()
        return key, self.pop(key)


class SharedSet(_KeyedView, MutableSet[str]):
    """A mutable set of strings that the members of a space share. `Space.set` returns it.

    An add wins over a concurrent remove. Iteration goes over a sorted snapshot.
    """

    def add(self, value: str) -> None:
        """Add a string. This counts as a change even if the set has the string already."""
        self._state.write(self._collection, value, _PRESENT)

    def discard(self, value: str) -> None:
        """Remove a string, if the set has it."""
        if value in self:
            self._state.write(self._collection, value, None)

    def pop(self) -> str:
        """Remove and return the first string, or raise KeyError. Another member may pop the same string too."""
        value = self._first()
        self.discard(value)
        return value

    @classmethod
    def _from_iterable(cls, values: Iterable[Any]) -> set[Any]:
        return set(values)  # operators such as `|` return an ordinary set


class SharedCounter(_View):
    """An integer of any size to which all members of a space can add. `Space.counter` returns it."""

    @property
    def value(self) -> int:
        """The sum of the amounts that this member knows of."""
        return self._state.total(self._collection)

    def add(self, amount: int = 1) -> None:
        """Add an integer, which may be negative. Raises TypeError for anything else."""
        key = self._state.counter_key
        own = self._state.read(self._collection, key)
        subtotal = operator.index(amount) + (cbor.decode(own) if own else 0)
        self._state.write(self._collection, key, encode_value(subtotal))
