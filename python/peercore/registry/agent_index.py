"""An index of a `ServiceRegistry`'s agents by capability."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping
from typing import Any

from peercore import _core
from peercore.registry.service_info import ServiceInfo


class AgentIndex:
    """Finds agents by capability, with the same result as a scan of `agents`.

    v1.2 hands out the agents themselves, and even their dict, so callers may change them in place. Agents that a caller
    still references are "dirty": they are indexed again before each query. The owner reports its own changes of
    `agents`, and holds its lock for every call.
    """

    def __init__(self, agents: Mapping[str, ServiceInfo]) -> None:
        self._agents = agents
        self._exposed = False
        self._all_dirty = False
        self.reset()

    # -- what happens to the agents

    def reset(self) -> None:
        """Any of them may have changed."""
        self._groups: dict[Any, dict[str, int]] = {}  # capability -> ids, with their places in the order of arrival
        self._known: dict[str, tuple[Any, ...]] = {}  # id -> the capabilities that it is indexed under
        self._places = dict(zip(self._agents, itertools.count()))
        self._next = len(self._places)
        self._dirty = dict.fromkeys(self._places)
        self.listed: list[ServiceInfo] | None = None
        """What `all` returned, as long as it is still true. A copy of it may be given out without the lock."""

    def put(self, entity_id: str) -> None:
        """An agent has come, or taken the place of the one with its id."""
        if entity_id not in self._places:
            self._places[entity_id] = self._next
            self._next += 1
        self._dirty[entity_id] = self.listed = None

    def removed(self, entity_id: str) -> None:
        """An agent has gone."""
        self._index_under(entity_id, ())
        self._places.pop(entity_id, None)
        self._dirty.pop(entity_id, None)
        self.listed = None

    def all(self) -> list[ServiceInfo]:
        """Return a new list of all agents, for a caller who gets them themselves."""
        agents = list(self._agents.values())
        self._all_dirty = True
        if not self._exposed:
            self.listed = agents.copy()
        return agents

    def given_out(self, agents: Iterable[ServiceInfo]) -> None:
        """A caller gets these agents themselves."""
        for info in agents:
            self._dirty[info.entity_id] = None

    def exposed(self) -> None:
        """A caller gets the dict of agents."""
        self._exposed, self.listed = True, None

    # -- finding

    def find(self, capability: Any) -> list[ServiceInfo]:
        """Return the agents in whose list `capability` is, in order of arrival."""
        if self._exposed:
            if _core.references(self, "_agents") > 2:  # its owner's and this one
                return self._scan(capability)
            self._exposed = False
            self.reset()
        if self._all_dirty:
            self._all_dirty, self.listed = False, None  # its references would count as a caller's
            self._dirty = dict.fromkeys(self._agents)
        try:
            if self._dirty:
                dirty, self._dirty = self._dirty, {}
                for entity_id in dirty:
                    self._reindex(entity_id)
            return [self._agents[entity_id] for entity_id in self._groups.get(capability, ())]
        except (TypeError, KeyError):  # what cannot be a key, or an agent under another id than its own
            self.reset()
            return self._scan(capability)

    def _scan(self, capability: Any) -> list[ServiceInfo]:
        return [info for info in self._agents.values() if capability in info.capabilities]

    def _reindex(self, entity_id: str) -> None:
        shared = _core.references(self._agents, entity_id) > 1
        info = self._agents[entity_id]
        if isinstance(info.capabilities, str):  # type: ignore[unreachable]  # a caller has set it
            raise TypeError("a str also contains its substrings, so it cannot be indexed")
        capabilities = tuple(info.capabilities)
        if capabilities != self._known.get(entity_id, ()):
            self._index_under(entity_id, capabilities)
        if shared or _core.references(info, "capabilities") > 1:
            self._dirty[entity_id] = None

    def _index_under(self, entity_id: str, capabilities: tuple[Any, ...]) -> None:
        for capability in self._known.pop(entity_id, ()):
            group = self._groups.get(capability, {})
            group.pop(entity_id, None)
            if not group:
                self._groups.pop(capability, None)
        if not capabilities:
            return
        place = self._places[entity_id]
        for capability in capabilities:
            group = self._groups.setdefault(capability, {})
            in_order = not group or next(reversed(group.values())) < place
            group[entity_id] = place
            if not in_order:
                self._groups[capability] = dict(sorted(group.items(), key=lambda item: item[1]))
        self._known[entity_id] = capabilities
