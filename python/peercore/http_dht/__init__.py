"""The Kademlia DHT over HTTP behind v1.2's modules ``dht_node``, ``dht`` and ``kademlia_dht``.

Those modules, in `peercore.services`, share this implementation. It must interoperate with original v1.2 nodes, and is
separate from the UDP protocol of `peercore.dht`. Storing a value takes this path:

1. `values` asks `contacts` for the nodes whose ids are closest to the key, by XOR distance.
2. `lookup` starts from the routing `table`, and queries ever closer nodes. `wire` makes the HTTP requests, and
   `contacts` updates the table according to who responds.
3. `records` decides whether the new value may replace the copies that were found, or merges with them.
4. `values` sends the result to the closest nodes, each of which keeps it in its `store`.

`types` has the ids and data classes, `files` saves state across restarts, and `callbacks` notifies the application.

Terms:

- A *contact* is another node's id and address. A *copy* is one node's replica of a value.
- A *peer record* is a value that describes a peer. A *page* is a value that lists peers with one capability.
- The *core* is the native extension, ``peercore._core``.

See docs/internals/formats/http_dht.md for the protocol.
"""
