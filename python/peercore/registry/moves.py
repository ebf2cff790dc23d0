"""Updates a peer's address when a registry reports that the peer has moved.

An agent may restart at another address, but the registry must not simply overwrite an address that the application
chose. This module therefore remembers which addresses came from a registry.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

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


def is_configured(node: Node, peer_id: str) -> bool:
    """Return whether the application has set the peer's current address with `add_peer`."""
    given = _given.get(node, {})
    if (added := _added_addresses(node, peer_id)) is not None:
        return added is not given.get(peer_id)
    if (by_http := node._http.peers.get(peer_id)) is None:
        return False
    return peer_id not in given or by_http.url != _listed[node][peer_id].strip()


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


async def resend(node: Node, peer_id: str, address: str, send: Callable[[], Awaitable[bool]]) -> None:
    """After a failed send, call `send` again if a registry lists another `address`. The node keeps it if that works."""
    known = node.peers.get(peer_id)
    if not known or known.rstrip("/") == address.rstrip("/"):
        return
    try:
        node.add_peer(peer_id, address)
    except ValueError:  # registry entries are untrusted
        return
    arrived = False
    try:
        arrived = await send()
    finally:
        if not arrived and node.peers.get(peer_id) == address:
            node.add_peer(peer_id, known)
