"""Binds each agent id to one signing key, by trust on first use.

A valid signature alone does not stop a node from overwriting another node's agent with an entry that it signed itself.
`SignatureGate` therefore also asks `Owners` whether the key is the one that owns the id.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from itertools import repeat
from typing import Any

from peercore import _core
from peercore.registry.lru_cache import LRUCache

REMEMBERED_S = 86_400.0
"""How long a key owns an agent that has gone silent."""
MAX_REMEMBERED = 100_000
"""How many agents' keys are remembered after their entries are gone. The least recently used are evicted."""


class Owners:
    """An agent belongs to the key that signed it first, until a day after it was last heard of.

    One that this node has registered unsigned belongs to this node while it lives. An unsigned one of another
    node has no owner.
    """

    def __init__(self, table: _core.EntryTable, node_id: str, merge_policy: str, clock: Callable[[], float]) -> None:
        self._table = table
        self._node_id = node_id
        self._merge_policy = merge_policy
        self._clock = clock
        self._keys = LRUCache(MAX_REMEMBERED)

    def note(self, entry: Any) -> None:
        """Remember the key of an entry that was just stored."""
        key = _key_of(entry)
        if key is not None:
            self._keys.set(entry.entity_id, (key, self._clock()))

    def note_renewed(self, keys: dict[str, str]) -> None:
        """Remember the keys of stored entries that have just had a heartbeat. `keys` has them by agent id."""
        self._keys.set_many(zip(keys, zip(keys.values(), repeat(self._clock())), strict=True))

    def admit(self, entry: Any) -> bool:
        """Return whether the entry comes from the agent's owner, or there is none.

        Its signature is verified already.
        """
        key = _key_of(entry)
        owner = None
        if self._table.contains(entry.entity_id):
            stored = self._table.stored(entry.entity_id)
            owner = _key_of(stored)
            if owner is None and stored.node_id == self._node_id and self._is_alive(entry.entity_id):
                return key is None and not self._changes(stored, entry)
        owner = owner or self._remembered(entry.entity_id)
        return owner is None or owner == key

    def _remembered(self, entity_id: Any) -> str | None:
        key, heard = (self._keys.get(entity_id) if isinstance(entity_id, str) else None) or (None, 0.0)
        return key if self._clock() - heard <= REMEMBERED_S else None

    def _is_alive(self, entity_id: str) -> bool:
        return self._table.get(entity_id, self._clock()) is not None

    def _changes(self, stored: Any, entry: Any) -> bool:
        """Return whether merging `entry` would alter the agent. Echoes of this node's own entries are harmless."""
        with contextlib.suppress(TypeError, ValueError):  # the table will reject a malformed entry
            return _content(stored.merge(entry, merge_policy=self._merge_policy)) != _content(stored)
        return False


def is_signed(entry: Any) -> bool:
    """Whether there is a signature of either scheme."""
    return entry.signature is not None or getattr(entry, "signature_v2", None) is not None


def _key_of(entry: Any) -> str | None:
    return getattr(entry, "public_key", None) if is_signed(entry) else None


def _content(entry: Any) -> tuple[Any, ...]:
    return entry.node_id, entry.entity_name, entry.endpoint, list(entry.capabilities), entry.status
