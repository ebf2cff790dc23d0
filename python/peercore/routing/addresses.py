"""Copies addresses from the registry to a peer service, and keeps the copies up to date.

A peer service can send only to the ids in its ``peers``, but the registry may name other agents, or newer addresses.
The router calls `sync` before sending to find those agents, wraps a send to an unknown one in `introduced`, and calls
`remember` afterwards. Before later sends, `refresh` checks whether a remembered agent has moved.

If ``peers`` is a mutable mapping, a missing address is added only for the duration of the send. Other services, such as
a `Node`, get it through ``add_peer`` and keep it.

An *endpoint* is an agent's address according to the registry. `copied` is the router's record of the endpoints that the
peer service has kept, by peer id. `local` has the ids of the agents in this process, which need no address.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, MutableMapping
from contextlib import contextmanager, suppress
from typing import Any

from peercore.registry import moves
from peercore.routing import stack
from peercore.routing.added_peers import AddedPeers


class _Temporary(str):
    """An address that is in `peers` only during sends. The type distinguishes it from one that the user has set."""

    senders = 0  # the number of sends in flight that use this address


def _is_node(service: Any) -> bool:
    """Recognize a `Node` by a class attribute, without importing the class."""
    return hasattr(type(service), "speaks_links")


def known_to(service: Any) -> Mapping[str, Any]:
    """Return the addresses of a peer service."""
    peers = getattr(service, "peers", {})
    return peers if type(peers) is dict or isinstance(peers, Mapping) else {}


def configured(service: Any, peers: Iterable[str]) -> dict[str, str] | None:
    """Return the addresses of `peers`, if the peer service has a permanent one for each of them in a plain dict.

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
    """Return the `endpoints` that the peer service lacks or has only temporarily. Tell a Node which peers moved."""
    known = known_to(service)
    is_node = type(known) is not dict and _is_node(service)  # the first test is much cheaper
    unconfirmed = {}
    for peer, endpoint in endpoints.items():
        if endpoint and peer not in local:
            address = known.get(peer)
            if address != endpoint or type(address) is _Temporary:
                unconfirmed[peer] = endpoint
            if is_node and address is not None and isinstance(endpoint, str):
                had_no_address = moves.follow(service, peer, endpoint)
                if had_no_address:  # the agent has dialled this node
                    added.record(peer, endpoint)
    return unconfirmed


@contextmanager
def introduced(service: Any, peer: str, endpoint: str, added: AddedPeers) -> Iterator[None]:
    """Give the peer service an address for `peer` during the block. An address added by `add_peer` stays afterwards."""
    peers = service.peers
    own = None
    if isinstance(peers, MutableMapping):
        own = peers.setdefault(peer, _Temporary(endpoint))
        if isinstance(own, _Temporary) and own != endpoint:  # the peer moved while sends were in flight
            own = peers[peer] = _Temporary(endpoint)
    elif peer not in peers and hasattr(service, "add_peer"):
        if _is_node(service):
            added.add(service, peer, endpoint)
        else:
            service.add_peer(peer, endpoint)
    if not isinstance(own, _Temporary):
        yield
        return
    own.senders += 1
    try:
        yield
    finally:
        own.senders -= 1
        if not own.senders and peers.get(peer) is own:
            del peers[peer]


def remember(service: Any, endpoints: Mapping[str, str], copied: dict[str, str], added: AddedPeers) -> None:
    """Add to `copied` those of the registry's `endpoints` that the peer service has kept."""
    known = known_to(service)
    for peer, endpoint in endpoints.items():
        if known.get(peer) == endpoint and type(known[peer]) is not _Temporary:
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
        elif isinstance(service.peers, MutableMapping):
            service.peers[peer] = listed
        else:
            with suppress(ValueError):  # a registry can hold anything
                service.add_peer(peer, listed)
    if (address := known_to(service).get(peer)) and address in (before, listed):
        copied[peer] = address
