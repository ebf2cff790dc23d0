"""The multi-hop router: store-and-forward delivery to peers that can be reached only through other peers.

It replaces the router of the Peer Communication Protocol v1.2, and interoperates with it. The C++ class
`_core.HopForwarding` (`forwarding` in the code) holds the queue and the routes, and decides on retries. This package
does the I/O. A message passes through these files:

1. `router.py` takes it in `send_message`. `submitter.py` queues it, and optionally signs it (`signatures.py`) and
   stores it (`backlog.py`). `file.py` can also save snapshots of the whole queue.
2. `dispatch.py` starts a task for its next hop, in which `sender.py` sends batches by HTTP (`transport.py`) or over a
   node's encrypted links (`links.py`).
3. At the next hop, `asgi.py` or `links.py` passes the batch to `receiver.py`. The message is queued again, or goes to
   its handler if this is its destination.
4. If the sender has asked for a confirmation, that travels back as another message.

`learning.py` exchanges routes with neighbours, and `trace.py` records events for debugging.

Terms:

- A *native* node runs peercore, as opposed to v1.2.
- A *lane* is the queued messages for one next hop. One task at a time claims it.
- An *outcome* is what a receiver did with a message, such as "queued", "local" (it was for that node) or "no_route".
- A *response* is what that means to the sender: "accepted" by a v1.2 node, "accepted_ex" by a native one, "declined"
  for now, "refused" for good, "unreachable", "error" if the send failed and the message itself may be the cause, or
  "unsent" if the send was cancelled.
- The *fast path* (`forwarding.direct`) handles messages in C++ when no option needs Python to see them.
"""
