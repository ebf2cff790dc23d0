"""A Kademlia distributed hash table that speaks the wire of the `kademlia` package: docs/how-to/discovery.md."""

from peercore.dht.dht import Dht, Value

__all__ = ["Dht", "Value"]
