"""Copies addresses from the registry to a peer service, and keeps the copies up to date.

A peer service can send only to the ids in its ``peers``, but the registry may name other agents, or newer addresses.
The router calls `sync` before sending to find those agents, `resend` for those that it did not reach, and `remember`
afterwards. Before later sends, `refresh` checks whether a remembered agent has moved.

If ``peers`` is a mutable mapping, its keys never change: `lending` supplies a missing address for one send. Other
services, such as a `Node`, get the address through `add` and keep it.

An *endpoint* is an agent's address according to the registry. `copied` is the router's record of the endpoints that the
peer service has kept, by peer id. `local` has the ids of the agents in this process, which need no address.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping, MutableMapping
from contextlib import suppress
from typing import Any

from peercore.registry import moves
from peercore.routing import lending, stack
from peercore.routing.added_peers import AddedPeers
from peercore.routing.delivery import Outcome

Send = Callable[[Collection[str], Mapping[str, str]], Awaitable[dict[str, Outcome]]]
"""Sends the message to some peers, given the addresses that the peer service lacks."""


def _is_node(service: Any) -> bool:
    """Recognize a `Node` by a class attribute, without importing the class."""
    return hasattr(type(service), "speaks_links")


def known_to(service: Any) -> Mapping[str, Any]:
    """Return the addresses of a peer service."""
    peers = lending.without_loans(getattr(service, "peers", {}))
    return peers if type(peers) is dict or isinstance(peers, Mapping) else {}


def has_mutable_peers(service: Any) -> bool:
    """Return whether the service's ``peers`` can be changed directly."""
    return isinstance(getattr(service, "peers", None), MutableMapping)


def configured(service: Any, peers: Iterable[str]) -> dict[str, str] | None:
    """Return the addresses of `peers`, if the peer service has one for each of them in a plain dict.

    In that usual case, the registry's addresses matter only after a send has failed.
    """
    known = getattr(service, "peers", None)
    if type(known) is not dict:
        return None
    found = {}
    for peer in peers:
        address = known.get(peer)
        if type(address) is not str:
            return None
        found[peer] = address
    return found


def sync(service: Any, endpoints: Mapping[str, Any], local: Container[str], added: AddedPeers) -> dict[str, str]:
    """Return the `endpoints` that the peer service lacks, or has another address for. Tell a Node which peers moved."""
    known = known_to(service)
    is_node = type(known) is not dict and _is_node(service)  # the first test is much cheaper
    unconfirmed = {}
    for peer, endpoint in endpoints.items():
        if endpoint and peer not in local:
            address = lending.own_address(known, peer)
            if address != endpoint:
                unconfirmed[peer] = endpoint
            if is_node and address is not None and isinstance(endpoint, str):
                had_no_address = moves.follow(service, peer, endpoint)
                if had_no_address:  # the agent has dialled this node
                    added.record(peer, endpoint)
    return unconfirmed


def add(service: Any, peer: str, endpoint: str, added: AddedPeers) -> None:
    """Make an agent a peer of a service whose ``peers`` is read-only, if the service has ``add_peer``."""
    if peer not in service.peers and hasattr(service, "add_peer"):
        if _is_node(service):
            added.add(service, peer, endpoint)
        else:
            service.add_peer(peer, endpoint)


async def resend(service: Any, failed: Mapping[str, str], tried: Mapping[str, Any], send: Send) -> set[str]:
    """Send again to the peers whose endpoint in `failed` is not the address `tried`. Return those that were reached.

    A peer that was reached keeps the endpoint, unless the application has changed or removed the peer meanwhile.
    """
    if not has_mutable_peers(service):

        async def send_to_peers(peers: list[str]) -> list[bool]:
            return [outcome is True for outcome in (await send(peers, {})).values()]

        return await moves.resend(service, failed, send_to_peers, tried)
    known = known_to(service)
    moved = {peer: listed for peer, listed in failed.items() if peer in known and moves.differs(tried[peer], listed)}
    reached = {peer for peer, outcome in (await send(moved, moved)).items() if outcome is True}
    for peer in reached:
        if lending.own_address(known_to(service), peer) == tried[peer]:
            service.peers[peer] = moved[peer]
    return reached


def remember(service: Any, endpoints: Mapping[str, str], copied: dict[str, str], added: AddedPeers) -> None:
    """Add to `copied` those of the registry's `endpoints` that the peer service has kept."""
    known = known_to(service)
    for peer, endpoint in endpoints.items():
        if lending.own_address(known, peer) == endpoint:
            copied[peer] = endpoint
    # Bound `copied` by dropping the peers that the application has removed from the service.
    if len(copied) > len(known) + len(added.departed):
        for peer in copied.keys() - known.keys() - added.departed.keys():
            del copied[peer]
            added.present.discard(peer)


def refresh(service: Any, registry: Any, copied: dict[str, str], peer: str) -> None:
    """Replace a copied address with the registry's current one. An address that the user has set since then stays."""
    before = copied[peer]
    find = stack.lookup_by_id(registry)
    listed = getattr(find(peer), "endpoint", None) if find else None
    if listed == before:
        return
    del copied[peer]
    if isinstance(listed, str) and listed and known_to(service).get(peer) == before:
        if _is_node(service):
            moves.follow(service, peer, listed)
        elif has_mutable_peers(service):
            service.peers[peer] = listed
        else:
            with suppress(ValueError):  # a registry can hold anything
                service.add_peer(peer, listed)
    if (address := known_to(service).get(peer)) and address in (before, listed):
        copied[peer] = address
