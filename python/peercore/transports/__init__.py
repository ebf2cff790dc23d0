"""The interface for adding an address scheme. A transport gives a node the byte streams that carry its links.

docs/advanced/transports.md shows how to add a scheme.
"""

from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream

__all__ = ["Host", "Stream", "Transport"]
