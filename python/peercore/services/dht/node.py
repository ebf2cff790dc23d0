"""v1.2's `services.dht.node`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from peercore.http_dht import types
from peercore.http_dht.types import KEY_SIZE, NodeID

__all__ = ["KEY_SIZE", "NodeID", "NodeInfo"]


@dataclass
class NodeInfo(types.NodeInfo):
    """A contact, with what its peer can do and its key."""

    capabilities: list[str] = field(default_factory=list)
    public_key: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """Return it as it is announced, without `failed_pings`."""
        return super().to_dict() | {"capabilities": self.capabilities, "public_key": self.public_key}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> NodeInfo:
        """Undo `to_dict`."""
        node = super().from_dict(data)
        node.capabilities, node.public_key = data.get("capabilities", []), data.get("public_key")
        return node
