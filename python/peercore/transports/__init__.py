"""Transports provide the byte streams that carry a node's links. This package is the interface for adding one.

A *link* is an authenticated, encrypted session between two nodes, which can resume on a new stream. A transport
therefore only has to deliver bytes in order. The C++ core implements ``tcp``, ``tls``, ``unix`` and ``relay``, the
*native* schemes. All other schemes are implemented here or in plug-ins.

When a node dials ``ws://host/``:

1. ``schemes.py`` loads the scheme's `Transport` (the base class is in ``host.py``), and calls its ``dial``.
2. ``websocket.py`` connects, directly or through ``web_proxy.py``, and returns a `Stream`.
3. ``stream.py`` moves bytes between that connection and the core, which performs the link's handshake.
4. On the other node, the listening transport passes its end to `Host.accept`.

``memory.py``, ``pipe.py``, ``quic/`` and ``brokers/`` implement the other schemes. ``addresses.py`` decides which
addresses a node advertises.

An address's *public form* has no credentials, and is what peers and logs see. A *learned* address came from the network
and is untrusted. A stream's *source* identifies its client, for the limit on links per client.

docs/advanced/transports.md shows how to add a scheme.
"""

from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream

__all__ = ["Host", "Stream", "Transport"]
