"""Encrypted links between peers, and `Protocol`, the base class for your own protocols on those links.

A `Node` exchanges messages with peers that it knows by their peer ids, although connections break and addresses change.
The C++ core (`_core.Node`, called "the core" here) does the handshakes, encryption, queueing and retransmission. This
package adds the asyncio API, runs the handlers, and talks HTTP to v1.2 services.

A call of `node.request(peer_id, ...)` passes through these files:

1. `node.py` validates it with `arguments.py`, and gets the running core from `runtime.py`.
2. If `peers.py` has recorded a URL for the peer, `http_peers.py` tries to upgrade to a link, and otherwise sends the
   request with `http_post.py`. A node receives such requests in `asgi.py`.
3. Otherwise the core queues the request. If the queue is full, the caller waits in `send_queues.py`.
4. The core dials the peer. It calls `connector.py` to find addresses, to authorize the peer, and to use transports that
   are written in Python. `nat/` and `relay.py` help to reach peers behind NATs.
5. On the receiving node, `handlers.py` runs the handler and sends its result back.

Terms:

- A *link* is an authenticated, encrypted session with one peer. It can resume on a new connection.
- A *lane* is one of a link's ordered channels. A message's priority and size class select it.
- A *protocol* is a component that owns message types, timers and tasks on a node (`protocol.py`).
- A *knock* is one request and response on a separate connection, without a link (`knocks.py`).
- To *spill* a message is to store it in an offline queue because it cannot be sent now (`spill.py`).
- *v1.2* is the Peer Communication Protocol v1.2, whose services exchange JSON over HTTP.

Unless a class says otherwise, it must be used only on the node's event loop.
"""

from functools import partial

from peercore.base import submodules
lazy from peercore.node.bandwidth import Bandwidth
lazy from peercore.node.errors import MessageTypeInUse
lazy from peercore.node.protocol import Protocol, Timer

__all__ = ["Bandwidth", "MessageTypeInUse", "Protocol", "Timer"]
__dir__ = partial(submodules.names, __name__)
__getattr__ = partial(submodules.load, __name__)
