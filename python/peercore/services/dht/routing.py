"""v1.2's `services.dht.routing`. It re-exports the routing table, so that existing imports keep working."""

from peercore.http_dht.table import KBucket, RoutingTable
from peercore.http_dht.types import KEY_SIZE, K

__all__ = ["KEY_SIZE", "K", "KBucket", "RoutingTable"]
