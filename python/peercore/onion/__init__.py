"""Onion routing: messages travel over relays, none of which knows both the sender and the receiver.

The sender encrypts a packet in layers. Each relay removes one layer, and learns only the next hop. The cryptography is
native (``_core.OnionCodec``), and this package chooses paths, retries and delivers. One request takes this path:

1. `router` (``node.onion``) gets the destination's key from the `directory` of `cards`. The directory also picks
   relays, avoiding those that `relay_stats` suspects.
2. `contents` splits the message into packets, and `sending` holds its state until the response arrives. With cover
   traffic enabled, `pace` decides when the packets leave.
3. Each relay's `router` forwards the packets. If it cannot, `losses` tells the sender, which tries another path.
4. The destination's `inbox` reassembles and deduplicates the request, passes it to the handler as an anonymous
   `message`, and sends the response through the enclosed reply blocks.

A `circuit` is a faster alternative for many messages to one peer. `circuits` manages all circuits of a node.

Terms:

- A *card* is a node's signed descriptor, with its address and its current *onion key*.
- A *reply block* is a single-use, encrypted return path. It lets the destination respond to an unknown sender.
- A *mark* identifies a packet on one link.
- A *line* is a circuit's current path. It carries numbered *frames*, split into fixed-size *cells*.

See docs/advanced/onion_routing.md for usage, and docs/internals/formats/onion.md for the formats.
"""
