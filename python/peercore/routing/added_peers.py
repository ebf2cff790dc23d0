"""Removes the peers that a router added to a `Node`, once their agents have left the registry.

A node keeps every peer that it is given, and a broadcast waits ``give_up_after`` seconds for one that is gone. The
application cannot remove these peers itself, because it never added them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peercore.base.logs import get_logger
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.registry import moves
from peercore.routing import stack

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("services.message_router")

MAX_DEPARTED = 256
"""How many removed peers are watched for a return. Each costs a broadcast one lookup in the registry."""


class AddedPeers:
    """The peers that one router has added to its node.

    `copied` is the router's dict of addresses that came from the registry. Departed peers stay in it, because a direct
    message to any other peer takes the native path, which would not notice a return.
    """

    def __init__(self, copied: dict[str, str]) -> None:
        self._copied = copied
        self.present: set[str] = set()
        self.departed: dict[str, None] = {}  # in the order of departure

    def add(self, node: Node, peer: str, address: str) -> None:
        """Add a peer that the node does not know. Raises ValueError for an invalid id or address."""
        moves.add_listed(node, peer, address)
        self._copied[peer] = address
        self.present.add(peer)
        self.departed.pop(peer, None)

    def remove_departed(self, node: Node, registry: Any) -> None:
        """Remove the added peers that have neither an open link nor a live agent in the registry."""
        unlinked = self.present.difference(node.links)
        if not unlinked or stack.lookup_by_id(registry) is None:
            return
        for peer in unlinked.difference(_listed_addresses(registry, unlinked, only_live=True)):
            self.present.remove(peer)
            if address := moves.unfollow(node, peer):
                logger.info("Removed peer %s, which has left the registry", peer, extra={"peer_id": peer})
                self._copied[peer] = address
                self.departed[peer] = None
        for peer in list(self.departed)[:-MAX_DEPARTED]:
            del self.departed[peer]
            self._copied.pop(peer, None)

    def add_returned(self, node: Node, registry: Any, peers: Iterable[str], *, only_live: bool) -> None:
        """Add those of the departed `peers` again that are back in the registry, as after a restart."""
        for peer, address in _listed_addresses(registry, peers, only_live=only_live).items():
            if node.peers.get(peer):  # the application has added it meanwhile
                del self.departed[peer]
                self._copied.pop(peer, None)
            else:
                with contextlib.suppress(ValueError):  # registry entries are untrusted
                    self.add(node, peer, address)


def _listed_addresses(registry: Any, peers: Iterable[str], *, only_live: bool) -> dict[str, str]:
    """Return the registry's address for each of `peers` that it lists. `only_live` requires recent heartbeats."""
    find = stack.lookup_by_id(registry)
    live_agents: dict[str, dict[str, Any]] = {}  # by capability
    addresses = {}
    for peer in peers:
        agent = find(peer) if find else None
        address = getattr(agent, "endpoint", None)
        if not isinstance(address, str):
            continue
        # A lookup by id also finds a crashed agent, while a search by capability checks its heartbeats. HTTP peers
        # are exempt: they have no link that would show that they run without sending heartbeats.
        capability = next(iter(getattr(agent, "capabilities", ())), None)
        if only_live and capability is not None and scheme_of(address) not in HTTP_SCHEMES:
            if capability not in live_agents:
                live_agents[capability] = stack.agents_with(registry, capability)
            if peer not in live_agents[capability]:
                continue
        addresses[peer] = address
    return addresses
