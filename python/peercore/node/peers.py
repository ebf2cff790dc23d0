"""The view that `Node.peers` returns."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from peercore.transports.addresses import public_form

if TYPE_CHECKING:
    from peercore.node.node import Node


class Peers(Mapping[str, str]):
    """A live view of the known peers: peer id -> address, "" for those that only dialled this node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def __getitem__(self, peer_id: str) -> str:
        known = self._node._known()
        if peer_id not in known and peer_id in self:  # without a link for the moment
            return ""
        return _shown(known[peer_id])

    def __contains__(self, peer_id: object) -> bool:
        core = self._node._core
        if core is None or not isinstance(peer_id, str):
            return peer_id in self._node._known()
        return core.knows(peer_id) or peer_id in self._node._http.peers

    def __iter__(self) -> Iterator[str]:
        return iter(self._node._known())

    def __len__(self) -> int:
        return len(self._node._known())

    def __repr__(self) -> str:
        shown = {peer_id: _shown(address) for peer_id, address in self._node._known().items()}
        return f"<Peers {shown}>"


def _shown(address: str) -> str:
    """An HTTP peer's URL is kept as it was given, with its password."""
    return public_form(address) if "@" in address else address
