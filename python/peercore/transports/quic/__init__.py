"""The ``quic://`` transport, which carries a link in the first stream of a QUIC connection (docs/advanced/quic.md).

QUIC runs over UDP, so it can survive a change of address, and can share its port with STUN and hole punching. The qh3
library implements the protocol without I/O. This package adds the sockets and timers:

1. `transport.py` resolves the address, and picks the `Endpoint` to dial from.
2. `endpoint.py` creates a `Connection`, and sends its datagrams through `udp.py`.
3. The listener's endpoint validates the source address (`admission.py`), and creates its own `Connection`.
4. `connection.py` drives qh3, configured by `settings.py`, and exchanges bytes with the link's `Stream`.

An *endpoint* is one UDP port with all its connections. `Host.quic_endpoints` has one for each listening address. The
*dialer* is the QUIC client, and the *listener* is the server. A host *moves* when its IP address changes.

`connection.py` and `settings.py` import qh3, and are loaded at the first handshake, so a node that merely listens does
not pay for that import.
"""

from peercore.transports.quic.endpoint import Endpoint
from peercore.transports.quic.udp import Address

__all__ = ["Address", "Endpoint"]
