"""v1.2's `services.dht`: a router and a discovery loop around a `DHTNode`. New programs use `peercore.dht`.

A distributed hash table (DHT) lets nodes find values and each other without a central server. v1.2, the original Python
services, offers its Kademlia DHT through several interfaces. This package keeps the modules and names of one of them,
so that existing imports work. It has no network code of its own.

To find peers, `DHTDiscovery` in ``discovery`` asks the `DHTRouter` in ``router`` for the nodes near a random id. The
router delegates to a `DHTNode`, which queries other nodes over HTTP. The router converts each result to the `NodeInfo`
of ``node``, and the discovery loop passes it to the application's callbacks. ``routing`` and ``kbucket`` only re-export
classes of ``peercore.http_dht``.

A *contact* is another node's id and address. The *routing table* keeps contacts in *buckets* of up to ``K``, by the XOR
distance of their ids from this node's. A *seed*, or bootstrap node, is a known address through which a node joins.
"""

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
