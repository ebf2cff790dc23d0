"""How a node gets its byte streams, and the interface for adding a scheme (docs/how-to/transports.md)."""

from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream

__all__ = ["Host", "Stream", "Transport"]
