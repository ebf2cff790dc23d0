"""The router, which decides which peers get a message. Import its classes from `peercore.services`.

An application often knows what it needs done, but not which agent can do it or where that agent runs. `MessageRouter`
looks the recipients up in a registry, and suppresses duplicates. It replaces the router of v1.2, the original Python
services. `peercore.multi_hop` is a separate router, for peers that can be reached only through other peers.

A message for any one agent with some capability takes these steps:

1. `route_message` in `router` starts in the C++ core, which rejects a message whose id was sent already.
2. `stack` finds the application's registry, and `fleets` gives the C++ balancer its agents with the capability.
3. The balancer chooses the least busy of these candidates, or as the `options` say. Its choice is a `Send`.
4. The peer service sends the message. `addresses` decides whether it gets the candidate's address from the registry.
   `added_peers` makes such agents peers of a `Node`, until they leave.
5. If no agent has room or the send fails, `search` takes over. It lets the message wait in `line`, and tries the next
   candidate if the last one certainly did not take it. Other failures go to `ejections`.
6. `anycast` and `delivery` turn the outcomes into lists of recipients and errors, which the caller gets as a `result`.

A `call` takes steps 2 to 5. It returns the agent's reply, or raises one of the `errors`. A multicast begins in the
core, and `steps` and `fan_out` continue it once a send fails or has to wait.

Terms:

- The *peer service* does the sending, since the router opens no connections. It is the one in `http_service`, v1.2's
  ``PeerService``, a `Node`, or any object with ``peers`` and ``send_message``.
- A *capability* is a name for something that an agent can do. An *anycast* goes to one agent that has it, and a
  *multicast* to all that have it. A *broadcast* goes to every peer.
- A *stack* is an application that is built on v1.2. ``compat="v1.2"`` selects v1.2's behaviour where ours differs.
"""
