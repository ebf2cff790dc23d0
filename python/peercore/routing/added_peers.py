"""Makes a registry's agents peers of a `Node`, follows their moves, and removes them once they have left.

A node keeps every peer that it is given, and a broadcast waits ``give_up_after`` seconds for one that is gone. The
application cannot remove these peers itself, because it never added them.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peercore.base.logs import get_logger
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.registry import moves
from peercore.routing import stack

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("services.message_router")

UNREGISTERED_TIMEOUT_S = 2.0
"""How long a broadcast waits for a link to a peer that has left the registry. It allows for one lost TCP SYN."""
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
        self.departed: dict[str, object] = {}  # peer -> its last heartbeat, in the order of departure

    def offer(self, node: Node, peer: str, address: str) -> None:
        """Give the node the registry's address of an agent, unless the application has configured one.

        Raises ValueError if the node does not know the peer, and its id or address is invalid.
        """
        if peer not in node.peers:
            self._add(node, peer, address)
        elif moves.is_configured(node, peer):
            self._copied.pop(peer, None)
        elif moves.follow(node, peer, address):  # the agent has dialled this node, which had no address for it
            self._record(node, peer, address)
        elif peer in self._copied:
            self._copied[peer] = address

    def refresh(self, node: Node, registry: Any, peer: str) -> None:
        """Follow a peer whose address came from the registry, if the registry has another one by now."""
        agent = _look_up(registry, [peer]).get(peer)
        if agent is not None and agent.endpoint != self._copied[peer] and peer in node.peers:
            self.offer(node, peer, agent.endpoint)

    def _add(self, node: Node, peer: str, address: str) -> None:
        moves.add_listed(node, peer, address)
        self._record(node, peer, address)

    def _record(self, node: Node, peer: str, address: str) -> None:
        """Record that the router has given the node its first address for a peer."""
        self._copied[peer] = address
        self.present.add(peer)
        self.departed.pop(peer, None)
        # Bound the records by dropping the peers that the application has removed from the node.
        if len(self.present) > len(known := node.peers):
            for removed in self.present.difference(known):
                self.present.remove(removed)
                self._copied.pop(removed, None)

    async def broadcast(self, node: Node, registry: Any, message_type: str, payload: Any) -> dict[str, bool]:
        """Broadcast through the node, and remove the added peers that have left the registry and are not reached.

        A peer without an entry and without a link is probably gone, but may also be running with its idle link closed.
        It gets the message by a send of its own, which waits only briefly. The result omits the removed peers.
        """
        unregistered = self._unregistered(node, registry, self.present)
        if not unregistered:
            return await node.broadcast_message(message_type, payload)
        if not _can_exclude_peers(node):
            return await self._broadcast_to_all(node, registry, message_type, payload)
        # These sends outlive a cancelled broadcast, which says nothing about whether the peer is running.
        sends = [
            asyncio.shield(self._send_briefly(node, registry, peer, message_type, payload)) for peer in unregistered
        ]
        to_others = node.broadcast_message(message_type, payload, unregistered)
        ended: list[Any] = await asyncio.gather(to_others, *sends, return_exceptions=True)
        results: dict[str, bool] | BaseException = ended[0]
        if isinstance(results, BaseException):
            raise results
        for peer, outcome in zip(unregistered, ended[1:], strict=True):
            if isinstance(outcome, BaseException) and not results:  # such as a payload that cannot be encoded
                raise outcome
            if outcome is True or peer not in self.departed:
                results[peer] = outcome is True
        return results

    async def _broadcast_to_all(self, node: Node, registry: Any, message_type: str, payload: Any) -> dict[str, bool]:
        """Like `broadcast`, but wait for the unregistered peers as long as for any other."""
        results = await node.broadcast_message(message_type, payload)
        failed = {peer for peer in self.present if results.get(peer) is False}
        for peer in self._unregistered(node, registry, failed):
            self._remove(node, peer, None)
            del results[peer]
        return results

    async def _send_briefly(self, node: Node, registry: Any, peer: str, message_type: str, payload: Any) -> bool:
        """Send to an unregistered peer, and remove the peer if that fails or no link opens in time."""
        sending = asyncio.ensure_future(node.send_message(peer, message_type, payload))
        try:
            await asyncio.wait([sending], timeout=UNREGISTERED_TIMEOUT_S)
            if sending.done() and sending.result():
                return True
            if self._unregistered(node, registry, self.present & {peer}):
                self._remove(node, peer, None)
            # The send goes on if a link has opened, the agent has returned, or the application has added the peer.
            return peer not in self.departed and await sending
        finally:
            sending.cancel()

    def _unregistered(self, node: Node, registry: Any, peers: set[str]) -> list[str]:
        """Return those of `peers` that have neither an open link nor an entry in the registry."""
        return [peer for peer, agent in _look_up(registry, peers.difference(node.links)).items() if agent is None]

    def remove_crashed(self, node: Node, registry: Any) -> None:
        """After a broadcast, remove the added peers that have neither an open link nor recent heartbeats.

        Before a broadcast, a running agent can look the same: some send no heartbeats, and idle links close.
        """
        live_agents: dict[str, dict[str, Any]] = {}  # by capability
        for peer, agent in _look_up(registry, self.present.difference(node.links)).items():
            # Only a search by capability checks heartbeats. An HTTP peer has no link even while it runs.
            capability = next(iter(getattr(agent, "capabilities", ())), None)
            if capability is None or scheme_of(agent.endpoint) in HTTP_SCHEMES:
                continue
            if capability not in live_agents:
                live_agents[capability] = stack.agents_with(registry, capability)
            if peer not in live_agents[capability]:
                self._remove(node, peer, getattr(agent, "last_heartbeat", None))

    def add_returned(self, node: Node, registry: Any) -> None:
        """Add the departed peers again that have registered or sent a heartbeat since their removal."""
        for peer, agent in _look_up(registry, self.departed).items():
            heartbeat = getattr(agent, "last_heartbeat", None)
            if agent is not None and (heartbeat is None or heartbeat != self.departed[peer]):
                self.add_if_listed(node, registry, peer)

    def add_if_listed(self, node: Node, registry: Any, peer: str) -> None:
        """Add a departed peer again if the registry has an entry for it, however old."""
        agent = _look_up(registry, [peer]).get(peer)
        if node.peers.get(peer):  # the application has added it meanwhile
            del self.departed[peer]
            self._copied.pop(peer, None)
        elif agent is not None:
            with contextlib.suppress(ValueError):  # registry entries are untrusted
                self._add(node, peer, agent.endpoint)

    def _remove(self, node: Node, peer: str, last_heartbeat: object) -> None:
        self.present.remove(peer)
        if address := moves.unfollow(node, peer):
            logger.info("Removed peer %s, which has left the registry", peer, extra={"peer_id": peer})
            self._copied[peer] = address
            self.departed[peer] = last_heartbeat
        if len(self.departed) > MAX_DEPARTED:
            earliest = next(iter(self.departed))
            del self.departed[earliest]
            self._copied.pop(earliest, None)


def _look_up(registry: Any, peers: Iterable[str]) -> dict[str, Any]:
    """Return each peer's entry, or None if it has no address. Empty if the registry cannot look up ids."""
    find = stack.lookup_by_id(registry)
    if find is None:
        return {}
    agents = {}
    for peer in peers:
        agent = find(peer)
        agents[peer] = agent if isinstance(getattr(agent, "endpoint", None), str) else None
    return agents


def _can_exclude_peers(node: Node) -> bool:
    """Return whether ``broadcast_message`` takes a third argument, which a subclass's override may omit."""
    try:
        inspect.signature(node.broadcast_message).bind("type", {}, ())
    except TypeError:
        return False
    return True
