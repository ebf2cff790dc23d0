"""v1.2's `services.dht.node`: the ids and contacts of DHT nodes.

This `NodeInfo` adds two fields to that of ``peercore.http_dht.types``, which has the node's id, host and port.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from peercore.http_dht import types
from peercore.http_dht.types import KEY_SIZE, NodeID

__all__ = ["KEY_SIZE", "NodeID", "NodeInfo"]


@dataclass
class NodeInfo(types.NodeInfo):
    """A contact, which is a node's id and address, together with its capabilities and its public key."""

    capabilities: list[str] = field(default_factory=list)
    public_key: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """Return the contact as the dict that `DHTDiscovery.announce` stores. ``failed_pings`` is left out."""
        return super().to_dict() | {"capabilities": self.capabilities, "public_key": self.public_key}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> NodeInfo:
        """Create a contact from a dict such as `to_dict` returns."""
        node = super().from_dict(data)
        node.capabilities = data.get("capabilities", [])
        node.public_key = data.get("public_key")
        return node
