"""v1.2's `services.dht`: a router and a discovery loop around a `DHTNode`. New programs use `peercore.dht`."""

from peercore.services.dht.discovery import DHTDiscovery
from peercore.services.dht.kbucket import KBucket
from peercore.services.dht.node import NodeID, NodeInfo
from peercore.services.dht.router import DHTRouter, DHTValue
from peercore.services.dht.routing import RoutingTable

__version__ = "1.2.0"
__all__ = [
    "DHTDiscovery",
    "DHTPeerDiscovery",
    "DHTRouter",
    "DHTValue",
    "KBucket",
    "KademliaDHT",
    "NodeID",
    "NodeInfo",
    "RoutingTable",
    "compute_dht_key",
]

KademliaDHT = DHTRouter
DHTPeerDiscovery = DHTDiscovery


def compute_dht_key(key: str) -> bytes:
    """Return the SHA-1 of a text."""
    return NodeID(key).bytes
