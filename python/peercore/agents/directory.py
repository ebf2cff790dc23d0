"""A local index of which node offers which agents.

Resolving a capability should need no network request. Each node publishes its agents in its membership record, which
gossip replicates. `Directory` indexes those records by agent name and capability, so it is eventually consistent.
`Host` adds this node's own agents with `put`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from peercore.agents.records import SECTION, Details, Offers, Peer, is_stopping, read_details, read_section
from peercore.base import clock
from peercore.members import Entry, Members
from peercore.node.node import Node
from peercore.node.protocol import Protocol

PROPAGATION_S = 1.0
"""How long a lookup waits for a record that may still be propagating."""
_POLL_S = 0.01


class Directory(Protocol):
    """Lists the live nodes and their agents. `on_invalid` gets the id of a node whose record is malformed."""

    def __init__(self, node: Node, on_invalid: Callable[[str], object]) -> None:
        super().__init__(node)
        self.offers: dict[str, Offers] = {}
        """The agents of each node, including this one, by node id."""
        self.details: dict[str, dict[str, Details]] = {}
        """The details of each agent in `offers`, by node id and agent name."""
        self.watchers: set[Callable[[], object]] = set()
        """Functions that are called when `offers` or `details` may have changed."""
        self.starting: set[str] = set()
        """The nodes with an agent that has yet to name its tools."""
        self._index: dict[str, set[tuple[str, str]]] = {}  # capability or agent name -> (node id, agent name)
        self._withdrawn: dict[str, Offers] = {}  # what each stopping node offered before its shutdown
        self._members = Members.of(node)
        self._on_invalid = on_invalid
        self._members.watch(self._on_member)

    def list_peers(self) -> list[Peer]:
        """Return the other nodes that are alive, as far as this one knows."""
        return [peer for peer in map(self.get_peer, list(self.offers)) if peer]

    def get_peer(self, node_id: str) -> Peer | None:
        """Return the node with this id, if `list_peers` has it."""
        entry = self._members.get(node_id)
        offers = self.offers.get(node_id)
        if entry is None or offers is None or node_id == self.node.peer_id or self._members.is_disconnected(node_id):
            return None
        return Peer(node_id, next(iter(entry.addresses), ""), {name: list(each) for name, each in offers.items()})

    def find(self, key: str) -> list[tuple[str, str]]:
        """Return the sorted (node id, agent name) pairs of all agents with this name or capability."""
        return sorted(self._index.get(key, ()))

    def find_withdrawn(self, key: str) -> list[tuple[str, str]]:
        """As `find`, for the agents that other nodes have withdrawn because they are stopping."""
        return sorted(
            (node_id, name)
            for node_id, offers in self._withdrawn.items()
            for name, capabilities in offers.items()
            if key == name or key in capabilities
        )

    def providers(self, capability: str) -> list[tuple[str, str]]:
        """Return the agents with a capability, except on disconnected nodes. A matching agent name is not enough."""
        found = [each for each in self.find(capability) if not self._members.is_disconnected(each[0])]
        return [(node_id, name) for node_id, name in found if name != capability or name in self.offers[node_id][name]]

    def put(
        self, node_id: str, offers: Offers | None, is_starting: bool = False, details: dict[str, Details] | None = None
    ) -> None:
        """Replace what a node offers. None removes the node."""
        for name, capabilities in self.offers.pop(node_id, {}).items():
            for key in {name, *capabilities}:
                self._index[key].remove((node_id, name))
                if not self._index[key]:
                    del self._index[key]

        if is_starting:
            self.starting.add(node_id)
        else:
            self.starting.discard(node_id)

        self.details.pop(node_id, None)
        if offers is not None:
            self.details[node_id] = {name: (details or {}).get(name, Details()) for name in offers}
            self.offers[node_id] = offers
            for name, capabilities in offers.items():
                for key in (name, *capabilities):
                    self._index.setdefault(key, set()).add((node_id, name))

        for watcher in list(self.watchers):
            watcher()

    def _on_member(self, entry: Entry) -> None:
        """Update the index from a node's changed membership record."""
        if entry.is_living and is_stopping(entry.sections.get(SECTION)):
            self._withdrawn.setdefault(entry.peer_id, self.offers.get(entry.peer_id, {}))
        else:
            self._withdrawn.pop(entry.peer_id, None)

        if not entry.is_living or SECTION not in entry.sections:
            return self.put(entry.peer_id, None)
        try:
            offers, is_starting = read_section(entry.sections[SECTION])
        except ValueError:
            offers = {}
            is_starting = False
            self._on_invalid(entry.peer_id)

        if is_starting:  # in a rolling restart, the predecessor's tools stand in for those that are not yet known
            before = self.offers.get(entry.peer_id, {})
            kept = {name: before[name] for name in offers.keys() & before if set(offers[name]) <= set(before[name])}
            offers = offers | kept
        self.put(entry.peer_id, offers, is_starting, read_details(entry.sections[SECTION]))

    def on_stop(self) -> None:
        """Forget all nodes."""
        for table in (self.offers, self.details, self.starting, self._index, self._withdrawn):
            table.clear()


async def wait_until(condition: Callable[[], object], timeout: float = PROPAGATION_S) -> None:
    """Poll until the condition is true. A timeout ends the wait without an error."""
    end = clock.monotonic() + timeout
    while clock.monotonic() < end and not condition():  # noqa: ASYNC110  # rare and short
        await asyncio.sleep(_POLL_S)
