"""Finds nodes by peer id or by capability, without a central registry.

Each node publishes a signed *record* with its addresses and capabilities in the DHT (`peercore.dht`). It also adds
itself to a *provider page* for each capability, which is a shared DHT value that lists the nodes offering it.

1. `discovery` starts a DHT node and joins the network through *seeds*, the addresses of existing DHT nodes. They come
   from the caller, the environment (`seeds`) or mDNS (`lan`).
2. `records` signs and stores the node's record and page entries. `discovery` renews them, and publishes changes.
3. On another node, `Discovery.find` has `records` read the capability's pages, and then each listed node's record.
4. When that node sends to a peer id, it gets the addresses from `Discovery.find_addresses`.

If the node runs the gossip protocol of `peercore.members`, `membership` introduces it to the members in the DHT.

See docs/advanced/discovery.md for usage, and docs/internals/formats/dht.md for the formats.
"""

from peercore.discovery.discovery import Discovery
from peercore.discovery.records import Record

__all__ = ["Discovery", "Record"]
