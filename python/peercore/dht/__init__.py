"""A Kademlia distributed hash table (DHT) that speaks the wire protocol of the ``kademlia`` package.

A DHT stores small values without a central server: each value lives on the nodes whose ids are closest to the hash of
its key. The routing table, lookups and storage are native (``_core.Dht``), and run on their own thread. This package is
their asyncio interface:

1. `Dht.start` in `dht` binds a UDP socket with `addresses`, and hands it to the native node. It joins the network
   through a *seed*, which is the address of any existing node.
2. `Dht.get` hashes the key, and submits the lookup with a request number, the *ticket*.
3. The native thread queries other nodes, queues the *outcome*, and wakes the event loop through a file descriptor.
4. `Dht` resolves the future that belongs to the ticket.

`peercore.discovery` builds on this package. `peercore.http_dht` is a different protocol, for v1.2's services.

See docs/advanced/discovery.md for usage, and docs/internals/formats/dht.md for the protocol.
"""

from peercore.dht.dht import Dht, Value

__all__ = ["Dht", "Value"]
