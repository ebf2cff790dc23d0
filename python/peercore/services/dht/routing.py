"""v1.2's `services.dht.routing`."""

from peercore.http_dht.table import KBucket, RoutingTable
from peercore.http_dht.types import KEY_SIZE, K

__all__ = ["KEY_SIZE", "K", "KBucket", "RoutingTable"]
