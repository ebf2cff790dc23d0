"""Reaching nodes behind NATs: reservations at relays, hole punching, and port mappings by UPnP.

A node behind a NAT can dial out, but cannot be dialled. It therefore accepts links through a public relay, and then
tries to move each of them to a direct connection:

1. `traversal.py` attaches this package's protocols to a new `Node`, according to its options.
2. `reservation.py` keeps a connection to each relay open, using `relay_client.py` or `web_relay_client.py`. When the
   relay announces a caller, the node fetches that connection, and a relayed link opens.
3. `hole_punch.py` exchanges offers (`offers.py`) over the link, and both nodes dial each other at once by TCP.
4. Meanwhile `udp_punch.py` looks for a UDP path for QUIC. It uses the addresses that `udp_addresses.py` gets from STUN
   and TURN servers (`servers.py`, `stun.py`, `turn.py`).
5. The link moves to a connection that works. Otherwise it stays on the relay, and the punch is retried later.

`upnp.py` asks the router to forward a port instead. `check.py` diagnoses the NAT for the command line.

Terms:

- A *reservation* is a node's standing connection to a relay, over which the relay announces callers.
- The *caller* has dialled through the relay. The *callee* holds the reservation.
- A socket's *outside* address is its public address, as seen from beyond the NAT.
- An *observation* (`seen` in the code) is a server's report of that address.
- An *offer* lists the addresses at which a node wants to be dialled during a punch.
- A *symmetric* NAT uses another outside port for each destination, which usually defeats punching.
- A host *moves* when its own IP address changes. A *hub* is a mesh member that also serves as a relay.
"""
