"""A Kademlia distributed hash table (DHT) that speaks the wire protocol of the ``kademlia`` package.

docs/advanced/discovery.md shows how to use it.
"""

from peercore.dht.dht import Dht, Value

__all__ = ["Dht", "Value"]
