"""The view that `Node.peers` returns."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peercore.node.node import Node


class Peers(Mapping[str, str]):
    """A live view of the known peers: peer id -> address, "" for those that only dialled this node."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def __getitem__(self, peer_id: str) -> str:
        known = self._node._known()
        return "" if peer_id not in known and peer_id in self else known[peer_id]  # without a link for the moment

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
        return f"<Peers {self._node._known()}>"
