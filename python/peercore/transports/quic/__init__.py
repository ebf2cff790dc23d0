"""``quic://``: a link's bytes in the first stream of a QUIC connection (docs/advanced/quic.md).

`Host.quic_endpoints` has an `Endpoint` for each address that a node listens on. `connection` and `settings` import
qh3, and are loaded at the first handshake: a node that merely listens does not pay for that import.
"""

from peercore.transports.quic.endpoint import Endpoint
from peercore.transports.quic.udp import Address

__all__ = ["Address", "Endpoint"]
