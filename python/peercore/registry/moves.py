"""Updates a peer's address when a registry reports that the peer has moved.

An agent may restart at another address, but the registry must not simply overwrite an address that the application
chose. This module therefore remembers which addresses came from a registry. `follow` and `unfollow` work on a `Node`.
`resend` works on any *peer service* that, like a `Node`, has a read-only mapping ``peers`` and a method ``add_peer``.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeGuard

from peercore.base.url import without_credentials

if TYPE_CHECKING:
    from peercore.node.node import Node

LINK_SCHEMES = ("tcp://", "tls://", "unix://", "relay://")

_listed: weakref.WeakKeyDictionary[Node, dict[str, str]] = weakref.WeakKeyDictionary()
"""For each node: peer id -> the address that a registry listed last."""
_given: weakref.WeakKeyDictionary[Node, dict[str, list[str] | None]] = weakref.WeakKeyDictionary()
"""For each node: peer id -> the result of `_added_addresses` after the last `add_listed`."""


def _added_addresses(node: Node, peer_id: str) -> list[str] | None:
    """Return a peer's link addresses. Each `add_peer` makes a new list, even if the addresses are the same."""
    return node._peer_table.added.get(peer_id)


def add_listed(node: Node, peer_id: str, address: str) -> None:
    """Call `node.add_peer` with an address from a registry, so that `follow` and `unfollow` may change it later."""
    node.add_peer(peer_id, address)
    _listed.setdefault(node, {})[peer_id] = address
    _given.setdefault(node, {})[peer_id] = _added_addresses(node, peer_id)


def _is_shown_as(address: str | None, shown: str | None) -> bool:
    """Return whether `shown`, a value of `Node.peers`, is `address`. That mapping omits passwords."""
    return address is not None and shown in (address, without_credentials(address))


def follow(node: Node, peer_id: str, address: str) -> bool:
    """Give `node` the address that a registry lists for a peer; return whether it had none before.

    It replaces an address that the registry listed before. Any other one may be a relay or a proxy that the user
    chose, so it stays unless a handshake at `address` proves that the peer is there.
    """
    listed = _listed.setdefault(node, {})
    before = listed.get(peer_id)
    if before == address:
        return False
    known = node.peers.get(peer_id)
    if not known or _is_shown_as(before, known):
        try:
            add_listed(node, peer_id, address)
        except ValueError:  # registry entries are untrusted
            return False
    elif known != address and address.startswith(LINK_SCHEMES) and peer_id not in node.links:
        probe(node, peer_id, address)
    listed[peer_id] = address
    return not known


def unfollow(node: Node, peer_id: str) -> str | None:
    """Remove a peer from `node` and return its listed address, unless the application has set an address since."""
    address = _listed.get(node, {}).pop(peer_id, None)
    given = _given.get(node, {}).pop(peer_id, None)
    added_by_application = _added_addresses(node, peer_id) is not given
    if added_by_application or (given is None and not _is_shown_as(address, node.peers.get(peer_id))):
        return None
    node.remove_peer(peer_id)
    return address


def probe(node: Node, peer_id: str, address: str) -> None:
    """Dial once in the background. The node keeps the address only if the peer is there."""
    attempt = asyncio.ensure_future(node.dial(address, peer_id))
    attempt.add_done_callback(lambda _: attempt.cancelled() or attempt.exception())


async def resend(
    service: Any,
    listed: Mapping[str, Any],
    send: Callable[[list[str]], Awaitable[list[bool]]],
    tried: Mapping[str, Any] | None = None,
) -> set[str]:
    """After failed sends, try the peers for which a registry lists another address; return those that were reached.

    These keep the new address, the others get theirs back. `send` says for each peer whether the message arrived.
    `tried` has the peers' addresses from before the failed sends. Another failed send may have replaced them since.
    """
    if not (isinstance(getattr(service, "peers", None), Mapping) and hasattr(service, "add_peer")):
        return set()
    previous = {}
    moved = []
    for peer_id, address in listed.items():
        known = service.peers.get(peer_id)
        if differs(known, address):
            with contextlib.suppress(ValueError):
                service.add_peer(peer_id, address)
                previous[peer_id] = known
                moved.append(peer_id)
        elif known and tried and differs(tried.get(peer_id), address):
            moved.append(peer_id)
    reached: set[str] = set()
    try:
        if moved:
            arrived = await send(moved)
            reached = {peer_id for peer_id, ok in zip(moved, arrived, strict=True) if ok}
    finally:
        for peer_id in previous.keys() - reached:
            if service.peers.get(peer_id) == listed[peer_id]:
                service.add_peer(peer_id, previous[peer_id])
    return reached


def differs(known: Any, listed: Any) -> TypeGuard[str]:
    """Return whether both are addresses, and differ in more than a trailing slash."""
    if not (known and isinstance(known, str) and isinstance(listed, str)):
        return False
    return known.rstrip("/") != listed.rstrip("/")
