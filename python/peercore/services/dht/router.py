"""v1.2's `services.dht.router`: a thin wrapper that delegates storage and lookups to a `DHTNode`.

`DHTValue` is here for applications that import it. The router itself takes and returns bytes.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from peercore.base.logs import get_logger
from peercore.http_dht.table import RoutingTable
from peercore.http_dht.types import EXPIRATION_TIME, naive, utc_now, value_from_dict, value_to_dict
from peercore.http_dht.wire import read_address
from peercore.services.dht.node import NodeID, NodeInfo
from peercore.services.dht_node import DHTNode

__all__ = ["DHTRouter", "DHTValue", "NodeID", "NodeInfo", "logger"]

logger = get_logger("services.dht.router")


@dataclass
class DHTValue:
    """A value that expires `ttl` seconds after `timestamp`."""

    key: bytes
    value: bytes
    timestamp: datetime = field(default_factory=lambda: datetime.now(UTC))
    publisher_id: NodeID | None = None
    ttl: int = EXPIRATION_TIME

    def is_expired(self) -> bool:
        """Return whether more than ``ttl`` seconds have passed since ``timestamp``."""
        return (utc_now() - naive(self.timestamp)).total_seconds() > self.ttl

    def to_dict(self) -> dict[str, Any]:
        """Return the fields as a dict, with bytes in hex and the time in ISO 8601."""
        return value_to_dict(self.key, self.value, self.timestamp, self.publisher_id) | {"ttl": self.ttl}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> DHTValue:
        """Create a value from a dict such as `to_dict` returns."""
        return cls(*value_from_dict(data), data.get("ttl", EXPIRATION_TIME))


class DHTRouter:
    """Stores and finds values through a `DHTNode`.

    Parameters
    ----------
    node
        The node to use. You start and stop it yourself. By default, the router creates a node that is never started,
        and so works as a client.
    """

    def __init__(self, node: DHTNode | None = None) -> None:
        self._node = node or DHTNode()

    @property
    def node_id(self) -> NodeID:
        """The node's id."""
        return self._node.node_id

    @property
    def routing_table(self) -> RoutingTable:
        """The node's contacts."""
        return self._node.routing_table

    async def bootstrap(self, bootstrap_nodes: list[str]) -> bool:
        """Join the network through the given nodes, and return whether any of them has responded.

        Each node is given as ``"host:port"``. An invalid entry is logged and skipped.
        """
        seeds = []
        for text in bootstrap_nodes or ():
            try:
                host, port = read_address(*str(text).strip().rpartition(":")[::2])
                seeds.append({"host": host, "port": port})
            except ValueError as error:
                logger.warning("Skipping the seed %.200r, which is not host:port: %s", text, error)
        if not seeds:
            return False
        self._node.bootstrap_nodes = seeds
        return await self._node._bootstrap()

    async def add_node(self, node: NodeInfo) -> bool:
        """Add a contact. Return False if its bucket is full."""
        return self.routing_table.add_node(node)

    async def ping(self, node: NodeInfo) -> bool:
        """Return whether a node responds, as `DHTNode.ping` does."""
        return await self._node.ping(node)

    async def store(self, key: bytes, value: bytes) -> bool:
        """Store a value, and return whether enough nodes have it, as `DHTNode.store` does."""
        return await self._node.store(key, value)

    async def find_node(self, target_id: NodeID) -> list[NodeInfo]:
        """Return the nodes that are closest to an id, as `DHTNode.find_node` does."""
        found = await self._node.find_node(target_id)
        return [each if isinstance(each, NodeInfo) else NodeInfo.from_dict(each.to_dict()) for each in found]

    async def find_value(self, key: bytes) -> bytes | None:
        """Return the value of a key or None, as `DHTNode.find_value` does."""
        return await self._node.find_value(key)

    def get_stats(self) -> dict[str, Any]:
        """Return the node's statistics, as `DHTNode.get_stats` does."""
        return self._node.get_stats()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._node!r}>"
