"""Publish and subscribe without a broker, with the topic names, filters and retained messages of MQTT 3.1.1.

Each node exchanges *frames* with a few *neighbours*. Together they form an overlay network that carries every message
to every node. One message takes this path:

1. `topics` validates the topic with `names`, and collects messages into a *batch*.
2. `overlay` signs the batch, in the format of `wire`. It coordinates the protocol logic, which does no I/O.
3. `broadcast` pushes the batch along a spanning tree, through one `channel` for each peer chosen by `neighbours`. It
   repairs gaps from the neighbours' logs of recent batches, and `losses` counts what cannot be repaired.
4. At each node, `unpacking` decodes the batch and updates the store in `retained`.
5. `subscription` matches the filters and calls the handlers. If they fall behind, `backlog` pauses the publisher.

`wills` decides when to publish a dead neighbour's *will* (MQTT's last will).

Terms:

- A *run* is one lifetime of `Topics`, from start to stop. Its random id is the *session*.
- A *stream* is the numbered messages of one run. A node's *position* in it is the next number that it expects.
- The *membership* is `peercore.members`. It says which peers are live, and a *section* in each peer's record says
  whether that peer runs topics.
- A time called `now` is a reading of `clock.uptime`. Frames carry ages, so that clocks need not be synchronized.

See docs/advanced/topics.md for usage, and docs/internals/formats/topics.md for the protocol.
"""

from peercore.topics.retained import RetainedFull
from peercore.topics.subscription import Subscription, TopicMessage
from peercore.topics.topics import Topics

__all__ = ["RetainedFull", "Subscription", "TopicMessage", "Topics"]
