"""`WebSocketConnectionPool`, which keeps at most one WebSocket to each peer.

Connections come and go, but an application wants to send to a peer id at any time. The pool queues messages in memory
while a peer is disconnected, sends heartbeats, and reopens the connections that it opened itself.

A message takes these steps:

1. `send_message` in `pool` looks up the `peer`, which holds all state for one peer id. Read that module first, because
   it lists the connection states.
2. If the peer is connected, `rate` checks its rate limit, and the message is sent over its `link`.
3. Otherwise the message waits in the peer's `offline` queue, which has a size limit and an expiry.
4. A connection is made. Either `connect` dials through `opening`, or the application's server passes a socket to
   `accept_connection`. The pool then flushes the queue, and new messages wait for that so that the order is kept.

`replies` decides what happens to received messages that nobody reads.

`options` validates the settings. `table` holds the peers. It also presents their fields as the private dicts of v1.2,
the original Python implementation, because applications read and write those dicts.

Terms:

- A *link* is one socket, until it is closed or replaced. It is *outgoing* if the pool opened it, or else *accepted*.
- A *live* message is sent directly, instead of from the queue.
- An outgoing link is *stable* once it has lasted a few seconds, which resets the backoff for reconnecting.
"""
