"""Sends the gossip of a `DistributedRegistry` over the encrypted connections (*links*) of a `peercore.Node`.

A node starts out knowing only its bootstrap peers, which may go offline. This module then *introduces* other peers to
it, with addresses from the registry's entries. An introduced peer that has lost both its link and its entry has
*departed*, and is removed again. `moves` makes the changes to the node's peer table.

An address outside `moves.LINK_SCHEMES`, such as an HTTP URL, is given to the node too. It yields no link whose loss
would show a departure, so such a peer does not count as introduced and is not removed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.base.url import without_credentials
from peercore.registry import moves
from peercore.registry.callbacks import ENTRIES_PER_MESSAGE
from peercore.registry.entry import RegistryEntry

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("services.distributed_registry")

TYPE = "gossip"
"""The node's message type for gossip. The payload is the dict that the gossip callbacks receive."""

_MAX_WAITING = 16
"""How many messages may wait for one node, beyond a full copy of the registry. Later rounds make up for drops."""
_START_POLL_S = 0.05
_MAX_DEPARTED = 16
"""Removed peers that are still probed, one each round, so that a partitioned cluster joins again."""

_GetEntry = Callable[[str], RegistryEntry | None]
_GetAllEntries = Callable[[], list[RegistryEntry]]


class LinkGossip:
    """Sends a registry's messages, and keeps the node's peers in sync with the registry's entries.

    `bootstrap` has node ids and `BootstrapPeer` objects. The latter are added to the node, unless it has an address for
    them already. An endpoint that a node cannot use raises ValueError.
    """

    def __init__(self, table: _core.EntryTable, node_id: str, node: Node, bootstrap: Iterable[Any]) -> None:
        self._table = table
        self._node = node
        self._sending = TaskGroup()
        self._waiting: Counter[str] = Counter()
        self._addresses: dict[str, str] = {}
        self._introduced: set[str] = set()  # peers whose address the node has only from gossip
        self._departed: dict[str, str] = {}  # peer -> last address, the next to probe first
        for peer in bootstrap:
            if isinstance(peer, str) and "://" in peer:
                shown = without_credentials(peer)
                logger.warning("The bootstrap entry %r is not dialled: write BootstrapPeer(node_id, address)", shown)
            endpoint = getattr(peer, "endpoint", None)
            if endpoint and peer.node_id != node_id and not node.peers.get(peer.node_id):
                node.add_peer(peer.node_id, endpoint)

    def note_peers(self, get_entry: _GetEntry, get_all_entries: _GetAllEntries) -> None:
        """Tell the registry the node's peers, and the node their current addresses."""
        self.note_new_peers()
        self._addresses = self._listed_addresses(get_entry, get_all_entries)
        for peer in self._addresses.keys() & self._node.peers:
            self._follow(peer, self._addresses[peer])
        self._remove_departed()

    def note_new_peers(self) -> None:
        """Make the node's peers known to the registry."""
        for peer in set(self._node.peers).difference(self._table.nodes()):
            # The time at which it was last heard is 0.0, meaning never. Rounds go mostly to peers that were heard.
            self._table.note_node(peer, 0.0)

    def _follow(self, peer: str, address: str) -> None:
        """Give the node a peer's address from the registry, and record whether that introduced the peer."""
        # `moves.follow` replaces an address from the registry, but not one that the application chose.
        had_no_address = moves.follow(self._node, peer, address)
        if had_no_address or self._departed.get(peer) == address:
            self._departed.pop(peer, None)
            if address.startswith(moves.LINK_SCHEMES):
                self._introduced.add(peer)

    def _remove_departed(self) -> None:
        """Remove the introduced peers that have neither a link nor an entry, or broadcasts would wait for them."""
        links = self._node.links
        # Take back the departed peers that have a link again.
        for peer in self._departed.keys() & links:
            self._follow(peer, self._departed[peer])

        # Probe one of the others, and move it to the end so that they take turns.
        if self._departed:
            peer = next(iter(self._departed))
            self._departed[peer] = self._departed.pop(peer)
            moves.probe(self._node, peer, self._departed[peer])

        # Remove those that have just departed. `unfollow` keeps a peer whose address the application has set since.
        for peer in self._introduced.difference(self._addresses, links):
            self._introduced.remove(peer)
            if address := moves.unfollow(self._node, peer):
                self._departed[peer] = address
        self._departed = dict(list(self._departed.items())[-_MAX_DEPARTED:])

    def _listed_addresses(self, get_entry: _GetEntry, get_all_entries: _GetAllEntries) -> dict[str, str]:
        """Return where other nodes are: by the entry under their own id, else by a link address of an agent."""
        addresses = {}
        nodes = self._table.nodes()
        for node_id in nodes:
            entry = get_entry(node_id)
            if entry is not None and entry.node_id == node_id:
                addresses[node_id] = entry.endpoint
        if len(addresses) < len(nodes) and self._lacks_links():  # scanning all entries is slow
            agents = [each for each in get_all_entries() if each.endpoint.startswith(moves.LINK_SCHEMES)]
            for entry in sorted(agents, key=lambda each: each.hlc, reverse=True):
                addresses.setdefault(entry.node_id, entry.endpoint)
        return addresses

    def _lacks_links(self) -> bool:
        """Return whether the node has no links, or a peer without a link.

        Peers are introduced only then, because each new peer also receives all of the node's broadcasts.
        """
        links = self._node.links
        return not links or any(peer not in links for peer in self._node.peers)

    def stop(self) -> None:
        """Stop waiting for unreachable nodes. Messages for open links are already queued."""
        self._sending.cancel()

    async def send(self, node_id: str, message: dict[str, Any]) -> None:
        """Send one gossip message, or drop it if too many are waiting for that node.

        This is a gossip callback, and the registry runs each call in a task of its own. `stop` can therefore cancel
        the current task without affecting other work.
        """
        if self._waiting[node_id] >= _MAX_WAITING + self._table.size() // ENTRIES_PER_MESSAGE:
            return
        task = asyncio.current_task()
        assert task is not None
        self._sending.add(task)
        self._waiting[node_id] += 1
        try:
            await self._wait_for_first_start()
            address = self._addresses.get(node_id)
            if address is not None and node_id not in self._node.links and self._lacks_links():
                self._follow(node_id, address)

            attempt = partial(self._node.send_message, node_id, TYPE, message)
            # The peer may have moved. `moves.follow` tests a new link address with a handshake, but any other address
            # can be tested only by sending to it.
            if not await attempt() and address is not None and not address.startswith(moves.LINK_SCHEMES):
                await moves.resend(self._node, node_id, address, attempt)
        finally:
            self._sending.discard(task)
            self._waiting[node_id] -= 1
            if not self._waiting[node_id]:
                del self._waiting[node_id]

    async def _wait_for_first_start(self) -> None:
        """Wait until the node has been started once. A registry that is started before its node gossips at once."""
        node = self._node
        while node._runtime.loop is None or node._starting is not None:  # noqa: ASYNC110  # it has no event for that
            await asyncio.sleep(_START_POLL_S)
